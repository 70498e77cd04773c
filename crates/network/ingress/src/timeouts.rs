//! Measures a request against the timeouts of its HTTPRoute. The wait for a sleeping cluster does not count.

use crate::error::Error;
use std::time::Duration;
use tokio::time::Instant;

/// The `timeouts` of a rule. The default has none.
#[derive(Clone, Copy, Default)]
pub(crate) struct Timeouts {
    /// Limits the wait for an endpoint and all attempts together, until the end of the response.
    pub(crate) request: Option<Duration>,
    /// Limits one attempt, from sending the request until the end of the response.
    pub(crate) backend_request: Option<Duration>,
}

/// The timer of one request. The default never expires.
#[derive(Default)]
pub(crate) struct Timer {
    timeouts: Timeouts,
    /// `None` from a wait for a wake until the next attempt.
    started_at: Option<Instant>,
}

impl Timer {
    pub(crate) fn start(timeouts: Timeouts) -> Self {
        Self { timeouts, started_at: Some(Instant::now()) }
    }

    /// Stops the timer until a Pod has accepted a connection. A cluster that has just woken can take a moment for that.
    pub(crate) fn reset_for_wake(&mut self) {
        self.started_at = None;
    }

    /// The deadline of the whole request.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        Some(self.started_at? + self.timeouts.request?)
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        if self.deadline().is_some_and(|deadline| deadline <= Instant::now()) { Err(Error::Timeout) } else { Ok(()) }
    }

    /// Call this when the request is sent to a Pod. Returns the deadline for the end of its response.
    pub(crate) fn start_attempt(&mut self) -> Option<Instant> {
        let now = Instant::now();
        self.started_at.get_or_insert(now);
        let attempt_deadline = self.timeouts.backend_request.map(|timeout| now + timeout);
        attempt_deadline.into_iter().chain(self.deadline()).min()
    }
}

/// Fails with [`Error::Timeout`] if `future` has not completed at the deadline.
pub(crate) async fn until<T>(deadline: Option<Instant>, future: impl Future<Output = T>) -> Result<T, Error> {
    match deadline {
        Some(deadline) => tokio::time::timeout_at(deadline, future).await.map_err(|_| Error::Timeout),
        None => Ok(future.await),
    }
}
