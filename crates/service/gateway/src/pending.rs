//! Keeps unfinished logins in the vault, so that another replica or the next process can finish them.
//!
//! Anyone can start a login. Each process therefore limits the number and the rate of the logins that it stores, and
//! deletes them when they expire.

use crate::limits::{RateLimiter, address_key};
use crate::{Error, ErrorKind, Limits, Result};
use data_encoding::HEXLOWER;
use jiff::Timestamp;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::{Duration, Instant};
use vault::{Expected, Vault};

/// The time that a user has to finish a login.
pub(crate) const LOGIN_TIMEOUT: Duration = Duration::from_secs(600);
/// Limits the writes to the vault that all clients together can cause. The first login of an address is exempt, so that a
/// few addresses cannot use up the rate of all others.
const MAX_LOGINS_PER_SECOND: NonZeroU32 = NonZeroU32::new(100).expect("100 is not zero");

pub(crate) struct PendingLogins<T> {
    vault: Arc<dyn Vault>,
    path_prefix: &'static str,
    /// The logins that this process has started, by path. One that another replica finishes counts until it expires.
    started: Mutex<HashMap<String, Started>>,
    rate: RateLimiter<()>,
    capacity: usize,
    capacity_per_address: usize,
    login: PhantomData<fn() -> T>,
}

struct Started {
    address: IpAddr,
    expires_at: Instant,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Stored<T> {
    expires_at: Timestamp,
    login: T,
}

impl<T: Serialize + DeserializeOwned> PendingLogins<T> {
    pub(crate) fn new(vault: Arc<dyn Vault>, path_prefix: &'static str, limits: &Limits) -> Self {
        Self {
            vault,
            path_prefix,
            started: Mutex::default(),
            rate: RateLimiter::new(MAX_LOGINS_PER_SECOND),
            capacity: limits.pending_logins,
            capacity_per_address: limits.pending_logins_per_address,
            login: PhantomData,
        }
    }

    /// Adds a login. It may evict the oldest login of the same address, but never that of another.
    pub(crate) async fn insert(&self, key: &str, address: IpAddr, login: T) -> Result<()> {
        let path = self.path(key);
        let value = encode(&Stored { expires_at: Timestamp::now() + LOGIN_TIMEOUT, login })?;
        let evicted = self.reserve(&path, address_key(address))?;
        let vault = self.vault.clone();
        // A separate task deletes the evicted login even if the client disconnects.
        let write = runtime::spawn(async move {
            if let Some(evicted) = evicted {
                vault.delete(&evicted, Expected::Any).await?;
            }
            vault.put(&path, &value, Expected::Absent).await
        });
        write.await.map_err(Error::internal)??;
        Ok(())
    }

    /// Counts a login against the limits. Returns the path of the login that it replaces.
    fn reserve(&self, path: &str, address: IpAddr) -> Result<Option<String>> {
        let mut started = self.started.lock();
        let same_address = started.iter().filter(|(_, login)| login.address == address);
        let address_count = same_address.clone().count();
        if address_count > 0 {
            self.rate.check((), 1, Instant::now())?;
        }
        let is_address_full = address_count >= self.capacity_per_address;
        let oldest = same_address.min_by_key(|(_, login)| login.expires_at).map(|(path, _)| path.clone());
        let evicted = if is_address_full { oldest } else { None };
        if started.contains_key(path) || (evicted.is_none() && started.len() >= self.capacity) {
            return Err(ErrorKind::RateLimitExceeded.with("too many sign-ins are in progress; try again later"));
        }
        if let Some(evicted) = &evicted {
            started.remove(evicted);
        }
        started.insert(path.to_owned(), Started { address, expires_at: Instant::now() + LOGIN_TIMEOUT });
        Ok(evicted)
    }

    /// Returns the login, if it exists and has not expired.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<T>> {
        Ok(self.read(&self.path(key)).await?.map(|(stored, _)| stored.login))
    }

    /// Changes a login. Returns `false` if it does not exist, or has been changed or removed meanwhile.
    pub(crate) async fn update(&self, key: &str, change: impl FnOnce(&mut T)) -> Result<bool> {
        let path = self.path(key);
        let Some((mut stored, version)) = self.read(&path).await? else { return Ok(false) };
        change(&mut stored.login);
        let value = encode(&stored)?;
        match self.vault.put(&path, &value, Expected::Version(version)).await {
            Ok(_) => Ok(true),
            Err(vault::Error::Conflict) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Removes a login. Of several concurrent calls on any replicas, only one returns it.
    pub(crate) async fn remove(&self, key: &str) -> Result<Option<T>> {
        let path = self.path(key);
        let Some((stored, _)) = self.read(&path).await? else { return Ok(None) };
        let was_present = self.vault.delete(&path, Expected::Any).await?;
        self.started.lock().remove(&path);
        Ok(was_present.then_some(stored.login))
    }

    /// Deletes the expired logins that this process has started. After a failure, they are left to
    /// [`Self::delete_abandoned`].
    pub(crate) async fn expire(&self, now: Instant) -> Result<()> {
        let expired: Vec<String> = {
            let mut started = self.started.lock();
            let expired = started.extract_if(|_, login| login.expires_at <= now).map(|(path, _)| path).collect();
            started.shrink_to_fit();
            expired
        };
        for path in expired {
            self.vault.delete(&path, Expected::Any).await?;
        }
        Ok(())
    }

    /// Deletes the expired logins of all processes, including those that have stopped.
    pub(crate) async fn delete_abandoned(&self) -> Result<()> {
        for path in self.vault.list(self.path_prefix).await? {
            let is_valid = self.read(&path).await?.is_some();
            if !is_valid {
                self.vault.delete(&path, Expected::Any).await?;
            }
        }
        Ok(())
    }

    /// Returns a login and its version, unless it has expired or has an unknown format.
    #[expect(clippy::disallowed_methods, reason = "only the server writes this entry")]
    async fn read(&self, path: &str) -> Result<Option<(Stored<T>, u64)>> {
        let Some(entry) = self.vault.get(path).await? else { return Ok(None) };
        let stored = serde_json::from_slice::<Stored<T>>(entry.value.expose()).ok();
        Ok(stored.filter(|stored| stored.expires_at > Timestamp::now()).map(|stored| (stored, entry.version)))
    }

    /// Paths are not encrypted, so they hold only the hash of a key.
    fn path(&self, key: &str) -> String {
        format!("{}{}", self.path_prefix, HEXLOWER.encode(&atproto::sha256(key)))
    }
}

fn encode<T: Serialize>(stored: &Stored<T>) -> Result<Vec<u8>> {
    serde_json::to_vec(stored).map_err(Error::internal)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PREFIX: &str = "logins/";

    fn replicas() -> [PendingLogins<u8>; 2] {
        let vault: Arc<dyn Vault> = Arc::new(vault::Embedded::new(Arc::new(store::Memory::default())));
        let limits = Limits { pending_logins: 2, pending_logins_per_address: 1, ..Limits::default() };
        [(); 2].map(|()| PendingLogins::new(vault.clone(), PREFIX, &limits))
    }

    #[tokio::test]
    async fn logins_are_bounded_single_use_and_expire() {
        let [first, second] = replicas();
        let insert = |key: &'static str, host: u8| first.insert(key, [192, 0, 2, host].into(), host);
        for (key, host) in [("other", 1), ("evicted", 2), ("newest", 2)] {
            insert(key, host).await.unwrap();
        }
        assert_eq!(insert("refused", 3).await.unwrap_err().kind, ErrorKind::RateLimitExceeded);
        assert!(second.update("other", |login| *login += 10).await.unwrap());
        for (key, expected) in [("evicted", None), ("other", Some(11)), ("other", None)] {
            assert_eq!(second.remove(key).await.unwrap(), expected, "{key}");
        }
        first.expire(Instant::now() + LOGIN_TIMEOUT).await.unwrap();
        assert!(first.vault.list(PREFIX).await.unwrap().is_empty());
    }

    #[test]
    fn a_flood_of_logins_does_not_block_another_address() {
        let [logins, _] = replicas();
        let is_refused = |number: u32| logins.reserve(&number.to_string(), [192, 0, 2, 1].into()).is_err();
        assert!((0..100_000).any(is_refused));
        logins.reserve("other", [192, 0, 2, 2].into()).unwrap();
    }

    #[tokio::test]
    async fn the_expired_logins_of_a_stopped_process_are_deleted() {
        let [first, second] = replicas();
        first.insert("current", [192, 0, 2, 1].into(), 1).await.unwrap();
        let expired = encode(&Stored { expires_at: Timestamp::UNIX_EPOCH, login: 2 }).unwrap();
        first.vault.put(&first.path("expired"), &expired, Expected::Absent).await.unwrap();
        assert_eq!(second.get("expired").await.unwrap(), None);
        second.delete_abandoned().await.unwrap();
        assert_eq!(second.vault.list(PREFIX).await.unwrap(), [second.path("current")]);
    }
}
