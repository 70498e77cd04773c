//! Tests with `logbook`, a Python service that implements CultLib's formats without `idunn-runtime`.
//!
//! The service, its recipe and its binding are in `tests/interop/cultlib-peer`. It appends each write to a journal as
//! `NUMBER INSTANCE TEXT`, and acknowledges the write with that line.

use crate::managed_odin::set_up_odin;
use crate::nginx::TestNginx;
use crate::test_env::{TestEnv, deployed_instance_id, init_repository, send_signal};
use rustix::process::Signal;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use test_support::{ProcessGuard, eventually_blocking, reserve_ports};

const RECIPE: &str = "origin/recipe.toml";
const ACKNOWLEDGED: &str = "acknowledged";
const WRITER_LOG: &str = "writer.log";

const ODIN_DEPENDENCY: &str = r#"
[[dependencies]]
kind = "shared-infrastructure"
capability = "odin.verse-rendezvous"
schema = "odin.verse-topology.v1"
compatibility = "v1"
"#;

#[derive(Clone, Copy)]
struct Transport {
    scheme: &'static str,
    route_driver: &'static str,
}

const HTTP: Transport = Transport { scheme: "http", route_driver: "nginx-stream-tcp" };
const RUDP: Transport = Transport { scheme: "rudp", route_driver: "nginx-stream-udp" };

/// A host that is provisioned for `logbook`, and a client that keeps writing through the route.
struct Host {
    writer: ProcessGuard,
    env: TestEnv,
    _nginx: TestNginx,
}

impl Host {
    fn new(transport: Transport) -> Option<Self> {
        if !rustix::process::geteuid().is_root() {
            test_support::skip!("CultLib accepts only files that root owns");
        }
        if !fs::read_to_string("/etc/machine-id").is_ok_and(|id| !id.trim().is_empty()) {
            test_support::skip!("CultLib's keys need /etc/machine-id");
        }
        let port = reserve_ports(4);
        let endpoint = format!("{}://127.0.0.1:{port}", transport.scheme);
        let nginx = TestNginx::stream();
        // CultLib rejects a runtime bundle below a directory that other users can write, such as `/tmp`.
        let directory = tempfile::Builder::new().prefix("socialweb-test-").tempdir_in("/var/lib").unwrap();
        let mut env = TestEnv::in_directory(directory, port);
        env.use_nginx(&nginx);

        let commit = create_repository(&env, transport);
        let signer = enroll_key(&env);
        let binding = env
            .read("origin/binding.toml.in")
            .replace("@ROOT@", env.path("").to_str().unwrap())
            .replace("@NGINX@", nginx.path().to_str().unwrap())
            .replace("@COMMIT@", &commit)
            .replace("@SIGNER@", &signer)
            .replace("@ROUTE_DRIVER@", transport.route_driver)
            .replace("@ENDPOINT@", &endpoint)
            .replace("@FIRST_PORT@", &(port + 1).to_string())
            .replace("@LAST_PORT@", &(port + 3).to_string());
        fs::write(env.binding_path("logbook"), binding).unwrap();
        env.provision_ok(&["target", "logbook", "--yes"]);

        let mut writer = Command::new(peer_dir().join("writer.py"));
        writer.arg(endpoint).stdout(File::create(env.path(ACKNOWLEDGED)).unwrap());
        writer.stderr(File::create(env.path(WRITER_LOG)).unwrap());
        Some(Self { writer: ProcessGuard::spawn(&mut writer), env, _nginx: nginx })
    }

    /// Deploys a new commit, and returns the new instance after it has acknowledged a write.
    fn deploy(&self, version: &str) -> String {
        self.env.commit_notes(version);
        let (code, output) = self.env.run(&["up", "logbook", "--timeout-seconds=120"]);
        assert_eq!(code, 0, "{output}\n{}", self.logs());
        let instance = deployed_instance_id(&self.env.wait_idle("logbook")).as_str().unwrap().to_owned();
        eventually_blocking("the new instance to acknowledge a write", || {
            if self.env.read(ACKNOWLEDGED).contains(&instance) { Ok(()) } else { Err(self.env.read(WRITER_LOG)) }
        });
        instance
    }

    fn logs(&self) -> String {
        let (_, service_log) = self.env.run(&["logs", "logbook"]);
        format!("{service_log}\n{}", self.env.daemon_log())
    }

    /// Returns `None` if the instance has exited.
    fn pid(&self, instance: &str) -> Option<u32> {
        let instance: idunn_runtime::Digest = instance.parse().unwrap();
        self.env.processes().into_iter().find(|(running, _)| *running == instance).map(|(_, pid)| pid)
    }

    /// Stops the client, and checks that the journal has every acknowledged write and never had two writers. Returns
    /// the instances that wrote, in order.
    fn check_journal(self) -> Vec<String> {
        drop(self.writer);
        let journal = self.env.read("srv/logbook/state/journal");
        // The service may still be appending the client's last write.
        let (complete_lines, _) = journal.rsplit_once('\n').unwrap();
        let stored: BTreeSet<&str> = complete_lines.lines().collect();
        for line in self.env.read(ACKNOWLEDGED).lines() {
            assert!(stored.contains(line), "the acknowledged write `{line}` is lost");
        }
        let mut writers = Vec::new();
        for (index, line) in complete_lines.lines().enumerate() {
            let fields: Vec<&str> = line.split(' ').collect();
            assert_eq!(fields[0], (index + 1).to_string(), "two processes had the journal open: {line}");
            writers.push(fields[1].to_owned());
        }
        writers.dedup();
        writers
    }
}

fn peer_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../tests/interop/cultlib-peer")
}

/// Commits the service to a new repository, and returns the commit.
fn create_repository(env: &TestEnv, transport: Transport) -> String {
    let status = Command::new("cp").arg("-r").arg(peer_dir()).arg(env.path("origin")).status().unwrap();
    assert!(status.success(), "cp failed: {status}");
    init_repository(&env.path("origin"));
    env.edit(RECIPE, "transport = \"http\"", &format!("transport = {:?}", transport.scheme));
    env.commit()
}

/// Creates the service's machine-bound key, and returns its ID.
fn enroll_key(env: &TestEnv) -> String {
    let key_file = env.path("key.cc");
    let arguments = ["enroll", "--key-format=cultlib", "--private-store", key_file.to_str().unwrap()];
    env.assert_success(&arguments, env.provision(&arguments)).trim().to_owned()
}

fn check_replacement(transport: Transport) {
    let Some(host) = Host::new(transport) else { return };
    host.env.start_daemon();
    let first = host.deploy("1");
    let second = host.deploy("2");
    assert_eq!(host.pid(&first), None);
    assert_eq!(host.check_journal(), [first, second]);
}

/// A stopped process keeps the lease's lock and cannot handle SIGTERM, so the daemon must kill it.
fn check_frozen_incumbent(transport: Transport) {
    let Some(host) = Host::new(transport) else { return };
    host.env.append("etc/idunn/bindings/logbook.toml", "[deadlines]\nletting_go = 1");
    host.env.start_daemon();
    let frozen = host.deploy("1");
    send_signal(host.pid(&frozen).unwrap(), Signal::STOP);
    let successor = host.deploy("2");
    assert_eq!(host.pid(&frozen), None);
    // On a slow machine, the daemon may restart the unresponsive service before it deploys the second commit.
    let writers = host.check_journal();
    assert_eq!(writers.first(), Some(&frozen));
    assert_eq!(writers.last(), Some(&successor));
}

#[test]
fn an_http_service_is_replaced_under_writes() {
    check_replacement(HTTP);
}

#[test]
fn an_rudp_service_is_replaced_under_writes() {
    check_replacement(RUDP);
}

#[test]
fn a_service_that_publishes_its_presence_to_odin_is_replaced_under_writes() {
    let Some(host) = Host::new(HTTP) else { return };
    host.env.append(RECIPE, ODIN_DEPENDENCY);
    set_up_odin(&host.env);
    let first = host.deploy("1");
    let second = host.deploy("2");
    host.env.wait_for_output(&["logs", "logbook"], &format!("Odin accepted the active presence of {second}"));
    assert_eq!(host.check_journal(), [first, second]);
}

/// Like CultLib for TypeScript, this writer holds no lock. It also keeps writing for a second after SIGTERM.
fn host_with_lockless_writer() -> Option<Host> {
    let host = Host::new(HTTP)?;
    host.env.edit("origin/cultpeer/presence.py", "cleanup.pop_all()", "pass");
    host.env.edit("origin/logbook.py", "self._presence.check_lease()", "pass");
    host.env.edit("origin/logbook.py", "sys.exit()", "(time.sleep(1), sys.exit())");
    host.env.append("etc/idunn/bindings/logbook.toml", "[deadlines]\nletting_go = 1");
    host.env.start_daemon();
    Some(host)
}

#[test]
fn a_writer_without_the_lock_exits_before_its_successor_writes() {
    let Some(host) = host_with_lockless_writer() else { return };
    let first = host.deploy("1");
    let second = host.deploy("2");
    assert_eq!(host.check_journal(), [first, second]);
}

#[test]
fn the_exported_anchor_names_the_daemons_key_and_replaces_no_file() {
    let env = TestEnv::with_pages();
    env.start_daemon();
    env.run_ok(&["up", "pages"]);
    let key_file = idunn::system::paths::Paths::below(&env.path("")).identity();
    let key = idunn_runtime::SigningKey::open(&key_file, idunn_runtime::Role::Idunn).unwrap();
    let path = env.path("idunn-anchor.cc");
    let export = ["export-idunn-public-anchor", "--public-anchor", path.to_str().unwrap()];
    env.provision_ok(&export);
    let anchor = fs::read(&path).unwrap();
    let text = String::from_utf8_lossy(&anchor);
    assert!(text.contains("idunn.service_identity.trust_anchor.v1"), "{text}");
    assert!(text.contains(&key.id().to_string()), "{text}");
    assert!(!env.provision(&export).status.success());
    assert_eq!(fs::read(&path).unwrap(), anchor);
}

mod long {
    use super::*;

    #[test]
    fn a_frozen_rudp_service_is_fenced() {
        check_frozen_incumbent(RUDP);
    }

    #[test]
    fn a_writer_without_the_lock_is_fenced_after_its_lease_record_is_lost() {
        let Some(host) = host_with_lockless_writer() else { return };
        let first = host.deploy("1");
        fs::remove_file(host.env.path("srv/logbook/runtime/lease.cc")).unwrap();
        let second = host.deploy("2");
        let writers = host.check_journal();
        assert_eq!(writers.first(), Some(&first));
        assert_eq!(writers.last(), Some(&second));
    }

    #[test]
    fn a_frozen_http_service_is_fenced() {
        check_frozen_incumbent(HTTP);
    }
}
