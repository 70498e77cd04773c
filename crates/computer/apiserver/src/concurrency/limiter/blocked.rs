//! Frees the seat of a request while it is blocked on its tenant: on a webhook, an aggregated API or its own body.
//!
//! Seats exist to share the CPUs. Without this, a dozen clusters with unresponsive webhooks would hold all of them.

use super::{ConcurrencyLimiter, FlowKey, Permit};
use apimachinery::status::ApiError;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

/// A shorter wait keeps its seat.
const BLOCKED_AFTER: Duration = Duration::from_millis(50);

tokio::task_local! {
    /// Each blocked wait of the current request holds a clone.
    static BLOCKED_WAITS: Arc<()>;
}

/// Awaits a future whose duration the tenant controls.
pub(crate) async fn wait_on_tenant<T>(wait: impl Future<Output = T>) -> T {
    let mut wait = pin!(wait);
    if let Ok(output) = tokio::time::timeout(BLOCKED_AFTER, &mut wait).await {
        return output;
    }
    // In-process requests have no seat.
    let Ok(blocked) = BLOCKED_WAITS.try_with(Arc::clone) else { return wait.await };
    let output = wait.await;
    drop(blocked);
    // Lets `run_seated` take a seat again before the request continues.
    tokio::task::yield_now().await;
    output
}

/// Runs a request with a permit of `seats`, which is exchanged for one of `blocked` during [`wait_on_tenant`].
///
/// # Errors
/// Those of the request, or 429 if no permit is available. The request is then cancelled, so a webhook with
/// `failurePolicy: Ignore` cannot be bypassed by exhausting the permits.
pub(crate) async fn run_seated<T>(
    seats: &ConcurrencyLimiter,
    blocked: &ConcurrencyLimiter,
    flow: FlowKey,
    request: impl Future<Output = Result<T, ApiError>>,
) -> Result<(T, Permit), ApiError> {
    let mut permit = seats.acquire(flow.clone()).await?;
    let waits = Arc::new(());
    let observer = Arc::downgrade(&waits);
    let mut request = pin!(BLOCKED_WAITS.scope(waits, request));
    let mut is_blocked = false;
    loop {
        let finished = poll_fn(|context| match request.as_mut().poll(context) {
            Poll::Pending if (observer.strong_count() > 1) != is_blocked => Poll::Ready(None),
            poll => poll.map(Some),
        });
        if let Some(result) = finished.await {
            return Ok((result?, permit));
        }
        is_blocked = !is_blocked;
        if is_blocked {
            permit = blocked.acquire(flow.clone()).await?;
        } else if let Ok(seat) = seats.acquire(flow.clone()).await {
            // Otherwise the request finishes with the permit it has: it may have committed already.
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
        let (seats, blocked) = (ConcurrencyLimiter::without_queue(1), ConcurrencyLimiter::without_queue(1));
        let run = async |cluster: &str, delay: Duration, wait: Duration| {
            sleep(delay).await;
            let request = async {
                wait_on_tenant(sleep(wait)).await;
                Ok(seats.queue().is_idle())
            };
            let result = run_seated(&seats, &blocked, FlowKey::cluster(cluster), request).await;
            result.map(|(idle, _)| assert!(!idle, "{cluster} runs without a seat")).map_err(|error| error.code)
        };
        let results = tokio::join!(
            run("blocked", Duration::ZERO, 10 * SECOND),
            run("fast", SECOND, Duration::ZERO),
            run("over-limit", 2 * SECOND, SECOND),
        );
        assert_eq!(results, (Ok(()), Ok(()), Err(429)));
        assert!(seats.queue().is_idle() && blocked.queue().is_idle());
    }
}
