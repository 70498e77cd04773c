//! Whose turn it is: seats and waiting places that clusters, and their users, share fairly. Pure.
//!
//! Who waits and has used least goes next, clusters first, then users of the cluster; what is used is time, so that
//! long requests cost more. Nobody gets the last of anything: one party takes a seat or a place only while more are
//! left than it has, so that a newcomer finds one free however much the others ask for.

mod neighbours;

use neighbours::Neighbours;
use runtime::Shrink as _;
use std::cell::OnceCell;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;
use tokio::time::Instant;

/// A cluster that has as many requests under way as its neighbours leave it gets another one in after this time: what
/// takes longer waits for something else than a processor, for a webhook or for a slow disk.
pub(super) const STALL: Duration = Duration::from_millis(5);

/// It takes at least this many clusters to exhaust the reserved seats, if there are that many seats.
const RESERVE_SHARES: usize = 64;

/// Who asks: a user of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Party {
    pub(crate) cluster: String,
    pub(crate) user: String,
}

/// Requests that go on and requests that wait. Knows only those who have one; `W` is how a waiting one is told.
#[derive(Debug)]
pub(crate) struct Queue<W> {
    seats: usize,
    places: usize,
    clusters: HashMap<String, Cluster<W>>,
    /// What the cluster had used that went last: a newcomer starts there, neither ahead nor behind.
    level: Duration,
    tickets: u64,
    neighbours: Neighbours,
    /// What a cluster may have under way whatever others ask for.
    least: usize,
    /// See [`Queue::reserve`].
    reserved: usize,
}

#[derive(Debug)]
struct Cluster<W> {
    load: Load,
    /// When it last got a seat.
    seated: Instant,
    /// How many of its requests wait for something else than a processor, as it seems.
    stalled: usize,
    users: HashMap<String, User<W>>,
    level: Duration,
}

impl<W> Cluster<W> {
    fn has_stalled(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.seated) >= STALL
    }

    /// Requests under way that seem to need a processor.
    fn busy(&self, now: Instant) -> usize {
        if self.has_stalled(now) { 0 } else { self.load.seats.saturating_sub(self.stalled) }
    }
}

#[derive(Debug)]
struct User<W> {
    load: Load,
    waiting: VecDeque<(u64, W)>,
}

/// What a cluster or a user has at the moment.
#[derive(Clone, Copy, Debug, Default)]
struct Load {
    seats: usize,
    places: usize,
    used: Duration,
}

impl Load {
    fn starting_at(level: Duration) -> Self {
        Self { used: level, ..Self::default() }
    }

    fn is_idle(self) -> bool {
        self.seats == 0 && self.places == 0
    }
}

/// What becomes of a request that arrives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arrival {
    /// It has a seat.
    Seated,
    /// It waits, with this ticket.
    Waiting(u64),
    /// There is no place to wait for this party.
    Refused,
}

impl<W> Queue<W> {
    /// So many seats and places. A cluster gets `least` of the seats also while others ask for less.
    pub(crate) fn new(seats: usize, places: usize, least: usize) -> Self {
        let neighbours = Neighbours::new();
        Self {
            seats,
            places,
            clusters: HashMap::new(),
            level: Duration::ZERO,
            tickets: 0,
            neighbours,
            least,
            reserved: 0,
        }
    }

    /// Reserves the last `seats` for arrivals of clusters that hold less than one of [`RESERVE_SHARES`] shares of them.
    pub(crate) fn reserve(&mut self, seats: usize) {
        self.reserved = seats;
    }

    /// Takes a seat, or a place to wait until `waiter` is handed out by [`Self::next`].
    pub(crate) fn arrive(&mut self, party: &Party, waiter: W, now: Instant) -> Arrival {
        let (cluster, user) = self.loads(party);
        if !party.is_stranger() {
            self.neighbours.asks(&party.cluster, cluster.seats + cluster.places + 1, now);
        }
        let bounded = self
            .clusters
            .get(&party.cluster)
            .is_some_and(|known| self.is_bounded(&party.cluster, known, now, &OnceCell::new()));
        let over_share = self.seats <= self.reserved && cluster.seats >= (self.reserved / RESERVE_SHARES).max(1);
        let arrival = if user.places == 0 && !bounded && !over_share && fits(self.seats, cluster.seats, user.seats) {
            Arrival::Seated
        } else if fits(self.places, cluster.places, user.places) {
            self.tickets += 1;
            Arrival::Waiting(self.tickets)
        } else {
            return Arrival::Refused;
        };
        let level = self.level;
        let cluster = self.clusters.entry(party.cluster.clone()).or_insert_with(|| Cluster {
            load: Load::starting_at(level),
            seated: now,
            stalled: 0,
            users: HashMap::new(),
            level: Duration::ZERO,
        });
        let level = cluster.level;
        let user = cluster
            .users
            .entry(party.user.clone())
            .or_insert_with(|| User { load: Load::starting_at(level), waiting: VecDeque::new() });
        if let Arrival::Waiting(ticket) = arrival {
            user.waiting.push_back((ticket, waiter));
            user.load.places += 1;
            cluster.load.places += 1;
            self.places -= 1;
        } else {
            self.sit(party, now);
        }
        arrival
    }

    /// Seats the next one who waits, if a seat is free for it.
    pub(crate) fn next(&mut self, now: Instant) -> Option<W> {
        self.neighbours.proceed(now);
        let (free, busy) = (self.seats, OnceCell::new());
        let (_, cluster, user) = self
            .clusters
            .iter()
            .filter(|(_, cluster)| cluster.load.places > 0)
            .filter(|(name, cluster)| !self.is_bounded(name, cluster, now, &busy) || cluster.has_stalled(now))
            .filter_map(|(name, cluster)| {
                let may = |user: &User<W>| user.load.places > 0 && fits(free, cluster.load.seats, user.load.seats);
                let (user, _) = cluster.users.iter().filter(|(_, user)| may(user)).min_by_key(|(_, u)| u.load.used)?;
                Some((cluster.load.used, name, user))
            })
            .min_by_key(|(used, ..)| *used)?;
        let party = Party { cluster: cluster.clone(), user: user.clone() };
        let waiting = &mut self.clusters.get_mut(&party.cluster)?.users.get_mut(&party.user)?.waiting;
        let (_, waiter) = waiting.pop_front()?;
        self.sit(&party, now);
        self.free_place(&party);
        Some(waiter)
    }

    /// Gives a place back. `false` if the ticket's holder has a seat by now.
    pub(crate) fn leave(&mut self, party: &Party, ticket: u64) -> bool {
        let user = self.clusters.get_mut(&party.cluster).and_then(|cluster| cluster.users.get_mut(&party.user));
        let Some(user) = user else { return false };
        let Some(position) = user.waiting.iter().position(|(waiting, _)| *waiting == ticket) else { return false };
        user.waiting.remove(position);
        self.free_place(party);
        true
    }

    /// Gives a seat back that was held for so long.
    pub(crate) fn finish(&mut self, party: &Party, held: Duration) {
        if held >= STALL
            && let Some(cluster) = self.clusters.get_mut(&party.cluster)
        {
            cluster.stalled = cluster.stalled.saturating_sub(1);
        }
        self.change(party, |load| {
            load.seats -= 1;
            load.used += held;
        });
        self.seats += 1;
    }

    /// Whether somebody waits.
    pub(crate) fn has_waiting(&self) -> bool {
        self.clusters.values().any(|cluster| cluster.load.places > 0)
    }

    #[cfg(test)]
    pub(crate) fn is_idle(&self) -> bool {
        self.clusters.is_empty()
    }

    fn loads(&self, party: &Party) -> (Load, Load) {
        let cluster = self.clusters.get(&party.cluster);
        let user = cluster.and_then(|cluster| cluster.users.get(&party.user));
        (cluster.map(|cluster| cluster.load).unwrap_or_default(), user.map(|user| user.load).unwrap_or_default())
    }

    /// Whether a cluster has as much under way as its neighbours leave it. One that floods the server begins nothing
    /// while they need the processors; but see [`STALL`]. `busy` is filled when it is asked for, once for all clusters.
    fn is_bounded(&self, name: &str, cluster: &Cluster<W>, now: Instant, busy: &OnceCell<usize>) -> bool {
        let Some(bound) = self.bound(name, cluster) else { return false };
        if cluster.load.seats >= bound.saturating_add(cluster.stalled) {
            return true;
        }
        let all = || self.clusters.values().map(|cluster| cluster.busy(now)).sum();
        self.neighbours.is_flood(name, cluster.load.seats + cluster.load.places)
            && busy.get_or_init(all) - cluster.busy(now) >= self.least
    }

    fn bound(&self, name: &str, cluster: &Cluster<W>) -> Option<usize> {
        self.neighbours.bound(name, cluster.load.seats + cluster.load.places, self.least)
    }

    fn sit(&mut self, party: &Party, now: Instant) {
        let bound = self.clusters.get(&party.cluster).and_then(|known| self.bound(&party.cluster, known));
        let Some(cluster) = self.clusters.get_mut(&party.cluster) else { return };
        cluster.seated = now;
        // Beyond its bound it gets a seat only when the others do not need a processor.
        let beyond = bound.map_or(0, |bound| (cluster.load.seats + 1).saturating_sub(bound));
        cluster.stalled = cluster.stalled.max(beyond);
        self.level = self.level.max(cluster.load.used);
        if let Some(user) = cluster.users.get(&party.user) {
            cluster.level = cluster.level.max(user.load.used);
        }
        self.change(party, |load| load.seats += 1);
        self.seats -= 1;
    }

    fn free_place(&mut self, party: &Party) {
        self.change(party, |load| load.places -= 1);
        self.places += 1;
    }

    /// Changes what a user and its cluster have, and forgets them when that is nothing.
    fn change(&mut self, party: &Party, change: impl Fn(&mut Load)) {
        let Some(cluster) = self.clusters.get_mut(&party.cluster) else { return };
        change(&mut cluster.load);
        if let Some(user) = cluster.users.get_mut(&party.user) {
            change(&mut user.load);
            if user.load.is_idle() {
                cluster.users.remove(&party.user);
            }
        }
        if cluster.load.is_idle() {
            self.clusters.remove(&party.cluster);
            self.clusters.shrink_if_sparse();
        }
    }
}

/// Whether a user may take one more of what there is `free` of.
fn fits(free: usize, cluster: usize, user: usize) -> bool {
    user < free.saturating_sub(cluster)
}

#[cfg(test)]
mod tests;
