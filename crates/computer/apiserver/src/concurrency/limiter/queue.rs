//! The fair queueing algorithm, as a state machine without I/O.
//!
//! The next seat goes to the cluster that has used the least seat time, and within it to the user who has used the
//! least. Long requests therefore cost more. A flow gets a seat or a queue slot only while more are free than it
//! already holds, so capacity remains for new flows.
//!
//! A *seat* is the right to run one request, and *seat time* is the total time for which seats were held. A *flow* is
//! the requests of one user in one cluster. A cluster's *demand* is its recent peak of running and queued requests, and
//! a cluster is *flooding* if its demand is several times that of another active cluster.

mod demand;

use demand::DemandTracker;
use runtime::Shrink as _;
use std::cell::OnceCell;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// A throttled cluster gets another seat after this time. Requests that take longer are assumed to be waiting for I/O,
/// such as a webhook or a slow disk, rather than using a CPU.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_millis(5);

/// The number of equal shares into which the reserved seats are divided. A cluster can take at most one share.
const RESERVE_SHARES: usize = 64;

/// The cluster and user by which requests are queued.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FlowKey {
    pub(crate) cluster: String,
    pub(crate) user: String,
}

/// Tracks running and queued requests. Idle flows have no state. `W` is the handle that wakes a queued request.
#[derive(Debug)]
pub(crate) struct Queue<W> {
    free_seats: usize,
    free_queue_slots: usize,
    clusters: HashMap<String, Cluster<W>>,
    /// The highest seat time of a cluster at dispatch. A new cluster starts here, so it has neither credit nor debt.
    virtual_time: Duration,
    last_ticket: u64,
    demand: DemandTracker,
    /// Throttling never limits a cluster to fewer seats than this.
    min_seats: usize,
    /// The number of reserved seats. See [`Queue::reserve`].
    reserved_seats: usize,
}

#[derive(Debug)]
struct Cluster<W> {
    load: Load,
    /// When the cluster last got a seat.
    last_seated_at: Instant,
    /// The estimated number of its requests that are waiting for I/O.
    stalled_requests: usize,
    users: HashMap<String, User<W>>,
    virtual_time: Duration,
}

impl<W> Cluster<W> {
    fn has_stalled(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_seated_at) >= STALL_THRESHOLD
    }

    /// The estimated number of its requests that are using a CPU.
    fn busy_requests(&self, now: Instant) -> usize {
        if self.has_stalled(now) { 0 } else { self.load.seats.saturating_sub(self.stalled_requests) }
    }
}

#[derive(Debug)]
struct User<W> {
    load: Load,
    waiting: VecDeque<(u64, W)>,
}

/// The seats, queue slots and accumulated seat time of a cluster or a user.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    seats: usize,
    queue_slots: usize,
    seat_time: Duration,
}

impl Load {
    fn starting_at(virtual_time: Duration) -> Self {
        Self { seat_time: virtual_time, ..Self::default() }
    }

    fn is_idle(self) -> bool {
        self.seats == 0 && self.queue_slots == 0
    }
}

/// The outcome for a new request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// It has a seat.
    Seated,
    /// It is queued. The number is its *ticket*, an ID with which it can leave the queue.
    Waiting(u64),
    /// Its flow has no queue slot left.
    Rejected,
}

impl<W> Queue<W> {
    pub(crate) fn new(seats: usize, queue_slots: usize, min_seats: usize) -> Self {
        let demand = DemandTracker::new();
        Self {
            free_seats: seats,
            free_queue_slots: queue_slots,
            clusters: HashMap::new(),
            virtual_time: Duration::ZERO,
            last_ticket: 0,
            demand,
            min_seats,
            reserved_seats: 0,
        }
    }

    /// Sets the number of reserved seats. Once only those are free, a new request is seated only if its cluster holds
    /// less than one share of them (see [`RESERVE_SHARES`]).
    pub(crate) fn reserve(&mut self, seats: usize) {
        self.reserved_seats = seats;
    }

    /// Seats, queues or rejects a request. If it is queued, [`Self::next`] returns `waiter` once it has a seat.
    pub(crate) fn arrive(&mut self, flow: &FlowKey, waiter: W, now: Instant) -> Arrival {
        let (cluster, user) = self.loads(flow);
        if !flow.is_anonymous() {
            self.demand.record_arrival(&flow.cluster, cluster.seats + cluster.queue_slots + 1, now);
        }
        let throttled = self
            .clusters
            .get(&flow.cluster)
            .is_some_and(|state| self.is_throttled(&flow.cluster, state, now, &OnceCell::new()));
        let over_share =
            self.free_seats <= self.reserved_seats && cluster.seats >= (self.reserved_seats / RESERVE_SHARES).max(1);
        let arrival = if user.queue_slots == 0
            && !throttled
            && !over_share
            && is_within_fair_share(self.free_seats, cluster.seats, user.seats)
        {
            Arrival::Seated
        } else if is_within_fair_share(self.free_queue_slots, cluster.queue_slots, user.queue_slots) {
            self.last_ticket += 1;
            Arrival::Waiting(self.last_ticket)
        } else {
            return Arrival::Rejected;
        };
        let virtual_time = self.virtual_time;
        let cluster = self.clusters.entry(flow.cluster.clone()).or_insert_with(|| Cluster {
            load: Load::starting_at(virtual_time),
            last_seated_at: now,
            stalled_requests: 0,
            users: HashMap::new(),
            virtual_time: Duration::ZERO,
        });
        let virtual_time = cluster.virtual_time;
        let user = cluster
            .users
            .entry(flow.user.clone())
            .or_insert_with(|| User { load: Load::starting_at(virtual_time), waiting: VecDeque::new() });
        if let Arrival::Waiting(ticket) = arrival {
            user.waiting.push_back((ticket, waiter));
            user.load.queue_slots += 1;
            cluster.load.queue_slots += 1;
            self.free_queue_slots -= 1;
        } else {
            self.take_seat(flow, now);
        }
        arrival
    }

    /// Seats the next queued request, if possible, and returns its waiter.
    pub(crate) fn next(&mut self, now: Instant) -> Option<W> {
        self.demand.advance(now);
        let (free, total_busy) = (self.free_seats, OnceCell::new());
        let (_, cluster, user) = self
            .clusters
            .iter()
            .filter(|(_, cluster)| cluster.load.queue_slots > 0)
            .filter(|(name, cluster)| !self.is_throttled(name, cluster, now, &total_busy) || cluster.has_stalled(now))
            .filter_map(|(name, cluster)| {
                let is_eligible = |user: &User<W>| {
                    user.load.queue_slots > 0 && is_within_fair_share(free, cluster.load.seats, user.load.seats)
                };
                let (user, _) =
                    cluster.users.iter().filter(|(_, user)| is_eligible(user)).min_by_key(|(_, u)| u.load.seat_time)?;
                Some((cluster.load.seat_time, name, user))
            })
            .min_by_key(|(seat_time, ..)| *seat_time)?;
        let flow = FlowKey { cluster: cluster.clone(), user: user.clone() };
        let waiting = &mut self.clusters.get_mut(&flow.cluster)?.users.get_mut(&flow.user)?.waiting;
        let (_, waiter) = waiting.pop_front()?;
        self.take_seat(&flow, now);
        self.release_queue_slot(&flow);
        Some(waiter)
    }

    /// Removes a request from the queue. Returns `false` if it has already been seated.
    pub(crate) fn leave(&mut self, flow: &FlowKey, ticket: u64) -> bool {
        let user = self.clusters.get_mut(&flow.cluster).and_then(|cluster| cluster.users.get_mut(&flow.user));
        let Some(user) = user else { return false };
        let Some(position) = user.waiting.iter().position(|(waiting, _)| *waiting == ticket) else { return false };
        user.waiting.remove(position);
        self.release_queue_slot(flow);
        true
    }

    /// Releases a seat and charges the flow for the time that it held the seat.
    pub(crate) fn finish(&mut self, flow: &FlowKey, held_for: Duration) {
        if held_for >= STALL_THRESHOLD
            && let Some(cluster) = self.clusters.get_mut(&flow.cluster)
        {
            cluster.stalled_requests = cluster.stalled_requests.saturating_sub(1);
        }
        self.update_load(flow, |load| {
            load.seats -= 1;
            load.seat_time += held_for;
        });
        self.free_seats += 1;
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.clusters.values().any(|cluster| cluster.load.queue_slots > 0)
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.clusters.is_empty()
    }

    fn loads(&self, flow: &FlowKey) -> (Load, Load) {
        let cluster = self.clusters.get(&flow.cluster);
        let user = cluster.and_then(|cluster| cluster.users.get(&flow.user));
        (cluster.map(|cluster| cluster.load).unwrap_or_default(), user.map(|user| user.load).unwrap_or_default())
    }

    /// Whether a cluster has reached the limit that the demand of other clusters imposes. A flooding cluster is also
    /// throttled while the others keep the CPUs busy, until [`STALL_THRESHOLD`] has passed. `total_busy` caches the
    /// total for all clusters.
    fn is_throttled(&self, name: &str, cluster: &Cluster<W>, now: Instant, total_busy: &OnceCell<usize>) -> bool {
        let Some(seat_limit) = self.seat_limit(name, cluster) else { return false };
        if cluster.load.seats >= seat_limit.saturating_add(cluster.stalled_requests) {
            return true;
        }
        let count_busy = || self.clusters.values().map(|cluster| cluster.busy_requests(now)).sum();
        self.demand.is_flood(name, cluster.load.seats + cluster.load.queue_slots)
            && total_busy.get_or_init(count_busy) - cluster.busy_requests(now) >= self.min_seats
    }

    fn seat_limit(&self, name: &str, cluster: &Cluster<W>) -> Option<usize> {
        self.demand.seat_limit(name, cluster.load.seats + cluster.load.queue_slots, self.min_seats)
    }

    fn take_seat(&mut self, flow: &FlowKey, now: Instant) {
        let seat_limit = self.clusters.get(&flow.cluster).and_then(|state| self.seat_limit(&flow.cluster, state));
        let Some(cluster) = self.clusters.get_mut(&flow.cluster) else { return };
        cluster.last_seated_at = now;
        // A cluster exceeds its limit only when its earlier requests have stalled.
        let excess_seats = seat_limit.map_or(0, |seat_limit| (cluster.load.seats + 1).saturating_sub(seat_limit));
        cluster.stalled_requests = cluster.stalled_requests.max(excess_seats);
        self.virtual_time = self.virtual_time.max(cluster.load.seat_time);
        if let Some(user) = cluster.users.get(&flow.user) {
            cluster.virtual_time = cluster.virtual_time.max(user.load.seat_time);
        }
        self.update_load(flow, |load| load.seats += 1);
        self.free_seats -= 1;
    }

    fn release_queue_slot(&mut self, flow: &FlowKey) {
        self.update_load(flow, |load| load.queue_slots -= 1);
        self.free_queue_slots += 1;
    }

    /// Updates the load of a user and its cluster, and removes their entries when they become idle.
    fn update_load(&mut self, flow: &FlowKey, change: impl Fn(&mut Load)) {
        let Some(cluster) = self.clusters.get_mut(&flow.cluster) else { return };
        change(&mut cluster.load);
        if let Some(user) = cluster.users.get_mut(&flow.user) {
            change(&mut user.load);
            if user.load.is_idle() {
                cluster.users.remove(&flow.user);
            }
        }
        if cluster.load.is_idle() {
            self.clusters.remove(&flow.cluster);
            self.clusters.shrink_if_sparse();
        }
    }
}

/// Whether a flow may take one of the `free` seats or slots, given how many its cluster and its user hold.
fn is_within_fair_share(free: usize, held_by_cluster: usize, held_by_user: usize) -> bool {
    held_by_user < free.saturating_sub(held_by_cluster)
}

#[cfg(test)]
mod tests;
