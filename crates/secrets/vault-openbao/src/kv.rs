//! The [`Vault`] driver for a KV v2 secrets engine.
//!
//! The engine has check-and-set (CAS) for writes but not for deletions. A deletion therefore writes a *tombstone* with
//! CAS and destroys the earlier versions. [`KvVault::purge`] removes old tombstones.
//!
//! Below the vault's path, `secrets/` holds the entries and `owner` identifies the store that they belong to.

mod path;
mod recent_writes;
mod record;

pub(crate) use recent_writes::RecentWrites;

use crate::client::Client;
use crate::error::optional;
use crate::{EnginePath, Error};
use async_trait::async_trait;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use record::{Record, State};
use reqwest::Method;
use serde::Deserialize;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use vault::{Expected, Vault, Versioned, validate_path, validate_value};

/// Maximum number of CAS attempts of one write.
const MAX_ATTEMPTS: usize = 64;
/// Number of concurrent reads of one list.
const LIST_CONCURRENCY: usize = 8;
/// Number of earlier versions that a deletion destroys. By default, the engine retains 10.
const MAX_DESTROYED_VERSIONS: u64 = 256;
/// How long an entry stays unwritable after a purge has marked it. This exceeds OpenBao's default limit on the duration
/// of a request, so a delayed removal cannot affect a new value.
const PURGE_TIMEOUT: Duration = Duration::from_secs(120);
const PURGE_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a read waits for a standby to apply a write of this process.
const STALE_READ_TIMEOUT: Duration = Duration::from_secs(5);
const STALE_READ_POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A vault below one path of a KV v2 engine. Clones share the connection.
#[derive(Clone)]
pub struct KvVault {
    client: Arc<Client>,
    root: EnginePath,
    /// The expected content of `owner`.
    owner: Option<String>,
}

/// A record, and the engine's version of it.
struct Entry {
    record: Record,
    engine_version: u64,
}

/// The result of a read.
#[derive(Deserialize)]
struct Document {
    data: Value,
    metadata: Metadata,
}

/// The result of a write.
#[derive(Deserialize)]
struct Metadata {
    version: u64,
}

impl KvVault {
    pub(crate) fn new(client: Arc<Client>, root: EnginePath) -> Self {
        Self { client, root, owner: None }
    }

    pub(crate) fn root(&self) -> &EnginePath {
        &self.root
    }

    /// Returns a vault that reports a secret as missing only while `owner` has this ID. Otherwise, a server that lost
    /// its data would look like one in which all secrets were deleted.
    pub(crate) fn owned_by(&self, id: &str) -> Self {
        Self { owner: Some(id.to_owned()), ..self.clone() }
    }

    pub(crate) async fn owner(&self) -> Result<Option<String>, Error> {
        let found = self.read_document(&self.owner_key()).await?;
        Ok(found.map(|(document, _)| document["id"].as_str().unwrap_or_default().to_owned()))
    }

    /// Sets the owner, unless there is one.
    pub(crate) async fn claim(&self, id: &str) -> Result<(), Error> {
        self.write_document(&self.owner_key(), &json!({"id": id}), 0).await.map(drop)
    }

    pub(crate) async fn check_owner(&self) -> Result<(), Error> {
        if self.owner.is_some() && self.owner().await? != self.owner {
            let root = &self.root;
            return Err(Error::Invalid(format!(
                "{root} no longer holds this server's secrets; restore OpenBao's data"
            )));
        }
        Ok(())
    }

    /// Checks the token's capabilities without writing anything.
    pub(crate) async fn check_capabilities(&self) -> Result<(), Error> {
        let EnginePath { mount, path } = &self.root;
        let required: [(_, &[&str]); 3] =
            [("data", &["create", "read", "update"]), ("metadata", &["list", "delete"]), ("destroy", &["update"])];
        let probe = |api: &str| format!("{mount}/{api}/{path}/secrets/probe");
        let body = json!({"paths": required.map(|(api, _)| probe(api))});
        let granted: Value = self.client.write("sys/capabilities-self", &body).await?.data()?;
        for (api, needed) in required {
            let has = |name: &str| granted[probe(api)].as_array().is_some_and(|names| names.contains(&name.into()));
            if !has("root") && !needed.iter().all(|name| has(name)) {
                let rule = format!("path \"{mount}/{api}/{path}/*\" {{ capabilities = {needed:?} }}");
                return Err(Error::Invalid(format!(
                    "OpenBao denies access to {}; add to the policy: {rule}",
                    self.root
                )));
            }
        }
        Ok(())
    }

    /// Removes the tombstones that are older than `min_age`, and returns their number. Afterwards, only the clock keeps
    /// versions from being reused, so `min_age` must exceed the clock skew between writers.
    pub async fn purge(&self, min_age: Duration) -> Result<usize, Error> {
        let mut count = 0;
        for path in self.walk("").await? {
            let key = self.key(&path);
            let entry = match self.read(&key).await {
                Err(Error::VersionDeleted) => continue,
                result => result?,
            };
            if let Some(entry) = entry.filter(|entry| !entry.record.is_present() && entry.record.age() >= min_age)
                && self.replace(&key, Some(&entry), State::Purging).await?.is_some()
            {
                self.remove(&key).await?;
                count += 1;
            }
        }
        Ok(count)
    }

    /// Removes all entries and the owner. No other writer may be running.
    pub(crate) async fn erase(&self) -> Result<(), Error> {
        for path in self.walk("").await? {
            self.remove(&self.key(&path)).await?;
        }
        self.remove(&self.owner_key()).await
    }

    fn key(&self, path: &str) -> String {
        format!("{}/secrets/{}", self.root.path, path::encode(path))
    }

    fn owner_key(&self) -> String {
        format!("{}/owner", self.root.path)
    }

    /// Returns the path of `key` in one part of the engine's API, such as `data` or `metadata`.
    fn api_path(&self, api: &str, key: &str) -> String {
        format!("{}/{api}/{key}", self.root.mount)
    }

    async fn read_document(&self, key: &str) -> Result<Option<(Value, u64)>, Error> {
        let response = self.client.call(Method::GET, &self.api_path("data", key), None).await;
        let Some(response) = optional(response)? else { return Ok(None) };
        let document: Document = response.data()?;
        Ok(Some((document.data, document.metadata.version)))
    }

    /// Returns `false` if the engine's version is not `cas`, where 0 stands for a missing entry.
    async fn write_document(&self, key: &str, document: &Value, cas: u64) -> Result<bool, Error> {
        let body = json!({"data": document, "options": {"cas": cas}});
        match self.client.write(&self.api_path("data", key), &body).await {
            Err(Error::Api { code: 400, message }) if message.contains("check-and-set parameter") => Ok(false),
            // Only a response with a version shows that the engine has stored the document.
            result => result?.data::<Metadata>().map(|_| true),
        }
    }

    async fn remove(&self, key: &str) -> Result<(), Error> {
        self.client.recent_writes.forget(&self.mounted(key));
        self.client.delete(&self.api_path("metadata", key)).await
    }

    /// Returns a key that is unique among the engines of the server.
    fn mounted(&self, key: &str) -> String {
        format!("{}/{key}", self.root.mount)
    }

    /// Reads an entry that is at least as new as this process's last write to it.
    async fn read(&self, key: &str) -> Result<Option<Entry>, Error> {
        let deadline = tokio::time::Instant::now() + STALE_READ_TIMEOUT;
        loop {
            let entry = self.read_once(key).await?;
            let version = entry.as_ref().map(|entry| entry.engine_version);
            if !self.client.recent_writes.is_stale(&self.mounted(key), version) {
                return Ok(entry);
            }
            if tokio::time::Instant::now() >= deadline {
                return Err(Error::Unreachable(
                    "it still returns data from before a write; check the replication to its standbys".to_owned(),
                ));
            }
            tokio::time::sleep(STALE_READ_POLL_INTERVAL).await;
        }
    }

    async fn read_once(&self, key: &str) -> Result<Option<Entry>, Error> {
        let Some((document, engine_version)) = self.read_document(key).await? else {
            return self.check_owner().await.map(|()| None);
        };
        let unknown = || Error::Invalid(format!("{key} has an unknown format; undo the change with `bao kv rollback`"));
        Ok(Some(Entry { record: Record::decode(&document).ok_or_else(unknown)?, engine_version }))
    }

    /// Replaces `current` and returns the new version, or `None` if another writer was faster.
    async fn replace(&self, key: &str, current: Option<&Entry>, state: State) -> Result<Option<u64>, Error> {
        let record = Record::after(current.map(|entry| &entry.record), state);
        let cas = current.map_or(0, |entry| entry.engine_version);
        if !self.write_document(key, &record.encode(), cas).await? {
            // An immediate read from a standby would find the same version again.
            tokio::time::sleep(STALE_READ_POLL_INTERVAL).await;
            return Ok(None);
        }
        self.client.recent_writes.record(&self.mounted(key), cas + 1, record.is_present());
        Ok(Some(record.version))
    }

    /// Destroys the values up to the engine's version `newest`.
    async fn destroy(&self, key: &str, newest: u64) -> Result<(), Error> {
        let oldest = newest.saturating_sub(MAX_DESTROYED_VERSIONS) + 1;
        let versions: Vec<u64> = (oldest..=newest).collect();
        self.client.write(&self.api_path("destroy", key), &json!({"versions": versions})).await.map(drop)
    }

    /// Returns the paths of all entries, including tombstones, that start with `prefix`.
    async fn walk(&self, prefix: &str) -> Result<Vec<String>, Error> {
        let start = &prefix[..prefix.rfind('/').map_or(0, |index| index + 1)];
        if start.strip_suffix('/').is_some_and(|parent| validate_path(parent).is_err()) {
            return Ok(Vec::new());
        }
        let (mut directories, mut paths) = (vec![start.to_owned()], Vec::new());
        while let Some(directory) = directories.pop() {
            let listing = self.client.list(&self.api_path("metadata", &self.key(&directory))).await;
            let Some(names) = optional(listing)? else {
                self.check_owner().await?;
                continue;
            };
            for path in names.iter().filter_map(|name| Some(directory.clone() + &path::decode(name)?)) {
                match (path.starts_with(prefix), path.ends_with('/')) {
                    (true, true) => directories.push(path),
                    (true, false) => paths.push(path),
                    (false, _) => {}
                }
            }
        }
        // A standby may not list the newest entries yet.
        let root = self.mounted(&self.key(""));
        let recent = self.client.recent_writes.keys(&self.mounted(&self.key(prefix)));
        paths.extend(recent.iter().filter_map(|key| path::decode(key.strip_prefix(&root)?)));
        paths.sort_unstable();
        paths.dedup();
        Ok(paths)
    }

    async fn unless_deleted(&self, path: String) -> Result<Option<String>, Error> {
        match self.read(&self.key(&path)).await {
            // Reading this secret reports the problem, and the others remain usable.
            Err(Error::VersionDeleted) => Ok(Some(path)),
            result => Ok(result?.is_some_and(|entry| entry.record.is_present()).then_some(path)),
        }
    }
}

#[async_trait]
impl Vault for KvVault {
    async fn get(&self, path: &str) -> Result<Option<Versioned>, vault::Error> {
        validate_path(path)?;
        Ok(match self.read(&self.key(path)).await?.map(|entry| entry.record) {
            Some(Record { state: State::Present(value), version }) => Some(Versioned { value, version }),
            _ => None,
        })
    }

    async fn put(&self, path: &str, value: &[u8], expected: Expected) -> Result<u64, vault::Error> {
        validate_path(path)?;
        validate_value(value)?;
        let key = self.key(path);
        for _ in 0..MAX_ATTEMPTS {
            let current = self.read(&key).await?;
            let record = current.as_ref().map(|entry| &entry.record);
            check(expected, record)?;
            if record.is_some_and(|record| matches!(record.state, State::Purging) && record.age() < PURGE_TIMEOUT) {
                tokio::time::sleep(PURGE_POLL_INTERVAL).await;
            } else if let Some(version) =
                self.replace(&key, current.as_ref(), State::Present(value.to_vec().into())).await?
            {
                return Ok(version);
            }
        }
        Err(contended())
    }

    async fn delete(&self, path: &str, expected: Expected) -> Result<bool, vault::Error> {
        validate_path(path)?;
        let key = self.key(path);
        for _ in 0..MAX_ATTEMPTS {
            let Some(current) = self.read(&key).await?.filter(|entry| entry.record.is_present()) else {
                return Ok(false);
            };
            check(expected, Some(&current.record))?;
            if self.replace(&key, Some(&current), State::Deleted).await?.is_some() {
                if let Err(error) = self.destroy(&key, current.engine_version).await {
                    tracing::warn!(%error, "a deleted secret remains in OpenBao's history until the next purge");
                }
                return Ok(true);
            }
        }
        Err(contended())
    }

    async fn list(&self, prefix: &str) -> Result<Vec<String>, vault::Error> {
        let reads = stream::iter(self.walk(prefix).await?).map(|path| self.unless_deleted(path));
        let found: Vec<Option<String>> = reads.buffer_unordered(LIST_CONCURRENCY).try_collect().await?;
        let mut paths: Vec<String> = found.into_iter().flatten().collect();
        paths.sort_unstable();
        Ok(paths)
    }
}

fn check(expected: Expected, record: Option<&Record>) -> Result<(), vault::Error> {
    match (expected, record.filter(|record| record.is_present())) {
        (Expected::Any, _) | (Expected::Absent, None) => Ok(()),
        (Expected::Version(version), Some(record)) if version == record.version => Ok(()),
        _ => Err(vault::Error::Conflict),
    }
}

fn contended() -> vault::Error {
    vault::Error::Failed("other writers keep changing the secret; try again".to_owned())
}
