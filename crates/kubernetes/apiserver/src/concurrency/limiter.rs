//! A fair concurrency limiter, which keeps one account, cluster or user from starving the others.
//!
//! Requests are queued by *flow*, which is one user in one cluster.

mod blocked;
mod queue;

pub(crate) use blocked::{release_seat_during, run_seated};
pub(crate) use queue::FlowKey;

use crate::request::{ClusterScope, RequestInfo};
use apimachinery::auth::{USER_ANONYMOUS, UserInfo};
use apimachinery::status::ApiError;
use parking_lot::{Mutex, MutexGuard};
use queue::{Arrival, Queue};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// The `Retry-After` value of a 429 response.
const RETRY_AFTER_SECONDS: u32 = 1;

/// The name under which a cluster competes with others: that of its account, or its own if it belongs to none.
pub(crate) fn tenant_of(cluster: &str) -> &str {
    api::account::owning_account(cluster).unwrap_or(cluster)
}

/// The ID of an account, which is also the name of its workspace.
#[cfg(test)]
pub(crate) fn test_account(name: &str) -> String {
    api::account::new_account_id(name)
}

impl FlowKey {
    /// The flow of a request.
    pub(crate) fn from_request(info: &RequestInfo, user: &UserInfo) -> Self {
        match &info.cluster {
            ClusterScope::One(cluster) if user.name != USER_ANONYMOUS => {
                Self { cluster: cluster.clone(), user: user.name.clone() }
            }
            _ => Self::anonymous(),
        }
    }

    /// The flow that all anonymous requests share. They are not charged to the cluster in their path, which anyone can
    /// name.
    pub(crate) fn anonymous() -> Self {
        Self { cluster: String::new(), user: USER_ANONYMOUS.to_owned() }
    }

    /// A cluster as a whole, for work that is not attributed to a user.
    pub(crate) fn cluster(name: &str) -> Self {
        Self { cluster: name.to_owned(), user: String::new() }
    }

    fn tenant(&self) -> &str {
        tenant_of(&self.cluster)
    }

    fn is_anonymous(&self) -> bool {
        self.cluster.is_empty()
    }
}

type WaiterQueue = Queue<oneshot::Sender<()>>;

/// Grants a limited number of seats, and queues further requests fairly. As in Kubernetes API Priority and Fairness, a
/// seat is the right to run one request. Clones share the same state.
#[derive(Clone, Debug)]
pub(crate) struct ConcurrencyLimiter {
    queue: Arc<Mutex<WaiterQueue>>,
    queue_timeout: Duration,
    timer_running: Arc<AtomicBool>,
}

impl ConcurrencyLimiter {
    /// Creates a limiter for `seats` concurrent requests, with a bounded queue.
    pub(crate) fn new(seats: usize, queue_slots: usize, queue_timeout: Duration) -> Self {
        Self::with_throttling(seats, queue_slots, queue_timeout, usize::MAX)
    }

    /// Like [`Self::new`], but also throttles a busy tenant to the concurrency of less busy ones, down to `min_seats`.
    pub(crate) fn with_throttling(seats: usize, queue_slots: usize, queue_timeout: Duration, min_seats: usize) -> Self {
        let queue = Arc::new(Mutex::new(Queue::new(seats, queue_slots, min_seats)));
        Self { queue, queue_timeout, timer_running: Arc::default() }
    }

    /// Creates a limiter that rejects requests instead of queueing them. It suits permits that a tenant can hold
    /// indefinitely, such as those of watches. A quarter of the seats is reserved for tenants that hold few permits.
    pub(crate) fn without_queue(seats: usize) -> Self {
        let limiter = Self::new(seats, 0, Duration::ZERO);
        limiter.queue().reserve(seats / 4);
        limiter
    }

    /// Waits for a seat. Hold the permit for the duration of the request.
    ///
    /// # Errors
    /// 429 if the queue is full or the wait times out.
    pub(crate) async fn acquire(&self, flow: FlowKey) -> Result<Permit, ApiError> {
        let too_many_requests =
            || ApiError::too_many_requests("Too many requests, please try again later.", RETRY_AFTER_SECONDS);
        let (waiter, wakeup) = oneshot::channel();
        let ticket = match self.queue().arrive(&flow, waiter, Instant::now()) {
            Arrival::Seated => None,
            Arrival::Waiting(ticket) => Some(ticket),
            Arrival::Rejected => return Err(too_many_requests()),
        };
        // Create the permit before waiting, so that cancellation releases the queue slot.
        let mut permit = Permit { limiter: self.clone(), flow, ticket, acquired_at: Instant::now() };
        if ticket.is_none() {
            return Ok(permit);
        }
        self.start_dispatch_timer();
        match tokio::time::timeout(self.queue_timeout, wakeup).await {
            Ok(Ok(())) => {
                permit.ticket = None;
                permit.acquired_at = Instant::now();
                Ok(permit)
            }
            _ => Err(too_many_requests()),
        }
    }

    /// Starts a timer that dispatches queued requests even if no seat is released. It stops when the queue is empty.
    fn start_dispatch_timer(&self) {
        if self.timer_running.swap(true, Ordering::AcqRel) {
            return;
        }
        let limiter = self.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(queue::STALL_THRESHOLD).await;
                let mut queue = limiter.queue();
                dispatch(&mut queue);
                if !queue.has_waiting() {
                    limiter.timer_running.store(false, Ordering::Release);
                    break;
                }
            }
        });
    }

    fn queue(&self) -> MutexGuard<'_, WaiterQueue> {
        self.queue.lock()
    }
}

/// Holds a seat or a queue slot, and releases it on drop.
#[derive(Debug)]
pub(crate) struct Permit {
    limiter: ConcurrencyLimiter,
    flow: FlowKey,
    /// The request's ID in the queue. `None` once the request has a seat.
    ticket: Option<u64>,
    acquired_at: Instant,
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut queue = self.limiter.queue();
        if self.ticket.is_some_and(|ticket| queue.leave(&self.flow, ticket)) {
            return;
        }
        queue.finish(&self.flow, self.acquired_at.elapsed());
        dispatch(&mut queue);
    }
}

/// Wakes all queued requests that can get a seat.
fn dispatch(queue: &mut WaiterQueue) {
    let now = Instant::now();
    while let Some(wakeup) = queue.next(now) {
        // A cancelled waiter releases the seat when its permit is dropped.
        let _ = wakeup.send(());
    }
}

#[cfg(test)]
mod tests;
