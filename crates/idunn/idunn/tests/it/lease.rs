//! Kernel enforcement of the write lease for programs that speak the protocol.

use crate::test_env::TestEnv;
use std::fs::{self, File};
use std::time::{Duration, Instant};

const BINDING: &str = "etc/idunn/bindings/ledger.toml";

fn commit_early_writer(env: &TestEnv) {
    fs::write(env.path("origin/ledger"), "#!/bin/sh\necho early >>\"$1/journal\"\nsleep 1\n").unwrap();
    env.commit();
}

pub(crate) fn check_enforcement(driver: &str) {
    let env = TestEnv::with_ledger();
    env.edit(BINDING, "driver = \"process\"", &format!("driver = {driver:?}\nenforce_lease = true"));
    env.serve();
    for command in ["up", "restart"] {
        env.run_ok(&[command, "ledger", "--timeout-seconds=90"]);
        assert_eq!(env.http("POST", "/entries", command).unwrap().0, 201);
    }
    let journal = env.read("srv/ledger/state/journal");
    commit_early_writer(&env);
    env.expect(&["up", "ledger"], 1, "the running release was not changed");
    env.wait_for(&["logs", "ledger"], "Read-only file system");
    assert_eq!(env.read("srv/ledger/state/journal"), journal);
    assert_eq!(env.http("POST", "/entries", "after").unwrap().0, 201);
    assert!(!env.run(&["doctor"]).1.contains("enforce_lease"));
}

#[test]
fn state_is_read_only_until_the_lease_is_granted() {
    check_enforcement("process");
}

#[test]
fn an_unenforced_lease_is_reported() {
    let env = TestEnv::with_ledger();
    env.serve();
    env.run_ok(&["up", "ledger"]);
    env.expect(&["doctor"], 0, "workload.enforce_lease = true");
    commit_early_writer(&env);
    env.expect(&["up", "ledger"], 1, "the state may have changed");
}

#[test]
fn an_unenforced_lease_is_reported_when_the_first_deployment_fails() {
    let env = TestEnv::with_ledger();
    env.serve();
    commit_early_writer(&env);
    env.expect(&["up", "ledger"], 1, "the state may have changed");
}

#[test]
fn the_lease_moves_as_soon_as_the_last_write_ends() {
    let env = TestEnv::with_ledger();
    env.edit(BINDING, "[workload]", "[workload]\nenforce_lease = true");
    env.serve();
    env.run_ok(&["up", "ledger"]);
    // A write in flight is a shared lock.
    let write = File::open(env.path("srv/ledger/runtime/write-lease.cc.lock")).unwrap();
    write.lock_shared().unwrap();
    env.run_ok(&["restart", "ledger", "--no-wait"]);
    let wait_for = |status| {
        let started = Instant::now();
        while env.http("POST", "/entries", "x").unwrap().0 != status {
            assert!(started.elapsed() < test_support::WAIT_TIMEOUT, "{}", env.log());
            std::thread::sleep(Duration::from_millis(5));
        }
        Instant::now()
    };
    let refused = wait_for(503);
    std::thread::sleep(Duration::from_millis(100));
    write.unlock().unwrap();
    let pause = wait_for(201) - refused;
    println!("write pause: {pause:?}");
    // Allows for a loaded machine, but not for the daemon's 5 s timer.
    assert!(pause < Duration::from_secs(4), "{pause:?}");
}
