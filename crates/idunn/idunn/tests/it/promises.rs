//! What the specification promises of a daemon: what it costs when it has nothing to do, and how much it adds to the work
//! of others. `cargo xtask bench idunn` measures it with a hundred targets; otherwise a few show that nothing is far off.

use crate::nginx;
use crate::stage::Stage;
use std::time::{Duration, Instant};
use test_support::eventually_blocking;

/// A daemon that took no time for so long has nothing to do.
const REST: Duration = Duration::from_millis(500);

/// What is promised of a release build on a machine with nothing else to do, and what others must keep.
struct Limits {
    share: f64,
    status: Duration,
    promotion: Duration,
}

const PROMISED: Limits = Limits { share: 0.01, status: Duration::from_millis(50), promotion: Duration::from_secs(2) };
const ROUGH: Limits = Limits { share: 0.05, status: Duration::from_secs(5), promotion: Duration::from_secs(60) };

const MEMORY: u64 = 64 << 20;

/// The median of so many measurements.
fn median(times: usize, measure: impl FnMut(usize) -> Duration) -> Duration {
    let mut took: Vec<Duration> = (0..times).map(measure).collect();
    took.sort();
    took[times / 2]
}

#[test]
fn targets_that_run_cost_next_to_nothing() {
    let asked = std::env::var("IDUNN_TARGETS").ok().map(|count| count.parse::<usize>().unwrap());
    let (count, limits, times) = asked.map_or((3, ROUGH, 1), |count| (count, PROMISED, 9));
    let targets: Vec<String> = (0..count).map(|number| format!("ledger-{number}")).collect();
    let stage = Stage::with_services(&targets);
    stage.serve();
    let begin = Instant::now();
    stage.must(&["up", "profile:all"]);
    println!("{count} targets deployed in {:.1?}", begin.elapsed());
    targets.iter().for_each(|target| drop(stage.settled(target)));
    // Started anew, it has only what it needs to keep them. It rests when it has looked at each.
    stage.serve_as_shipped();
    let rests = || {
        let (mut last, mut since) = (Duration::ZERO, Instant::now());
        eventually_blocking("rest", || {
            let (now, _) = stage.costs();
            if now != last {
                (last, since) = (now, Instant::now());
            }
            if now > Duration::ZERO && since.elapsed() > REST { Ok(()) } else { Err(now) }
        });
    };
    rests();
    let (before, _) = stage.costs();
    // Only time shows what costs next to nothing. Within a minute it looks at everything again.
    let span = Duration::from_secs(if asked.is_some() { 120 } else { 2 });
    std::thread::sleep(span);
    let (after, memory) = stage.costs();
    let share = (after - before).as_secs_f64() / span.as_secs_f64();
    println!("idle: {:.2} % of a core, {:.1} MiB", share * 100.0, memory as f64 / f64::from(1 << 20));
    let status = median(times, |_| {
        let begin = Instant::now();
        stage.must(&["status"]);
        begin.elapsed()
    });
    println!("`idunn status`: {:.1} ms", status.as_secs_f64() * 1000.0);
    let promotion = median(times, |number| {
        stage.commit_ledger(&number.to_string());
        let begin = Instant::now();
        stage.must(&["up", "ledger-0"]);
        let took = begin.elapsed();
        // The next deployment waits until the old process has served its clients.
        stage.settled("ledger-0");
        took
    });
    println!("`idunn up` of a program that is built already: {:.2} s", promotion.as_secs_f64());
    assert!(share < limits.share, "{share}");
    assert!(memory < MEMORY, "{memory}");
    assert!(status < limits.status, "{status:?}");
    assert!(promotion < limits.promotion, "{promotion:?}");
}

#[test]
fn nothing_reloads_nginx_when_nothing_has_changed() {
    let nginx = nginx::Host::http();
    let stage = Stage::behind(&nginx);
    stage.must(&["up", "ledger"]);
    stage.settled("ledger");
    let before = nginx.reloads();
    assert!(before > 0, "the route came without a reload");
    let rounds = 3;
    for _ in 0..rounds {
        // Neither a new daemon, which looks at everything, nor a deployment that brings nothing.
        stage.serve();
        assert!(stage.must(&["up", "ledger"]).contains("brings nothing new"));
        stage.settled("ledger");
    }
    let reloads = nginx.reloads() - before;
    println!("{rounds} new daemons and {rounds} deployments of the same: {reloads} reloads of nginx");
    assert_eq!(reloads, 0);
}
