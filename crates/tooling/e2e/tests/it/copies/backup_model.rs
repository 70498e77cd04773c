//! Runs random sequences of writes, backups, restores and faults, and checks `doctor` and a restore after each step.
//!
//! Each sequence has a bucket and servers of its own. `BACKUP_MODEL_SEQUENCES` sets their number. The first one has the
//! seed of the run, and each further one the next seed.
//!
//! - If `doctor` passes, a restore succeeds, and has every write up to the lag that `doctor` has stated.
//! - A restore that exits with 0 gives a state that the current server or one of its predecessors has had.
//! - The last good backup stays until a good one with a later state exists.
//! - After the faults have ended, `doctor` passes again, and a restore has the last write.

mod bucket;
mod doctor;
mod history;
mod host;
mod invariants;
mod scenario;
mod sequence;
mod state;

use anyhow::{Context, Result, ensure};
use parking_lot::Mutex;
use scenario::Scenario;
use sequence::Sequence;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use test_support::{rounds, seed};

const SEQUENCES_VARIABLE: &str = "BACKUP_MODEL_SEQUENCES";
/// A sequence waits for most of its time.
const SEQUENCES_PER_CPU: usize = 8;
/// No sequence starts after this many have failed.
const MAX_FAILURES: usize = 5;
/// A run with this many sequences must have every [`Outcome`].
const LARGE_RUN: u64 = 100;

/// A result without which a run would pass vacuously.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    DoctorPassed,
    DoctorFailed,
    RestoreRefused,
    ClusterRestored,
    DrillStarted,
    ServerMoved,
    ReplacedHostReturned,
}

impl Outcome {
    fn required_in_run_of(sequences: u64) -> Vec<Self> {
        let mut required = vec![Self::DoctorPassed];
        // Every other scenario truncates a volume.
        if sequences >= 2 {
            required.push(Self::DoctorFailed);
        }
        if sequences >= LARGE_RUN {
            required.extend([
                Self::RestoreRefused,
                Self::ClusterRestored,
                Self::DrillStarted,
                Self::ServerMoved,
                Self::ReplacedHostReturned,
            ]);
        }
        required
    }
}

fn run_sequence(seed: u64) -> Result<Vec<Outcome>> {
    let scenario = Scenario::new(seed);
    let log = host::Log::new();
    Sequence::run(&scenario, &log).with_context(|| {
        let settings = format!("PROPTEST_RNG_SEED={seed} {SEQUENCES_VARIABLE}=1{}", rounds("", " with --all"));
        format!("{settings} repeats this sequence\n{scenario:?}\n{}", log.text())
    })
}

#[test]
fn a_restore_gives_the_state_that_doctor_promises_after_each_step() -> Result<()> {
    let count = match std::env::var(SEQUENCES_VARIABLE) {
        Ok(text) => text.parse::<u64>()?,
        Err(_) => rounds(2, 10),
    };
    // The harness keeps a socket for each port of a stopped server.
    server_base::file_limit::raise();
    let first_seed = seed();
    let next_index = AtomicU64::new(0);
    let totals = Mutex::new(BTreeMap::<Outcome, usize>::new());
    let failures = Mutex::new(Vec::<String>::new());
    let run_sequences = || {
        while failures.lock().len() < MAX_FAILURES {
            let index = next_index.fetch_add(1, Ordering::Relaxed);
            if index >= count {
                return;
            }
            match run_sequence(first_seed.wrapping_add(index)) {
                Ok(outcomes) => {
                    for outcome in outcomes {
                        *totals.lock().entry(outcome).or_default() += 1;
                    }
                }
                Err(error) => failures.lock().push(format!("{error:#}")),
            }
        }
    };
    let thread_count = SEQUENCES_PER_CPU * std::thread::available_parallelism()?.get();
    std::thread::scope(|scope| {
        for _ in 0..thread_count {
            scope.spawn(run_sequences);
        }
    });

    let failures = failures.into_inner();
    ensure!(failures.is_empty(), "{} sequence(s) have failed:\n\n{}", failures.len(), failures.join("\n\n"));
    let totals = totals.into_inner();
    eprintln!("{count} sequence(s) have passed: {totals:?}");
    for outcome in Outcome::required_in_run_of(count) {
        ensure!(totals.contains_key(&outcome), "no sequence has had the outcome {outcome:?}");
    }
    Ok(())
}
