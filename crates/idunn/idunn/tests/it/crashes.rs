//! The daemon is killed at a point of a deployment, and the next one brings it to its end.
//!
//! `IDUNN_CRASHES=1` kills it at every point, which takes minutes; otherwise a few points are taken.

use crate::daemon::{use_without_end, verify};
use crate::nginx;
use crate::stage::Stage;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use test_support::eventually_blocking;

/// How many points are taken usually.
const FEW: usize = 4;

#[test]
fn a_deployment_survives_a_killed_daemon() {
    let nginx = nginx::Host::http();
    let stage = Stage::behind(&nginx);
    let log = stage.path("points");
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");

    // One that nobody disturbs tells how many points there are.
    stage.commit_ledger("undisturbed");
    stage.serve_with(&[("IDUNN_CRASH_LOG", log.display().to_string())]);
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    let points = fs::read_to_string(&log).unwrap().lines().count();
    let every = if std::env::var_os("IDUNN_CRASHES").is_some() { 1 } else { points.div_ceil(FEW) };

    let end = AtomicBool::new(false);
    let seen = std::thread::scope(|scope| {
        let client = scope.spawn(|| use_without_end(&stage, &end, "entry"));
        for point in (1..=points).step_by(every) {
            let commit = stage.commit_ledger(&point.to_string());
            stage.serve_with(&[("IDUNN_CRASH_AT", point.to_string())]);
            stage.must(&["up", "ledger", "--no-wait"]);
            eventually_blocking("the end of the daemon", || {
                // Of points that depend on time, there may be fewer.
                let told = stage.state("ledger");
                let over = told["commit"] == commit && told["state"]["deployment"].is_null();
                if stage.is_down() || over { Ok(()) } else { Err(format!("{point} of {points}: {told:#}")) }
            });
            let writers = stage.processes().len();
            assert!(writers <= 2, "{writers} processes after a crash at {point}");
            stage.serve();
            assert_eq!(stage.settled("ledger")["commit"], commit, "after a crash at point {point}: {}", stage.log());
            eventually_blocking("one process", || match stage.processes().len() {
                1 => Ok(()),
                many => Err(format!("{many} after a crash at {point}: {}", stage.log())),
            });
        }
        end.store(true, Ordering::Relaxed);
        client.join().unwrap()
    });
    println!(
        "{points} points; {} writes, {} refused, longest pause {:?}",
        seen.acknowledged.len(),
        seen.refused,
        seen.longest_pause
    );
    verify(&stage, &seen);
}
