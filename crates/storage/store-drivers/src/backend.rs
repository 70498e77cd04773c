//! The operations that differ between etcd and PostgreSQL. `Remote` implements the `Store` trait on top of them.

use crate::demand::Demand;
use async_trait::async_trait;
use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::BoxStream;
use std::sync::Arc;
use store::driver::Chunk;
use store::shards::ShardMask;
use store::{Commit, Error, KeyRange, RangeResult, Revision, Txn};

/// The version of the layout of keys and tables. A store with another version is rejected.
pub(crate) const FORMAT: u32 = 1;

/// The revisions that a store can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Status {
    pub(crate) revision: Revision,
    pub(crate) compacted: Revision,
}

impl Status {
    /// Returns the revision that a read `at` sees, or the reason that it cannot be served.
    pub(crate) fn resolve(self, at: Option<Revision>) -> Result<Revision, Error> {
        let requested = at.unwrap_or(self.revision);
        if requested > self.revision {
            Err(Error::Future { requested, newest: self.revision })
        } else if requested < self.compacted {
            Err(Error::Compacted { requested, oldest: self.compacted })
        } else {
            Ok(requested)
        }
    }
}

/// A connection to a database. All reads are linearizable, and all methods have a timeout.
#[async_trait]
pub(crate) trait Backend: Send + Sync + 'static {
    /// Reads the status. This is also the health check: an endpoint that is slow to respond is replaced.
    async fn status(&self) -> Result<Status, Error>;

    /// Reads up to `limit` entries with one request.
    async fn page(&self, range: &KeyRange, at: Option<Revision>, limit: usize) -> Result<RangeResult, Error>;

    /// Reads the newest version of one key.
    async fn get(&self, key: Bytes) -> Result<RangeResult, Error> {
        self.page(&KeyRange::key(key), None, 1).await
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error>;

    /// Commits a validated transaction of `bytes` bytes.
    async fn commit(&self, txn: Txn, bytes: usize) -> Result<Commit, Error>;

    /// Compacts to a revision that the store has reached.
    async fn compact(&self, revision: Revision) -> Result<(), Error>;

    /// Streams all transactions after `after`, without gaps. Each chunk advances the revision. The stream waits for new
    /// commits without a timeout, and must be dropped after an error.
    fn changes(self: Arc<Self>, after: Revision) -> BoxStream<'static, Result<Chunk, Error>>;

    /// Returns `Some` if [`Self::changes`] omits the keys that are not registered there. Only one such stream may then
    /// exist at a time.
    fn demand(&self) -> Option<&Arc<Demand>> {
        None
    }

    /// Reads the next chunk after `after`, which the store has passed. It may omit other ranges and other shards.
    async fn history(self: Arc<Self>, after: Revision, _range: &KeyRange, _shards: ShardMask) -> Result<Chunk, Error> {
        self.changes(after).next().await.unwrap_or(Err(Error::Closed))
    }

    /// Deletes all keys and history, and moves the store to `revision`, which must exceed the current one. All
    /// connections, including this one, must then be opened again.
    async fn reset(&self, revision: Revision) -> Result<(), Error>;
}

pub(crate) fn not_initialized() -> Error {
    Error::Failed("there is no store at this URL; check its prefix, database and schema".to_owned())
}

pub(crate) fn unknown_format(found: impl std::fmt::Display) -> Error {
    Error::Failed(format!(
        "the store has format {found}, but this program reads format {FORMAT}: run the newer release that wrote it. \
         Nothing was changed"
    ))
}
