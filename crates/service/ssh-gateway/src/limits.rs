//! Concurrency and rate limits by key. An unused key has no entry.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A client can spend the tokens of this period in one burst.
const BURST_PERIOD: Duration = Duration::from_secs(60);
const MAX_RATE_LIMITED_ADDRESSES: usize = 4096;

/// Returns the key for per-address limits. An IPv6 client usually controls a whole /64.
pub(crate) fn address_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

/// Limits the number of [`Permit`]s, in total and for each key.
pub(crate) struct Limiter<K> {
    total: usize,
    per_key: usize,
    counts: Arc<Mutex<HashMap<K, usize>>>,
}

/// Counts against the limits of a [`Limiter`] until it is dropped.
pub(crate) struct Permit<K: Eq + Hash> {
    key: K,
    counts: Arc<Mutex<HashMap<K, usize>>>,
}

impl<K: Clone + Eq + Hash> Limiter<K> {
    pub(crate) fn new(total: usize, per_key: usize) -> Self {
        Self { total, per_key, counts: Arc::default() }
    }

    pub(crate) fn try_acquire(&self, key: &K) -> Option<Permit<K>> {
        let mut counts = self.counts.lock();
        if counts.get(key).copied().unwrap_or(0) >= self.per_key || counts.values().sum::<usize>() >= self.total {
            return None;
        }
        *counts.entry(key.clone()).or_default() += 1;
        Some(Permit { key: key.clone(), counts: self.counts.clone() })
    }
}

impl<K: Eq + Hash> Drop for Permit<K> {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.key) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.key)),
        }
    }
}

/// A token bucket for each address, stored as the time at which the bucket is full again.
pub(crate) struct RateLimiter {
    refill_interval: Duration,
    full_at: Mutex<HashMap<IpAddr, Instant>>,
}

impl RateLimiter {
    pub(crate) fn new(per_minute: u32) -> Self {
        Self { refill_interval: BURST_PERIOD / per_minute.max(1), full_at: Mutex::default() }
    }

    /// Takes a token, and returns whether there was one.
    pub(crate) fn try_take(&self, address: IpAddr, now: Instant) -> bool {
        let mut buckets = self.full_at.lock();
        buckets.retain(|_, full_at| *full_at > now);
        let current = buckets.get(&address).copied();
        let full_at = current.unwrap_or(now) + self.refill_interval;
        if full_at > now + BURST_PERIOD || (current.is_none() && buckets.len() >= MAX_RATE_LIMITED_ADDRESSES) {
            return false;
        }
        buckets.insert(address, full_at);
        true
    }

    /// Returns a token to the bucket.
    pub(crate) fn refund(&self, address: IpAddr) {
        if let Some(full_at) = self.full_at.lock().get_mut(&address) {
            *full_at -= self.refill_interval;
        }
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
        assert!(limiter.counts.lock().is_empty());
    }

    #[test]
    fn a_bucket_refills_and_accepts_refunds() {
        let (limiter, start) = (RateLimiter::new(6), Instant::now());
        let take_all = |address: &str, seconds| {
            let (address, now) = (address_key(address.parse().unwrap()), start + Duration::from_secs(seconds));
            (0..100).filter(|_| limiter.try_take(address, now)).count()
        };
        assert_eq!([take_all("192.0.2.1", 0), take_all("2001:db8::1", 0), take_all("2001:db8::2", 0)], [6, 6, 0]);
        limiter.refund("192.0.2.1".parse().unwrap());
        assert_eq!([take_all("192.0.2.1", 0), take_all("192.0.2.1", 20)], [1, 2]);
    }
}
