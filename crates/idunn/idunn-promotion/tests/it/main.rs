//! The decision in a world that does its worst: never two writers, no write lost, no route to what proved nothing.

#![allow(clippy::unwrap_used)]

mod exhaustive;
mod odin;
mod random;
mod schedule;
mod verification;
mod world;

use schedule::Tally;
use std::sync::atomic::{AtomicBool, Ordering};
use world::Broken;

/// How many schedules the test command plays. `IDUNN_SCHEDULES` asks for more.
const SCHEDULES: u64 = 100_000;

/// The first seed of a range that fails, if one does.
fn first_failure(seeds: std::ops::Range<u64>, broken: Broken) -> Result<Tally, u64> {
    let workers = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
    let stop = AtomicBool::new(false);
    let play = |worker: u64| {
        let mut tally = Tally::default();
        for seed in (seeds.start + worker..seeds.end).step_by(usize::try_from(workers).unwrap()) {
            match schedule::random(seed, broken, false).0 {
                _ if stop.load(Ordering::Relaxed) => break,
                Ok(one) => tally.add(one),
                Err(_) => {
                    stop.store(true, Ordering::Relaxed);
                    return Err(seed);
                }
            }
        }
        Ok(tally)
    };
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..workers)
            .map(|worker| {
                scope.spawn({
                    let play = &play;
                    move || play(worker)
                })
            })
            .collect();
        workers.into_iter().map(|worker| worker.join().unwrap()).try_fold(Tally::default(), |mut all, one| {
            all.add(one?);
            Ok(all)
        })
    })
}

/// Plays a seed again and tells everything that happened.
fn replay(seed: u64) {
    let (result, trace) = schedule::random(seed, Broken::Nothing, true);
    println!("{}", trace.join("\n"));
    if let Err(what) = result {
        panic!("{what}\nplay it again: IDUNN_SEED={seed} cargo test -p idunn-promotion --test it any_schedule");
    }
}

#[test]
fn a_broken_rule_is_noticed() {
    for (broken, complaint) in [
        (Broken::Lock, "two processes can write"),
        (Broken::Answers, "which proved nothing"),
        (Broken::Route, "which proved nothing"),
        (Broken::State, "writes to None"),
        (Broken::Mount, "counted as reversible"),
    ] {
        let seed = first_failure(0..5000, broken).expect_err("no schedule notices it");
        let what = schedule::random(seed, broken, false).0.unwrap_err();
        assert!(what.contains(complaint), "{broken:?}: {what}");
    }
}

#[test]
fn any_schedule_is_safe_and_comes_to_rest() {
    if let Ok(seed) = std::env::var("IDUNN_SEED") {
        return replay(seed.parse().expect("IDUNN_SEED is a number"));
    }
    let schedules = std::env::var("IDUNN_SCHEDULES").map_or(SCHEDULES, |many| many.parse().expect("it is a number"));
    match first_failure(0..schedules, Broken::Nothing) {
        Err(seed) => replay(seed),
        Ok(tally) => {
            println!("{schedules} schedules: {tally:?}");
            let Tally { deployed, flipped, failed_before, failed_after, restarted, yielded, hung, .. } = tally;
            let Tally { unchanged, down, removed, .. } = tally;
            let all =
                [deployed, flipped, failed_before, failed_after, restarted, yielded, hung, unchanged, down, removed];
            let rarest = all.into_iter().min();
            assert!(rarest > Some(100), "the schedules do not come everywhere: {tally:?}");
        }
    }
}
