//! Records the account that each listed handle stands for.
//!
//! A handle can be given up and taken by another user. The first DID that a listed handle resolves to becomes its
//! *holder*, and stays so until the operator removes the handle from the rules.

use crate::{Error, ErrorKind, Result};
use atproto::{Did, Handle};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use vault::{Expected, Vault};

const PATH: &str = "gateway/handle-holders";
/// The time after which a replica sees the changes of another one. [`Holders::record`] never relies on the cache.
const CACHE_TTL: Duration = Duration::from_secs(10);
const MAX_WRITE_ATTEMPTS: usize = 8;

type HolderMap = BTreeMap<Handle, Did>;

pub(super) struct Holders {
    vault: Arc<dyn Vault>,
    /// The stored map, and the time at which it was read.
    cache: Mutex<Option<(Arc<HolderMap>, Instant)>>,
}

impl Holders {
    pub(super) fn new(vault: Arc<dyn Vault>) -> Self {
        Self { vault, cache: Mutex::default() }
    }

    /// Returns the holder of each handle. During an outage of the vault, it returns the last map that it has read.
    pub(super) async fn all(&self) -> Result<Arc<HolderMap>> {
        let cached = self.cache.lock().clone();
        if let Some((holders, read_at)) = &cached
            && read_at.elapsed() < CACHE_TTL
        {
            return Ok(holders.clone());
        }
        match (self.read().await, cached) {
            (Ok((holders, _)), _) => Ok(self.store_in_cache(Arc::new(holders))),
            (Err(_), Some((holders, _))) => Ok(self.store_in_cache(holders)),
            (Err(error), None) => Err(error),
        }
    }

    /// Makes `did` the holder of a handle that has none. Returns the holder.
    pub(super) async fn record(&self, handle: &Handle, did: &Did) -> Result<Did> {
        let holders = self.update(|holders| _ = holders.entry(handle.clone()).or_insert_with(|| did.clone())).await?;
        Ok(holders[handle].clone())
    }

    /// Removes the handles that are no longer listed.
    pub(super) async fn retain(&self, is_listed: impl Fn(&Handle) -> bool) -> Result<()> {
        self.update(|holders| holders.retain(|handle, _| is_listed(handle))).await.map(drop)
    }

    async fn update(&self, edit: impl Fn(&mut HolderMap)) -> Result<Arc<HolderMap>> {
        for _ in 0..MAX_WRITE_ATTEMPTS {
            let (stored, expected) = self.read().await?;
            let mut holders = stored.clone();
            edit(&mut holders);
            if holders != stored {
                let json = serde_json::to_vec(&holders).map_err(Error::internal)?;
                match self.vault.put(PATH, &json, expected).await {
                    Ok(_) => {}
                    Err(vault::Error::Conflict) => continue,
                    Err(vault::Error::TooLarge) => {
                        let message = "this gateway lists too many handles; ask its operator to list your DID";
                        return Err(ErrorKind::Forbidden.with(message));
                    }
                    Err(error) => return Err(error.into()),
                }
            }
            return Ok(self.store_in_cache(Arc::new(holders)));
        }
        Err(ErrorKind::RateLimitExceeded.with("too many accounts are signing in; try again"))
    }

    #[expect(clippy::disallowed_methods, reason = "only the server writes this entry")]
    async fn read(&self) -> Result<(HolderMap, Expected)> {
        let Some(stored) = self.vault.get(PATH).await? else { return Ok((HolderMap::new(), Expected::Absent)) };
        let holders = serde_json::from_slice(stored.value.expose()).map_err(Error::internal)?;
        Ok((holders, Expected::Version(stored.version)))
    }

    fn store_in_cache(&self, holders: Arc<HolderMap>) -> Arc<HolderMap> {
        *self.cache.lock() = Some((holders.clone(), Instant::now()));
        holders
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_first_holder_keeps_a_handle_on_every_replica_until_it_is_unlisted() {
        let vault = Arc::new(vault::Embedded::new(Arc::new(store::Memory::new(Default::default()))));
        let [replica, other_replica] = [Holders::new(vault.clone()), Holders::new(vault)];
        let handle: Handle = "ann.test".parse().unwrap();
        let [first, second]: [Did; 2] = ["did:web:a.test", "did:web:b.test"].map(|did| did.parse().unwrap());
        assert!(other_replica.all().await.unwrap().is_empty());
        assert_eq!(replica.record(&handle, &first).await.unwrap(), first);
        assert_eq!(other_replica.record(&handle, &second).await.unwrap(), first);
        replica.retain(|_| false).await.unwrap();
        assert_eq!(other_replica.record(&handle, &second).await.unwrap(), second);
    }
}
