//! Tests of the cloud-config's text, and of its install script with the real `sh` and `curl`.
//!
//! The cloud-config installs the node agent on a rented VM. `render` builds it from a `LinkBoot`, the settings with
//! which the agent finds its cluster's server. `recognise` recovers the settings, but only from unmodified text.

use super::*;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Output};

/// The SHA-256 digest of `abc`, which stands in for the agent.
const AGENT_DIGEST: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

/// A URL path with characters that are special to shells, YAML, systemd and curl.
const SPECIAL_PATH: &str = "/$(false)`false`;'\"%h{a,b}[1-2]*&|";

fn link_boot(agent_url: &str) -> LinkBoot {
    LinkBoot {
        version: LinkBoot::VERSION,
        ticket: "endpointabc".to_owned(),
        relay_ca_pem: Some("-----BEGIN CERTIFICATE-----\r\nAAAA\n".to_owned()),
        contract: "node-1".to_owned(),
        audience: "api://ATProto?actx=did:web:tenant.test".to_owned(),
        agent_url: agent_url.to_owned(),
        agent_sha256: AGENT_DIGEST.to_owned(),
    }
}

/// Parses the cloud-config as YAML, and returns the path and content of each file.
fn written_files(boot: &LinkBoot) -> Vec<(String, String)> {
    let document: serde_json::Value = yaml_serde::from_str(&render(boot, Architecture::Amd64).unwrap()).unwrap();
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let files = document["write_files"].as_array().unwrap();
    files.iter().map(|file| (text(&file["path"]), text(&file["content"]))).collect()
}

/// Writes the files into a temporary directory, and runs the install script there after the shell code `prelude`.
fn install(boot: &LinkBoot, prelude: &str) -> (tempfile::TempDir, Output) {
    let dir = tempfile::tempdir().unwrap();
    for (path, content) in written_files(boot) {
        let content = content.replace("/etc/socialweb/node/", "./").replace("/usr/local/bin/", "./");
        fs::write(dir.path().join(path.rsplit('/').next().unwrap()), content).unwrap();
    }
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("{prelude}\n. ./install.sh")).current_dir(dir.path()).env("no_proxy", "*");
    let output = shell.output().unwrap();
    (dir, output)
}

/// Serves `body` once, if the request is for [`SPECIAL_PATH`]. Returns the URL.
fn serve_once(body: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}{SPECIAL_PATH}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let body = if head[0] == format!("GET {SPECIAL_PATH} HTTP/1.1") { body } else { "wrong path" };
        write!(stream, "HTTP/1.1 200 OK\r\nContent-Length: {}\r\n\r\n{body}", body.len()).unwrap();
    });
    url
}

#[test]
fn values_survive_yaml_parsing_and_recognition() {
    let boot = link_boot(&format!("https://gateway.test{SPECIAL_PATH}\\n#"));
    let files = written_files(&boot);
    assert_eq!(serde_json::from_str::<LinkBoot>(&files[0].1).unwrap(), boot);
    assert_eq!(files[1].1.trim_end(), boot.agent_url);
    assert_eq!(files[3].1, INSTALL_SCRIPT.replace("MACHINE", "x86_64"));
    assert_eq!(files[4].1, UNIT);
    assert_eq!(recognise(&render(&boot, Architecture::Amd64).unwrap(), Architecture::Amd64), Some(boot));
}

#[test]
fn modified_user_data_is_not_recognised() {
    let text = render(&link_boot("https://gateway.test/agent"), Architecture::Amd64).unwrap();
    let modified = [
        String::new(),
        format!("{text}  - [reboot]\n"),
        format!("{text}packages: [git]\n"),
        text.replace("\"version\":1", "\"version\":2"),
        text.replace("\"version\":1", "\"version\":1,\"relays\":[]"),
        text.replacen("gateway.test", "other.test", 1),
        text.replace("Delegate=yes", "Delegate=no"),
        text[..text.len() - 1].to_owned(),
    ];
    for user_data in modified {
        assert_eq!(recognise(&user_data, Architecture::Amd64), None, "{user_data}");
    }
}

#[test]
fn invalid_fields_are_named() {
    let valid = serde_json::to_value(link_boot("https://gateway.test/agent")).unwrap();
    let cases = [
        ("ticket", ""),
        ("ticket", &"a".repeat(4097)),
        ("relayCaPem", "\u{85}"),
        ("contract", "../other"),
        ("contract", "a?b"),
        ("audience", "--help"),
        ("agentUrl", "file:///agent"),
        ("agentUrl", "https://gateway.test/\nruncmd:"),
        ("agentUrl", "https://gateway.test/\u{2028}"),
        ("agentSha256", "abc"),
    ];
    for (field, value) in cases {
        let mut boot = valid.clone();
        boot[field] = value.into();
        assert_eq!(render(&serde_json::from_value(boot).unwrap(), Architecture::Amd64).unwrap_err().field, field);
    }
}

#[test]
fn script_installs_an_agent_with_the_right_digest() {
    let (dir, output) = install(&link_boot(&serve_once("abc")), "");
    assert!(output.status.success(), "{output:?}");
    assert_eq!(fs::read_to_string(dir.path().join("socialweb-node")).unwrap(), "abc");
}

#[test]
fn script_rejects_a_wrong_digest_and_another_architecture() {
    let cases = [
        ("abd", "", "does not have the SHA-256 digest"),
        ("abc", "uname() { echo aarch64; }", "needs an x86_64 machine, but this one is aarch64"),
    ];
    for (body, prelude, message) in cases {
        let (dir, output) = install(&link_boot(&serve_once(body)), prelude);
        assert_eq!(output.status.code(), Some(1));
        assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
        assert!(!dir.path().join("socialweb-node").exists());
    }
}

#[test]
fn a_cloud_config_is_recognised_only_for_its_architecture() {
    let boot = link_boot("https://gateway.test/agent");
    let arm64 = render(&boot, Architecture::Arm64).unwrap();
    assert_eq!(arm64, render(&boot, Architecture::Amd64).unwrap().replace("x86_64", "aarch64"));
    assert_eq!(recognise(&arm64, Architecture::Arm64), Some(boot));
    assert_eq!(recognise(&arm64, Architecture::Amd64), None);
}

#[test]
fn a_failed_unit_of_a_cloud_node_reports_the_end_of_its_log() {
    use crate::failure_report::{self, LOG_HEADER, PATH, TOKEN_HEADER};

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let boot = link_boot(&format!("http://{}/agent/{AGENT_DIGEST}/socialweb-node", listener.local_addr().unwrap()));
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map(Result::unwrap);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").unwrap();
        head
    });
    let enrolment = Enrolment::new("secret".to_owned(), Vec::new());
    let user_data = render_for_cloud(&boot, Architecture::Amd64, &enrolment).unwrap();
    let user_data = failure_report::add_to_user_data(&user_data, "0123");
    assert_eq!(parse_for_cloud(&user_data), Some((boot, enrolment)));
    assert_eq!(failure_report::token_in(&user_data), Some("0123"));

    let dir = tempfile::tempdir().unwrap();
    let document: serde_json::Value = yaml_serde::from_str(&user_data).unwrap();
    for file in document["write_files"].as_array().unwrap() {
        let name = file["path"].as_str().unwrap().rsplit('/').next().unwrap();
        let content = file["content"].as_str().unwrap().replace("/etc/socialweb/node/", "./");
        fs::write(dir.path().join(name), content).unwrap();
    }
    for result in ["success", "exit-code"] {
        let mut shell = Command::new("sh");
        shell.args(["-c", "journalctl() { echo \"$SERVICE_RESULT\"; }\n. ./report-failure.sh"]).current_dir(dir.path());
        let output = shell.env("no_proxy", "*").env("SERVICE_RESULT", result).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    let head = server.join().unwrap();
    assert_eq!(head[0], format!("POST {PATH} HTTP/1.1"));
    // The log is `exit-code` and a line break.
    for header in [format!("{TOKEN_HEADER}: 0123"), format!("{LOG_HEADER}: ZXhpdC1jb2RlCg==")] {
        assert!(head.contains(&header), "{head:?}");
    }
}
