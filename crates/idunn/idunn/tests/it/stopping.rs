//! Tests of `down`, `remove`, `expire` and Ctrl-C.
//!
//! They use the sample HTTP service `ledger`, whose binding is the operator's configuration file. `expire` abandons a
//! deployment. It needs `--accept-writes` once the new process (the candidate) has the write lease, because that
//! process may have changed the data.

use crate::test_env::{TestEnv, combined_output, send_signal};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;
use test_support::eventually_blocking;

#[test]
fn down_keeps_a_service_stopped_and_remove_deletes_its_files() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    assert_eq!(env.http_status("POST", "/entries", "kept"), 201);
    let first = env.settled_deployment("ledger");
    // An unchanged target is not rebuilt.
    assert!(env.run_ok(&["up", "ledger"]).contains("is up to date"));
    assert_eq!(env.settled_deployment("ledger"), first);

    let remove = ["remove", "ledger", "--yes"];
    let error = combined_output(&env.provision(&remove));
    assert!(error.contains("`idunn down ledger`"), "{error}");
    assert!(env.run_ok(&["down", "ledger"]).contains("the service is down"));
    assert_eq!(env.processes(), []);
    assert_eq!(env.http("GET", "/entries", "").unwrap_err().kind(), std::io::ErrorKind::ConnectionRefused);
    assert!(combined_output(&env.run_idunn(&["down", "ledger"])).contains("is down already"));
    env.assert_fails_with(&["restart", "ledger"], "`idunn apply ledger` starts the same commit");
    env.start_daemon();
    let status = env.run_ok(&["status"]);
    assert!(status.lines().any(|line| line.starts_with("ledger  down")), "{status}");

    // The release and the state survive `down`.
    env.run_ok(&["up", "ledger"]);
    assert!(env.run_ok(&["logs", "ledger", "--build"]).contains("nothing has changed since release"));
    assert_eq!(env.http("GET", "/entries/1", "").unwrap(), (200, "kept\n".to_owned()));
    // `sealed` describes the built release.
    let release = |deployment: &serde_json::Value| deployment["sealed"]["release"].clone();
    let redeployed = env.settled_deployment("ledger");
    assert_eq!(release(&redeployed), release(&first));
    env.run_ok(&["up", "ledger", "--again"]);
    assert_ne!(release(&env.settled_deployment("ledger")), release(&first));

    env.run_ok(&["down", "ledger"]);
    let dry_run = combined_output(&env.provision(&["remove", "ledger", "--dry-run"]));
    assert!(dry_run.contains("keep     ") && dry_run.contains("Nothing was changed"), "{dry_run}");
    assert!(env.path("srv/ledger/releases").exists());
    // Paths that only an earlier binding used are listed but not removed.
    let binding = fs::read_to_string(env.binding_path("ledger")).unwrap();
    fs::write(env.binding_path("ledger"), binding.replace("/ledger/releases", "/ledger/others")).unwrap();
    let dry_run = combined_output(&env.provision(&["remove", "ledger", "--dry-run"]));
    assert!(dry_run.contains("/ledger/releases, the releases: an earlier binding named it"), "{dry_run}");
    fs::write(env.binding_path("ledger"), binding).unwrap();
    env.provision_ok(&remove);
    let exists = |name: &str| env.path("srv/ledger").join(name).exists();
    assert_eq!(["state", "releases", "runtime", "key.cc", "anchor.cc"].map(exists), [true, false, false, false, false]);
    assert!(env.run_ok(&["status"]).contains("No targets are deployed"));
    let remove = ["remove", "ledger", "--yes", "--state"];
    env.provision_ok(&remove);
    assert!(!env.path("srv/ledger").exists());
}

#[test]
fn draining_ends_when_the_last_client_disconnects() {
    let env = TestEnv::with_ledger();
    let binding = fs::read_to_string(env.binding_path("ledger")).unwrap();
    fs::write(env.binding_path("ledger"), binding.replace("drain_seconds = 1", "drain_seconds = 3600")).unwrap();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    let mut client = std::net::TcpStream::connect(env.service_address).unwrap();
    client.write_all(b"GET /entries HTTP/1.1\r\n\r\n").unwrap();
    assert!(client.read(&mut [0; 1024]).unwrap() > 0);
    env.run_ok(&["down", "ledger", "--no-wait"]);
    eventually_blocking("draining to start", || {
        let status = env.target_status("ledger");
        if status["state"]["deployment"]["phase"] == "Draining" { Ok(()) } else { Err(status) }
    });
    // Wait longer than a service without connections would take to stop.
    std::thread::sleep(std::time::Duration::from_secs(2));
    assert_eq!(env.target_status("ledger")["state"]["deployment"]["phase"], "Draining");
    drop(client);
    env.wait_idle("ledger");
    assert_eq!(env.processes(), []);
}

#[test]
fn draining_behind_nginx_ends_after_the_last_request() {
    let nginx = crate::nginx::TestNginx::http();
    let env = TestEnv::behind_nginx(&nginx);
    env.edit("etc/idunn/bindings/ledger.toml", "drain_seconds = 1", "drain_seconds = 3600");
    env.run_ok(&["up", "ledger"]);
    // nginx connects to the service only when the request's header is complete.
    let mut client = std::net::TcpStream::connect(env.service_address).unwrap();
    client.write_all(b"GET /entries HTTP/1.0\r\nHost: ledger\r\n").unwrap();
    env.run_ok(&["down", "ledger", "--no-wait"]);
    eventually_blocking("draining to start", || {
        let status = env.target_status("ledger");
        if status["state"]["deployment"]["phase"] == "Draining" { Ok(()) } else { Err(status) }
    });
    // Wait longer than a service without connections would take to stop.
    std::thread::sleep(std::time::Duration::from_secs(2));
    client.write_all(b"\r\n").unwrap();
    let response = std::io::read_to_string(client).unwrap();
    assert!(response.starts_with("HTTP/1.1 200"), "{response}");
    env.wait_idle("ledger");
    assert_eq!(env.processes(), []);
}

/// Suspends a candidate that has the write lease but is not deployed yet. Returns its deployment's ID.
fn suspend_leased_candidate(env: &TestEnv) -> String {
    env.run_ok(&["up", "ledger", "--no-wait"]);
    for _ in 0..100 {
        // The daemon takes one step, and is killed.
        env.start_daemon_with(&[("IDUNN_CRASH_AT", "written".to_owned())]);
        eventually_blocking("a step", || if env.daemon_exited() { Ok(()) } else { Err(env.daemon_log()) });
        let deployment = env.target_status("ledger")["state"]["deployment"].take();
        if deployment["leased"] == true {
            let instance = deployment["instance"].as_str().unwrap().parse().unwrap();
            let (_, pid) = env.processes().into_iter().find(|(running, _)| *running == instance).unwrap();
            send_signal(pid, Signal::STOP);
            return deployment["id"].as_str().unwrap().to_owned();
        }
    }
    panic!("it never had the lease: {}", env.daemon_log());
}

#[test]
fn ctrl_c_does_not_cancel_the_deployment() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    let output = interrupt_up(&env, "ledger");
    assert!(output.contains("continues: see `idunn status`"), "{output}");
    assert!(env.settled_deployment("ledger").is_object());
}

/// Sends SIGINT to `idunn up` during its first deployment, and returns its stderr.
pub(crate) fn interrupt_up(env: &TestEnv, selector: &str) -> String {
    let mut command = env.command(&["up", selector]);
    let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let mut line = String::new();
    BufReader::new(child.stdout.take().unwrap()).read_line(&mut line).unwrap();
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let mut output = String::new();
    child.stderr.take().unwrap().read_to_string(&mut output).unwrap();
    assert_eq!(child.wait().unwrap().code(), Some(130), "{line}{output}");
    output
}

#[test]
fn another_target_cannot_use_or_remove_the_releases_of_a_deployed_site() {
    let env = TestEnv::with_pages();
    env.start_daemon();
    env.run_ok(&["up", "pages"]);
    fs::rename(env.binding_path("pages"), env.binding_path("other")).unwrap();
    env.edit("etc/idunn/bindings/other.toml", "target = \"pages\"", "target = \"other\"");
    for output in [env.provision(&["remove", "other", "--yes"]), env.run_idunn(&["up", "other"])] {
        let text = combined_output(&output);
        assert!(text.contains("conflicts with the running release of pages"), "{text}");
    }
    assert!(env.path("current").exists());
}

mod long {
    use super::*;

    #[test]
    fn expiring_a_leased_candidate_requires_accept_writes() {
        let env = TestEnv::with_ledger();
        env.start_daemon();
        env.run_ok(&["up", "ledger"]);
        assert_eq!(env.http_status("POST", "/entries", "before"), 201);
        let before = env.settled_deployment("ledger");
        env.commit_ledger("2");
        let id = suspend_leased_candidate(&env);
        env.start_daemon();
        for (arguments, expected) in [
            (&["cancel", &id][..], format!("`idunn expire {id}`")),
            (&["expire", &id], format!("`idunn expire {id} --accept-writes`")),
        ] {
            let error = combined_output(&env.run_idunn(arguments));
            assert!(error.contains(&expected), "{arguments:?}: {error}");
        }
        env.run_ok(&["expire", &id, "--accept-writes"]);
        assert_eq!(env.settled_deployment("ledger"), before);
        let number = eventually_blocking("a write", || match env.http("POST", "/entries", "after") {
            Ok((201, number)) => Ok(number),
            other => Err(format!("{other:?} {}", env.daemon_log())),
        });
        assert_eq!(number, "2\n");
    }
}
