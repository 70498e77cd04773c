//! Limits the number of peers that are connecting at once, according to the load of the process.
//!
//! A node that connects needs several handshakes and lists. It has a *seat* for about that time, during which its further
//! connections pass, so that work that has begun is finished. The number of seats is halved while tasks wait for a CPU,
//! and grows slowly otherwise. A peer that has waited for long has no precedence.
//!
//! Anyone can dial, so some seats and handshakes are kept for known nodes, and a peer that dials often gets only half.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use runtime::Shrink as _;
use runtime::load::OVERLOAD_DELAY;

use super::{Occupancy, Source, Status};

/// The limit of a process that is not loaded.
const SEATS_PER_CPU: usize = 16;
/// The load may have another cause than the peers, so some of them always get in.
const MIN_SEATS: usize = 4;
const ADJUSTMENT_INTERVAL: Duration = Duration::from_secs(1);
/// Above this queue delay, the limit is halved. The delay is an average, so waiting for an overload would be too late.
const HIGH_DELAY: Duration = OVERLOAD_DELAY.checked_div(2).expect("the divisor is not zero");
/// Below this queue delay, the limit grows by one for each CPU.
const LOW_DELAY: Duration = Duration::from_millis(50);
const MIN_SEAT_TIME: Duration = Duration::from_secs(1);
const MAX_SEAT_TIME: Duration = Duration::from_secs(30);
/// An estimate of how often the requests of a connecting node wait for a CPU, one after the other.
const WAITS_PER_SEAT: u32 = 40;
/// A refused peer that still wants to connect has dialed again after this time.
const WAITING_PERIOD: Duration = Duration::from_secs(70);
/// Keys are free to generate.
const MAX_WAITING_PEERS: usize = 16_384;
/// The handshakes of a peer are counted for this time, starting with its first.
const COUNTING_PERIOD: Duration = Duration::from_secs(60);
/// A node that finds its server restarted needs about half as many.
const MAX_HANDSHAKES_PER_PERIOD: usize = 16;

/// The properties of a peer that the server knows before its handshake. Each adds half of the limit.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Priority {
    /// The peer is already being served, and needs a further connection.
    pub(super) is_served: bool,
    /// The peer has been charged to an account.
    pub(super) is_node: bool,
}

struct HandshakeCount {
    since: Instant,
    count: usize,
}

pub(super) struct Gate {
    cpus: usize,
    limit: usize,
    adjusted_at: Instant,
    /// The time at which each seat was taken.
    seats: HashMap<Source, Instant>,
    /// The time of each peer's last refusal.
    waiting: HashMap<Source, Instant>,
    /// Has only admitted peers, so the seats bound its size.
    handshake_counts: HashMap<Source, HandshakeCount>,
    refusals: u64,
}

impl Gate {
    pub(super) fn new(cpus: NonZeroUsize, now: Instant) -> Self {
        let cpus = cpus.get();
        let limit = cpus * SEATS_PER_CPU;
        Self {
            cpus,
            limit,
            adjusted_at: now,
            seats: HashMap::new(),
            waiting: HashMap::new(),
            handshake_counts: HashMap::new(),
            refusals: 0,
        }
    }

    /// `handshakes` are the endpoint's connections that are in their handshake.
    pub(super) fn admit(
        &mut self,
        source: Source,
        priority: Priority,
        handshakes: Occupancy,
        queue_delay: Duration,
        now: Instant,
    ) -> bool {
        self.adjust(queue_delay, now);
        let seat_time = MAX_SEAT_TIME.min(MIN_SEAT_TIME + queue_delay * WAITS_PER_SEAT);
        self.seats.retain(|_, taken_at| now.saturating_duration_since(*taken_at) < seat_time);
        let recent_handshakes = self.handshake_counts.get(&source).map_or(0, |recent| recent.count);
        let (max_seats, max_handshakes) = if recent_handshakes >= MAX_HANDSHAKES_PER_PERIOD {
            (self.limit / 2, handshakes.limit.div_ceil(2))
        } else {
            let halves = 2 + usize::from(priority.is_served) + usize::from(priority.is_node);
            let reserved_handshakes = if priority.is_node { 0 } else { handshakes.limit / 4 };
            (self.limit * halves / 2, handshakes.limit - reserved_handshakes)
        };
        let has_seat = self.seats.contains_key(&source) || self.seats.len() < max_seats;
        if !has_seat || handshakes.connections >= max_handshakes {
            self.record_refusal(source, now);
            return false;
        }
        self.seats.entry(source).or_insert(now);
        self.handshake_counts.entry(source).or_insert(HandshakeCount { since: now, count: 0 }).count += 1;
        self.waiting.remove(&source);
        true
    }

    pub(super) fn record_refusal(&mut self, source: Source, now: Instant) {
        self.refusals += 1;
        if self.waiting.len() < MAX_WAITING_PEERS {
            self.waiting.insert(source, now);
        }
    }

    pub(super) fn status(&mut self, queue_delay: Duration, now: Instant) -> Status {
        self.adjust(queue_delay, now);
        Status { limit: self.limit, waiting_peers: self.waiting.len(), refusals: self.refusals }
    }

    fn adjust(&mut self, queue_delay: Duration, now: Instant) {
        if now.saturating_duration_since(self.adjusted_at) < ADJUSTMENT_INTERVAL {
            return;
        }
        self.adjusted_at = now;
        self.limit = next_limit(self.limit, self.cpus, queue_delay);
        self.waiting.retain(|_, refused_at| now.saturating_duration_since(*refused_at) < WAITING_PERIOD);
        self.waiting.shrink_if_sparse();
        self.handshake_counts.retain(|_, recent| now.saturating_duration_since(recent.since) < COUNTING_PERIOD);
        self.handshake_counts.shrink_if_sparse();
    }
}

fn next_limit(limit: usize, cpus: usize, queue_delay: Duration) -> usize {
    if queue_delay > HIGH_DELAY {
        MIN_SEATS.max(limit / 2)
    } else if queue_delay < LOW_DELAY {
        (limit + cpus).min(cpus * SEATS_PER_CPU)
    } else {
        limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    const SECOND: Duration = Duration::from_secs(1);
    const NEW: Priority = Priority { is_served: false, is_node: false };
    const NODE: Priority = Priority { is_served: false, is_node: true };
    const SERVED_NODE: Priority = Priority { is_served: true, is_node: true };
    const NO_HANDSHAKES: Occupancy = Occupancy { connections: 0, limit: 256 };

    fn peer(number: u16) -> Source {
        Source::Address((Ipv4Addr::LOCALHOST, number).into())
    }

    /// Lets each of 1,000 peers dial once a second until it is admitted, and returns the number of admitted ones.
    fn admitted_within(seconds: u32, queue_delay: Duration) -> usize {
        let start = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, start);
        let mut waiting: Vec<_> = (0..1000).map(peer).collect();
        for second in 0..seconds {
            waiting.retain(|source| !gate.admit(*source, NEW, NO_HANDSHAKES, queue_delay, start + SECOND * second));
        }
        1000 - waiting.len()
    }

    #[test]
    fn the_limit_is_halved_under_load_and_grows_slowly() {
        for (limit, delay_millis, expected) in [(32, 200, 16), (5, 5000, 4), (16, 80, 16), (16, 0, 18), (31, 0, 32)] {
            assert_eq!(next_limit(limit, 2, Duration::from_millis(delay_millis)), expected);
        }
    }

    #[test]
    fn fewer_peers_are_admitted_as_the_delay_rises() {
        let admitted = [0, 100, 250, 1000].map(|millis| admitted_within(60, Duration::from_millis(millis)));
        assert_eq!(admitted, [960, 192, 36, 20]);
    }

    #[test]
    fn a_full_gate_admits_only_seated_and_known_peers() {
        let now = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, now);
        let mut admit = |number, priority| gate.admit(peer(number), priority, NO_HANDSHAKES, Duration::ZERO, now);
        assert!((0..16).all(|number| admit(number, NEW)));
        assert!(!admit(16, NEW));
        assert!(admit(0, NEW));
        assert!((17..25).all(|number| admit(number, NODE)));
        assert!(!admit(25, NODE));
        assert!((25..33).all(|number| admit(number, SERVED_NODE)));
        assert!(!admit(33, SERVED_NODE));
        assert_eq!(gate.status(Duration::ZERO, now), Status { limit: 16, waiting_peers: 2, refusals: 3 });

        assert!(gate.admit(peer(16), NEW, NO_HANDSHAKES, Duration::ZERO, now + SECOND));
        assert_eq!(gate.status(Duration::ZERO, now + SECOND).waiting_peers, 1);
        assert_eq!(gate.status(Duration::ZERO, now + WAITING_PERIOD).waiting_peers, 0);
    }

    #[test]
    fn peers_that_dial_every_second_leave_seats_for_a_new_one() {
        let start = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, start);
        let mut admit =
            |number, second: u32| gate.admit(peer(number), NEW, NO_HANDSHAKES, Duration::ZERO, start + SECOND * second);
        for second in 0..16 {
            assert!((0..16).all(|number| admit(number, second)));
        }
        assert_eq!((0..16).filter(|number| admit(*number, 16)).count(), 8);
        assert!(admit(16, 16));
        assert!((0..16).all(|number| admit(number, 60)));
    }

    #[test]
    fn unfinished_handshakes_leave_room_for_others() {
        let now = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, now);
        let mut admit = |number, priority, connections| {
            gate.admit(peer(number), priority, Occupancy { connections, limit: 256 }, Duration::ZERO, now)
        };
        assert!((0..128).all(|handshakes| admit(0, SERVED_NODE, handshakes)));
        assert!(!admit(0, SERVED_NODE, 128));
        assert!(admit(1, NEW, 191));
        assert!(!admit(2, NEW, 192));
        assert!(admit(3, NODE, 255));
        assert!(!admit(4, NODE, 256));
    }
}
