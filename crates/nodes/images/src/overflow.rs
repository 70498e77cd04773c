//! Holds the file systems of an account's own images that do not fit in the shared cache.
//!
//! A node cannot pull such an image by itself without a pull secret, so a cache that other accounts have filled would
//! keep it from starting. Each account therefore has an *overflow* directory in the cache's format, which counts toward
//! its storage limit.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use durable_files::ignore_not_found;
use oci::{Error, IoContext, blocking};

use crate::CacheLimits;
use crate::store::cache::{Cache, WRITE_CONTEXT};
use crate::store::files;

/// The storage limit of accounts.
#[async_trait]
pub trait StorageQuota: Send + Sync + 'static {
    /// Returns how many more bytes of images an account may store. Its overflow directory counts as used.
    async fn available_bytes(&self, account: &str) -> io::Result<u64>;
}

/// The overflow directories of all accounts.
#[derive(Clone)]
pub struct Overflow {
    directory: PathBuf,
    min_free_bytes: u64,
    quota: Arc<dyn StorageQuota>,
}

impl Overflow {
    /// Stores each account's files in `<directory>/<account>`, and leaves `min_free_bytes` of the disk free.
    pub fn new(directory: PathBuf, min_free_bytes: u64, quota: Arc<dyn StorageQuota>) -> Self {
        Self { directory, min_free_bytes, quota }
    }

    /// Removes the images that no node has attached, and that were last requested at least `min_age` ago. This function
    /// blocks.
    ///
    /// # Errors
    /// If a directory cannot be cleaned. The others are still cleaned.
    pub fn remove_unused(&self, min_age: Duration) -> io::Result<()> {
        let mut result = Ok(());
        for entry in ignore_not_found(fs::read_dir(&self.directory))?.into_iter().flatten() {
            let directory = entry?.path();
            let removed = self.cache(directory.clone(), 0).remove_unused(min_age);
            result = result.and(removed).and(remove_if_empty(&directory, min_age));
        }
        result
    }

    /// Returns how many more bytes of images an account may store.
    pub(crate) async fn available_bytes(&self, account: &str) -> io::Result<u64> {
        self.quota.available_bytes(account).await
    }

    /// Opens an account's directory for lookups.
    pub(crate) fn open(&self, account: &str) -> Cache {
        self.cache(self.directory.join(account), 0)
    }

    /// Opens an account's directory with the space that its storage limit leaves.
    pub(crate) async fn open_for_writing(&self, account: &str) -> Result<Cache, Error> {
        let directory = self.directory.join(account);
        let listed = directory.clone();
        let entries = blocking(move || files::list(&listed).context(WRITE_CONTEXT)).await?;
        let used_bytes: u64 = entries.iter().map(|entry| entry.bytes).sum();
        let available_bytes = self.quota.available_bytes(account).await.context("read the account's storage limit")?;
        Ok(self.cache(directory, used_bytes.saturating_add(available_bytes)))
    }

    fn cache(&self, directory: PathBuf, max_bytes: u64) -> Cache {
        Cache { directory, limits: CacheLimits { max_bytes, min_free_bytes: self.min_free_bytes } }
    }
}

/// Keeps a directory that has changed recently, because a pull may be about to create its first file.
fn remove_if_empty(directory: &Path, min_age: Duration) -> io::Result<()> {
    let age = directory.metadata()?.modified()?.elapsed().unwrap_or_default();
    if age < min_age {
        return Ok(());
    }
    match fs::remove_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
        result => result,
    }
}
