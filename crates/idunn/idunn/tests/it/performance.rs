//! Checks the daemon's idle cost and latency against the specification.
//!
//! `cargo xtask bench idunn` applies the exact limits with 100 targets. By default, three targets run with loose
//! limits.

use crate::nginx;
use crate::test_env::TestEnv;
use std::time::{Duration, Instant};
use test_support::eventually_blocking;

/// The daemon counts as idle after using no CPU for this long.
const IDLE_THRESHOLD: Duration = Duration::from_millis(500);

/// `SPECIFIED` applies to a release build on an idle machine, and `LOOSE` everywhere else.
struct Limits {
    cpu_share: f64,
    status: Duration,
    promotion: Duration,
}

const SPECIFIED: Limits =
    Limits { cpu_share: 0.01, status: Duration::from_millis(50), promotion: Duration::from_secs(2) };
const LOOSE: Limits = Limits { cpu_share: 0.05, status: Duration::from_secs(5), promotion: Duration::from_secs(60) };

const MAX_MEMORY_BYTES: u64 = 64 << 20;

/// Returns the median of `times` measurements.
fn median(times: usize, measure: impl FnMut(usize) -> Duration) -> Duration {
    let mut elapsed: Vec<Duration> = (0..times).map(measure).collect();
    elapsed.sort();
    elapsed[times / 2]
}

#[test]
fn idle_cost_and_latency_are_within_limits() {
    let bench_targets = std::env::var("IDUNN_TARGETS").ok().map(|count| count.parse::<usize>().unwrap());
    let (count, limits, times) = bench_targets.map_or((3, LOOSE, 1), |count| (count, SPECIFIED, 9));
    let targets: Vec<String> = (0..count).map(|number| format!("ledger-{number}")).collect();
    let env = TestEnv::with_services(&targets);
    env.serve();
    let started = Instant::now();
    env.run_ok(&["up", "profile:all"]);
    println!("{count} targets deployed in {:.1?}", started.elapsed());
    targets.iter().for_each(|target| drop(env.wait_idle(target)));
    // Restart the daemon, so that its memory excludes the deployments, and wait for its first pass.
    env.serve_with_defaults();
    let wait_until_idle = || {
        let (mut last, mut since) = (Duration::ZERO, Instant::now());
        eventually_blocking("the daemon to become idle", || {
            let (now, _) = env.resource_usage();
            if now != last {
                (last, since) = (now, Instant::now());
            }
            if now > Duration::ZERO && since.elapsed() > IDLE_THRESHOLD { Ok(()) } else { Err(now) }
        });
    };
    wait_until_idle();
    let (before, _) = env.resource_usage();
    // Low CPU usage needs a long sample. The benchmark's sample includes the periodic recheck of all targets.
    let span = Duration::from_secs(if bench_targets.is_some() { 120 } else { 2 });
    std::thread::sleep(span);
    let (after, memory) = env.resource_usage();
    let cpu_share = (after - before).as_secs_f64() / span.as_secs_f64();
    println!("idle: {:.2} % of a core, {:.1} MiB", cpu_share * 100.0, memory as f64 / f64::from(1 << 20));
    let status = median(times, |_| {
        let started = Instant::now();
        env.run_ok(&["status"]);
        started.elapsed()
    });
    println!("`idunn status`: {:.1} ms", status.as_secs_f64() * 1000.0);
    let promotion = median(times, |number| {
        env.commit_ledger(&number.to_string());
        let started = Instant::now();
        env.run_ok(&["up", "ledger-0"]);
        let elapsed = started.elapsed();
        // The next deployment would otherwise wait for the old process to drain.
        env.wait_idle("ledger-0");
        elapsed
    });
    println!("`idunn up` of a program that is built already: {:.2} s", promotion.as_secs_f64());
    assert!(cpu_share < limits.cpu_share, "{cpu_share}");
    assert!(memory < MAX_MEMORY_BYTES, "{memory}");
    assert!(status < limits.status, "{status:?}");
    assert!(promotion < limits.promotion, "{promotion:?}");
}

#[test]
fn nginx_is_not_reloaded_without_a_change() {
    let nginx = nginx::Host::http();
    let env = TestEnv::behind(&nginx);
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    let before = nginx.reloads();
    assert!(before > 0, "setting the route must reload nginx");
    let rounds = 3;
    for _ in 0..rounds {
        // Neither a daemon restart nor an unchanged deployment may cause a reload.
        env.serve();
        assert!(env.run_ok(&["up", "ledger"]).contains("is up to date"));
        env.wait_idle("ledger");
    }
    let reloads = nginx.reloads() - before;
    println!("{rounds} new daemons and {rounds} deployments of the same: {reloads} reloads of nginx");
    assert_eq!(reloads, 0);
}
