//! Checks the daemon's idle cost and latency against the specification.
//!
//! `cargo xtask bench idunn` applies the exact limits with 100 targets (deployed services or sites). By default, three
//! targets run, and only CPU time and memory are checked, because latency depends on the load of the host.

use crate::app::{BINDING, PYTHON_APP};
use crate::nginx;
use crate::push::{PUSH_USER, env_with_remote, push};
use crate::test_env::TestEnv;
use std::time::{Duration, Instant};
use test_support::eventually_blocking;

/// The daemon counts as idle after using no CPU for this long.
const IDLE_THRESHOLD: Duration = Duration::from_millis(500);

// These limits apply to the benchmark, which runs a release build on an idle machine.
const MAX_CPU_UTILIZATION: f64 = 0.01;
const MAX_STATUS_LATENCY: Duration = Duration::from_millis(50);
const MAX_DEPLOY_LATENCY: Duration = Duration::from_secs(2);
const MAX_PUSH_LATENCY: Duration = Duration::from_secs(3);
/// For a site of 4,000 files. It also includes fetching them.
const MAX_INSTALL_LATENCY: Duration = Duration::from_secs(3);

const MAX_DEBUG_CPU_UTILIZATION: f64 = 0.05;
const MAX_MEMORY_BYTES: u64 = 64 << 20;

/// Returns the median of `sample_count` measurements.
fn median(sample_count: usize, measure: impl FnMut(usize) -> Duration) -> Duration {
    let mut elapsed: Vec<Duration> = (0..sample_count).map(measure).collect();
    elapsed.sort();
    elapsed[sample_count / 2]
}

#[test]
fn nginx_is_not_reloaded_without_a_change() {
    let nginx = nginx::TestNginx::http();
    let env = TestEnv::behind_nginx(&nginx);
    env.run_ok(&["up", "ledger"]);
    env.wait_idle("ledger");
    let before = nginx.reloads();
    assert!(before > 0, "setting the route must reload nginx");
    let rounds = 3;
    for _ in 0..rounds {
        // Neither a daemon restart nor an unchanged deployment may cause an nginx reload.
        env.start_daemon();
        assert!(env.run_ok(&["up", "ledger"]).contains("is up to date"));
        env.wait_idle("ledger");
    }
    let reloads = nginx.reloads() - before;
    println!("{rounds} new daemons and {rounds} deployments of the same: {reloads} reloads of nginx");
    assert_eq!(reloads, 0);
}

mod long {
    use super::*;

    #[test]
    fn idle_cost_and_latency_are_within_limits() {
        let bench_targets =
            std::env::var("IDUNN_TARGETS").ok().map(|target_count| target_count.parse::<usize>().unwrap());
        let is_benchmark = bench_targets.is_some();
        let target_count = bench_targets.unwrap_or(3);
        let sample_count = if is_benchmark { 9 } else { 1 };
        let targets: Vec<String> = (0..target_count).map(|number| format!("ledger-{number}")).collect();
        let env = TestEnv::with_services(&targets);
        env.start_daemon();
        let started = Instant::now();
        env.run_ok(&["up", "profile:all"]);
        println!("{target_count} targets deployed in {:.1?}", started.elapsed());
        targets.iter().for_each(|target| drop(env.wait_idle(target)));
        // Restart the daemon, so that its memory excludes the deployments, and wait for its first pass.
        env.start_daemon_with_defaults();
        let wait_until_idle = || {
            let (mut last_cpu_time, mut last_active) = (Duration::ZERO, Instant::now());
            eventually_blocking("the daemon to become idle", || {
                let (cpu_time, _) = env.resource_usage();
                if cpu_time != last_cpu_time {
                    (last_cpu_time, last_active) = (cpu_time, Instant::now());
                }
                if cpu_time > Duration::ZERO && last_active.elapsed() > IDLE_THRESHOLD { Ok(()) } else { Err(cpu_time) }
            });
        };
        wait_until_idle();
        let (cpu_before, _) = env.resource_usage();
        // Low CPU usage needs a long sample. The benchmark's sample includes the periodic recheck of all targets.
        let sample_period = Duration::from_secs(if is_benchmark { 120 } else { 2 });
        std::thread::sleep(sample_period);
        let (cpu_after, resident_bytes) = env.resource_usage();
        let cpu_utilization = (cpu_after - cpu_before).as_secs_f64() / sample_period.as_secs_f64();
        println!(
            "idle: {:.2} % of a core, {:.1} MiB",
            cpu_utilization * 100.0,
            resident_bytes as f64 / f64::from(1 << 20)
        );
        let status_latency = median(sample_count, |_| {
            let started = Instant::now();
            env.run_ok(&["status"]);
            started.elapsed()
        });
        println!("`idunn status`: {:.1} ms", status_latency.as_secs_f64() * 1000.0);
        let deploy_latency = median(sample_count, |number| {
            env.commit_ledger(&number.to_string());
            let started = Instant::now();
            env.run_ok(&["up", "ledger-0"]);
            let elapsed = started.elapsed();
            // The next deployment would otherwise wait for the old process to drain.
            env.wait_idle("ledger-0");
            elapsed
        });
        println!("`idunn up` of a program that is built already: {:.2} s", deploy_latency.as_secs_f64());
        let cpu_limit = if is_benchmark { MAX_CPU_UTILIZATION } else { MAX_DEBUG_CPU_UTILIZATION };
        assert!(cpu_utilization < cpu_limit, "{cpu_utilization}");
        assert!(resident_bytes < MAX_MEMORY_BYTES, "{resident_bytes}");
        if is_benchmark {
            assert!(status_latency < MAX_STATUS_LATENCY, "{status_latency:?}");
            assert!(deploy_latency < MAX_DEPLOY_LATENCY, "{deploy_latency:?}");
        }
    }

    #[test]
    fn a_push_is_served_within_its_limit() {
        if !rustix::process::geteuid().is_root() {
            test_support::skip!("changing the user needs root");
        }
        let is_benchmark = std::env::var_os("IDUNN_TARGETS").is_some();
        let sample_count = if is_benchmark { 9 } else { 1 };
        let env = env_with_remote();
        env.append(BINDING, &format!("deploy.users = ['{PUSH_USER}']"));
        env.deploy_app();
        let push_latency = median(sample_count, |number| {
            env.wait_idle("app");
            env.edit("origin/app.py", "# startup", &format!("os.environ['VERSION'] = '{number}'\n# startup"));
            env.commit();
            let started = Instant::now();
            let (succeeded, output) = push(&env, "host.test:app");
            assert!(succeeded, "{output}");
            assert_eq!(env.get("/VERSION"), number.to_string());
            started.elapsed()
        });
        println!("`git push` until the commit is served, without SSH's handshake: {push_latency:.2?}");
        if is_benchmark {
            assert!(push_latency < MAX_PUSH_LATENCY, "{push_latency:?}");
        }
    }

    #[test]
    fn a_large_release_and_a_changed_variable_deploy_within_limits() {
        let is_benchmark = std::env::var_os("IDUNN_TARGETS").is_some();
        let file_count = if is_benchmark { 4000 } else { 40 };
        let files: Vec<_> = (0..file_count)
            .map(|number| (format!("pages/{}/{number}", number % 40), format!("{number:4096}")))
            .collect();
        let files: Vec<_> =
            files.iter().map(|(name, text)| (name.as_str(), text.as_str())).chain([("app.py", PYTHON_APP)]).collect();
        let measure = |env: &TestEnv| {
            let started = Instant::now();
            env.deploy_app();
            started.elapsed()
        };
        let install_latency = measure(&TestEnv::with_app(&files, &["--site=pages"]));
        println!("`idunn up` of a site with {file_count} files: {install_latency:.2?}");

        let env = TestEnv::with_app(&files, &[]);
        env.deploy_app();
        env.wait_idle("app");
        env.append(BINDING, "workload.environment.GREETING = 'hi'");
        let change_latency = measure(&env);
        println!("`idunn up` of a changed variable, with two starts of the program: {change_latency:.2?}");
        assert_eq!(env.get("/GREETING"), "hi");
        if is_benchmark {
            assert!(install_latency < MAX_INSTALL_LATENCY, "{install_latency:?}");
            assert!(change_latency < MAX_DEPLOY_LATENCY, "{change_latency:?}");
        }
    }
}
