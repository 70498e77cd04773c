//! Runs the example services as processes, with the environment that Idunn would provide.
//!
//! The tests play the part of Idunn, the deployment daemon. They give each process its keys and identity records, probe
//! its health, and move the write lease (the exclusive right to write data) between processes. `ledger` is a stateful
//! journal, and `greeter` is a stateless HTTP service.

use crate::samples::{anchor, idunn_key, instance_key, name, spec};
use idunn_runtime::{
    Challenge, Digest, Health, HealthReport, IDENTITY_BUNDLE_ENV, INSTANCE_KEY_ENV, IdentityBundle,
    InstanceCertificate, LISTEN_ADDRESS_ENV, Lease, LeaseFile, Limits, ProcessSpec, ReportVerifier, Role, Route,
    SERVICE_KEY_ENV, SigningKey, WRITE_LEASE_ENV, request_health_report, unix_millis,
};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use test_support::{ProcessGuard, WAIT_TIMEOUT, eventually_blocking};

/// Returns a loopback address that no other test uses.
fn unique_address() -> SocketAddr {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let [_, _, high, low] = std::process::id().to_be_bytes();
    SocketAddr::from(([127, high | 0x80, low, NEXT.fetch_add(1, Ordering::Relaxed)], 18840))
}

fn example_path(example: &str) -> PathBuf {
    // The depth of a test's executable in the profile's directory is not stable.
    let test_binary = std::env::current_exe().unwrap();
    let mut candidates = test_binary.ancestors().map(|directory| directory.join("examples").join(example));
    let program = candidates.find(|path| path.is_file());
    program.unwrap_or_else(|| panic!("{example} is missing: `cargo build -p idunn-runtime --examples`"))
}

/// A running example service.
struct Instance {
    bundle: IdentityBundle,
    address: SocketAddr,
    process: ProcessGuard,
}

impl Instance {
    /// Starts `command` as Idunn would, with a directory of its own below `root`.
    fn start(root: &Path, instance: &str, spec: ProcessSpec, build_command: impl FnOnce(&Path) -> Command) -> Self {
        let address = unique_address();
        let endpoint = format!("http://{address}");
        let route = spec.route.clone().map(|route| Route { candidate_endpoint: endpoint, ..route });
        let spec = ProcessSpec { route, ..spec };
        let key = instance_key().public_key();
        let certificate = InstanceCertificate::issue(&spec, Digest::of(instance), key, unix_millis(), &idunn_key());
        let (bundle, directory) = (IdentityBundle { spec, certificate }, root.join(instance));
        std::fs::create_dir(&directory).unwrap();
        bundle.write(&directory).unwrap();
        // This is the seed of `instance_key()`.
        std::fs::write(directory.join(INSTANCE_KEY_ENV), [2; 32]).unwrap();
        std::fs::write(directory.join(SERVICE_KEY_ENV), std::fs::read(root.join("identity.cc")).unwrap()).unwrap();
        let mut command = build_command(&directory);
        command.env(IDENTITY_BUNDLE_ENV, &directory).env(LISTEN_ADDRESS_ENV, address.to_string());
        Self { bundle, address, process: ProcessGuard::spawn(&mut command) }
    }

    /// Waits for a valid health report with the given health and lease.
    fn wait_for_report(&self, service_key: &SigningKey, health: Health, lease: Option<Digest>) -> HealthReport {
        let (spec, certificate) = (&self.bundle.spec, &self.bundle.certificate);
        let anchor =
            idunn_runtime::TrustAnchor { public_key: service_key.public_key(), signer: service_key.id(), ..anchor() };
        eventually_blocking("a valid health report", || {
            let challenge = Challenge::new("test", unix_millis()).unwrap();
            let report =
                request_health_report(&format!("http://{}", self.address), &spec.target, &challenge, WAIT_TIMEOUT);
            let report = report.map_err(|error| format!("{error:?}"))?;
            let now = unix_millis();
            let (challenge, limits) = (Some(&challenge), Limits::default());
            let verifier = ReportVerifier {
                expected: spec,
                activation: certificate,
                anchor: &anchor,
                lease,
                challenge,
                after_sequence: 0,
                now,
                limits,
            };
            let failed_checks = verifier.failed_checks(&report);
            if failed_checks.is_empty() && report.state == health {
                Ok(report)
            } else {
                Err(format!("{failed_checks:?}"))
            }
        })
    }

    fn signal(&self, signal: Signal) {
        kill_process(Pid::from_raw(self.process.pid().cast_signed()).unwrap(), signal).unwrap();
    }
}

/// Creates the service key that all instances share.
fn create_service_key(root: &Path) -> SigningKey {
    SigningKey::create(&root.join("identity.cc"), Role::Service).unwrap()
}

struct Response {
    /// The status line and headers.
    head: String,
    body: String,
}

/// Sends one request on a new connection.
fn send_request(address: SocketAddr, request: &str, body: &str) -> std::io::Result<Response> {
    let mut connection = TcpStream::connect(address)?;
    write!(connection, "{request} HTTP/1.1\r\nConnection: close\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    let mut response = String::new();
    connection.read_to_string(&mut response)?;
    let (head, body) = response.split_once("\r\n\r\n").ok_or(std::io::ErrorKind::UnexpectedEof)?;
    Ok(Response { head: head.to_owned(), body: body.to_owned() })
}

fn start_ledger(root: &Path, lease: &Path, instance: &str, key: &SigningKey) -> Instance {
    let state = root.join("state");
    let spec = ProcessSpec { signer: key.id(), ..spec() };
    Instance::start(root, instance, spec, |directory| {
        let mut command = Command::new(example_path("ledger"));
        command.arg(state).env(WRITE_LEASE_ENV, lease);
        for secret in [INSTANCE_KEY_ENV, SERVICE_KEY_ENV] {
            command.env(secret, directory.join(secret));
        }
        command
    })
}

#[test]
fn a_ledger_changes_its_writer_without_losing_an_acknowledged_entry() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    std::fs::create_dir(root.join("state")).unwrap();
    let (key, path) = (create_service_key(root), root.join("write-lease.cc"));
    let lease_file = LeaseFile::new(&path, name("ledger"), None);
    let grant = |instance: &Instance, epoch| {
        let warming = instance.wait_for_report(&key, Health::Warming, None);
        let lease = Lease::issue(&instance.bundle.spec, &instance.bundle.certificate, &warming, epoch, unix_millis());
        eventually_blocking("the grant", || lease_file.grant(&lease));
        instance.wait_for_report(&key, Health::Active, Some(lease.digest()));
    };
    let append = |instance: &Instance, entry: &str| send_request(instance.address, "POST /entries", entry).unwrap();

    let first = start_ledger(root, &path, "first", &key);
    first.wait_for_report(&key, Health::Warming, None);
    assert!(append(&first, "too early").head.starts_with("HTTP/1.1 503"));
    grant(&first, 1);
    for number in 1..=20 {
        assert_eq!(append(&first, &format!("entry {number}")).body, format!("{number}\n"));
    }

    // The old instance keeps serving reads while the new one becomes the writer.
    let second = start_ledger(root, &path, "second", &key);
    second.wait_for_report(&key, Health::Warming, None);
    lease_file.revoke().unwrap();
    let head = append(&first, "refused").head;
    assert!(head.starts_with("HTTP/1.1 503") && head.contains("Retry-After: 1"), "{head}");
    grant(&second, 2);
    assert_eq!(append(&second, "entry 21").body, "21\n");
    for instance in [&first, &second] {
        assert_eq!(send_request(instance.address, "GET /entries/7", "").unwrap().body, "entry 7\n");
        assert_eq!(send_request(instance.address, "GET /entries", "").unwrap().body, "21\n");
    }

    // After a kill that leaves a partial entry, the next instance continues from the last complete one.
    second.signal(Signal::KILL);
    lease_file.revoke().unwrap();
    let mut journal = std::fs::OpenOptions::new().append(true).open(root.join("state/journal")).unwrap();
    journal.write_all(b"never acknowl").unwrap();
    let third = start_ledger(root, &path, "third", &key);
    grant(&third, 3);
    assert_eq!(append(&third, "entry 22").body, "22\n");
    assert_eq!(send_request(third.address, "GET /entries/22", "").unwrap().body, "entry 22\n");
    assert!(send_request(third.address, "GET /entries/23", "").unwrap().head.starts_with("HTTP/1.1 404"));
}

fn start_greeter(root: &Path, key: &SigningKey) -> Instance {
    let mut spec = ProcessSpec { signer: key.id(), needs_write_lease: false, ..spec() };
    spec.state_generation = None;
    spec.state_contract = None;
    // The keys come as open descriptors, as systemd passes them.
    let script = r#"exec 3<"$1" 4<"$2"; export LISTEN_PID=$$; exec "$0""#;
    Instance::start(root, "greeter", spec, |directory| {
        let mut command = Command::new("sh");
        command.args(["-c", script]).arg(example_path("greeter"));
        command.arg(directory.join(INSTANCE_KEY_ENV)).arg(directory.join(SERVICE_KEY_ENV));
        let names = "gamecult-idunn-runtime-activation-key:gamecult-runtime-presence-identity";
        command.env("LISTEN_FDS", "2").env("LISTEN_FDNAMES", names);
        command
    })
}

#[test]
fn greeter_shuts_down_gracefully() {
    let root = tempfile::tempdir().unwrap();
    let key = create_service_key(root.path());
    let mut greeter = start_greeter(root.path(), &key);
    greeter.wait_for_report(&key, Health::Active, None);
    let address = greeter.address;
    std::thread::scope(|scope| {
        let connections = (0..8).map(|_| TcpStream::connect(address).unwrap());
        let clients: Vec<_> =
            connections.map(|connection| scope.spawn(move || request_until_closed(connection))).collect();
        greeter.signal(Signal::TERM);
        for client in clients {
            assert!(client.join().unwrap() > 0);
        }
    });
    assert!(greeter.process.child().wait().unwrap().success());
}

/// Sends requests until a response has `Connection: close`, and returns their number.
fn request_until_closed(mut connection: TcpStream) -> usize {
    let mut responses = BufReader::new(connection.try_clone().unwrap());
    for count in 1.. {
        connection.write_all(b"GET / HTTP/1.1\r\nHost: greeter\r\n\r\n").unwrap();
        let (mut length, mut is_last) = (0, false);
        loop {
            let mut line = String::new();
            responses.read_line(&mut line).unwrap();
            assert!(!line.is_empty(), "the connection broke off after {count} requests");
            is_last |= line == "Connection: close\r\n";
            if let Some(value) = line.strip_prefix("Content-Length: ") {
                length = value.trim().parse().unwrap();
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut body = vec![0; length];
        responses.read_exact(&mut body).unwrap();
        assert!(body.starts_with(b"Hello"));
        if is_last {
            return count;
        }
    }
    unreachable!("the loop is unbounded")
}

#[test]
fn malformed_http_requests_are_rejected() {
    let root = tempfile::tempdir().unwrap();
    let key = create_service_key(root.path());
    let greeter = start_greeter(root.path(), &key);
    greeter.wait_for_report(&key, Health::Active, None);
    let oversized = format!("GET / HTTP/1.1\r\nX: {}\r\n\r\n", "x".repeat(40_000));
    for (request, status) in [
        ("GET /\r\n\r\n", "400"),
        ("GET / HTTP/2\r\n\r\n", "505"),
        ("POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n", "411"),
        ("POST / HTTP/1.1\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n", "400"),
        ("POST / HTTP/1.1\r\nContent-Length: 99999999\r\n\r\n", "413"),
        ("POST /cultnet/snapshot HTTP/1.0\r\nContent-Length: 1\r\n\r\n\u{1}", "400"),
        (&oversized, "431"),
        ("GET / HTTP/1.1\r\n\r\nGET /x HTTP/1.0\r\n\r\n", "200"),
    ] {
        let mut connection = TcpStream::connect(greeter.address).unwrap();
        connection.write_all(request.as_bytes()).unwrap();
        let mut response = String::new();
        connection.read_to_string(&mut response).unwrap();
        assert!(response.starts_with(&format!("HTTP/1.1 {status}")), "{request:.60?}: {response}");
    }
}
