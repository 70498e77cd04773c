//! How much may go on at once: one cluster or user that floods the server does not hold up the others.

mod blocked;
pub(crate) mod deadline;
mod queue;

pub(crate) use blocked::{run_seated, wait_on_tenant};
pub(crate) use queue::Party;

use crate::paths::{self, DEFAULT_CLUSTER};
use crate::request::{ClusterScope, RequestInfo};
use apimachinery::auth::{GROUP_MASTERS, USER_ANONYMOUS, UserInfo};
use apimachinery::status::ApiError;
use queue::{Arrival, Queue};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Seconds after which somebody who was refused may try again.
const RETRY_AFTER: u32 = 1;

impl Party {
    /// Who makes a request.
    pub(crate) fn of(info: &RequestInfo, user: &UserInfo) -> Self {
        match &info.cluster {
            ClusterScope::One(cluster) if user.name != USER_ANONYMOUS => {
                Self { cluster: cluster.clone(), user: user.name.clone() }
            }
            _ => Self::stranger(),
        }
    }

    /// Everybody without a credential, of all clusters together: whose path they name is no concern of that cluster.
    pub(crate) fn stranger() -> Self {
        Self { cluster: String::new(), user: USER_ANONYMOUS.to_owned() }
    }

    /// A cluster as a whole, for work that is not attributed to a user.
    pub(crate) fn cluster(name: &str) -> Self {
        Self { cluster: name.to_owned(), user: String::new() }
    }

    fn is_stranger(&self) -> bool {
        self.cluster.is_empty()
    }
}

/// Whether a request does not wait for anybody: health checks, and those who administer the server itself. The
/// administrators of other clusters wait: it is they who have to share.
pub(crate) fn is_exempt(info: &RequestInfo, user: &UserInfo) -> bool {
    let operator = info.cluster == ClusterScope::One(DEFAULT_CLUSTER.to_owned()) && user.in_group(GROUP_MASTERS);
    operator || paths::is_health(&info.path)
}

type Waiting = Queue<oneshot::Sender<()>>;

/// Lets requests in, each when it is its party's turn. Clones are the same gate.
#[derive(Clone, Debug)]
pub(crate) struct Gate {
    queue: Arc<Mutex<Waiting>>,
    patience: Duration,
    /// Whether somebody looks after those who wait.
    ushered: Arc<AtomicBool>,
}

impl Gate {
    /// A gate for so many requests at once, while at most `places` others wait for at most `patience`.
    pub(crate) fn new(seats: usize, places: usize, patience: Duration) -> Self {
        Self::with_room(seats, places, patience, usize::MAX)
    }

    /// The same, but while another one asks for less, a cluster gets no more than that, or `least`.
    pub(crate) fn with_room(seats: usize, places: usize, patience: Duration, least: usize) -> Self {
        let queue = Arc::new(Mutex::new(Queue::new(seats, places, least)));
        Self { queue, patience, ushered: Arc::default() }
    }

    /// A gate for permits that are held as long as the tenant wants, so that queueing for one is pointless. The last
    /// quarter is reserved for clusters that hold few.
    pub(crate) fn without_queue(seats: usize) -> Self {
        let gate = Self::new(seats, 0, Duration::ZERO);
        gate.queue().reserve(seats / 4);
        gate
    }

    /// Waits for the party's turn. The pass is to be kept as long as the request goes on.
    ///
    /// # Errors
    /// 429 when too many wait already, or the turn does not come in time.
    pub(crate) async fn enter(&self, party: Party) -> Result<Pass, ApiError> {
        let busy = || ApiError::too_many_requests("Too many requests, please try again later.", RETRY_AFTER);
        let (waiter, turn) = oneshot::channel();
        let ticket = match self.queue().arrive(&party, waiter, Instant::now()) {
            Arrival::Seated => None,
            Arrival::Waiting(ticket) => Some(ticket),
            Arrival::Refused => return Err(busy()),
        };
        // From here on the pass gives back what the party has, also when the request is dropped.
        let mut pass = Pass { gate: self.clone(), party, ticket, since: Instant::now() };
        if ticket.is_none() {
            return Ok(pass);
        }
        self.usher();
        match tokio::time::timeout(self.patience, turn).await {
            Ok(Ok(())) => {
                pass.ticket = None;
                pass.since = Instant::now();
                Ok(pass)
            }
            _ => Err(busy()),
        }
    }

    /// Lets those in who waited for long enough, although nobody went out, until nobody waits any more.
    fn usher(&self) {
        if self.ushered.swap(true, Ordering::AcqRel) {
            return;
        }
        let gate = self.clone();
        tokio::spawn(async move {
            loop {
                tokio::time::sleep(queue::STALL).await;
                let mut queue = gate.queue();
                seat(&mut queue);
                if !queue.has_waiting() {
                    gate.ushered.store(false, Ordering::Release);
                    break;
                }
            }
        });
    }

    fn queue(&self) -> MutexGuard<'_, Waiting> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A seat, or the hope for one. Given back when dropped.
#[derive(Debug)]
pub(crate) struct Pass {
    gate: Gate,
    party: Party,
    /// Set while it waits.
    ticket: Option<u64>,
    since: Instant,
}

impl Drop for Pass {
    fn drop(&mut self) {
        let mut queue = self.gate.queue();
        if self.ticket.is_some_and(|ticket| queue.leave(&self.party, ticket)) {
            return;
        }
        queue.finish(&self.party, self.since.elapsed());
        seat(&mut queue);
    }
}

/// Tells everybody whose turn it is.
fn seat(queue: &mut Waiting) {
    let now = Instant::now();
    while let Some(turn) = queue.next(now) {
        // Whoever gave up meanwhile gives the seat back as soon as this lock is free.
        let _ = turn.send(());
    }
}

#[cfg(test)]
mod tests;
