//! Opens the store that `--store` selects, and keeps a state directory from being used with the wrong one.
//!
//! In the state directory, `store` is either the directory of the embedded store, or a file that names an *external*
//! store (etcd or PostgreSQL). A server that started on an empty store by mistake would treat the directory's VMs and
//! volumes as unused. The file also stops releases that know only the embedded store.

use super::encryption::{self, STORE_LOCK_BACKOFF, STORE_LOCK_TIMEOUT, shared_settings, with_shared_hint};
use crate::vaults::{Selection, VaultConfig, VaultGuard, Vaults};
use anyhow::{Context, Result, bail, ensure};
use durable_files::AtomicFile;
use futures_util::TryStreamExt as _;
use runtime::Attempts;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use store::{Closable, KeyRange, Store, WatchItem};
use store_drivers::{Options, redact};
use vault::Vault;

/// An external store that has no commit for this long is not in use. A running server renews its lease more often.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// The free space that remains for the writes of controllers and nodes.
const RESERVE_BYTES: u64 = 64 << 20;

/// The subdirectory of the state directory that holds a restore in progress.
pub const PARTIAL_RESTORE_DIRECTORY: &str = "restore.partial";

/// The lock of [`lock_state`], which the process holds until it exits.
static STATE_LOCK: OnceLock<File> = OnceLock::new();

/// The configuration of the control plane's store and vault.
pub struct StorageConfig {
    /// The URL of the external store, which may contain a password. The default is the embedded store.
    pub url: Option<String>,
    /// The file with the keys that encrypt the store. The default is generated in the state directory.
    pub key_file: Option<PathBuf>,
    /// The vault.
    pub vault: VaultConfig,
}

impl StorageConfig {
    /// Also fails if `state_dir` belongs to the other kind of store, or has an unfinished restore.
    pub fn validate(&self, state_dir: &Path) -> Result<()> {
        self.selection().validate()?;
        require_finished_restore(state_dir)?;
        let Some(url) = &self.url else { return require_embedded(state_dir) };
        require_external(state_dir)?;
        store_drivers::check_url(url).with_context(|| format!("cannot open the store at {}", redact(url)))
    }

    /// Opens the store, with encryption at rest, and the vault.
    pub async fn open(&self, state_dir: &Path) -> Result<(Vaults, OpenState)> {
        let key_file = self.key_file.as_deref();
        self.selection().wait_for_key(state_dir, key_file).await?;
        let mut state = match &self.url {
            Some(url) => {
                let lock = acquire_state_lock(state_dir).await?;
                let mut state = OpenState::new(open_external(state_dir, url, key_file).await?);
                state.lock = Some(lock);
                state
            }
            None => {
                OpenState::new(encryption::open_store(state_dir, key_file, store::embedded::Options::default()).await?)
            }
        };
        let vaults = state.open_vaults(&self.selection()).await?;
        Ok((vaults, state))
    }

    fn selection(&self) -> Selection<'_> {
        Selection { config: &self.vault, is_store_shared: self.url.is_some() }
    }
}

/// Owns a server's store, and the locks of its state directory. Dropping it closes them, even if handles to the
/// store remain.
pub struct OpenState {
    store: Arc<Closable>,
    vault: Option<VaultGuard>,
    /// The lock of the state directory, if the store is external. The embedded store has its own.
    lock: Option<File>,
    is_kept_until_exit: bool,
}

impl OpenState {
    /// Takes ownership of a store.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self { store: Arc::new(Closable::new(store)), vault: None, lock: None, is_kept_until_exit: false }
    }

    /// Makes the drop leave the store open and the directory locked. A process waits for its blocking threads before it
    /// exits, and they can still write to the directory.
    pub fn keep_until_exit(&mut self) {
        self.is_kept_until_exit = true;
    }

    /// Returns a handle to the store.
    pub fn store(&self) -> Arc<dyn Store> {
        self.store.clone()
    }

    /// Opens the vault, and keeps its lock.
    pub async fn open_vaults(&mut self, selection: &Selection<'_>) -> Result<Vaults> {
        let (vaults, guard) = selection.open(&self.store()).await?;
        self.vault = Some(guard);
        Ok(vaults)
    }

    /// Unlocks the state directory, after waiting up to `timeout` for the operations of an embedded store. An external
    /// store stays open, so that a replica keeps its lease until its successor joins.
    pub async fn unlock(&mut self, timeout: Duration) -> Result<()> {
        if self.lock.is_none() {
            self.store.close(timeout).await.context("cannot close the store")?;
        }
        let vault = self.vault.take();
        runtime::spawn_blocking(move || drop(vault)).await?;
        self.lock.as_ref().map_or(Ok(()), File::unlock).context("cannot unlock the state directory")
    }
}

impl Drop for OpenState {
    fn drop(&mut self) {
        if self.is_kept_until_exit {
            std::mem::forget(self.lock.take());
        } else {
            self.store.detach();
        }
    }
}

/// The open store and vault of the control plane.
#[derive(Clone)]
pub struct Storage {
    /// On a replica, this store is fenced by the replica's lease.
    pub store: Arc<dyn Store>,
    /// The vault.
    pub vault: Arc<dyn Vault>,
    /// The driver of `vault`.
    pub vaults: Vaults,
}

impl Storage {
    /// Opens the vault of `vaults` on `store`.
    pub fn new(store: Arc<dyn Store>, vaults: Vaults) -> Self {
        Self { vault: vaults.vault(&store), store, vaults }
    }
}

/// Returns the options of an embedded store that holds no clusters. The default buffers are sized for thousands of
/// clusters and their watches.
pub fn small_store_options() -> store::embedded::Options {
    let watch = store::WatchOptions { ring_bytes: 256 << 10, ..Default::default() };
    store::embedded::Options { watch, cache_bytes: 1 << 20, history_bytes: 4 << 20, ..Default::default() }
}

async fn open_external(state_dir: &Path, url: &str, key_file: Option<&Path>) -> Result<Arc<dyn Store>> {
    let path = store_path(state_dir);
    let previous = external_store(state_dir);
    let store = store_drivers::open(url, Options { create: previous.is_none(), ..Options::default() }).await;
    let context = || match previous.as_ref().filter(|previous| **previous != redact(url)) {
        Some(previous) => format!("cannot open the store at {} ({} names {previous})", redact(url), path.display()),
        None => format!("cannot open the store at {}", redact(url)),
    };
    let store = store.with_context(context)?;
    let store =
        shared_settings(state_dir, key_file).open(store).await.map_err(with_shared_hint).with_context(context)?;
    write_store_file(&path, url)?;
    tracing::info!(store = redact(url), revision = store.revision().0, "opened the store");
    Ok(store)
}

/// The directory of the embedded store, or the file that names the external one.
pub fn store_path(state_dir: &Path) -> PathBuf {
    state_dir.join("store")
}

/// Whether the disk of the embedded store has less room than a reserve and the store's next growth, in which its
/// file can double. It is false for an external store.
pub fn is_disk_nearly_full(state_dir: &Path) -> bool {
    let directory = store_path(state_dir);
    let Ok(files) = fs::read_dir(&directory) else { return false };
    let Ok(disk) = rustix::fs::statvfs(&directory) else { return false };
    let store_bytes: u64 = files.flatten().filter_map(|file| file.metadata().ok()).map(|metadata| metadata.len()).sum();
    // Some file systems report no size.
    disk.f_blocks > 0 && disk.f_bavail.saturating_mul(disk.f_frsize) < RESERVE_BYTES + store_bytes
}

/// Records `url`, without its credentials, as the external store.
pub fn write_store_file(path: &Path, url: &str) -> Result<()> {
    Ok(AtomicFile::new(path).write_if_changed(format!("{}\n", redact(url)))?)
}

/// Returns the external store with which the state directory was last used.
fn external_store(state_dir: &Path) -> Option<String> {
    fs::read_to_string(store_path(state_dir)).ok().map(|text| text.trim().to_owned())
}

/// Fails if the state directory belongs to an external store.
pub fn require_embedded(state_dir: &Path) -> Result<()> {
    match external_store(state_dir) {
        Some(url) => bail!("the data of {} is in {url}; pass that store's URL", state_dir.display()),
        None => Ok(()),
    }
}

/// A server would otherwise start with a new, empty store.
fn require_finished_restore(state_dir: &Path) -> Result<()> {
    let partial = state_dir.join(PARTIAL_RESTORE_DIRECTORY);
    let Ok(mut entries) = fs::read_dir(&partial) else { return Ok(()) };
    // A restore moves the store out last, and then removes the directory.
    ensure!(
        entries.next().is_none() && store_path(state_dir).exists(),
        "a restore into {} has not finished. Wait for `admin restore`, or empty the directory and run it again. To keep \
         what the directory has instead, delete {}",
        state_dir.display(),
        partial.display()
    );
    Ok(())
}

/// Fails if the state directory holds an embedded store.
fn require_external(state_dir: &Path) -> Result<()> {
    let path = store_path(state_dir);
    ensure!(
        !path.is_dir(),
        "{} holds an embedded store. Copy it with `socialweb-computer admin store migrate --to URL`, or move it away \
         to start without its data",
        path.display()
    );
    Ok(())
}

/// Locks the state directory against other processes that use an external store. The embedded store has its own lock.
pub async fn lock_state(state_dir: &Path) -> Result<()> {
    let file = acquire_state_lock(state_dir).await?;
    STATE_LOCK.get_or_init(|| file);
    Ok(())
}

async fn acquire_state_lock(state_dir: &Path) -> Result<File> {
    let path = state_dir.join("store.lock");
    let context = || format!("cannot lock {}", path.display());
    // Opening an existing file read-only also works if another user created it.
    let file = File::open(&path).or_else(|_| File::create(&path)).with_context(context)?;
    // A server that was just killed may still hold the lock.
    let should_retry = |error: &TryLockError, attempts: Attempts| {
        matches!(error, TryLockError::WouldBlock) && attempts.elapsed < STORE_LOCK_TIMEOUT
    };
    match runtime::retry(STORE_LOCK_BACKOFF, || std::future::ready(file.try_lock()), should_retry).await {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            bail!("{} is in use by another process. Stop the running server first", state_dir.display());
        }
        Err(TryLockError::Error(cause)) => return Err(cause).with_context(context),
    }
    Ok(file)
}

/// Fails if a server, possibly on another host, is writing to an external store.
pub async fn require_unused(store: &dyn Store) -> Result<()> {
    let mut watch = store.watch(&KeyRange::prefix(""), store.revision()).await?;
    let first_change = async {
        while let Some(WatchItem::Progress(_)) = watch.try_next().await? {}
        bail!("a server is writing to the store. Stop all of its servers first")
    };
    tokio::time::timeout(QUIET_PERIOD, first_change).await.unwrap_or(Ok(()))
}
