//! Tests of downloading inputs from a local HTTPS server.

use super::{InputError, Inputs};
use crate::config::recipe::ExternalInput;
use crate::system::command::{CancelToken, Deadline};
use idunn_runtime::Digest;
use std::fs::{self, Permissions};
use std::io::{BufRead, BufReader};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::TempDir;
use test_support::ProcessGuard;

/// Serves its working directory and prints its port.
const SERVER_SCRIPT: &str = "
import http.server, ssl
context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
context.load_cert_chain('certificate', 'key')
server = http.server.ThreadingHTTPServer(('127.0.0.1', 0), http.server.SimpleHTTPRequestHandler)
server.socket = context.wrap_socket(server.socket, server_side=True)
print(server.server_port, flush=True)
server.serve_forever()
";

fn input(port: &str, content: &str) -> ExternalInput {
    let (url, sha256) = (format!("https://127.0.0.1:{port}/file"), Digest::of(content).hex());
    let text = format!("id = \"a\"\nurl = {url:?}\nsha256 = {sha256:?}\nrunner = \"b\"\ndestination = \"a.tar\"");
    toml::from_str(&text).unwrap()
}

fn get(inputs: &Inputs, input: &ExternalInput) -> Result<PathBuf, InputError> {
    inputs.get(input, (65532, 65532), &Deadline::new(test_support::WAIT_TIMEOUT, CancelToken::default()))
}

fn start_https_server(directory: &Path) -> (ProcessGuard, String) {
    let mut openssl = Command::new("openssl");
    openssl.args([
        "req",
        "-x509",
        "-newkey",
        "ec",
        "-pkeyopt",
        "ec_paramgen_curve:prime256v1",
        "-nodes",
        "-subj",
        "/CN=a",
    ]);
    openssl.args(["-addext", "subjectAltName=IP:127.0.0.1", "-keyout", "key", "-out", "certificate"]);
    assert!(openssl.current_dir(directory).stderr(Stdio::null()).status().unwrap().success());
    let mut python = Command::new("python3");
    python.args(["-c", SERVER_SCRIPT]).current_dir(directory).stdout(Stdio::piped()).stderr(Stdio::null());
    let mut server = ProcessGuard::spawn(&mut python);
    let mut port = String::new();
    BufReader::new(server.child().stdout.take().unwrap()).read_line(&mut port).unwrap();
    (server, port.trim().to_owned())
}

fn setup() -> (TempDir, Inputs) {
    let directory = test_support::tempdir();
    // When the tests run as root, curl runs as another user.
    fs::set_permissions(directory.path(), Permissions::from_mode(0o755)).unwrap();
    let (root, ca_bundle) = (directory.path().join("inputs"), directory.path().join("certificate"));
    (directory, Inputs { root, maximum_bytes: 1024, authorities: Some(ca_bundle) })
}

#[test]
fn inputs_are_verified_and_cached() {
    let (directory, inputs) = setup();
    fs::write(directory.path().join("file"), "good").unwrap();
    let (mut server, port) = start_https_server(directory.path());
    let assert_fails = |content: &str, inputs: &Inputs, expected: &str| {
        let error = get(inputs, &input(&port, content)).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    assert_fails("bad", &inputs, "and the recipe expects");
    assert_fails("good", &Inputs { authorities: None, ..inputs.clone() }, "cannot be fetched: curl: (60)");
    assert_fails("good", &Inputs { maximum_bytes: 3, ..inputs.clone() }, "input a:");
    assert!(!inputs.root.join(input(&port, "good").sha256.as_str()).exists());
    let path = get(&inputs, &input(&port, "good")).unwrap();
    assert_eq!(fs::read_to_string(&path).unwrap(), "good");
    server.kill();
    get(&inputs, &input(&port, "good")).unwrap();
    // A corrupt cache entry is downloaded again.
    fs::write(path, "bad").unwrap();
    assert_fails("good", &inputs, "cannot be fetched: curl: (7)");
}
