//! A revisioned key-value store behind one trait, and its drivers.
//!
//! The control plane stores all of its state here. [`Store`] defines the contract, and every driver passes the
//! [`conformance`] suite. The default driver, [`embedded`], uses local files and needs no server.

mod closable;
pub mod conformance;
pub mod driver;
pub mod embedded;
pub mod keys;
pub mod memory;
mod model;
pub mod shards;
mod validate;
mod watch;

pub use closable::Closable;
pub use embedded::Embedded;
pub use memory::Memory;
pub use model::*;
pub use watch::WatchOptions;

use async_trait::async_trait;
use shards::ShardMask;

/// A revisioned, ordered key-value store with atomic transactions and gap-free watches.
///
/// **Revisions** are store-wide. Each transaction that changes data increments the revision, and all of its changes
/// carry the new one. A transaction that changes nothing leaves the revision unchanged.
///
/// **Durability**: [`Store::commit`] returns only when the transaction is on stable storage. A
/// dropped future leaves the outcome unknown to the caller, never half applied.
///
/// **Consistency**: a read without a revision sees every transaction acknowledged before it.
#[async_trait]
pub trait Store: Send + Sync + 'static {
    /// Reads one key, now or as it was at a revision.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::Future`] when `at` cannot be served.
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error>;

    /// Reads keys of a range in ascending order, from one snapshot.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::Future`] when `options.at` cannot be served.
    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error>;

    /// Counts the keys in a range. Drivers should override this if they can count without reading values.
    ///
    /// # Errors
    /// [`Error::Compacted`] or [`Error::Future`] when `at` cannot be served.
    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        let all = self.range(range, RangeOptions { at, limit: None }).await?;
        Ok(all.entries.len())
    }

    /// Applies all operations at one revision if every condition holds, else changes nothing.
    ///
    /// # Errors
    /// [`Error::OutOfSpace`] if the disk is full: nothing was applied, and reads continue to work. A failed condition
    /// is not an error; see [`Commit::Conflict`]. After [`Error::Unavailable`], the outcome is unknown.
    async fn commit(&self, txn: Txn) -> Result<Commit, Error>;

    /// Streams changes to a range with revision greater than `after`, in revision order, without
    /// gap or duplicate.
    ///
    /// If a slow consumer overflows its buffer, the stream ends with [`Error::WatchLagged`] and the consumer must list
    /// again.
    ///
    /// One [`WatchItem::Progress`] follows as soon as the watch has caught up, and further ones
    /// arrive from time to time while nothing in the range changes.
    ///
    /// # Errors
    /// [`Error::Compacted`] if `after` has been compacted, or [`Error::Future`] if it exceeds the current revision.
    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error>;

    /// Like [`Store::watch`], but streams only the changes to shared keys and to the keys of the given [`shards`]. A
    /// driver may then avoid fetching the others, so a wrapper should forward this method.
    async fn watch_shards(&self, range: &KeyRange, after: Revision, shards: ShardMask) -> Result<WatchStream, Error> {
        Ok(shards.filter(self.watch(range, after).await?))
    }

    /// The number of changes that this process has fetched for its watches. `None` if the store has no server.
    fn received_changes(&self) -> Option<u64> {
        None
    }

    /// Discards history older than `revision`. Current values are always retained. Does nothing if `revision` is
    /// already compacted.
    ///
    /// # Errors
    /// [`Error::Future`] when `revision` is beyond the current one.
    async fn compact(&self, revision: Revision) -> Result<(), Error>;

    /// The newest acknowledged revision. If several processes share the store, their commits appear here after a short
    /// delay, and at the latest when a read has returned them.
    fn revision(&self) -> Revision;

    /// The oldest revision that can still be read or watched from.
    fn compacted(&self) -> Revision;
}
