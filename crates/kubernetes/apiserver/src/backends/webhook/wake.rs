//! Calls webhooks whose Pods the cluster's sleep has stopped.

use crate::backends::Dialer;
use crate::backends::tunnel::StreamGuard;
use crate::concurrency::limiter::release_seat_during;
use serde_json::Value;
use std::time::Duration;
use tokio::time::Instant;

/// The time that a ready Pod gets to appear in its Service's endpoints and to listen.
const SETTLE_TIME: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(250);

tokio::task_local! {
    /// Set while the current request may wake a cluster for a conversion.
    static MAY_WAKE: ();
    /// Set while the current request's user lacks the right to wake its cluster.
    static LACKS_RIGHT: ();
}

/// Lets the conversions of `request` start the stopped Pods of their cluster. Only a request from outside may do so: one of
/// a stopping Pod would end the sleep, and one of a starting Pod would wait for the wake that waits for that Pod.
pub(crate) fn allow_for_conversions<F: Future>(request: F) -> impl Future<Output = F::Output> {
    MAY_WAKE.scope((), request)
}

/// Overrides [`allow_for_conversions`] within `request`.
pub(crate) fn forbid_for_conversions<F: Future>(request: F) -> impl Future<Output = F::Output> {
    LACKS_RIGHT.scope((), request)
}

/// Wakes a cluster whose Pods are stopped, if the current request may. It stays awake until the result is dropped.
pub(super) async fn for_conversion(dialer: &Dialer, cluster: &str) -> Option<StreamGuard> {
    if MAY_WAKE.try_with(|_| ()).is_err() || LACKS_RIGHT.try_with(|_| ()).is_ok() {
        return None;
    }
    release_seat_during(dialer.wake_for_write(cluster)).await
}

/// Repeats a failed call for the [`SETTLE_TIME`].
pub(crate) async fn retry_after_wake<F: Future<Output = Result<Value, String>>>(
    call: impl Fn() -> F,
) -> Result<Value, String> {
    let deadline = Instant::now() + SETTLE_TIME;
    loop {
        let result = call().await;
        if result.is_ok() || Instant::now() >= deadline {
            return result;
        }
        release_seat_during(tokio::time::sleep(RETRY_DELAY)).await;
    }
}
