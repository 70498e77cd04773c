//! Limits the total size of the vaults of clusters that have one owner.

use super::{ClusterVaults, Error, entry_path};
use async_trait::async_trait;
use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, MutexGuard};

/// How long the size of a vault is remembered. Other processes may write to it meanwhile.
const SIZE_TTL: Duration = Duration::from_secs(60);
const OWNER_LOCKS: usize = 64;

/// Says how much the vaults of a cluster's owner may hold.
#[async_trait]
pub trait Quota: Send + Sync + 'static {
    /// Returns `None` if the cluster has no limit.
    async fn allowance(&self, cluster: &str) -> Result<Option<Allowance>, Error>;
}

/// A limit on the vaults of several clusters together.
#[derive(Clone, Debug)]
pub struct Allowance {
    owner: String,
    clusters: Vec<String>,
    max_bytes: u64,
}

impl Allowance {
    /// The vaults of the `clusters` of `owner` may hold `max_bytes`, including their old versions.
    pub fn new(owner: String, clusters: Vec<String>, max_bytes: u64) -> Self {
        Self { owner, clusters, max_bytes }
    }
}

/// A [`Quota`], and the sizes of the vaults that were recently checked against it.
pub(super) struct Meter {
    quota: Arc<dyn Quota>,
    sizes: parking_lot::Mutex<HashMap<String, (u64, Instant)>>,
    /// Serializes the writes that enlarge an owner's vaults.
    owner_locks: [Mutex<()>; OWNER_LOCKS],
}

impl Meter {
    pub(super) fn new(quota: Arc<dyn Quota>) -> Self {
        Self { quota, sizes: Default::default(), owner_locks: std::array::from_fn(|_| Mutex::new(())) }
    }

    /// Makes the next check measure the vault of `cluster` again.
    pub(super) fn forget(&self, cluster: &str) {
        self.sizes().remove(cluster);
    }

    fn sizes(&self) -> parking_lot::MutexGuard<'_, HashMap<String, (u64, Instant)>> {
        self.sizes.lock()
    }
}

impl ClusterVaults {
    /// Counts `growth` more bytes for a cluster, or fails if its owner has no room. Hold the guard during the write.
    pub(super) async fn charge(&self, cluster: &str, growth: u64) -> Result<Option<MutexGuard<'_, ()>>, Error> {
        let Some(meter) = self.0.meter.as_ref().filter(|_| growth > 0) else { return Ok(None) };
        let Some(Allowance { owner, clusters, max_bytes }) = meter.quota.allowance(cluster).await? else {
            return Ok(None);
        };
        let guard = meter.owner_locks[self.0.hasher.hash_one(owner) as usize % OWNER_LOCKS].lock().await;
        meter.sizes().retain(|_, (_, measured)| measured.elapsed() < SIZE_TTL);
        // A cluster that is being imported is not yet one of its owner's.
        let mut used = self.size(meter, cluster).await?;
        for other in clusters.iter().filter(|other| *other != cluster) {
            used += self.size(meter, other).await?;
        }
        if used + growth > max_bytes {
            return Err(Error::QuotaExceeded { growth, used, max_bytes });
        }
        if let Some((bytes, _)) = meter.sizes().get_mut(cluster) {
            *bytes += growth;
        }
        Ok(Some(guard))
    }

    async fn size(&self, meter: &Meter, cluster: &str) -> Result<u64, Error> {
        if let Some((bytes, _)) = meter.sizes().get(cluster) {
            return Ok(*bytes);
        }
        let mut bytes = 0;
        for path in self.list(cluster, "").await? {
            let entry = self.0.vault.get(&entry_path(cluster, &path)?).await?;
            bytes += entry.map_or(0, |entry| entry.value.expose().len() as u64);
        }
        meter.sizes().insert(cluster.to_owned(), (bytes, Instant::now()));
        Ok(bytes)
    }
}
