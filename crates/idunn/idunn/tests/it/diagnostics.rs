//! Tests that `status`, `doctor` and `logs` report problems with a host or a target.
//!
//! The targets are the sample HTTP service `ledger` and the static site `pages`. A binding is the operator's
//! configuration file for a target, and the lease record is the file that permits a process to write. `doctor` prefixes
//! errors with "wrong". The output calls the deployed release "admitted".

use crate::bad_input::SmallDisk;
use crate::odin::{http_get, instances};
use crate::test_env::{IDUNN, TestEnv, combined_output, send_signal};
use rustix::process::Signal;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use test_support::{eventually_blocking, reserve_ports};

/// Sends a signal to the only process of the service.
fn signal_service(env: &TestEnv, signal: Signal) {
    let [(_, pid)] = env.processes()[..] else { panic!("one process: {:?}", env.processes()) };
    send_signal(pid, signal);
}

/// Waits until `idunn doctor` reports the expected error.
fn wait_for_doctor_error(env: &TestEnv, expected: &str) {
    eventually_blocking(expected, || {
        let output = env.run_idunn(&["doctor"]);
        let text = combined_output(&output);
        let reported = text.lines().any(|line| line.starts_with("wrong") && line.contains(expected));
        if reported && output.status.code() == Some(1) { Ok(()) } else { Err(text) }
    });
}

fn wait_for_doctor_success(env: &TestEnv) {
    eventually_blocking("doctor to succeed", || {
        let output = env.run_idunn(&["doctor"]);
        if output.status.success() { Ok(()) } else { Err(combined_output(&output)) }
    });
}

#[test]
fn a_lost_lease_record_is_reissued_and_republished() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    fs::remove_file(env.path("srv/ledger/runtime/write-lease.cc")).unwrap();
    // A new daemon checks all targets immediately.
    env.start_daemon();
    eventually_blocking("a write", || match env.http("POST", "/entries", "more") {
        Ok((201, _)) => Ok(()),
        other => Err(format!("{other:?} {}", env.daemon_log())),
    });
    eventually_blocking("a service that is ready", || {
        let status = instances(&env, "ledger").remove(0);
        if status["ready"] == true { Ok(()) } else { Err(format!("{status:#}\n{}", env.daemon_log())) }
    });
}

#[test]
fn reports_a_hung_service_and_a_missing_binding() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    signal_service(&env, Signal::STOP);
    wait_for_doctor_error(&env, "the service is not ready");
    signal_service(&env, Signal::CONT);
    wait_for_doctor_success(&env);

    let (binding, backup) = (env.binding_path("ledger"), env.path("kept.toml"));
    fs::rename(&binding, &backup).unwrap();
    let expected = "its binding is missing";
    wait_for_doctor_error(&env, expected);
    assert!(env.run_ok(&["status"]).contains(expected) && env.run_ok(&["status", "ledger"]).contains(expected));
    let error = combined_output(&env.provision(&["remove", "ledger", "--yes"]));
    assert!(error.contains("restore its binding") && error.contains("`idunn down ledger`"), "{error}");
    env.run_ok(&["down", "ledger"]);
    fs::rename(&backup, &binding).unwrap();
    let remove = ["remove", "ledger", "--yes"];
    env.provision_ok(&remove);
}

#[test]
fn reports_a_missing_release_link() {
    let env = TestEnv::with_pages();
    env.start_daemon();
    env.run_ok(&["up", "pages"]);
    env.wait_idle("pages");
    wait_for_doctor_success(&env);
    fs::remove_file(env.path("current")).unwrap();
    wait_for_doctor_error(&env, "is missing or dangling: `idunn up pages --again` recreates it");
    assert!(env.run_ok(&["status", "pages"]).contains("gone"));
    env.run_ok(&["up", "pages", "--again"]);
    wait_for_doctor_success(&env);
}

#[test]
fn logs_are_in_chronological_order() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    let unknown = combined_output(&env.run_idunn(&["logs", "lantern"]));
    assert!(unknown.contains("has no binding for lantern"), "{unknown}");
    env.commit_broken();
    assert!(!env.run_idunn(&["up", "ledger"]).status.success());
    env.wait_idle("ledger");
    let output = env.run_ok(&["logs", "ledger"]);
    let (build_offset, error_offset) = (output.find("--- build"), output.find("this cannot work"));
    assert!(build_offset.is_some() && build_offset < error_offset, "{output}");
}

#[test]
fn doctor_rejects_users_who_cannot_read_the_state() {
    if !rustix::process::geteuid().is_root() {
        test_support::skip!("switching users needs root");
    }
    let env = TestEnv::with_ledger();
    env.start_daemon();
    eventually_blocking("the daemon", || if env.path("var/lib/idunn").exists() { Ok(()) } else { Err(()) });
    // Other users may not have access to the build directory.
    let public_dir = tempfile::tempdir().unwrap();
    fs::set_permissions(public_dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    let program = public_dir.path().join("idunn");
    fs::copy(IDUNN, &program).unwrap();
    let output = combined_output(&env.command_of(&program, &["doctor"]).uid(65_534).gid(65_534).output().unwrap());
    assert!(output.contains("Idunn's state belongs to root") && !output.contains("no daemon"), "{output}");
}

mod long {
    use super::*;

    #[test]
    fn reports_a_service_that_exits_while_the_disk_is_full() {
        let env = TestEnv::with_ledger();
        let Some(disk) = SmallDisk::for_state_dir(&env) else {
            test_support::skip!("mounting a file system needs root");
        };
        let metrics_address = SocketAddr::from(([127, 0, 0, 1], reserve_ports(1)));
        env.start_daemon_with(&[("IDUNN_LISTEN", metrics_address.to_string())]);
        env.run_ok(&["up", "ledger"]);
        env.wait_idle("ledger");
        wait_for_doctor_success(&env);
        assert_eq!(http_get(metrics_address, "/healthz"), "ok\n");
        disk.fill();
        signal_service(&env, Signal::KILL);
        eventually_blocking("the problems in the status", || {
            let output = env.run_ok(&["status"]);
            let expected = [
                "ledger  gone",
                "no process of the admitted release is running",
                "cannot write its records",
                "No space",
            ];
            if expected.iter().all(|text| output.contains(text)) { Ok(()) } else { Err(output) }
        });
        wait_for_doctor_error(&env, "No space left");
        wait_for_doctor_error(&env, "no process of the admitted release is running");
        // The daemon also reports it, because its runtime directory is on another disk.
        let observation_errors = env.target_status("ledger")["unseen"].take();
        assert!(observation_errors.to_string().contains("No space left"), "{observation_errors}");
        assert!(http_get(metrics_address, "/healthz").contains("No space left"));
        disk.free_space();
        env.wait_idle("ledger");
        eventually_blocking("the service to recover", || {
            let output = env.run_ok(&["status"]);
            if output.contains("serving") && !output.contains("cannot") { Ok(()) } else { Err(output) }
        });
        env.kill_daemon();
        drop(disk);
    }
}
