//! A [`Store`] wrapper that rejects the transactions of a replica that has lost its shards.
//!
//! Each transaction gets the condition that the replica's fence key is unchanged. The key is deleted when another
//! replica removes this one from the table, and rewritten when this one hands over shards. The store evaluates the
//! condition, so a transaction that was delayed in the network is rejected too.

use crate::state::State;
use async_trait::async_trait;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use store::shards::ShardMask;
use store::{Commit, Condition, Entry, Error, KeyRange, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};
use tokio::sync::watch;

pub(crate) struct FencedStore {
    pub(crate) inner: Arc<dyn Store>,
    pub(crate) key: Bytes,
    pub(crate) state: watch::Receiver<State>,
    /// How long a transaction waits for the end of a pause, and a rejected one for the new revision of the fence key.
    pub(crate) retry_timeout: Duration,
}

fn lease_lost() -> Error {
    Error::Unavailable("this replica has lost its lease, so the transaction was not applied".to_owned())
}

#[async_trait]
impl Store for FencedStore {
    async fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        let mut fence = self.state.borrow().fence.ok_or_else(lease_lost)?;
        if self.state.borrow().pause.is_some() {
            // A slow store should serve the renewal of the lease first.
            let mut state = self.state.clone();
            let resumed = async { state.wait_for(|state| state.pause.is_none()).await.is_ok() };
            let _ = tokio::time::timeout(self.retry_timeout, resumed).await;
        }
        loop {
            let mut fenced = txn.clone();
            fenced.conditions.insert(0, (self.key.clone(), Condition::ModifiedAt(fence.revision)));
            match self.inner.commit(fenced).await? {
                Commit::Conflict { key, .. } if key == self.key => {}
                outcome => return Ok(outcome),
            }
            // A handover must not fail the writes to the remaining shards. The controllers of the shards that moved
            // have stopped by the time that the new revision is published, so none of them can be the caller.
            let mut state = self.state.clone();
            let changed = async { state.wait_for(|state| state.fence != Some(fence)).await.ok()?.fence };
            let next = tokio::time::timeout(self.retry_timeout, changed).await.ok().flatten();
            fence = next.filter(|next| next.term == fence.term).ok_or_else(lease_lost)?;
        }
    }

    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        self.inner.get(key, at).await
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        self.inner.range(range, options).await
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        self.inner.count(range, at).await
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        self.inner.watch(range, after).await
    }

    async fn watch_shards(&self, range: &KeyRange, after: Revision, shards: ShardMask) -> Result<WatchStream, Error> {
        self.inner.watch_shards(range, after, shards).await
    }

    fn received_changes(&self) -> Option<u64> {
        self.inner.received_changes()
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.inner.compact(revision).await
    }

    fn revision(&self) -> Revision {
        self.inner.revision()
    }

    fn compacted(&self) -> Revision {
        self.inner.compacted()
    }
}
