//! Limits the bytes that the files of one account add to a timeline, so that no account can fill the repository.
//!
//! Each account has a token bucket with the bytes of one day. The size of an upload is known only afterwards, so a
//! bucket can be overdrawn, and the account's files then wait until it is not.

use api::account::owning_account;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::{Duration, Instant};

const DAY: Duration = Duration::from_secs(86_400);

pub(super) struct UploadLimit {
    daily_bytes: Option<NonZeroU64>,
    /// The time at which each account's bucket is full again.
    full_at: BTreeMap<String, Instant>,
}

impl UploadLimit {
    pub(super) fn new(daily_bytes: Option<NonZeroU64>) -> Self {
        Self { daily_bytes, full_at: BTreeMap::new() }
    }

    /// Charges the account of `owner`, which is a logical cluster. The operator's clusters have no limit.
    pub(super) fn charge(&mut self, owner: &str, bytes: u64, now: Instant) {
        let Some(daily_bytes) = self.daily_bytes else { return };
        let Some(account) = owning_account(owner) else { return };
        let refill_time = DAY.mul_f64(bytes as f64 / daily_bytes.get() as f64);
        let full_at = self.full_at.entry(account.to_owned()).or_insert(now);
        *full_at = now.max(*full_at) + refill_time;
    }

    pub(super) fn is_exceeded(&self, owner: &str, now: Instant) -> bool {
        let full_at = owning_account(owner).and_then(|account| self.full_at.get(account));
        full_at.is_some_and(|time| *time > now + DAY)
    }

    /// Removes the buckets that are full.
    pub(super) fn expire(&mut self, now: Instant) {
        self.full_at.retain(|_, time| *time > now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_account_waits_in_proportion_to_its_excess() {
        let account = "aaaaaaaaaaaaaaaa";
        let now = Instant::now();
        let mut limit = UploadLimit::new(NonZeroU64::new(100));
        limit.charge(account, 100, now);
        assert!(!limit.is_exceeded(account, now));
        limit.charge(account, 50, now);
        assert!(limit.is_exceeded(account, now + DAY / 3));
        assert!(!limit.is_exceeded(account, now + DAY / 2));
        assert!(!limit.is_exceeded("bbbbbbbbbbbbbbbb", now));
        limit.expire(now + DAY * 2);
        assert!(limit.full_at.is_empty());
    }
}
