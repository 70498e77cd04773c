//! Repeats an operation that fails, with backoff.

use crate::{Backoff, BackoffOptions};
use std::time::Duration;

/// The progress of a [`retry`] at the time of a failure.
#[derive(Clone, Copy, Debug)]
pub struct Attempts {
    /// The number of failures, including this one.
    pub failures: u32,
    /// The time since the first attempt began.
    pub elapsed: Duration,
}

impl Attempts {
    /// Whether this is failure 1, 2, 4, 8 and so on. Logging only those keeps the log short during a long outage.
    pub fn should_log(&self) -> bool {
        self.failures.is_power_of_two()
    }

    fn new(backoff: &Backoff, elapsed: Duration) -> Self {
        Self { failures: backoff.attempts().saturating_add(1), elapsed }
    }
}

/// Calls `attempt` until it succeeds or `should_retry` returns false, and returns the last result.
///
/// `should_retry` sees each error before the delay, so it is also the place to log it.
///
/// ```
/// # async fn connect() -> std::io::Result<()> { Ok(()) }
/// # async fn example(timeout: std::time::Duration) -> std::io::Result<()> {
/// runtime::retry(runtime::BackoffOptions::default(), connect, |_, attempts| attempts.elapsed < timeout).await
/// # }
/// ```
pub async fn retry<T, E, F: Future<Output = Result<T, E>>>(
    options: BackoffOptions,
    mut attempt: impl FnMut() -> F,
    mut should_retry: impl FnMut(&E, Attempts) -> bool,
) -> Result<T, E> {
    let (started, mut backoff) = (tokio::time::Instant::now(), Backoff::new(options));
    loop {
        match attempt().await {
            Err(error) if should_retry(&error, Attempts::new(&backoff, started.elapsed())) => {}
            result => return result,
        }
        tokio::time::sleep(backoff.next_delay()).await;
    }
}

/// Like [`retry`], but blocks the thread.
pub fn retry_blocking<T, E>(
    options: BackoffOptions,
    mut attempt: impl FnMut() -> Result<T, E>,
    mut should_retry: impl FnMut(&E, Attempts) -> bool,
) -> Result<T, E> {
    let (started, mut backoff) = (std::time::Instant::now(), Backoff::new(options));
    loop {
        match attempt() {
            Err(error) if should_retry(&error, Attempts::new(&backoff, started.elapsed())) => {}
            result => return result,
        }
        std::thread::sleep(backoff.next_delay());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_last_error_is_returned_without_a_delay() {
        let options = BackoffOptions { initial: Duration::from_secs(1), jitter: 0.0, ..BackoffOptions::default() };
        let (started, mut seen) = (tokio::time::Instant::now(), Vec::new());
        let should_retry = |_: &u8, attempts: Attempts| {
            seen.push((attempts.elapsed.as_secs(), attempts.should_log()));
            attempts.failures < 4
        };
        assert_eq!(retry(options, || async { Err::<(), u8>(7) }, should_retry).await, Err(7));
        assert_eq!(seen, [(0, true), (1, true), (3, false), (7, true)]);
        assert_eq!(started.elapsed().as_secs(), 7);
    }

    #[test]
    fn a_success_or_a_permanent_error_ends_the_retries() {
        let mut results = [Err("busy"), Ok(1), Err("busy"), Err("denied"), Ok(2)].into_iter();
        let options = BackoffOptions::constant(Duration::ZERO);
        let mut run = || retry_blocking(options, || results.next().unwrap(), |error, _| *error == "busy");
        assert_eq!([run(), run()], [Ok(1), Err("denied")]);
    }
}
