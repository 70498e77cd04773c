//! Limits the tenants' requests in flight while the server is overloaded.
//!
//! The signal is the duration of one small read that every request makes, which no tenant can prolong by itself. It
//! includes the wait for a connection to the store, and for a CPU. Without a lasting overload there is no limit.

use parking_lot::Mutex;
use runtime::load::OVERLOAD_DELAY;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// The time between two adjustments of the limit.
const INTERVAL: Duration = Duration::from_secs(2);
/// The limit begins after this many slow intervals in a row, so that a pause or a burst does not cause one.
const SLOW_INTERVALS: u32 = 3;
/// The limit ends after this many calm intervals in a row.
const CALM_INTERVALS: u32 = 5;
const INITIAL_LIMIT: usize = 32;
const MIN_LIMIT: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    Off { slow_intervals: u32 },
    On { requests: usize, calm_intervals: u32 },
}

impl Limit {
    const OFF: Self = Self::Off { slow_intervals: 0 };

    /// Returns the limit after an interval with this average delay.
    fn next(self, delay: Duration) -> Self {
        let is_slow = delay > OVERLOAD_DELAY;
        match self {
            Self::Off { .. } if !is_slow => Self::OFF,
            Self::Off { slow_intervals } if slow_intervals + 1 < SLOW_INTERVALS => {
                Self::Off { slow_intervals: slow_intervals + 1 }
            }
            Self::Off { .. } => Self::On { requests: INITIAL_LIMIT, calm_intervals: 0 },
            Self::On { requests, .. } if is_slow => {
                Self::On { requests: (requests / 2).max(MIN_LIMIT), calm_intervals: 0 }
            }
            Self::On { requests, calm_intervals } if calm_intervals + 1 < CALM_INTERVALS => {
                Self::On { requests: requests + requests / 2, calm_intervals: calm_intervals + 1 }
            }
            Self::On { .. } => Self::OFF,
        }
    }
}

/// Whether a further request of `tenant` may run. A tenant below its equal share may exceed the limit, while fewer
/// than twice as many tenants are in flight. This bound counts tenants, because one tenant can hold any number of slow
/// requests from before the limit fell.
fn has_room(limit: usize, in_flight: &HashMap<String, usize>, tenant: &str) -> bool {
    let total: usize = in_flight.values().sum();
    let own = in_flight.get(tenant).copied().unwrap_or(0);
    let is_below_share = own * in_flight.len() < limit;
    total < limit || (is_below_share && in_flight.len() < 2 * limit)
}

/// Measures the delay of reads, and counts the requests that are admitted under a limit.
#[derive(Debug)]
pub(crate) struct LoadShedder(Mutex<State>);

#[derive(Debug)]
struct State {
    limit: Limit,
    interval_start: Instant,
    reads: u32,
    read_time: Duration,
    /// By tenant. No count is zero.
    in_flight: HashMap<String, usize>,
}

impl State {
    /// Adjusts the limit if the interval has ended.
    fn advance(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(self.interval_start);
        if elapsed < INTERVAL {
            return;
        }
        let read_delay = self.read_time / self.reads.max(1);
        let is_outdated = elapsed >= INTERVAL * CALM_INTERVALS;
        let delay = read_delay.max(runtime::load::current().queue_delay);
        self.limit = if is_outdated { Limit::OFF } else { self.limit.next(delay) };
        self.interval_start = now;
        self.reads = 0;
        self.read_time = Duration::ZERO;
    }
}

impl LoadShedder {
    pub(crate) fn new(now: Instant) -> Self {
        Self(Mutex::new(State {
            limit: Limit::OFF,
            interval_start: now,
            reads: 0,
            read_time: Duration::ZERO,
            in_flight: HashMap::new(),
        }))
    }

    /// Records a read that has just ended.
    pub(crate) fn record_read(&self, started_at: Instant, now: Instant) {
        let mut state = self.0.lock();
        state.advance(now);
        state.reads += 1;
        state.read_time += now.saturating_duration_since(started_at);
    }

    /// The limit of requests in flight, if there is one.
    pub(crate) fn limit(&self, now: Instant) -> Option<usize> {
        let mut state = self.0.lock();
        state.advance(now);
        match state.limit {
            Limit::Off { .. } => None,
            Limit::On { requests, .. } => Some(requests),
        }
    }

    /// Admits a request of `tenant` if `limit` has room for it.
    pub(crate) fn admit(&self, limit: usize, tenant: &str) -> Option<Admitted<'_>> {
        let mut state = self.0.lock();
        if !has_room(limit, &state.in_flight, tenant) {
            return None;
        }
        *state.in_flight.entry(tenant.to_owned()).or_default() += 1;
        Some(Admitted { shedder: self, tenant: tenant.into() })
    }
}

/// Counts a request as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct Admitted<'a> {
    shedder: &'a LoadShedder,
    tenant: Box<str>,
}

impl Drop for Admitted<'_> {
    fn drop(&mut self) {
        let mut state = self.shedder.0.lock();
        let Some(count) = state.in_flight.get_mut(&*self.tenant) else { return };
        *count -= 1;
        if *count == 0 {
            state.in_flight.remove(&*self.tenant);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOW: Duration = Duration::from_secs(1);
    const FAST: Duration = Duration::from_millis(100);

    /// Returns the limit after each interval, or zero if there is none.
    fn limits(delays: &[Duration]) -> Vec<usize> {
        let mut limit = Limit::OFF;
        let mut requests_by_interval = Vec::new();
        for delay in delays {
            limit = limit.next(*delay);
            requests_by_interval.push(if let Limit::On { requests, .. } = limit { requests } else { 0 });
        }
        requests_by_interval
    }

    #[test]
    fn only_a_lasting_delay_causes_a_limit_and_calm_ends_it() {
        assert_eq!(limits(&[SLOW, SLOW, FAST, SLOW, SLOW, FAST]), [0; 6]);
        let delays = [[SLOW; 6], [FAST; 6]].concat();
        assert_eq!(limits(&delays), [0, 0, 32, 16, 8, 8, 12, 18, 27, 40, 0, 0]);
    }

    #[test]
    fn slow_reads_cause_a_limit_that_does_not_outlast_an_idle_period() {
        let mut now = Instant::now();
        let shedder = LoadShedder::new(now);
        for _ in 0..SLOW_INTERVALS {
            shedder.record_read(now, now + SLOW);
            now += INTERVAL;
            shedder.limit(now);
        }
        assert_eq!(shedder.limit(now), Some(INITIAL_LIMIT));
        assert_eq!(shedder.limit(now + INTERVAL * CALM_INTERVALS), None);
    }

    #[test]
    fn a_tenant_that_fills_the_limit_does_not_exclude_others() {
        let shedder = LoadShedder::new(Instant::now());
        let fill = |tenant: &str| (0..10).filter_map(|_| shedder.admit(4, tenant)).collect::<Vec<_>>();
        let admitted = ["a", "b", "c", "d"].map(fill);
        assert_eq!(admitted.each_ref().map(Vec::len), [4, 2, 2, 1]);
        drop(admitted);
        assert!(shedder.0.lock().in_flight.is_empty());
    }

    #[test]
    fn slow_requests_from_before_the_limit_fell_do_not_exclude_other_tenants() {
        let shedder = LoadShedder::new(Instant::now());
        let slow: Vec<_> = (0..INITIAL_LIMIT).filter_map(|_| shedder.admit(INITIAL_LIMIT, "slow")).collect();
        assert_eq!(slow.len(), INITIAL_LIMIT);
        assert!(shedder.admit(MIN_LIMIT, "slow").is_none());
        let others: Vec<_> = (0..100).filter_map(|index| shedder.admit(MIN_LIMIT, &index.to_string())).collect();
        assert_eq!(others.len(), 2 * MIN_LIMIT - 1);
    }
}
