//! Token buckets, alone or one per key. The caller passes the time, so they need no timer.

use crate::Shrink as _;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::net::{IpAddr, Ipv6Addr};
use std::time::{Duration, Instant};

/// A [`RateLimiter`] with fewer keys than this removes full buckets only in [`RateLimiter::expire`].
const MIN_SWEEP_LEN: usize = 1024;

/// Returns the key for per-address limits. An IPv6 client usually controls a whole /64.
pub fn address_key(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address => address,
    }
}

/// The refill rate and the size of a token bucket.
#[derive(Clone, Copy, Debug)]
pub struct Rate {
    refill_interval: Duration,
    /// How long an empty bucket takes to fill.
    fill_time: Duration,
}

impl Rate {
    /// Adds one token per `refill_interval`, up to `burst` tokens.
    pub fn new(refill_interval: Duration, burst: u32) -> Self {
        Self { refill_interval, fill_time: refill_interval.saturating_mul(burst) }
    }

    /// Adds one token per `refill_interval`, up to the tokens of `burst_period`.
    pub fn with_burst_period(refill_interval: Duration, burst_period: Duration) -> Self {
        Self { refill_interval, fill_time: burst_period }
    }
}

/// A token bucket, stored as the time at which it is full again.
#[derive(Clone, Copy, Debug)]
pub struct TokenBucket {
    full_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub fn new(now: Instant) -> Self {
        Self { full_at: now }
    }

    /// Takes `tokens` if the bucket has that many, and returns whether it did.
    pub fn try_take(&mut self, rate: Rate, tokens: u32, now: Instant) -> bool {
        let cost = rate.refill_interval.saturating_mul(tokens);
        let time_to_fill = self.full_at.saturating_duration_since(now).saturating_add(cost);
        match now.checked_add(time_to_fill) {
            Some(full_at) if time_to_fill <= rate.fill_time => {
                self.full_at = full_at;
                true
            }
            _ => false,
        }
    }

    /// Whether the bucket is equal to a new one, and so need not be stored.
    pub fn is_full(&self, now: Instant) -> bool {
        self.full_at <= now
    }
}

/// A token bucket per key. A key without an entry has a full bucket.
#[derive(Debug)]
pub struct RateLimiter<K> {
    rate: Rate,
    max_keys: usize,
    buckets: Mutex<Buckets<K>>,
}

#[derive(Debug)]
struct Buckets<K> {
    by_key: HashMap<K, TokenBucket>,
    /// The number of entries at which full buckets are removed.
    sweep_len: usize,
}

impl<K: Eq + Hash> RateLimiter<K> {
    /// Creates a limiter that rejects new keys while it stores `max_keys` buckets. An owner that sets such a limit must
    /// call [`Self::expire`] regularly.
    pub fn new(rate: Rate, max_keys: usize) -> Self {
        Self { rate, max_keys, buckets: Mutex::new(Buckets { by_key: HashMap::new(), sweep_len: MIN_SWEEP_LEN }) }
    }

    /// Takes `tokens` from the bucket of `key` if it has that many, and returns whether it did.
    pub fn try_take(&self, key: K, tokens: u32, now: Instant) -> bool {
        let mut buckets = self.buckets.lock();
        if let Some(bucket) = buckets.by_key.get_mut(&key) {
            return bucket.try_take(self.rate, tokens, now);
        }
        if buckets.by_key.len() >= buckets.sweep_len {
            buckets.sweep(now);
        }
        let mut bucket = TokenBucket::new(now);
        let is_allowed = buckets.by_key.len() < self.max_keys && bucket.try_take(self.rate, tokens, now);
        if is_allowed {
            buckets.by_key.insert(key, bucket);
        }
        is_allowed
    }

    /// Returns one token to the bucket of `key`.
    pub fn refund(&self, key: &K) {
        if let Some(bucket) = self.buckets.lock().by_key.get_mut(key) {
            bucket.full_at = bucket.full_at.checked_sub(self.rate.refill_interval).unwrap_or(bucket.full_at);
        }
    }

    /// Removes the buckets that are full.
    pub fn expire(&self, now: Instant) {
        self.buckets.lock().sweep(now);
    }
}

impl<K: Eq + Hash> Buckets<K> {
    fn sweep(&mut self, now: Instant) {
        self.by_key.retain(|_, bucket| !bucket.is_full(now));
        self.by_key.shrink_if_sparse();
        self.sweep_len = MIN_SWEEP_LEN.max(2 * self.by_key.len());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn a_bucket_allows_a_burst_refills_and_is_removed() {
        let (limiter, start) = (RateLimiter::new(Rate::with_burst_period(SECOND / 2, SECOND * 10), 2), Instant::now());
        let allowed = |key, now| (0..100).filter(|_| limiter.try_take(key, 1, now)).count();
        assert_eq!((allowed("a", start), allowed("b", start)), (20, 20));
        assert_eq!(allowed("c", start), 0, "the number of keys is limited");
        assert_eq!(allowed("a", start + SECOND * 3), 6);
        limiter.expire(start + SECOND * 10);
        assert_eq!(limiter.buckets.lock().by_key.keys().collect::<Vec<_>>(), [&"a"]);
    }

    #[test]
    fn a_bucket_refills_and_accepts_refunds() {
        let (limiter, start) = (RateLimiter::new(Rate::new(SECOND * 10, 6), usize::MAX), Instant::now());
        let take_all = |address: &str, seconds| {
            let (address, now) = (address_key(address.parse().unwrap()), start + Duration::from_secs(seconds));
            (0..100).filter(|_| limiter.try_take(address, 1, now)).count()
        };
        assert_eq!([take_all("192.0.2.1", 0), take_all("2001:db8::1", 0), take_all("2001:db8::2", 0)], [6, 6, 0]);
        limiter.refund(&"192.0.2.1".parse().unwrap());
        assert_eq!([take_all("192.0.2.1", 0), take_all("192.0.2.1", 20)], [1, 2]);
    }

    #[test]
    fn each_key_has_a_burst_and_a_rate() {
        let (limiter, start) = (RateLimiter::new(Rate::new(SECOND / 100, 1000), usize::MAX), Instant::now());
        assert!(limiter.try_take("a", 1000, start));
        assert!(!limiter.try_take("a", 1, start));
        assert!(limiter.try_take("b", 1000, start));
        assert!(!limiter.try_take("a", 201, start + SECOND * 2));
        assert!(limiter.try_take("a", 200, start + SECOND * 2));
        assert!(!limiter.try_take("a", 1001, start + SECOND * 3600));
    }

    #[test]
    fn idle_keys_are_removed() {
        let (limiter, start) = (RateLimiter::new(Rate::new(SECOND / 100, 1000), usize::MAX), Instant::now());
        for second in 0..5000 {
            assert!(limiter.try_take(second, 100, start + SECOND * second));
        }
        assert!(limiter.buckets.lock().by_key.len() <= MIN_SWEEP_LEN);
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_prefix() {
        for (address, key) in [("2001:db8:0:1:2::3", "2001:db8:0:1::"), ("::ffff:192.0.2.1", "192.0.2.1")] {
            assert_eq!(address_key(address.parse().unwrap()).to_string(), key);
        }
    }
}
