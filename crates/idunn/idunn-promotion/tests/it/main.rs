//! Deterministic simulation of the state machine under faults. Checks that there is at most one writer, that no
//! acknowledged write is lost, and that traffic never reaches an unverified process.
//!
//! A *schedule* is a random sequence of deployments, other operator commands and faults, generated from a seed and run
//! on a simulated host. A `DriverBug` breaks that host deliberately, to show that the checks can fail. Half of the
//! schedules take snapshots.

#![allow(clippy::unwrap_used)]

mod exhaustive;
mod odin;
mod random;
mod restores;
mod schedule;
mod snapshots;
mod verification;
mod world;

use schedule::Stats;
use std::sync::atomic::{AtomicBool, Ordering};
use world::DriverBug;

/// The default numbers of random schedules. Override them with `IDUNN_SCHEDULES`.
const SHORT_RUN_SCHEDULES: u64 = 10_000;
const FULL_RUN_SCHEDULES: u64 = 100_000;

fn run_untraced(seed: u64, bug: DriverBug) -> Result<Stats, String> {
    let (result, _trace) = schedule::run_random_schedule(seed, bug, false);
    result
}

/// Runs the seeds in parallel. Returns their statistics, or a seed that fails.
fn run_schedules(seeds: std::ops::Range<u64>, bug: DriverBug) -> Result<Stats, u64> {
    let workers = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
    let found_failure = AtomicBool::new(false);
    let run_seeds = |worker: u64| {
        let mut stats = Stats::default();
        for seed in (seeds.start + worker..seeds.end).step_by(usize::try_from(workers).unwrap()) {
            match run_untraced(seed, bug) {
                _ if found_failure.load(Ordering::Relaxed) => break,
                Ok(partial) => stats.add(partial),
                Err(_) => {
                    found_failure.store(true, Ordering::Relaxed);
                    return Err(seed);
                }
            }
        }
        Ok(stats)
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..workers)
            .map(|worker| {
                scope.spawn({
                    let run_seeds = &run_seeds;
                    move || run_seeds(worker)
                })
            })
            .collect();
        workers.into_iter().map(|worker| worker.join().unwrap()).try_fold(Stats::default(), |mut total, partial| {
            total.add(partial?);
            Ok(total)
        })
    })
}

/// Reruns one seed and prints its trace.
fn replay(seed: u64) {
    let (result, trace) = schedule::run_random_schedule(seed, DriverBug::None, true);
    println!("{}", trace.join("\n"));
    if let Err(error) = result {
        panic!("{error}\nto reproduce: IDUNN_SEED={seed} cargo test -p idunn-promotion --test it any_schedule");
    }
}

#[test]
fn simulation_detects_injected_bugs() {
    for (bug, expected) in [
        // Each bug is paired with part of the message of the check that must catch it.
        (DriverBug::HidesHeldLock, "two processes can write"),
        (DriverBug::FakesProbeResults, "which is unverified"),
        (DriverBug::HidesStaleRoute, "which is unverified"),
        (DriverBug::SkipsMigration, "writes to None"),
        (DriverBug::MountsWritableEarly, "counted as reversible"),
        (DriverBug::SkipsLastPass, "discarded a write that a client has seen"),
    ] {
        let seed = run_schedules(0..5000, bug).expect_err("no schedule detected the bug");
        let error = run_untraced(seed, bug).unwrap_err();
        assert!(error.contains(expected), "{bug:?}: {error}");
    }
}

#[test]
fn any_schedule_is_safe_and_converges() {
    if let Ok(seed) = std::env::var("IDUNN_SEED") {
        return replay(seed.parse().expect("IDUNN_SEED is a number"));
    }
    let default_count = test_support::rounds(SHORT_RUN_SCHEDULES, FULL_RUN_SCHEDULES);
    let schedules =
        std::env::var("IDUNN_SCHEDULES").map_or(default_count, |count| count.parse().expect("it is a number"));
    match run_schedules(0..schedules, DriverBug::None) {
        Err(seed) => replay(seed),
        Ok(stats) => {
            println!("{schedules} schedules: {stats:?}");
            let outcome_counts = [
                stats.deployed,
                stats.sites_deployed,
                stats.failed_before_fencing,
                stats.failed_after_fencing,
                stats.restarted,
                stats.superseded,
                stats.hung,
                stats.unchanged,
                stats.down,
                stats.removed,
                stats.undone,
            ];
            let rarest = outcome_counts.into_iter().min();
            assert!(rarest > Some(test_support::rounds(0, 100)), "some outcomes are rarely covered: {stats:?}");
        }
    }
}
