//! Kills the daemon at the crash points of a deployment, and checks that the next daemon completes it.
//!
//! `IDUNN_CRASHES=1` tests every crash point, which takes minutes. By default, a few are sampled.
//!
//! Crash points lie before and after each state update and each action of the daemon. `IDUNN_CRASH_AT=N` makes it kill
//! itself at the Nth. Meanwhile a client writes to the sample service `ledger`, and no acknowledged write may be lost.

use crate::daemon::{assert_no_lost_writes, run_client};
use crate::nginx;
use crate::test_env::TestEnv;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use test_support::eventually_blocking;

const SAMPLED_POINTS: usize = 4;

#[test]
fn a_deployment_survives_a_killed_daemon() {
    let nginx = nginx::TestNginx::http();
    let env = TestEnv::behind_nginx(&nginx);
    let crash_log = env.path("points");
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");

    // Count the crash points in an undisturbed deployment.
    env.commit_ledger("undisturbed");
    env.start_daemon_with(&[("IDUNN_CRASH_LOG", crash_log.display().to_string())]);
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    let crash_point_count = fs::read_to_string(&crash_log).unwrap().lines().count();
    let sample_count = test_support::rounds(2, SAMPLED_POINTS);
    let stride = if std::env::var_os("IDUNN_CRASHES").is_some() { 1 } else { crash_point_count.div_ceil(sample_count) };

    let stop = AtomicBool::new(false);
    let stats = std::thread::scope(|scope| {
        let client = scope.spawn(|| run_client(&env, &stop, "entry"));
        for crash_point in (1..=crash_point_count).step_by(stride) {
            let commit = env.commit_ledger(&crash_point.to_string());
            env.start_daemon_with(&[("IDUNN_CRASH_AT", crash_point.to_string())]);
            env.run_ok(&["up", "ledger", "--no-wait"]);
            eventually_blocking("the daemon to crash", || {
                // The number of crash points depends on timing, so the deployment may finish first.
                let status = env.target_status("ledger");
                let finished = status["commit"] == commit && status["state"]["deployment"].is_null();
                if env.daemon_exited() || finished {
                    Ok(())
                } else {
                    Err(format!("{crash_point} of {crash_point_count}: {status:#}"))
                }
            });
            let process_count = env.processes().len();
            assert!(process_count <= 2, "{process_count} processes after a crash at {crash_point}");
            env.start_daemon();
            assert_eq!(
                env.wait_idle("ledger")["commit"],
                commit,
                "after a crash at point {crash_point}: {}",
                env.daemon_log()
            );
            eventually_blocking("one process", || match env.processes().len() {
                1 => Ok(()),
                count => Err(format!("{count} after a crash at {crash_point}: {}", env.daemon_log())),
            });
        }
        stop.store(true, Ordering::Relaxed);
        client.join().unwrap()
    });
    println!(
        "{crash_point_count} points; {} writes, {} refused, longest pause {:?}",
        stats.acknowledged.len(),
        stats.refused,
        stats.longest_pause
    );
    assert_no_lost_writes(&env, &stats);
}
