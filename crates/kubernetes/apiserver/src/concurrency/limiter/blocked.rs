//! Releases a request's concurrency seat while the request waits for something that its tenant controls: a webhook, an
//! aggregated API server or the upload of its own body.
//!
//! The purpose of seats is to share CPU time. If waiting requests kept theirs, a dozen clusters with unresponsive
//! webhooks would hold all seats.
//!
//! A *seat* is the right to run one request, as in Kubernetes API Priority and Fairness. A *tenant* is the owner of one
//! of the clusters that share this server.

use super::{ConcurrencyLimiter, FlowKey, Permit};
use crate::concurrency::offload;
use apimachinery::status::ApiError;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// A request counts as blocked once it has waited this long. During a shorter wait, it keeps its seat.
const BLOCKED_AFTER: Duration = Duration::from_millis(50);

tokio::task_local! {
    /// Counts the blocked waits of the current request: each one holds a clone of this `Arc`.
    static BLOCKED_WAITS: Arc<()>;
}

/// Awaits a future whose duration the tenant controls. If it takes long, the request's seat is released meanwhile.
pub(crate) async fn release_seat_during<T>(wait: impl Future<Output = T>) -> T {
    let mut wait = pin!(wait);
    if let Ok(output) = tokio::time::timeout(BLOCKED_AFTER, &mut wait).await {
        return output;
    }
    let wait = offload::release_permit_during(wait);
    // In-process requests have no seat.
    let Ok(wait_guard) = BLOCKED_WAITS.try_with(Arc::clone) else { return wait.await };
    let output = wait.await;
    drop(wait_guard);
    // Yield, so that `run_seated` can reacquire a seat before the request continues.
    tokio::task::yield_now().await;
    output
}

/// Runs a request with a permit of `seat_limiter`, which is exchanged for one of `blocked_limiter` during
/// [`release_seat_during`].
///
/// # Errors
/// Those of the request, or 429 if no permit is available. The request is then cancelled, so a webhook with
/// `failurePolicy: Ignore` cannot be bypassed by exhausting the permits.
pub(crate) async fn run_seated<T>(
    seat_limiter: &ConcurrencyLimiter,
    blocked_limiter: &ConcurrencyLimiter,
    flow: FlowKey,
    request: impl Future<Output = Result<T, ApiError>>,
) -> Result<(T, Permit), ApiError> {
    let mut permit = seat_limiter.acquire(flow.clone()).await?;
    let wait_counter = Arc::new(());
    let observer = Arc::downgrade(&wait_counter);
    let mut request = pin!(BLOCKED_WAITS.scope(wait_counter, request));
    let mut is_blocked = false;
    loop {
        // Poll until the request finishes (`Some`), or becomes blocked or unblocked (`None`). The task-local holds one
        // reference to the counter, so any further reference is a blocked wait.
        let finished = poll_fn(|context| match request.as_mut().poll(context) {
            Poll::Pending if (observer.strong_count() > 1) != is_blocked => Poll::Ready(None),
            poll => poll.map(Some),
        });
        if let Some(result) = finished.await {
            return Ok((result?, permit));
        }
        is_blocked = !is_blocked;
        if is_blocked {
            permit = blocked_limiter.acquire(flow.clone()).await?;
        } else if let Ok(seat) = seat_limiter.acquire(flow.clone()).await {
            // If no seat is available, the request continues with its current permit. It must not be cancelled, because
            // it may have committed already.
            permit = seat;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn a_blocked_request_frees_its_seat_and_takes_one_again() {
        let (seat_limiter, blocked_limiter) =
            (ConcurrencyLimiter::without_queue(1), ConcurrencyLimiter::without_queue(1));
        let run = async |cluster: &str, delay: Duration, wait: Duration| {
            sleep(delay).await;
            let request = async {
                release_seat_during(sleep(wait)).await;
                Ok(seat_limiter.queue().is_idle())
            };
            let result = run_seated(&seat_limiter, &blocked_limiter, FlowKey::cluster(cluster), request).await;
            result.map(|(idle, _)| assert!(!idle, "{cluster} should hold a seat")).map_err(|error| error.code)
        };
        let results = tokio::join!(
            run("blocked", Duration::ZERO, 10 * SECOND),
            run("fast", SECOND, Duration::ZERO),
            run("over-limit", 2 * SECOND, SECOND),
        );
        assert_eq!(results, (Ok(()), Ok(()), Err(429)));
        assert!(seat_limiter.queue().is_idle() && blocked_limiter.queue().is_idle());
    }
}
