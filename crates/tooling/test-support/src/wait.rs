//! Polls until a condition holds. All waits of the tests share this deadline and these intervals.

use anyhow::{Result, ensure};
use std::fmt::Debug;
use std::time::{Duration, Instant};

/// The timeout for conditions that a test expects to become true. It is long, because test machines can be slow and
/// only a failing test waits this long.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(240);

/// The interval grows with the wait. Many checks start a process, which takes CPU time from the server that the test
/// waits for.
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(5);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(750);

/// The deadline of one wait. Prefer [`eventually`] or [`eventually_blocking`] to a loop of your own.
#[derive(Debug)]
pub struct Wait<'a> {
    description: &'a str,
    started_at: Instant,
    timeout: Duration,
}

impl<'a> Wait<'a> {
    /// Starts a wait of [`WAIT_TIMEOUT`]. `description` names the awaited condition.
    pub fn new(description: &'a str) -> Self {
        Self { description, started_at: Instant::now(), timeout: WAIT_TIMEOUT }
    }

    /// Replaces the timeout.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout, ..self }
    }

    /// Returns the time until the next check, after a check that has observed `last_seen`.
    ///
    /// # Errors
    /// After the deadline. The message contains the description and `last_seen`.
    pub fn next_interval(&self, last_seen: &dyn Debug) -> Result<Duration> {
        let elapsed = self.started_at.elapsed();
        ensure!(
            elapsed < self.timeout,
            "timed out after {:?} waiting for {}: {last_seen:?}",
            self.timeout,
            self.description
        );
        Ok((elapsed / 5).clamp(MIN_POLL_INTERVAL, MAX_POLL_INTERVAL))
    }
}

/// Polls `check` until it returns `Ok`, and returns the value.
///
/// # Panics
/// After [`WAIT_TIMEOUT`]. The message contains `description` and the last error.
pub async fn eventually<T, E, F>(description: &str, mut check: impl FnMut() -> F) -> T
where
    E: Debug,
    F: Future<Output = Result<T, E>>,
{
    let wait = Wait::new(description);
    loop {
        let interval = match check().await {
            Ok(value) => return value,
            Err(error) => wait.next_interval(&error).unwrap_or_else(|timeout| panic!("{timeout}")),
        };
        tokio::time::sleep(interval).await;
    }
}

/// Like [`eventually`], for a condition that has no state to report.
///
/// # Panics
/// After [`WAIT_TIMEOUT`].
pub async fn eventually_true(description: &str, mut condition: impl AsyncFnMut() -> bool) {
    let wait = Wait::new(description);
    while !condition().await {
        let interval = wait.next_interval(&false).unwrap_or_else(|timeout| panic!("{timeout}"));
        tokio::time::sleep(interval).await;
    }
}

/// The blocking version of [`eventually`].
///
/// # Panics
/// After [`WAIT_TIMEOUT`]. The message contains `description` and the last error.
pub fn eventually_blocking<T, E: Debug>(description: &str, mut check: impl FnMut() -> Result<T, E>) -> T {
    let wait = Wait::new(description);
    loop {
        let interval = match check() {
            Ok(value) => return value,
            Err(error) => wait.next_interval(&error).unwrap_or_else(|timeout| panic!("{timeout}")),
        };
        std::thread::sleep(interval);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_reports_the_last_state() {
        let error = Wait::new("a Pod").with_timeout(Duration::ZERO).next_interval(&"Pending").unwrap_err();
        assert_eq!(error.to_string(), "timed out after 0ns waiting for a Pod: \"Pending\"");
    }
}
