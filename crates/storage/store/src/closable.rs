//! A store that can be closed while clients still refer to it.
//!
//! The embedded store unlocks its directory when it is dropped. Every client keeps the API server alive, and with it
//! the store, so a client that outlived the shutdown would keep the directory locked without this indirection.

use crate::shards::ShardMask;
use crate::{Commit, Entry, Error, KeyRange, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};
use async_trait::async_trait;
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A store whose operations fail with [`Error::Closed`] after it is closed.
pub struct Closable(RwLock<State>);

enum State {
    Open(Arc<dyn Store>),
    Closed { revision: Revision },
}

impl Closable {
    /// Wraps a store. Closing succeeds only if `store` has no other references.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self(RwLock::new(State::Open(store)))
    }

    /// Whether operations are rejected.
    pub fn is_closed(&self) -> bool {
        self.current().is_err()
    }

    /// Rejects further operations. The directory is unlocked when the result is dropped and no operation is in progress.
    pub fn detach(&self) -> Option<Arc<dyn Store>> {
        let mut state = self.0.write();
        let State::Open(store) = &*state else { return None };
        let store = store.clone();
        *state = State::Closed { revision: store.revision() };
        Some(store)
    }

    /// Rejects further operations, and waits until the directory is unlocked.
    ///
    /// # Errors
    /// If an operation is still in progress after `timeout`.
    pub async fn close(&self, timeout: Duration) -> Result<(), Error> {
        let Some(store) = self.detach() else { return Ok(()) };
        let deadline = Instant::now() + timeout;
        while Arc::strong_count(&store) > 1 {
            if Instant::now() > deadline {
                return Err(Error::Failed(format!("a request is still using the store after {timeout:?}")));
            }
            tokio::time::sleep(CLOSE_POLL_INTERVAL).await;
        }
        // Dropping the store joins its threads.
        runtime::spawn_blocking(move || drop(store)).await.map_err(|error| Error::Failed(error.to_string()))
    }

    fn current(&self) -> Result<Arc<dyn Store>, Error> {
        match &*self.0.read() {
            State::Open(store) => Ok(store.clone()),
            State::Closed { .. } => Err(Error::Closed),
        }
    }

    fn read_revision(&self, read: fn(&dyn Store) -> Revision) -> Revision {
        match &*self.0.read() {
            State::Open(store) => read(&**store),
            State::Closed { revision } => *revision,
        }
    }
}

#[async_trait]
impl Store for Closable {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        self.current()?.get(key, at).await
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        self.current()?.range(range, options).await
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        self.current()?.count(range, at).await
    }

    async fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        self.current()?.commit(txn).await
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        self.current()?.watch(range, after).await
    }

    async fn watch_shards(&self, range: &KeyRange, after: Revision, shards: ShardMask) -> Result<WatchStream, Error> {
        self.current()?.watch_shards(range, after, shards).await
    }

    fn received_changes(&self) -> Option<u64> {
        self.current().ok()?.received_changes()
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.current()?.compact(revision).await
    }

    fn revision(&self) -> Revision {
        self.read_revision(|store| store.revision())
    }

    fn compacted(&self) -> Revision {
        self.read_revision(|store| store.compacted())
    }
}
