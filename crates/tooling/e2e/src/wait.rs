//! Polling with a timeout.

use anyhow::{Result, bail};
use std::time::{Duration, Instant};

/// The default timeout. It is long, because emulated VMs on a busy host are slow and only a failing test waits this
/// long.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(120);

/// The interval grows with the wait. Many predicates start kubectl, which would otherwise take a whole CPU from the VM
/// that the test waits for.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(750);

/// Polls `predicate` until it returns `true`.
///
/// # Errors
/// If `predicate` fails or `timeout` expires. `description` names the awaited condition in the error.
pub fn until(description: &str, timeout: Duration, mut predicate: impl FnMut() -> Result<bool>) -> Result<()> {
    let started = Instant::now();
    while !predicate()? {
        if started.elapsed() > timeout {
            bail!("timed out after {timeout:?} waiting for {description}");
        }
        std::thread::sleep((started.elapsed() / 5).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL));
    }
    Ok(())
}
