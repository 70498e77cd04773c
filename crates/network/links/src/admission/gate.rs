//! Limits the number of peers that are connecting at once, according to the load of the process.
//!
//! A node that connects needs several handshakes and lists. It has a *seat* for about that time, during which its further
//! connections pass, so that work that has begun is finished. The number of seats is halved while tasks wait for a CPU,
//! and grows slowly otherwise. A peer that has waited for long has no precedence.

use std::collections::HashMap;
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use runtime::Shrink as _;
use runtime::load::OVERLOAD_DELAY;

use super::{Source, Status};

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

#[derive(Clone, Copy, Debug)]
pub(super) enum Priority {
    New,
    /// The peer is already being served, and needs a further connection. It may use twice the limit.
    Served,
}

pub(super) struct Gate {
    cpus: usize,
    limit: usize,
    adjusted_at: Instant,
    /// The time at which each seat was taken.
    seats: HashMap<Source, Instant>,
    /// The time of each peer's last refusal.
    waiting: HashMap<Source, Instant>,
    refusals: u64,
}

impl Gate {
    pub(super) fn new(cpus: NonZeroUsize, now: Instant) -> Self {
        let cpus = cpus.get();
        let limit = cpus * SEATS_PER_CPU;
        Self { cpus, limit, adjusted_at: now, seats: HashMap::new(), waiting: HashMap::new(), refusals: 0 }
    }

    pub(super) fn admit(&mut self, source: Source, priority: Priority, queue_delay: Duration, now: Instant) -> bool {
        self.adjust(queue_delay, now);
        let seat_time = MAX_SEAT_TIME.min(MIN_SEAT_TIME + queue_delay * WAITS_PER_SEAT);
        self.seats.retain(|_, taken_at| now.saturating_duration_since(*taken_at) < seat_time);
        let limit = match priority {
            Priority::New => self.limit,
            Priority::Served => self.limit * 2,
        };
        if !self.seats.contains_key(&source) && self.seats.len() >= limit {
            self.record_refusal(source, now);
            return false;
        }
        self.seats.entry(source).or_insert(now);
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

    fn peer(number: u16) -> Source {
        Source::Address((Ipv4Addr::LOCALHOST, number).into())
    }

    /// Lets each of 1,000 peers dial once a second until it is admitted, and returns the number of admitted ones.
    fn admitted_within(seconds: u32, queue_delay: Duration) -> usize {
        let start = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, start);
        let mut waiting: Vec<_> = (0..1000).map(peer).collect();
        for second in 0..seconds {
            waiting.retain(|source| !gate.admit(*source, Priority::New, queue_delay, start + SECOND * second));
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
    fn a_full_gate_admits_only_seated_and_served_peers() {
        let now = Instant::now();
        let mut gate = Gate::new(NonZeroUsize::MIN, now);
        let mut admit = |number, priority| gate.admit(peer(number), priority, Duration::ZERO, now);
        assert!((0..16).all(|number| admit(number, Priority::New)));
        assert!(!admit(16, Priority::New));
        assert!(admit(0, Priority::New));
        assert!((17..33).all(|number| admit(number, Priority::Served)));
        assert!(!admit(33, Priority::Served));
        assert_eq!(gate.status(Duration::ZERO, now), Status { limit: 16, waiting_peers: 2, refusals: 2 });

        assert!(gate.admit(peer(16), Priority::New, Duration::ZERO, now + SECOND));
        assert_eq!(gate.status(Duration::ZERO, now + SECOND).waiting_peers, 1);
        assert_eq!(gate.status(Duration::ZERO, now + WAITING_PERIOD).waiting_peers, 0);
    }
}
