//! The store of a control plane, which can be closed while clients still refer to it.
//!
//! The embedded store unlocks its directory when it is dropped. Every client keeps the API server alive, and with it
//! the store, so a client that outlived the shutdown would keep the directory locked without this indirection.

use crate::Error;
use async_trait::async_trait;
use controller_runtime::BoxError;
use parking_lot::RwLock;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::{Commit, Entry, KeyRange, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};
use tokio::time::Instant;

/// How long closing waits for operations in progress.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A store whose operations fail after it is closed.
pub(crate) struct ClosableStore(RwLock<State>);

enum State {
    Open(Arc<dyn Store>),
    Closed { revision: Revision },
}

impl ClosableStore {
    /// Opens or creates the store in `directory`, or creates one in memory.
    pub(crate) async fn open(directory: Option<PathBuf>) -> Result<Self, Error> {
        let store: Arc<dyn Store> = match directory {
            Some(directory) => {
                Arc::new(runtime::spawn_blocking(move || open_directory(&directory)).await.map_err(Error::internal)??)
            }
            None => Arc::new(store::Memory::default()),
        };
        Ok(Self(RwLock::new(State::Open(store))))
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.current().is_err()
    }

    /// Rejects further operations. The directory is unlocked when the result is dropped and no operation is in progress.
    pub(crate) fn detach(&self) -> Option<Arc<dyn Store>> {
        let mut state = self.0.write();
        let State::Open(store) = &*state else { return None };
        let store = store.clone();
        *state = State::Closed { revision: store.revision() };
        Some(store)
    }

    /// Rejects further operations, and waits until the directory is unlocked.
    pub(crate) async fn close(&self) -> Result<(), Error> {
        let Some(store) = self.detach() else { return Ok(()) };
        let deadline = Instant::now() + CLOSE_TIMEOUT;
        while Arc::strong_count(&store) > 1 {
            if Instant::now() > deadline {
                return Err(Error::internal(format!("a request is still using the store after {CLOSE_TIMEOUT:?}")));
            }
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
        // Dropping the store joins its threads.
        runtime::spawn_blocking(move || drop(store)).await.map_err(Error::internal)
    }

    fn current(&self) -> Result<Arc<dyn Store>, store::Error> {
        match &*self.0.read() {
            State::Open(store) => Ok(store.clone()),
            State::Closed { .. } => Err(store::Error::Closed),
        }
    }

    fn read_revision(&self, read: fn(&dyn Store) -> Revision) -> Revision {
        match &*self.0.read() {
            State::Open(store) => read(&**store),
            State::Closed { revision } => *revision,
        }
    }
}

fn open_directory(directory: &Path) -> Result<store::Embedded, Error> {
    let storage_error = |source: BoxError| Error::Storage { directory: directory.to_owned(), source };
    let store_error = |error| match error {
        store::Error::Locked { .. } => Error::DirectoryInUse(directory.to_owned()),
        other => storage_error(other.into()),
    };
    let path = directory.join("store");
    // The store holds Secrets and private keys.
    DirBuilder::new().recursive(true).mode(0o700).create(&path).map_err(|error| storage_error(error.into()))?;
    let locked = store::embedded::Offline::lock(&path, store::embedded::Options::default()).map_err(store_error)?;
    if store::embedded::read_label(&path).map_err(store_error)?.is_some() {
        return Err(storage_error("it is the encrypted store of socialweb-computer; choose another directory".into()));
    }
    locked.open().map_err(store_error)
}

#[async_trait]
impl Store for ClosableStore {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, store::Error> {
        self.current()?.get(key, at).await
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, store::Error> {
        self.current()?.range(range, options).await
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, store::Error> {
        self.current()?.count(range, at).await
    }

    async fn commit(&self, txn: Txn) -> Result<Commit, store::Error> {
        self.current()?.commit(txn).await
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, store::Error> {
        self.current()?.watch(range, after).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), store::Error> {
        self.current()?.compact(revision).await
    }

    fn revision(&self) -> Revision {
        self.read_revision(|store| store.revision())
    }

    fn compacted(&self) -> Revision {
        self.read_revision(|store| store.compacted())
    }
}
