//! Opens the store that `--store` selects, and keeps a state directory from being used with the wrong one.
//!
//! In the state directory, `store` is either the directory of the embedded store, or a file that names an *external*
//! store (etcd or PostgreSQL). A server that started on an empty store by mistake would treat the directory's VMs and
//! volumes as unused. The file also stops releases that know only the embedded store.

use super::encryption::{self, STORE_LOCK_TIMEOUT, shared_settings, with_shared_hint};
use crate::arguments::ServeOptions;
use crate::paths::write_private;
use anyhow::{Context, Result, bail};
use futures_util::TryStreamExt as _;
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use store::{KeyRange, Store, WatchItem};
use store_drivers::{Options, redact};

/// An external store that has no commit for this long is not in use. A running server renews its lease more often.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

/// The lock of the state directory, which the process holds until it exits.
static STATE_LOCK: OnceLock<File> = OnceLock::new();

/// Opens the store of `serve`, with encryption at rest.
pub(crate) async fn open(state_dir: &Path, options: &ServeOptions) -> Result<Arc<dyn Store>> {
    let key_file = options.encryption.encryption_key_file.as_deref();
    let Some(url) = &options.store.url else {
        require_embedded(state_dir)?;
        return encryption::open_store(state_dir, key_file).await;
    };
    let path = store_path(state_dir);
    if path.is_dir() {
        bail!(
            "{} holds an embedded store. Copy it with `socialweb-computer store migrate --to URL`, or move it away to \
             start without its data",
            path.display()
        );
    }
    lock_state(state_dir).await?;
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
pub(crate) fn store_path(state_dir: &Path) -> PathBuf {
    state_dir.join("store")
}

/// Records `url`, without its credentials, as the external store.
pub(crate) fn write_store_file(path: &Path, url: &str) -> Result<()> {
    write_private(path, &format!("{}\n", redact(url)))
}

/// Returns the external store with which the state directory was last used.
fn external_store(state_dir: &Path) -> Option<String> {
    fs::read_to_string(store_path(state_dir)).ok().map(|text| text.trim().to_owned())
}

/// Fails if the state directory belongs to an external store.
pub(crate) fn require_embedded(state_dir: &Path) -> Result<()> {
    match external_store(state_dir) {
        Some(url) => bail!("the data of {} is in {url}; pass that store's URL", state_dir.display()),
        None => Ok(()),
    }
}

/// Locks the state directory against other processes that use an external store. The embedded store has its own lock.
pub(crate) async fn lock_state(state_dir: &Path) -> Result<()> {
    let path = state_dir.join("store.lock");
    let context = || format!("cannot lock {}", path.display());
    // Opening an existing file read-only also works if another user created it.
    let file = File::open(&path).or_else(|_| File::create(&path)).with_context(context)?;
    let started = Instant::now();
    loop {
        match file.try_lock() {
            Ok(()) => break,
            // A server that was just killed may still hold the lock.
            Err(TryLockError::WouldBlock) if started.elapsed() < STORE_LOCK_TIMEOUT => {
                tokio::time::sleep(STORE_LOCK_TIMEOUT / 20).await;
            }
            Err(TryLockError::WouldBlock) => {
                bail!("{} is in use by another process. Stop the running server first", state_dir.display());
            }
            Err(TryLockError::Error(cause)) => return Err(cause).with_context(context),
        }
    }
    STATE_LOCK.get_or_init(|| file);
    Ok(())
}

/// Fails if a server, possibly on another host, is writing to an external store.
pub(crate) async fn require_unused(store: &dyn Store) -> Result<()> {
    let mut watch = store.watch(&KeyRange::prefix(""), store.revision()).await?;
    let first_change = async {
        while let Some(WatchItem::Progress(_)) = watch.try_next().await? {}
        bail!("a server is writing to the store. Stop all of its servers first")
    };
    tokio::time::timeout(QUIET_PERIOD, first_change).await.unwrap_or(Ok(()))
}
