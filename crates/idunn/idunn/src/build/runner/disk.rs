//! Enforces the disk limit of a build step. A monitor thread measures the step's files while it runs, and cancels it if
//! they exceed the limit in its sandbox settings (`Runner`) or if the disk is nearly full.

use super::StepPaths;
use crate::config::binding::Runner;
use crate::system::command::CancelToken;
use crate::system::disk::{LOW_SPACE_MESSAGE, is_low_on_space};
use std::io;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};

/// The interval for checking free space.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Measuring a large tree is slow, so scans are spaced by this multiple of their duration.
const SCAN_BACKOFF_FACTOR: u32 = 20;

/// A step whose tree changes too fast to be measured this many times in a row counts as over its limit.
const MAX_SCAN_FAILURES: u32 = 10;

/// Runs `work` and cancels it if it uses too much disk space. Returns its result and the reason for any cancellation.
pub(super) fn with_limit<T>(
    runner: &Runner,
    paths: StepPaths<'_>,
    cancel: &CancelToken,
    work: impl FnOnce(&CancelToken) -> T,
) -> (T, Option<String>) {
    let step_cancel = cancel.child();
    let monitor_cancel = step_cancel.clone();
    let (done_tx, done_rx) = channel::<()>();
    std::thread::scope(|scope| {
        let monitor = scope.spawn(move || {
            let (mut next_scan, mut scan_failures) = (Instant::now(), 0);
            loop {
                let is_final_check = done_rx.recv_timeout(CHECK_INTERVAL) != Err(RecvTimeoutError::Timeout);
                let started = Instant::now();
                let mut violation =
                    is_low_on_space(paths.workspace).unwrap_or_default().then(|| LOW_SPACE_MESSAGE.to_owned());
                if violation.is_none() && (is_final_check || started >= next_scan) {
                    let scan = check_usage(runner, paths);
                    scan_failures = if scan.is_ok() { 0 } else { scan_failures + 1 };
                    let reason = || "its disk usage cannot be measured, because its files change too fast".to_owned();
                    violation = scan.unwrap_or_else(|_| (scan_failures >= MAX_SCAN_FAILURES).then(reason));
                    next_scan = started + started.elapsed() * SCAN_BACKOFF_FACTOR;
                }
                if violation.is_some() {
                    monitor_cancel.cancel();
                }
                if is_final_check || violation.is_some() {
                    return violation;
                }
            }
        });
        let result = work(&step_cancel);
        drop(done_tx);
        (result, monitor.join().unwrap_or_default())
    })
}

/// Measures the step's disk usage, and returns a message if it exceeds the limit.
fn check_usage(runner: &Runner, paths: StepPaths<'_>) -> io::Result<Option<String>> {
    let limit_mib = runner.disk_mebibytes;
    let cache_bytes = if paths.cache.exists() { os_linux::tree::size(paths.cache)? } else { 0 };
    let used_bytes = os_linux::tree::size(paths.workspace)? + cache_bytes;
    let reason = || {
        let used_mib = used_bytes >> 20;
        format!("its workspace and cache use {used_mib} MiB, but `disk_mebibytes` is {limit_mib}")
    };
    Ok((used_bytes > u64::from(limit_mib) << 20).then(reason))
}
