//! Kills the daemon at the crash points of a deployment, and checks that the next daemon completes it.
//!
//! `IDUNN_CRASHES=1` tests every crash point, which takes minutes. By default, a few are sampled.

use crate::daemon::{run_client, verify};
use crate::nginx;
use crate::test_env::TestEnv;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use test_support::eventually_blocking;

const SAMPLED_POINTS: usize = 4;

#[test]
fn a_deployment_survives_a_killed_daemon() {
    let nginx = nginx::Host::http();
    let env = TestEnv::behind(&nginx);
    let log = env.path("points");
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");

    // Count the crash points in an undisturbed deployment.
    env.commit_ledger("undisturbed");
    env.serve_with(&[("IDUNN_CRASH_LOG", log.display().to_string())]);
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    let points = fs::read_to_string(&log).unwrap().lines().count();
    let step = if std::env::var_os("IDUNN_CRASHES").is_some() { 1 } else { points.div_ceil(SAMPLED_POINTS) };

    let stop = AtomicBool::new(false);
    let stats = std::thread::scope(|scope| {
        let client = scope.spawn(|| run_client(&env, &stop, "entry"));
        for point in (1..=points).step_by(step) {
            let commit = env.commit_ledger(&point.to_string());
            env.serve_with(&[("IDUNN_CRASH_AT", point.to_string())]);
            env.run_ok(&["up", "ledger", "--no-wait"]);
            eventually_blocking("the daemon to crash", || {
                // The number of crash points depends on timing, so the deployment may finish first.
                let status = env.state("ledger");
                let finished = status["commit"] == commit && status["state"]["deployment"].is_null();
                if env.daemon_exited() || finished { Ok(()) } else { Err(format!("{point} of {points}: {status:#}")) }
            });
            let writers = env.processes().len();
            assert!(writers <= 2, "{writers} processes after a crash at {point}");
            env.serve();
            assert_eq!(env.wait_idle("ledger")["commit"], commit, "after a crash at point {point}: {}", env.log());
            eventually_blocking("one process", || match env.processes().len() {
                1 => Ok(()),
                many => Err(format!("{many} after a crash at {point}: {}", env.log())),
            });
        }
        stop.store(true, Ordering::Relaxed);
        client.join().unwrap()
    });
    println!(
        "{points} points; {} writes, {} refused, longest pause {:?}",
        stats.acknowledged.len(),
        stats.refused,
        stats.longest_pause
    );
    verify(&env, &stats);
}
