//! Kernel enforcement of the write lease for programs that speak the protocol.

use crate::stage::Stage;
use std::fs::{self, File};
use std::time::{Duration, Instant};

const BINDING: &str = "etc/idunn/bindings/ledger.toml";

fn commit_early_writer(stage: &Stage) {
    fs::write(stage.path("origin/ledger"), "#!/bin/sh\necho early >>\"$1/journal\"\nsleep 1\n").unwrap();
    stage.commit();
}

pub(crate) fn check_enforcement(driver: &str) {
    let stage = Stage::with_ledger();
    stage.edit(BINDING, "driver = \"process\"", &format!("driver = {driver:?}\nenforce_lease = true"));
    stage.serve();
    for command in ["up", "restart"] {
        stage.must(&[command, "ledger", "--timeout-seconds=90"]);
        assert_eq!(stage.http("POST", "/entries", command).unwrap().0, 201);
    }
    let journal = stage.read("srv/ledger/state/journal");
    commit_early_writer(&stage);
    stage.expect(&["up", "ledger"], 1, "what ran before was not changed");
    stage.wait_for(&["logs", "ledger"], "Read-only file system");
    assert_eq!(stage.read("srv/ledger/state/journal"), journal);
    assert_eq!(stage.http("POST", "/entries", "after").unwrap().0, 201);
    assert!(!stage.run(&["doctor"]).1.contains("enforce_lease"));
}

#[test]
fn state_is_read_only_until_the_lease_is_granted() {
    check_enforcement("process");
}

#[test]
fn an_unenforced_lease_is_reported() {
    let stage = Stage::with_ledger();
    stage.serve();
    stage.must(&["up", "ledger"]);
    stage.expect(&["doctor"], 0, "workload.enforce_lease = true");
    commit_early_writer(&stage);
    stage.expect(&["up", "ledger"], 1, "the state may have changed");
}

#[test]
fn an_unenforced_lease_is_reported_when_the_first_deployment_fails() {
    let stage = Stage::with_ledger();
    stage.serve();
    commit_early_writer(&stage);
    stage.expect(&["up", "ledger"], 1, "the state may have changed");
}

#[test]
fn the_lease_moves_as_soon_as_the_last_write_ends() {
    let stage = Stage::with_ledger();
    stage.edit(BINDING, "[workload]", "[workload]\nenforce_lease = true");
    stage.serve();
    stage.must(&["up", "ledger"]);
    // A write in flight is a shared lock.
    let write = File::open(stage.path("srv/ledger/runtime/write-lease.cc.lock")).unwrap();
    write.lock_shared().unwrap();
    stage.must(&["restart", "ledger", "--no-wait"]);
    let wait_for = |status| {
        let started = Instant::now();
        while stage.http("POST", "/entries", "x").unwrap().0 != status {
            assert!(started.elapsed() < test_support::PATIENCE, "{}", stage.log());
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
