//! Confines a panic to the state or the message whose work caused it.
//!
//! A state changes only by a write of a finished copy, so a panic cannot leave one half updated.

use futures_util::FutureExt;
use runtime::{Backoff, BackoffOptions};
use std::panic::AssertUnwindSafe;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Runs `work`, and returns `None` if it panics. The log names `subject`.
pub async fn catch_panic<T>(subject: &str, work: impl Future<Output = T>) -> Option<T> {
    let result = AssertUnwindSafe(work).catch_unwind().await;
    result.inspect_err(|_| tracing::error!(subject, "a market task has panicked; please report this bug")).ok()
}

/// Runs the future from `start`, and after a panic a new one, with backoff.
pub async fn restart_on_panic<F: Future>(subject: &str, mut start: impl FnMut() -> F) -> F::Output {
    let options = BackoffOptions { initial: Duration::from_secs(1), ..BackoffOptions::default() };
    let mut backoff = Backoff::new(options);
    loop {
        let started = Instant::now();
        if let Some(output) = catch_panic(subject, start()).await {
            return output;
        }
        sleep(backoff.next_delay_after(started.elapsed())).await;
    }
}
