//! Rate and concurrency limits by key. An idle key has no entry.

use crate::{ErrorKind, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A client can send the requests of this period in one burst.
const BURST_PERIOD: Duration = Duration::from_secs(10);
const MAX_RATE_LIMITED_KEYS: usize = 65_536;

/// Returns the key for per-address limits. An IPv6 client usually controls a whole /64.
pub(crate) fn address_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

/// A token bucket per key, stored as the time at which the bucket is full again.
pub(crate) struct RateLimiter<K> {
    refill_interval: Duration,
    full_at: Mutex<HashMap<K, Instant>>,
}

impl<K: Eq + Hash> RateLimiter<K> {
    pub(crate) fn new(per_second: NonZeroU32) -> Self {
        Self { refill_interval: Duration::from_secs(1) / per_second.get(), full_at: Mutex::default() }
    }

    /// Takes `cost` tokens from the bucket of `key`.
    pub(crate) fn check(&self, key: K, cost: u32, now: Instant) -> Result<()> {
        let mut buckets = self.full_at.lock();
        let current = buckets.get(&key).copied();
        let full_at = current.map_or(now, |time| time.max(now)) + self.refill_interval * cost;
        if full_at > now + BURST_PERIOD || (current.is_none() && buckets.len() >= MAX_RATE_LIMITED_KEYS) {
            return Err(ErrorKind::RateLimitExceeded.with("too many requests; wait and try again"));
        }
        buckets.insert(key, full_at);
        Ok(())
    }

    /// Removes the buckets that are full.
    pub(crate) fn expire(&self, now: Instant) {
        let mut buckets = self.full_at.lock();
        buckets.retain(|_, full_at| *full_at > now);
        buckets.shrink_to_fit();
    }
}

/// The number of leases of each key, and the value that they share.
type LeaseCounts<K, V> = Arc<Mutex<HashMap<K, (usize, Arc<V>)>>>;

/// Counts the concurrent users of each key. The entry is removed when the last [`Lease`] is dropped.
pub(crate) struct Leases<K, V = ()>(LeaseCounts<K, V>);

/// A reference to an entry of [`Leases`].
pub(crate) struct Lease<K: Eq + Hash, V = ()> {
    counts: LeaseCounts<K, V>,
    key: K,
    pub(crate) value: Arc<V>,
}

impl<K: Clone + Eq + Hash, V: Default> Leases<K, V> {
    pub(crate) fn new() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn acquire(&self, key: &K) -> Lease<K, V> {
        self.acquire_counted(key).0
    }

    /// Fails if the key already has `limit` leases. `resource` names them in the error.
    pub(crate) fn try_acquire(&self, key: &K, limit: usize, resource: &str) -> Result<Lease<K, V>> {
        match self.acquire_counted(key) {
            (lease, count) if count <= limit => Ok(lease),
            _ => {
                Err(ErrorKind::RateLimitExceeded.with(format!("too many concurrent {resource}; the limit is {limit}")))
            }
        }
    }

    fn acquire_counted(&self, key: &K) -> (Lease<K, V>, usize) {
        let mut counts = self.0.lock();
        let (count, value) = counts.entry(key.clone()).or_default();
        *count += 1;
        (Lease { counts: self.0.clone(), key: key.clone(), value: value.clone() }, *count)
    }
}

impl<K: Eq + Hash, V> Drop for Lease<K, V> {
    fn drop(&mut self) {
        let mut counts = self.counts.lock();
        match counts.get_mut(&self.key) {
            Some((count, _)) if *count > 1 => *count -= 1,
            _ => drop(counts.remove(&self.key)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bucket_allows_a_burst_refills_and_is_removed() {
        let (limiter, start) = (RateLimiter::new(NonZeroU32::new(2).unwrap()), Instant::now());
        let allowed = |key, now| (0..100).filter(|_| limiter.check(key, 1, now).is_ok()).count();
        assert_eq!((allowed("a", start), allowed("b", start)), (20, 20));
        assert_eq!(allowed("a", start + Duration::from_secs(3)), 6);
        limiter.expire(start + BURST_PERIOD);
        assert_eq!(limiter.full_at.lock().keys().collect::<Vec<_>>(), [&"a"]);
    }

    #[test]
    fn leases_are_limited_per_key_and_leave_no_entry() {
        let leases = Leases::<&str>::new();
        let held = ["a", "a", "b"].map(|key| leases.try_acquire(&key, 2, "calls").unwrap());
        assert_eq!(leases.try_acquire(&"a", 2, "calls").err().unwrap().kind, ErrorKind::RateLimitExceeded);
        drop(held);
        assert!(leases.0.lock().is_empty());
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_prefix() {
        for (address, key) in [("2001:db8:0:1:2::3", "2001:db8:0:1::"), ("::ffff:192.0.2.1", "192.0.2.1")] {
            assert_eq!(address_key(address.parse().unwrap()).to_string(), key);
        }
    }
}
