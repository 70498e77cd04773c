//! Limits the number of peers that are connecting at once, according to the load of the process.
//!
//! A node that connects needs several handshakes and lists. It has a *seat* for about that time, during which its further
//! connections pass, so that work that has begun is finished. The number of seats is halved while tasks wait for a CPU,
//! and grows slowly otherwise. A peer that has waited for long has no precedence.
//!
//! Anyone can dial, and the host of a released node keeps its credentials. So a seat counts only against peers of its own
//! [`Class`] or a lower one, and some handshakes are kept for expected nodes.
//! Some seats are kept for the accounts that have few, and a peer that dials often gets only half.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};

use runtime::Shrink as _;
use runtime::load::OVERLOAD_DELAY;

use super::{Handshakes, Source, Status};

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
/// QUIC repeats a first packet after about twice this time. The repetition is refused, so that the peer sees a busy server.
const DEFERRAL_TIME: Duration = Duration::from_millis(500);
/// After this time, a packet belongs to another dial.
const DEFERRAL_LIFETIME: Duration = Duration::from_secs(5);
/// The handshakes of a peer are counted for this time, starting with its first.
const COUNTING_PERIOD: Duration = Duration::from_secs(60);
/// A node that finds its server restarted needs about half as many.
const MAX_HANDSHAKES_PER_PERIOD: usize = 16;

/// The properties of a dial that the server knows before its handshake.
pub(super) struct Dial {
    pub(super) source: Source,
    /// Set for a node.
    pub(super) account: Option<Arc<str>>,
    /// A node can get credentials for any number of keys, but only one key is expected.
    pub(super) is_expected: bool,
    /// The peer is already being served, and needs a further connection.
    pub(super) is_served: bool,
}

impl Dial {
    fn class(&self) -> Class {
        if self.is_expected {
            Class::Expected
        } else if self.account.is_some() {
            Class::Charged
        } else {
            Class::Stranger
        }
    }
}

/// The precedence of a peer, lowest first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Stranger,
    /// The peer has had a node's credential.
    Charged,
    Expected,
}

struct Seat {
    taken_at: Instant,
    class: Class,
    account: Option<Arc<str>>,
}

struct HandshakeCount {
    since: Instant,
    count: usize,
}

pub(super) struct Gate {
    cpus: usize,
    limit: usize,
    adjusted_at: Instant,
    seats: HashMap<Source, Seat>,
    /// The time of each peer's last refusal.
    waiting: HashMap<Source, Instant>,
    /// The time at which each peer's first packet was left unanswered.
    deferred: HashMap<Source, Instant>,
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
            deferred: HashMap::new(),
            handshake_counts: HashMap::new(),
            refusals: 0,
        }
    }

    pub(super) fn admit(&mut self, dial: Dial, handshakes: Handshakes, queue_delay: Duration, now: Instant) -> bool {
        self.adjust(queue_delay, now);
        let seat_time = MAX_SEAT_TIME.min(MIN_SEAT_TIME + queue_delay * WAITS_PER_SEAT);
        self.seats.retain(|_, seat| now.saturating_duration_since(seat.taken_at) < seat_time);
        let source = dial.source;
        let recent_handshakes = self.handshake_counts.get(&source).map_or(0, |recent| recent.count);
        let (max_seats, max_handshakes) = if recent_handshakes >= MAX_HANDSHAKES_PER_PERIOD {
            (self.limit / 2, handshakes.limit.div_ceil(2))
        } else {
            let may_use_reserve = dial.is_expected && handshakes.of_source == 0;
            let reserved_handshakes = if may_use_reserve { 0 } else { handshakes.limit / 4 };
            (self.max_seats(&dial), handshakes.limit - reserved_handshakes)
        };
        let class = dial.class();
        let has_seat = self.seats.contains_key(&source) || self.seats_against(class).count() < max_seats;
        if !has_seat || handshakes.total >= max_handshakes {
            return false;
        }
        self.seats.entry(source).or_insert(Seat { taken_at: now, class, account: dial.account });
        self.handshake_counts.entry(source).or_insert(HandshakeCount { since: now, count: 0 }).count += 1;
        self.waiting.remove(&source);
        true
    }

    fn seats_against(&self, class: Class) -> impl Iterator<Item = &Seat> {
        self.seats.values().filter(move |seat| seat.class >= class)
    }

    fn max_seats(&self, dial: &Dial) -> usize {
        let seats_of_account = self.seats_against(dial.class()).filter(|seat| seat.account == dial.account).count();
        let account_has_few = dial.account.is_some() && seats_of_account < self.limit / 4;
        let quarters = match (account_has_few, dial.is_served) {
            (false, false) => 4,
            (false, true) => 6,
            (true, false) => 7,
            (true, true) => 8,
        };
        self.limit * quarters / 4
    }

    /// Returns whether to leave a packet unanswered instead of refusing it.
    pub(super) fn defer(&mut self, source: Source, now: Instant) -> bool {
        let Some(deferred_at) = self.deferred.get(&source) else {
            if self.deferred.len() < MAX_WAITING_PEERS {
                self.deferred.insert(source, now);
            }
            return true;
        };
        let is_repetition = now.saturating_duration_since(*deferred_at) >= DEFERRAL_TIME;
        if is_repetition {
            self.deferred.remove(&source);
        }
        !is_repetition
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
        self.deferred.retain(|_, deferred_at| now.saturating_duration_since(*deferred_at) < DEFERRAL_LIFETIME);
        self.deferred.shrink_if_sparse();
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
    const NO_HANDSHAKES: Handshakes = Handshakes { total: 0, of_source: 0, limit: 256 };

    fn stranger(number: u16) -> Dial {
        Dial {
            source: Source::Address((Ipv4Addr::LOCALHOST, number).into()),
            account: None,
            is_expected: false,
            is_served: false,
        }
    }

    fn node(number: u16, account: &str) -> Dial {
        Dial { account: Some(account.into()), is_expected: true, ..stranger(number) }
    }

    fn served(dial: Dial) -> Dial {
        Dial { is_served: true, ..dial }
    }

    /// Lets each of 1,000 peers dial once a second until it is admitted, and returns the number of admitted ones.
    fn admitted_within(seconds: u32, queue_delay: Duration) -> usize {
        let start = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, start);
        let mut waiting: Vec<_> = (0..1000).collect();
        for second in 0..seconds {
            waiting
                .retain(|number| !gate.admit(stranger(*number), NO_HANDSHAKES, queue_delay, start + SECOND * second));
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
    fn a_full_gate_admits_only_seated_and_served_strangers() {
        let now = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, now);
        let mut admit = |dial| gate.admit(dial, NO_HANDSHAKES, Duration::ZERO, now);
        assert!((0..16).all(|number| admit(stranger(number))));
        assert!(!admit(stranger(16)));
        assert!(admit(stranger(0)));
        assert!((17..25).all(|number| admit(served(stranger(number)))));
        assert!(!admit(served(stranger(25))));
        gate.record_refusal(stranger(16).source, now);
        gate.record_refusal(stranger(25).source, now);
        assert_eq!(gate.status(Duration::ZERO, now), Status { limit: 16, waiting_peers: 2, refusals: 2 });

        assert!(gate.admit(stranger(16), NO_HANDSHAKES, Duration::ZERO, now + SECOND));
        assert_eq!(gate.status(Duration::ZERO, now + SECOND).waiting_peers, 1);
        assert_eq!(gate.status(Duration::ZERO, now + WAITING_PERIOD).waiting_peers, 0);
    }

    #[test]
    fn neither_strangers_nor_one_account_take_the_seats_of_other_nodes() {
        let now = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, now);
        let mut numbers = 0..;
        let mut fill = |dial: fn(u16) -> Dial| {
            numbers
                .by_ref()
                .take(100)
                .filter(|number| gate.admit(dial(*number), NO_HANDSHAKES, Duration::ZERO, now))
                .count()
        };
        assert_eq!(fill(|number| served(stranger(number))), 24);
        assert_eq!(fill(|number| node(number, "large")), 16);
        assert_eq!(fill(|number| served(node(number, "large"))), 8);
        assert_eq!(fill(|number| node(number, "shop")), 4);
        assert_eq!(fill(|number| node(number, "blog")), 0);
        assert_eq!(fill(|number| served(node(number, "blog"))), 4);
    }

    #[test]
    fn the_keys_of_released_nodes_take_no_seat_of_an_expected_node() {
        let now = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, now);
        let mut admit = |dial| gate.admit(dial, NO_HANDSHAKES, Duration::ZERO, now);
        let released = |number| Dial { is_expected: false, ..node(number, "shop") };
        assert_eq!((0..100).filter(|number| admit(released(*number))).count(), 16);
        assert_eq!((100..200).filter(|number| admit(node(*number, "shop"))).count(), 16);
    }

    #[test]
    fn the_first_packet_of_each_dial_is_deferred() {
        let start = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, start);
        let defer = |millis| gate.defer(stranger(0).source, start + Duration::from_millis(millis));
        assert_eq!([0, 1, 1000, 1200, 2200].map(defer), [true, true, false, true, false]);
    }

    #[test]
    fn peers_that_dial_every_second_leave_seats_for_a_new_one() {
        let start = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, start);
        let mut admit =
            |number, second: u32| gate.admit(stranger(number), NO_HANDSHAKES, Duration::ZERO, start + SECOND * second);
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
        let mut admit =
            |dial, total, of_source| gate.admit(dial, Handshakes { total, of_source, limit: 256 }, Duration::ZERO, now);
        assert!((0..128).all(|total| admit(node(0, "shop"), total, 0)));
        assert!(!admit(node(0, "shop"), 128, 0));
        assert!(admit(stranger(1), 191, 0));
        assert!(!admit(stranger(2), 192, 0));
        assert!(!admit(node(3, "shop"), 192, 1));
        assert!(!admit(Dial { is_expected: false, ..node(3, "shop") }, 192, 0));
        assert!(admit(node(3, "shop"), 255, 0));
        assert!(!admit(node(4, "shop"), 256, 0));
    }
}
