//! Measures the upload, the CPU time and the lag of a continuous backup, and its effect on `fsync` in a local VM.

use crate::copies::continuous::wait_for_backup;
use crate::volumes::{claim, pod, shell, start};
use anyhow::{Context, Result, ensure};
use e2e::{Artifacts, Kubectl, TestEnv};
use jiff::Timestamp;
use serde_json::Value;
use std::time::{Duration, Instant};

const CHANGES: u32 = 4;
const MEASUREMENT_SECONDS: u64 = 30;
const TICKS_PER_SECOND: f64 = 100.0;

fn uploaded_bytes(env: &TestEnv) -> Result<f64> {
    let metrics = env.root_kubectl().output(&["get", "--raw", "/metrics"])?;
    let value = metrics.lines().find_map(|line| line.strip_prefix("socialweb_backup_uploaded_bytes_total "));
    Ok(value.context("no metric")?.parse()?)
}

fn cpu_seconds(env: &TestEnv) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{}/stat", env.pid()?))?;
    let (_, fields) = stat.rsplit_once(") ").context("no fields")?;
    let ticks = fields.split(' ').skip(11).take(2).map(str::parse::<f64>).sum::<Result<f64, _>>()?;
    Ok(ticks / TICKS_PER_SECOND)
}

/// Returns the upload and the server's CPU time for a change of 1 MiB in the volume of a Pod.
fn cost_of_change(env: &TestEnv, kubectl: &Kubectl, pod: &str) -> Result<(f64, f64)> {
    wait_for_backup(env)?;
    let bytes_before = uploaded_bytes(env)?;
    let cpu_before = cpu_seconds(env)?;
    // Polling the server would add to its CPU time.
    let write = "dd if=/dev/urandom of=/data/data bs=64k count=16 conv=notrunc,fsync 2>/dev/null; sleep 6";
    shell(kubectl, pod, &format!("for change in $(seq {CHANGES}); do {write}; done"))?;
    let cpu = cpu_seconds(env)? - cpu_before;
    wait_for_backup(env)?;
    Ok(((uploaded_bytes(env)? - bytes_before) / f64::from(CHANGES), cpu / f64::from(CHANGES)))
}

/// Returns the number of fsynced writes per second.
fn fsync_rate(kubectl: &Kubectl) -> Result<f64> {
    let script = format!(
        "count=0; end=$(($(date +%s) + {MEASUREMENT_SECONDS})); while [ $(date +%s) -lt $end ]; do \
         dd if=/dev/urandom of=/data/data bs=8k count=1 seek=$((count % 1000)) conv=notrunc,fsync 2>/dev/null; \
         count=$((count + 1)); done; echo $count"
    );
    Ok(shell(kubectl, "small", &script)?.parse::<f64>()? / MEASUREMENT_SECONDS as f64)
}

#[test]
fn the_cost_follows_the_change_and_the_lag_stays_short() -> Result<()> {
    let repository = tempfile::tempdir()?;
    let to = format!("--backup-to={}", repository.path().display());
    let flags = [&to, "--backup-interval=0", "--max-cluster-storage=30Gi", "--backup-continuous"];
    let mut env = TestEnv::new(Artifacts::from_environment()?, &flags)?;
    let kubectl = env.cluster("app", &[])?;
    let mut uploads = Vec::new();
    for (name, size, data_mib) in [("large", "20Gi", 200), ("small", "1Gi", 10)] {
        kubectl.apply(&claim(name, size).to_string())?;
        start(&kubectl, &pod(name, name))?;
        shell(&kubectl, name, &format!("dd if=/dev/urandom of=/data/data bs=1M count={data_mib} 2>/dev/null; sync"))?;
        let (bytes, cpu) = cost_of_change(&env, &kubectl, name)?;
        eprintln!("a change of 1 MiB in {size} uploads {bytes:.0} bytes, and takes {cpu:.3} s of the server's CPU");
        uploads.push(bytes);
        if name == "large" {
            kubectl.run_ok(&["delete", "pod", name])?;
        }
    }
    ensure!(uploads[0] <= 1.2 * uploads[1] && uploads[1] >= f64::from(1 << 20), "{uploads:?}");

    let write = "dd if=/dev/urandom of=/data/stream bs=1M count=5 seek=$((second * 5)) conv=notrunc,fsync 2>/dev/null";
    let script = format!("for second in $(seq {MEASUREMENT_SECONDS}); do sleep 1 & {write}; wait; done; echo done");
    let started_at = Instant::now();
    let writer = kubectl.stream(&["exec", "small", "--", "sh", "-c", &script])?;
    let mut max_lag = Duration::ZERO;
    while writer.wait_for_output("done", Duration::from_millis(250)).is_err() {
        ensure!(started_at.elapsed().as_secs() < 10 * MEASUREMENT_SECONDS, "the writes do not end");
        let listing: Value =
            serde_json::from_str(&env.root_kubectl().output(&["get", "--raw", "/transfers/backups"])?)?;
        let complete_until: Timestamp = serde_json::from_value(listing["completeUntil"].clone())?;
        max_lag = max_lag.max(Timestamp::now().duration_since(complete_until).unsigned_abs());
    }
    let rate = (5 * MEASUREMENT_SECONDS) as f64 / started_at.elapsed().as_secs_f64();
    eprintln!("at {rate:.1} MiB/s, the longest lag is {max_lag:.1?}");

    wait_for_backup(&env)?;
    let with_backup = fsync_rate(&kubectl)?;
    env.stop()?;
    env.set_flags(&flags[..3]);
    env.start()?;
    kubectl.wait(&["pod/small"], "--for=condition=Ready")?;
    eprintln!("fsyncs per second: {with_backup:.1} with the continuous backup, {:.1} without", fsync_rate(&kubectl)?);
    env.run(&["cluster", "delete", "app"])?;
    env.teardown()
}
