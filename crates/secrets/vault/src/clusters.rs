//! A vault for each cluster: versioned secrets, each a map of keys to values, as in Vault's KV version 2 engine.
//!
//! A secret with all its versions is one entry of a [`Vault`], at `clusters/<logical cluster>/<path>`, so every change
//! is atomic and the driver encrypts it. A cluster without secrets has no entry, and no secret is cached.
//!
//! The caller authorizes each request. `cluster` is always a cluster's `status.logicalCluster`.

pub mod methods;
mod quota;
mod record;

pub use quota::{Allowance, Quota};
pub(crate) use vault_protocol::clusters::{Change, MAX_VERSIONS, VersionInfo, validate_data};
pub use vault_protocol::clusters::{
    Data, Error, MAX_KEYS, MAX_SECRET_BYTES, MAX_SECRETS, SecretVersion, VersionState, validate_path,
};

use crate::{Expected, Secret, Vault};
use jiff::Timestamp;
use record::Record;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use store::keys::KeyKind;
use tokio::sync::{Mutex, MutexGuard, Semaphore, broadcast};

/// The prefix of all clusters' entries in the driver. No other component may use it.
pub(crate) const PATH_PREFIX: &str = KeyKind::ClusterSecret.vault_path();
/// How many changes a subscriber may fall behind.
const CHANGE_BUFFER: usize = 1024;
/// How often a write is attempted while other writers change the same secret.
const MAX_ATTEMPTS: usize = 32;
const CREATION_LOCKS: usize = 64;
/// To list a cluster's paths, a driver may load all its values, which can have 64 MiB.
const MAX_CONCURRENT_LISTS: usize = 4;

/// The vaults of all clusters. Clones share the same state.
///
/// Every method returns [`Error::Invalid`] for a malformed path, and [`Error::Vault`] if the driver is sealed or
/// unavailable. A failure is never reported as a missing secret.
#[derive(Clone)]
pub struct ClusterVaults(Arc<Shared>);

struct Shared {
    vault: Arc<dyn Vault>,
    changes: broadcast::Sender<Change>,
    /// Serializes the creation of secrets in a cluster, so that concurrent requests cannot exceed [`MAX_SECRETS`].
    creation_locks: [Mutex<()>; CREATION_LOCKS],
    hasher: RandomState,
    list_permits: Semaphore,
    meter: Option<quota::Meter>,
}

/// Whether the [`Quota`] applies to a write. A change of state may add a few bytes, and must work in a full vault.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Growth {
    Limited,
    Exempt,
}

impl ClusterVaults {
    /// Keeps the clusters' secrets in `vault`.
    pub fn new(vault: Arc<dyn Vault>) -> Self {
        Self::open(vault, None)
    }

    /// Like [`Self::new`]. A new version or an import that exceeds `quota` fails with [`Error::QuotaExceeded`].
    pub fn with_quota(vault: Arc<dyn Vault>, quota: Arc<dyn Quota>) -> Self {
        Self::open(vault, Some(quota::Meter::new(quota)))
    }

    fn open(vault: Arc<dyn Vault>, meter: Option<quota::Meter>) -> Self {
        Self(Arc::new(Shared {
            meter,
            vault,
            changes: broadcast::Sender::new(CHANGE_BUFFER),
            creation_locks: std::array::from_fn(|_| Mutex::new(())),
            hasher: RandomState::new(),
            list_permits: Semaphore::new(MAX_CONCURRENT_LISTS),
        }))
    }

    /// Subscribes to the changes made through this value and its clones. Changes by other processes need [`Self::notify`].
    /// After [`broadcast::error::RecvError::Lagged`], assume that any secret has changed.
    pub fn subscribe(&self) -> broadcast::Receiver<Change> {
        self.0.changes.subscribe()
    }

    /// Reads a version, or the newest one. Returns `None` if it does not exist, or is deleted or destroyed.
    pub async fn get(&self, cluster: &str, path: &str, version: Option<u64>) -> Result<Option<SecretVersion>, Error> {
        Ok(self.read(cluster, path).await?.and_then(|(record, _)| record.get(version).ok()))
    }

    /// Like [`Self::get`], but returns [`Error::NotFound`] with the reason in place of `None`.
    pub async fn require(&self, cluster: &str, path: &str, version: Option<u64>) -> Result<SecretVersion, Error> {
        self.read(cluster, path).await?.ok_or_else(|| Error::no_secret(path))?.0.get(version)
    }

    /// Returns the retained versions of a secret, oldest first. The result is empty if the secret does not exist.
    pub async fn history(&self, cluster: &str, path: &str) -> Result<Vec<VersionInfo>, Error> {
        Ok(self.read(cluster, path).await?.map(|(record, _)| record.history()).unwrap_or_default())
    }

    /// Returns the paths that start with `prefix`, at any depth, in ascending order. A secret is listed until it is
    /// [purged](Self::purge), even if its newest version is deleted.
    pub async fn list(&self, cluster: &str, prefix: &str) -> Result<Vec<String>, Error> {
        // `prefix` is not validated, so it must not reach the driver.
        let root = cluster_prefix(cluster)?;
        // The semaphore is never closed.
        let _permit = self.0.list_permits.acquire().await;
        let entries = self.0.vault.list(&root).await?;
        let paths = entries.iter().filter_map(|entry| entry.strip_prefix(&root));
        Ok(paths.filter(|path| path.starts_with(prefix)).map(str::to_owned).collect())
    }

    /// Adds a version, and returns it. Versions are numbered from 1.
    ///
    /// With `cas`, the write fails with [`Error::Conflict`] unless that is the newest version. 0 requires that the
    /// secret does not exist.
    pub async fn put(&self, cluster: &str, path: &str, data: Data, cas: Option<u64>) -> Result<VersionInfo, Error> {
        validate_data(&data)?;
        self.update(cluster, path, Growth::Limited, |record| record.put(data.clone(), cas, Timestamp::now())).await
    }

    /// Adds a version with the data of an earlier one, and returns it. `cas` is as in [`Self::put`].
    pub async fn rollback(
        &self,
        cluster: &str,
        path: &str,
        version: u64,
        cas: Option<u64>,
    ) -> Result<VersionInfo, Error> {
        self.update(cluster, path, Growth::Limited, |record| {
            record.put(record.get(Some(version))?.data, cas, Timestamp::now())
        })
        .await
    }

    /// Hides versions until they are [undeleted](Self::undelete). An empty `versions` selects the newest one.
    pub async fn delete(&self, cluster: &str, path: &str, versions: &[u64]) -> Result<(), Error> {
        self.update(cluster, path, Growth::Exempt, |record| record.set_state(versions, VersionState::Deleted)).await
    }

    /// Makes deleted versions readable again. An empty `versions` selects the newest one.
    pub async fn undelete(&self, cluster: &str, path: &str, versions: &[u64]) -> Result<(), Error> {
        self.update(cluster, path, Growth::Exempt, |record| record.set_state(versions, VersionState::Active)).await
    }

    /// Erases the data of versions, which stay in the history. An empty `versions` selects the newest one.
    pub async fn destroy(&self, cluster: &str, path: &str, versions: &[u64]) -> Result<(), Error> {
        self.update(cluster, path, Growth::Exempt, |record| record.set_state(versions, VersionState::Destroyed)).await
    }

    /// Erases a secret with all its versions, and returns whether it existed.
    pub async fn purge(&self, cluster: &str, path: &str) -> Result<bool, Error> {
        let existed = self.0.vault.delete(&entry_path(cluster, path)?, Expected::Any).await?;
        if existed {
            self.forget_size(cluster);
            self.notify(cluster, path);
        }
        Ok(existed)
    }

    /// Erases all secrets of a cluster. Call it again after a failure.
    pub async fn delete_all(&self, cluster: &str) -> Result<(), Error> {
        for path in self.list(cluster, "").await? {
            self.purge(cluster, &path).await?;
        }
        Ok(())
    }

    /// Copies all secrets, with their histories, to a cluster that has none. Each secret is copied atomically.
    pub async fn copy_all(&self, source: &str, target: &str) -> Result<(), Error> {
        for (path, encoded) in self.export(source).await? {
            self.import(target, &path, encoded.expose()).await?;
        }
        Ok(())
    }

    /// Replaces all secrets of `target` with copies of those of `source`, which have passed the [`Quota`] already. Call
    /// it again after a failure.
    pub async fn replace_all(&self, source: &str, target: &str) -> Result<(), Error> {
        let secrets = self.export(source).await?;
        self.delete_all(target).await?;
        for (path, encoded) in secrets {
            self.0.vault.put(&entry_path(target, &path)?, encoded.expose(), Expected::Any).await?;
            self.forget_size(target);
            self.notify(target, &path);
        }
        Ok(())
    }

    /// Returns the path and the unencrypted history of each secret, for [`Self::import`].
    pub async fn export(&self, cluster: &str) -> Result<Vec<(String, Secret)>, Error> {
        let mut secrets = Vec::new();
        for path in self.list(cluster, "").await? {
            if let Some(entry) = self.0.vault.get(&entry_path(cluster, &path)?).await? {
                secrets.push((path, entry.value));
            }
        }
        Ok(secrets)
    }

    /// Creates a secret from the output of [`Self::export`], which is validated. The caller enforces [`MAX_SECRETS`].
    pub async fn import(&self, cluster: &str, path: &str, encoded: &[u8]) -> Result<(), Error> {
        let entry = entry_path(cluster, path)?;
        let encoded = Record::decode(path, encoded)?.encode();
        let _quota_guard = self.charge(cluster, encoded.expose().len() as u64).await?;
        match self.0.vault.put(&entry, encoded.expose(), Expected::Absent).await {
            Err(crate::Error::Conflict) => return Err(Error::Conflict(format!("secret {path:?} already exists"))),
            result => result?,
        };
        self.notify(cluster, path);
        Ok(())
    }

    /// Returns a secret and the driver's version of its entry.
    async fn read(&self, cluster: &str, path: &str) -> Result<Option<(Record, u64)>, Error> {
        let Some(entry) = self.0.vault.get(&entry_path(cluster, path)?).await? else { return Ok(None) };
        Ok(Some((Record::decode(path, entry.value.expose())?, entry.version)))
    }

    /// Applies `change` to a secret with compare-and-swap. A missing secret is passed as a record without versions.
    async fn update<T>(
        &self,
        cluster: &str,
        path: &str,
        growth: Growth,
        change: impl Fn(&mut Record) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let entry = entry_path(cluster, path)?;
        for _ in 0..MAX_ATTEMPTS {
            let (mut record, expected) = match self.read(cluster, path).await? {
                Some((record, version)) => (record, Expected::Version(version)),
                None => (Record::new(path), Expected::Absent),
            };
            let old_bytes = if expected == Expected::Absent { 0 } else { record.encode().expose().len() };
            let output = change(&mut record)?;
            let encoded = record.encode();
            let added_bytes = encoded.expose().len().checked_sub(old_bytes).filter(|_| growth == Growth::Limited);
            let _guard = if expected == Expected::Absent { Some(self.reserve(cluster, path).await?) } else { None };
            let _quota_guard = self.charge(cluster, added_bytes.unwrap_or(0) as u64).await?;
            let result = self.0.vault.put(&entry, encoded.expose(), expected).await;
            if result.is_err() || added_bytes.is_none() {
                self.forget_size(cluster);
            }
            match result {
                Err(crate::Error::Conflict) => continue,
                result => result?,
            };
            self.notify(cluster, path);
            return Ok(output);
        }
        Err(Error::Conflict(format!("too many concurrent changes to secret {path:?}; try again")))
    }

    /// Checks that the cluster may have another secret. The result holds until the guard is dropped.
    async fn reserve(&self, cluster: &str, path: &str) -> Result<MutexGuard<'_, ()>, Error> {
        let guard = self.0.creation_locks[self.0.hasher.hash_one(cluster) as usize % CREATION_LOCKS].lock().await;
        let others = self.list(cluster, "").await?.iter().filter(|other| *other != path).count();
        if others >= MAX_SECRETS { Err(Error::TooManySecrets) } else { Ok(guard) }
    }

    fn forget_size(&self, cluster: &str) {
        self.0.meter.iter().for_each(|meter| meter.forget(cluster));
    }

    /// Reports a change to the subscribers. Call it for a change that another process has made.
    pub fn notify(&self, cluster: &str, path: &str) {
        // Sending fails only if there is no subscriber.
        let _ = self.0.changes.send(Change { cluster: cluster.to_owned(), path: path.to_owned() });
    }
}

fn cluster_prefix(cluster: &str) -> Result<String, Error> {
    if cluster.contains('/') || crate::validate_path(cluster).is_err() {
        return Err(Error::Invalid(format!("{cluster:?} is not the name of a logical cluster")));
    }
    Ok(format!("{PATH_PREFIX}{cluster}/"))
}

fn entry_path(cluster: &str, path: &str) -> Result<String, Error> {
    validate_path(path)?;
    Ok(cluster_prefix(cluster)? + path)
}
