//! A bounded in-memory table of unfinished logins.

use crate::limits::address_key;
use crate::{ErrorKind, Limits, Result};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

/// The time that a user has to finish a login.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) struct PendingLogins<T> {
    entries: Mutex<HashMap<String, Entry<T>>>,
    capacity: usize,
    capacity_per_address: usize,
}

struct Entry<T> {
    address: IpAddr,
    expires_at: Instant,
    login: T,
}

impl<T> PendingLogins<T> {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            entries: Mutex::default(),
            capacity: limits.pending_logins,
            capacity_per_address: limits.pending_logins_per_address,
        }
    }

    /// Adds a login. It may evict the oldest login of the same address, but never that of another.
    pub(crate) fn insert(&self, key: String, address: IpAddr, login: T) -> Result<()> {
        let address = address_key(address);
        let mut entries = self.entries.lock();
        let same_address = entries.iter().filter(|(_, entry)| entry.address == address);
        if same_address.clone().count() >= self.capacity_per_address
            && let Some(oldest) = same_address.min_by_key(|(_, entry)| entry.expires_at).map(|(key, _)| key.clone())
        {
            entries.remove(&oldest);
        }
        if entries.len() >= self.capacity || entries.contains_key(&key) {
            return Err(ErrorKind::RateLimitExceeded.with("too many sign-ins are in progress; try again later"));
        }
        entries.insert(key, Entry { address, expires_at: Instant::now() + LOGIN_TIMEOUT, login });
        Ok(())
    }

    /// Calls `access` with the login, if it exists and has not expired.
    pub(crate) fn with<R>(&self, key: &str, access: impl FnOnce(&mut T) -> R) -> Option<R> {
        Some(access(&mut self.entries.lock().get_mut(key).filter(|entry| entry.expires_at > Instant::now())?.login))
    }

    pub(crate) fn remove(&self, key: &str) -> Option<T> {
        self.entries.lock().remove(key).filter(|entry| entry.expires_at > Instant::now()).map(|entry| entry.login)
    }

    pub(crate) fn expire(&self, now: Instant) {
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| entry.expires_at > now);
        entries.shrink_to_fit();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_bounded_single_use_and_expire() {
        let logins =
            PendingLogins::new(&Limits { pending_logins: 2, pending_logins_per_address: 1, ..Limits::default() });
        let insert = |key: &str, host: u8| logins.insert(key.into(), [192, 0, 2, host].into(), host);
        for (key, host) in [("other", 1), ("evicted", 2), ("newest", 2)] {
            insert(key, host).unwrap();
        }
        assert_eq!(insert("refused", 3).unwrap_err().kind, ErrorKind::RateLimitExceeded);
        assert_eq!(["evicted", "other", "other"].map(|key| logins.remove(key)), [None, Some(1), None]);
        logins.expire(Instant::now() + LOGIN_TIMEOUT);
        assert_eq!(logins.remove("newest"), None);
    }
}
