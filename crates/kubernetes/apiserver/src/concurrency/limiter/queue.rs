//! The fair queueing algorithm, as a state machine without I/O.
//!
//! The next seat goes to the tenant that has used the least seat time, within it to the cluster that has used the least,
//! and within that to the user. Long requests therefore cost more. A flow gets a seat or a queue slot only while more
//! are free than its tenant already holds, so capacity remains for other tenants.
//!
//! A *tenant* is an account, or a cluster that belongs to none. A *seat* is the right to run one request, and *seat
//! time* is the total time for which seats were held. A *flow* is the requests of one user in one cluster. A tenant's
//! *demand* is its recent peak of running and queued requests, and a tenant is *flooding* if its demand is several times
//! that of another active tenant.

mod demand;

use demand::DemandTracker;
use runtime::Shrink as _;
use std::cell::OnceCell;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// A throttled tenant gets another seat after this time. Requests that take longer are assumed to be waiting for I/O,
/// such as a webhook or a slow disk, rather than using a CPU.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_millis(5);

/// The number of equal shares into which the reserved seats are divided. A tenant can take at most one share.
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
    tenants: HashMap<String, Tenant<W>>,
    /// The highest seat time of a tenant at dispatch. A new tenant starts here, so it has neither credit nor debt.
    virtual_time: Duration,
    last_ticket: u64,
    demand: DemandTracker,
    /// Throttling never limits a tenant to fewer seats than this.
    min_seats: usize,
    /// The number of reserved seats. See [`Queue::reserve`].
    reserved_seats: usize,
}

#[derive(Debug)]
struct Tenant<W> {
    load: Load,
    /// When the tenant last got a seat.
    last_seated_at: Instant,
    /// The estimated number of its requests that are waiting for I/O.
    stalled_requests: usize,
    clusters: HashMap<String, Cluster<W>>,
    virtual_time: Duration,
}

impl<W> Tenant<W> {
    fn has_stalled(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last_seated_at) >= STALL_THRESHOLD
    }

    /// The estimated number of its requests that are using a CPU.
    fn busy_requests(&self, now: Instant) -> usize {
        if self.has_stalled(now) { 0 } else { self.load.seats.saturating_sub(self.stalled_requests) }
    }

    /// The cluster and the user whose queued request is next, among those that may take one of the `free` seats.
    fn next_flow(&self, free: usize) -> Option<(&String, &String)> {
        let waiting_clusters = self.clusters.iter().filter(|(_, cluster)| cluster.load.queue_slots > 0);
        let candidates = waiting_clusters.filter_map(|(name, cluster)| {
            let is_eligible = |user: &User<W>| {
                user.load.queue_slots > 0
                    && is_within_fair_share(free, [self.load, cluster.load, user.load].map(|load| load.seats))
            };
            let (user, _) = cluster
                .users
                .iter()
                .filter(|(_, user)| is_eligible(user))
                .min_by_key(|(_, user)| user.load.seat_time)?;
            Some((cluster.load.seat_time, name, user))
        });
        candidates.min_by_key(|(seat_time, ..)| *seat_time).map(|(_, cluster, user)| (cluster, user))
    }
}

#[derive(Debug)]
struct Cluster<W> {
    load: Load,
    users: HashMap<String, User<W>>,
    virtual_time: Duration,
}

#[derive(Debug)]
struct User<W> {
    load: Load,
    waiting: VecDeque<(u64, W)>,
}

/// The seats, queue slots and accumulated seat time of a tenant, a cluster or a user.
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
            tenants: HashMap::new(),
            virtual_time: Duration::ZERO,
            last_ticket: 0,
            demand,
            min_seats,
            reserved_seats: 0,
        }
    }

    /// Sets the number of reserved seats. Once only those are free, a new request is seated only if its tenant holds
    /// less than one share of them (see [`RESERVE_SHARES`]).
    pub(crate) fn reserve(&mut self, seats: usize) {
        self.reserved_seats = seats;
    }

    /// Seats, queues or rejects a request. If it is queued, [`Self::next`] returns `waiter` once it has a seat.
    pub(crate) fn arrive(&mut self, flow: &FlowKey, waiter: W, now: Instant) -> Arrival {
        let loads @ [tenant, _, user] = self.loads(flow);
        if !flow.is_anonymous() {
            self.demand.record_arrival(flow.tenant(), tenant.seats + tenant.queue_slots + 1, now);
        }
        let throttled = self
            .tenants
            .get(flow.tenant())
            .is_some_and(|state| self.is_throttled(flow.tenant(), state, now, &OnceCell::new()));
        let over_share =
            self.free_seats <= self.reserved_seats && tenant.seats >= (self.reserved_seats / RESERVE_SHARES).max(1);
        let arrival = if user.queue_slots == 0
            && !throttled
            && !over_share
            && is_within_fair_share(self.free_seats, loads.map(|load| load.seats))
        {
            Arrival::Seated
        } else if is_within_fair_share(self.free_queue_slots, loads.map(|load| load.queue_slots)) {
            self.last_ticket += 1;
            Arrival::Waiting(self.last_ticket)
        } else {
            return Arrival::Rejected;
        };
        let virtual_time = self.virtual_time;
        let tenant = self.tenants.entry(flow.tenant().to_owned()).or_insert_with(|| Tenant {
            load: Load::starting_at(virtual_time),
            last_seated_at: now,
            stalled_requests: 0,
            clusters: HashMap::new(),
            virtual_time: Duration::ZERO,
        });
        let virtual_time = tenant.virtual_time;
        let cluster = tenant.clusters.entry(flow.cluster.clone()).or_insert_with(|| Cluster {
            load: Load::starting_at(virtual_time),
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
            tenant.load.queue_slots += 1;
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
        let (_, (cluster, user)) = self
            .tenants
            .iter()
            .filter(|(_, tenant)| tenant.load.queue_slots > 0)
            .filter(|(name, tenant)| !self.is_throttled(name, tenant, now, &total_busy) || tenant.has_stalled(now))
            .filter_map(|(_, tenant)| Some((tenant.load.seat_time, tenant.next_flow(free)?)))
            .min_by_key(|(seat_time, _)| *seat_time)?;
        let flow = FlowKey { cluster: cluster.clone(), user: user.clone() };
        let (_, waiter) = self.user_mut(&flow)?.waiting.pop_front()?;
        self.take_seat(&flow, now);
        self.release_queue_slot(&flow);
        Some(waiter)
    }

    /// Removes a request from the queue. Returns `false` if it has already been seated.
    pub(crate) fn leave(&mut self, flow: &FlowKey, ticket: u64) -> bool {
        let Some(user) = self.user_mut(flow) else { return false };
        let Some(position) = user.waiting.iter().position(|(waiting, _)| *waiting == ticket) else { return false };
        user.waiting.remove(position);
        self.release_queue_slot(flow);
        true
    }

    /// Releases a seat and charges the flow for the time that it held the seat.
    pub(crate) fn finish(&mut self, flow: &FlowKey, held_for: Duration) {
        if held_for >= STALL_THRESHOLD
            && let Some(tenant) = self.tenants.get_mut(flow.tenant())
        {
            tenant.stalled_requests = tenant.stalled_requests.saturating_sub(1);
        }
        self.update_load(flow, |load| {
            load.seats -= 1;
            load.seat_time += held_for;
        });
        self.free_seats += 1;
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.tenants.values().any(|tenant| tenant.load.queue_slots > 0)
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.tenants.is_empty()
    }

    /// The loads of a flow's tenant, cluster and user.
    fn loads(&self, flow: &FlowKey) -> [Load; 3] {
        let tenant = self.tenants.get(flow.tenant());
        let cluster = tenant.and_then(|tenant| tenant.clusters.get(&flow.cluster));
        let user = cluster.and_then(|cluster| cluster.users.get(&flow.user));
        [tenant.map(|tenant| tenant.load), cluster.map(|cluster| cluster.load), user.map(|user| user.load)]
            .map(Option::unwrap_or_default)
    }

    fn user_mut(&mut self, flow: &FlowKey) -> Option<&mut User<W>> {
        self.tenants.get_mut(flow.tenant())?.clusters.get_mut(&flow.cluster)?.users.get_mut(&flow.user)
    }

    /// Whether a tenant has reached the limit that the demand of other tenants imposes. A flooding tenant is also
    /// throttled while the others keep the CPUs busy, until [`STALL_THRESHOLD`] has passed. `total_busy` caches the
    /// total for all tenants.
    fn is_throttled(&self, name: &str, tenant: &Tenant<W>, now: Instant, total_busy: &OnceCell<usize>) -> bool {
        let Some(seat_limit) = self.seat_limit(name, tenant) else { return false };
        if tenant.load.seats >= seat_limit.saturating_add(tenant.stalled_requests) {
            return true;
        }
        let count_busy = || self.tenants.values().map(|tenant| tenant.busy_requests(now)).sum();
        self.demand.is_flood(name, tenant.load.seats + tenant.load.queue_slots)
            && total_busy.get_or_init(count_busy) - tenant.busy_requests(now) >= self.min_seats
    }

    fn seat_limit(&self, name: &str, tenant: &Tenant<W>) -> Option<usize> {
        self.demand.seat_limit(name, tenant.load.seats + tenant.load.queue_slots, self.min_seats)
    }

    fn take_seat(&mut self, flow: &FlowKey, now: Instant) {
        let seat_limit = self.tenants.get(flow.tenant()).and_then(|state| self.seat_limit(flow.tenant(), state));
        let Some(tenant) = self.tenants.get_mut(flow.tenant()) else { return };
        tenant.last_seated_at = now;
        // A tenant exceeds its limit only when its earlier requests have stalled.
        let excess_seats = seat_limit.map_or(0, |seat_limit| (tenant.load.seats + 1).saturating_sub(seat_limit));
        tenant.stalled_requests = tenant.stalled_requests.max(excess_seats);
        self.virtual_time = self.virtual_time.max(tenant.load.seat_time);
        if let Some(cluster) = tenant.clusters.get_mut(&flow.cluster) {
            tenant.virtual_time = tenant.virtual_time.max(cluster.load.seat_time);
            if let Some(user) = cluster.users.get(&flow.user) {
                cluster.virtual_time = cluster.virtual_time.max(user.load.seat_time);
            }
        }
        self.update_load(flow, |load| load.seats += 1);
        self.free_seats -= 1;
    }

    fn release_queue_slot(&mut self, flow: &FlowKey) {
        self.update_load(flow, |load| load.queue_slots -= 1);
        self.free_queue_slots += 1;
    }

    /// Updates the load of a user, its cluster and its tenant, and removes their entries when they become idle.
    fn update_load(&mut self, flow: &FlowKey, change: impl Fn(&mut Load)) {
        let Some(tenant) = self.tenants.get_mut(flow.tenant()) else { return };
        change(&mut tenant.load);
        if let Some(cluster) = tenant.clusters.get_mut(&flow.cluster) {
            change(&mut cluster.load);
            if let Some(user) = cluster.users.get_mut(&flow.user) {
                change(&mut user.load);
                if user.load.is_idle() {
                    cluster.users.remove(&flow.user);
                }
            }
            if cluster.load.is_idle() {
                tenant.clusters.remove(&flow.cluster);
            }
        }
        if tenant.load.is_idle() {
            self.tenants.remove(flow.tenant());
            self.tenants.shrink_if_sparse();
        }
    }
}

/// Whether a flow may take one of the `free` seats or slots, given how many its tenant, its cluster and its user hold.
/// A tenant gets at most half of a pool, a cluster four ninths, and a user a third.
fn is_within_fair_share(free: usize, [held_by_tenant, held_by_cluster, held_by_user]: [usize; 3]) -> bool {
    held_by_user.max(held_by_cluster / 4) < free.saturating_sub(held_by_tenant)
}

#[cfg(test)]
mod tests;
