//! The fair queueing algorithm, as a state machine without I/O.
//!
//! The next seat goes to the cluster that has used the least seat time, and within it to the user who has used the
//! least. Long requests therefore cost more. A flow gets a seat or a queue slot only while more are free than it
//! already holds, so capacity remains for new flows.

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

/// It takes at least this many clusters to exhaust the reserved seats, if there are that many seats.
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
    seats: usize,
    queue_slots: usize,
    clusters: HashMap<String, Cluster<W>>,
    /// The highest seat time of a cluster at dispatch. A new cluster starts here, so it has neither credit nor debt.
    virtual_time: Duration,
    tickets: u64,
    demand: DemandTracker,
    /// Throttling never limits a cluster to fewer seats than this.
    min_seats: usize,
    /// See [`Queue::reserve`].
    reserved: usize,
}

#[derive(Debug)]
struct Cluster<W> {
    load: Load,
    /// When it last got a seat.
    seated: Instant,
    /// The estimated number of its requests that are waiting for I/O.
    stalled: usize,
    users: HashMap<String, User<W>>,
    virtual_time: Duration,
}

impl<W> Cluster<W> {
    fn has_stalled(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.seated) >= STALL_THRESHOLD
    }

    /// The estimated number of its requests that are using a CPU.
    fn busy(&self, now: Instant) -> usize {
        if self.has_stalled(now) { 0 } else { self.load.seats.saturating_sub(self.stalled) }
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
    used: Duration,
}

impl Load {
    fn starting_at(virtual_time: Duration) -> Self {
        Self { used: virtual_time, ..Self::default() }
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
    /// It is queued with this ticket.
    Waiting(u64),
    /// Its flow has no queue slot left.
    Rejected,
}

impl<W> Queue<W> {
    pub(crate) fn new(seats: usize, queue_slots: usize, min_seats: usize) -> Self {
        let demand = DemandTracker::new();
        Self {
            seats,
            queue_slots,
            clusters: HashMap::new(),
            virtual_time: Duration::ZERO,
            tickets: 0,
            demand,
            min_seats,
            reserved: 0,
        }
    }

    /// Reserves the last `seats` for arrivals of clusters that hold less than one of [`RESERVE_SHARES`] shares of them.
    pub(crate) fn reserve(&mut self, seats: usize) {
        self.reserved = seats;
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
            .is_some_and(|known| self.is_throttled(&flow.cluster, known, now, &OnceCell::new()));
        let over_share = self.seats <= self.reserved && cluster.seats >= (self.reserved / RESERVE_SHARES).max(1);
        let arrival =
            if user.queue_slots == 0 && !throttled && !over_share && fits(self.seats, cluster.seats, user.seats) {
                Arrival::Seated
            } else if fits(self.queue_slots, cluster.queue_slots, user.queue_slots) {
                self.tickets += 1;
                Arrival::Waiting(self.tickets)
            } else {
                return Arrival::Rejected;
            };
        let virtual_time = self.virtual_time;
        let cluster = self.clusters.entry(flow.cluster.clone()).or_insert_with(|| Cluster {
            load: Load::starting_at(virtual_time),
            seated: now,
            stalled: 0,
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
            self.queue_slots -= 1;
        } else {
            self.take_seat(flow, now);
        }
        arrival
    }

    /// Seats the next queued request, if possible, and returns its waiter.
    pub(crate) fn next(&mut self, now: Instant) -> Option<W> {
        self.demand.advance(now);
        let (free, busy) = (self.seats, OnceCell::new());
        let (_, cluster, user) = self
            .clusters
            .iter()
            .filter(|(_, cluster)| cluster.load.queue_slots > 0)
            .filter(|(name, cluster)| !self.is_throttled(name, cluster, now, &busy) || cluster.has_stalled(now))
            .filter_map(|(name, cluster)| {
                let is_eligible =
                    |user: &User<W>| user.load.queue_slots > 0 && fits(free, cluster.load.seats, user.load.seats);
                let (user, _) =
                    cluster.users.iter().filter(|(_, user)| is_eligible(user)).min_by_key(|(_, u)| u.load.used)?;
                Some((cluster.load.used, name, user))
            })
            .min_by_key(|(used, ..)| *used)?;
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

    /// Releases a seat and charges the flow for the time that it was `held`.
    pub(crate) fn finish(&mut self, flow: &FlowKey, held: Duration) {
        if held >= STALL_THRESHOLD
            && let Some(cluster) = self.clusters.get_mut(&flow.cluster)
        {
            cluster.stalled = cluster.stalled.saturating_sub(1);
        }
        self.change(flow, |load| {
            load.seats -= 1;
            load.used += held;
        });
        self.seats += 1;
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
    /// throttled while the others keep the CPUs busy, until [`STALL_THRESHOLD`] has passed. `busy` caches the total for all
    /// clusters.
    fn is_throttled(&self, name: &str, cluster: &Cluster<W>, now: Instant, busy: &OnceCell<usize>) -> bool {
        let Some(seat_limit) = self.seat_limit(name, cluster) else { return false };
        if cluster.load.seats >= seat_limit.saturating_add(cluster.stalled) {
            return true;
        }
        let all = || self.clusters.values().map(|cluster| cluster.busy(now)).sum();
        self.demand.is_flood(name, cluster.load.seats + cluster.load.queue_slots)
            && busy.get_or_init(all) - cluster.busy(now) >= self.min_seats
    }

    fn seat_limit(&self, name: &str, cluster: &Cluster<W>) -> Option<usize> {
        self.demand.seat_limit(name, cluster.load.seats + cluster.load.queue_slots, self.min_seats)
    }

    fn take_seat(&mut self, flow: &FlowKey, now: Instant) {
        let seat_limit = self.clusters.get(&flow.cluster).and_then(|known| self.seat_limit(&flow.cluster, known));
        let Some(cluster) = self.clusters.get_mut(&flow.cluster) else { return };
        cluster.seated = now;
        // A cluster exceeds its limit only when its earlier requests have stalled.
        let beyond = seat_limit.map_or(0, |seat_limit| (cluster.load.seats + 1).saturating_sub(seat_limit));
        cluster.stalled = cluster.stalled.max(beyond);
        self.virtual_time = self.virtual_time.max(cluster.load.used);
        if let Some(user) = cluster.users.get(&flow.user) {
            cluster.virtual_time = cluster.virtual_time.max(user.load.used);
        }
        self.change(flow, |load| load.seats += 1);
        self.seats -= 1;
    }

    fn release_queue_slot(&mut self, flow: &FlowKey) {
        self.change(flow, |load| load.queue_slots -= 1);
        self.queue_slots += 1;
    }

    /// Updates the load of a user and its cluster, and removes their entries when they become idle.
    fn change(&mut self, flow: &FlowKey, change: impl Fn(&mut Load)) {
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
fn fits(free: usize, cluster: usize, user: usize) -> bool {
    user < free.saturating_sub(cluster)
}

#[cfg(test)]
mod tests;
