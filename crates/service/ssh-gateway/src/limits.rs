//! Concurrency and rate limits by key. An unused key has no entry.

use runtime::{KeyedRef, KeyedRefs, Rate};
use std::hash::Hash;
use std::net::IpAddr;
use std::time::{Duration, Instant};

pub(crate) use runtime::address_key;

/// A client can spend the tokens of this period in one burst.
const BURST_PERIOD: Duration = Duration::from_secs(60);
const MAX_RATE_LIMITED_ADDRESSES: usize = 4096;

/// Limits the number of [`Permit`]s, in total and for each key.
pub(crate) struct Limiter<K> {
    total: usize,
    per_key: usize,
    permits: KeyedRefs<K>,
}

/// Counts against the limits of a [`Limiter`] until it is dropped.
pub(crate) type Permit<K> = KeyedRef<K>;

impl<K: Clone + Eq + Hash> Limiter<K> {
    pub(crate) fn new(total: usize, per_key: usize) -> Self {
        Self { total, per_key, permits: KeyedRefs::default() }
    }

    pub(crate) fn try_acquire(&self, key: &K) -> Option<Permit<K>> {
        self.permits.try_acquire(key.clone(), |counts| counts.of_key < self.per_key && counts.total < self.total)
    }
}

/// A token bucket for each address.
pub(crate) struct RateLimiter(runtime::RateLimiter<IpAddr>);

impl RateLimiter {
    pub(crate) fn new(per_minute: u32) -> Self {
        let rate = Rate::with_burst_period(BURST_PERIOD / per_minute.max(1), BURST_PERIOD);
        Self(runtime::RateLimiter::new(rate, MAX_RATE_LIMITED_ADDRESSES))
    }

    /// Takes a token, and returns whether there was one.
    pub(crate) fn try_take(&self, address: IpAddr, now: Instant) -> bool {
        self.0.expire(now);
        self.0.try_take(address, 1, now)
    }

    /// Returns a token to the bucket.
    pub(crate) fn refund(&self, address: IpAddr) {
        self.0.refund(&address);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permits_are_limited_per_key_and_in_total() {
        let limiter = Limiter::new(3, 2);
        let permits = ["a", "a", "a", "b", "c"].map(|key| limiter.try_acquire(&key));
        assert_eq!(permits.each_ref().map(Option::is_some), [true, true, false, true, false]);
        drop(permits);
        assert!(limiter.permits.is_empty());
    }
}
