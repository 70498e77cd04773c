//! Tests that read-only mounts enforce the write lease for services that implement Idunn's protocol themselves.
//!
//! The write lease lets one process at a time write a service's data. With `enforce_lease` in the binding (the
//! operator's configuration), a process sees the data read-only until it gets the lease. The sample service `ledger`
//! answers a write with 201, or with 503 while it has no lease.

use crate::test_env::TestEnv;
use std::fs::{self, File};
use std::time::{Duration, Instant};

const BINDING: &str = "etc/idunn/bindings/ledger.toml";

/// Replaces the service with a script that writes to the data directory without waiting for the lease, and then exits.
fn commit_early_writer(env: &TestEnv) {
    fs::write(env.path("origin/ledger"), "#!/bin/sh\necho early >>\"$1/journal\"\nsleep 1\n").unwrap();
    env.commit();
}

/// Checks that, under this workload driver, the lease holder can write and a new process without the lease cannot.
pub(crate) fn check_enforcement(driver: &str) {
    let env = TestEnv::with_ledger();
    env.edit(BINDING, "driver = \"process\"", &format!("driver = {driver:?}\nenforce_lease = true"));
    env.start_daemon();
    for command in ["up", "restart"] {
        env.run_ok(&[command, "ledger", "--timeout-seconds=90"]);
        assert_eq!(env.http_status("POST", "/entries", command), 201);
    }
    let journal = env.read("srv/ledger/state/journal");
    commit_early_writer(&env);
    env.assert_fails_with(&["up", "ledger"], "the running release was not changed");
    env.wait_for_output(&["logs", "ledger"], "Read-only file system");
    assert_eq!(env.read("srv/ledger/state/journal"), journal);
    assert_eq!(env.http_status("POST", "/entries", "after"), 201);
    let (_, doctor_output) = env.run(&["doctor"]);
    assert!(!doctor_output.contains("enforce_lease"));
}

#[test]
fn state_is_read_only_until_the_lease_is_granted() {
    check_enforcement("process");
}

#[test]
fn an_unenforced_lease_is_reported() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    env.run_ok(&["up", "ledger"]);
    env.assert_succeeds_with(&["doctor"], "workload.enforce_lease = true");
    commit_early_writer(&env);
    env.assert_fails_with(&["up", "ledger"], "the state may have changed");
}

#[test]
fn an_unenforced_lease_is_reported_when_the_first_deployment_fails() {
    let env = TestEnv::with_ledger();
    env.start_daemon();
    commit_early_writer(&env);
    env.assert_fails_with(&["up", "ledger"], "the state may have changed");
}

mod long {
    use super::*;

    #[test]
    fn the_lease_moves_as_soon_as_the_last_write_ends() {
        let env = TestEnv::with_ledger();
        env.edit(BINDING, "[workload]", "[workload]\nenforce_lease = true");
        env.start_daemon();
        env.run_ok(&["up", "ledger"]);
        // Simulate a write in flight by holding the lease's lock in shared mode.
        let write_lock = File::open(env.path("srv/ledger/runtime/write-lease.cc.lock")).unwrap();
        write_lock.lock_shared().unwrap();
        env.run_ok(&["restart", "ledger", "--no-wait"]);
        let wait_for_status = |status| {
            let started = Instant::now();
            while env.http_status("POST", "/entries", "x") != status {
                assert!(started.elapsed() < test_support::WAIT_TIMEOUT, "{}", env.daemon_log());
                std::thread::sleep(Duration::from_millis(5));
            }
            Instant::now()
        };
        let first_refused_at = wait_for_status(503);
        std::thread::sleep(Duration::from_millis(100));
        write_lock.unlock().unwrap();
        let write_pause = wait_for_status(201) - first_refused_at;
        println!("write pause: {write_pause:?}");
        // Allows for a loaded machine, but not for the daemon's 5 s timer.
        assert!(write_pause < Duration::from_secs(4), "{write_pause:?}");
    }
}
