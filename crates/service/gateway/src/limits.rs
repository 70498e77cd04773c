//! Rate and concurrency limits by key. An idle key has no entry.

use crate::{ErrorKind, Result};
use runtime::{KeyedRef, KeyedRefs, Rate};
use std::hash::Hash;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

pub(crate) use runtime::address_key;

/// A client can send the requests of this period in one burst.
const BURST_PERIOD: Duration = Duration::from_secs(10);
const MAX_RATE_LIMITED_KEYS: usize = 65_536;

/// A token bucket per key.
pub(crate) struct RateLimiter<K>(runtime::RateLimiter<K>);

impl<K: Eq + Hash> RateLimiter<K> {
    pub(crate) fn new(per_second: NonZeroU32) -> Self {
        let rate = Rate::with_burst_period(Duration::from_secs(1) / per_second.get(), BURST_PERIOD);
        Self(runtime::RateLimiter::new(rate, MAX_RATE_LIMITED_KEYS))
    }

    /// Takes `cost` tokens from the bucket of `key`.
    pub(crate) fn check(&self, key: K, cost: u32, now: Instant) -> Result<()> {
        if !self.0.try_take(key, cost, now) {
            return Err(ErrorKind::RateLimitExceeded.with("too many requests; wait and try again"));
        }
        Ok(())
    }

    /// Removes the buckets that are full.
    pub(crate) fn expire(&self, now: Instant) {
        self.0.expire(now);
    }
}

/// Limits the concurrent users of each key.
pub(crate) struct Leases<K>(KeyedRefs<K>);

/// Counts against a limit of [`Leases`] until it is dropped.
pub(crate) type Lease<K> = KeyedRef<K>;

impl<K: Clone + Eq + Hash> Leases<K> {
    pub(crate) fn new() -> Self {
        Self(KeyedRefs::default())
    }

    /// Fails if the key already has `limit` leases. `resource` names them in the error.
    pub(crate) fn try_acquire(&self, key: &K, limit: usize, resource: &str) -> Result<Lease<K>> {
        let error =
            || ErrorKind::RateLimitExceeded.with(format!("too many concurrent {resource}; the limit is {limit}"));
        self.0.try_acquire(key.clone(), |counts| counts.of_key < limit).ok_or_else(error)
    }

    /// Returns a lease that counts against no limit.
    pub(crate) fn uncounted(key: &K) -> Lease<K> {
        Self::new().0.acquire(key.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_limited_per_key_and_leave_no_entry() {
        let leases = Leases::<&str>::new();
        let held = ["a", "a", "b"].map(|key| leases.try_acquire(&key, 2, "calls").unwrap());
        assert_eq!(leases.try_acquire(&"a", 2, "calls").err().unwrap().kind, ErrorKind::RateLimitExceeded);
        drop(held);
        assert!(leases.0.is_empty());
    }
}
