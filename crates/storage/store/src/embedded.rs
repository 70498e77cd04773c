//! The default driver: a redb data file and a write-ahead log (the *journal*) in one directory.
//!
//! # Writes
//!
//! 1. A transaction is evaluated against the current state under a single write lock (`write_lock`). If the lock is
//!    uncontended, this happens on the caller's thread. Otherwise the transaction enters a bounded queue, which the
//!    `writer` thread drains in batches.
//! 2. Each batch is appended to the `journal` as one record with one fsync (group commit). From then on it survives a
//!    crash: `recovery` replays the journal on open.
//! 3. The changes are added to the `memtable`, published to watchers and acknowledged.
//! 4. In the background, the `checkpointer` thread *flushes* the memtable to the data file. A *checkpoint* is a flush
//!    followed by an fsync; it allows journal space to be reused. Writers wait for the data file only when the journal
//!    cannot accept their batch.
//!
//! # Reads
//!
//! A read merges a redb snapshot with the memtable and does not wait for writers. Reads at an explicit revision, counts
//! and new watches use the data file alone, so they first wait for a flush.
//!
//! A point read takes a few microseconds, less than a thread handoff, so it runs inline; hot keys are served from the
//! `read_cache`. A range read runs inline for the first `INLINE_ENTRIES` entries and continues on a blocking thread.
//!
//! # Disk space
//!
//! Each flush can trim more history than it adds, and redb reuses the freed pages. If the file is still much larger
//! than its content when the store is idle, it is replaced with a compact copy (`shrink`).
//!
//! # Memory
//!
//! An idle store frees its page cache by reopening the file while it has no readers. It also drops the recent
//! transactions buffered for new watches, which can read them from the data file instead.
//!
//! # I/O errors
//!
//! After an I/O error, such as a full disk, redb fails every operation. The store then reopens the file, which takes
//! about a millisecond. Reads continue, and the state on disk determines whether the affected transactions committed.
//! On a full disk the store first discards history, then rejects writes that still do not fit. Deletions record no
//! history in that state, so they need almost no space.

mod batch;
mod checkpointer;
mod committer;
mod evaluate;
mod expiry;
mod file;
mod header;
mod journal;
mod memtable;
mod offline;
mod options;
mod read;
mod read_cache;
mod recovery;
mod schema;
mod shared;
mod shrink;
mod staging;
#[cfg(test)]
mod tests;
mod write;
mod write_lock;
mod write_txn;
mod writer;

pub use offline::{Offline, read_label};
pub use options::Options;

use crate::validate::{Limits, validate};
use crate::watch::{Hub, Watch};
use crate::{Commit, Entry, Error, KeyRange, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};
use async_trait::async_trait;
use batch::Request;
use file::Directory;
use shared::Shared;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::{Semaphore, mpsc, oneshot};
use write_lock::WriteLock;
use writer::Writer;

/// Maximum number of entries that a range read scans before moving to a blocking thread. Scanning them takes well under
/// a millisecond.
const INLINE_ENTRIES: usize = 256;

/// A durable store in a directory. Dropping it commits the queued transactions and unlocks the directory.
pub struct Embedded {
    shared: Arc<Shared>,
    queue: Option<mpsc::Sender<Request>>,
    /// Limits the total size of queued transactions, at one permit per byte.
    queue_bytes: Arc<Semaphore>,
    write_lock: Arc<WriteLock>,
    writer: Option<JoinHandle<()>>,
    limits: Limits,
}

impl Embedded {
    /// Opens the store in `directory`, creating both if they do not exist. Blocks for a few
    /// milliseconds, whatever the size of the store.
    ///
    /// # Errors
    /// [`Error::Locked`] if the store is already open, in this process or another.
    pub fn open(directory: impl AsRef<Path>, options: Options) -> Result<Self, Error> {
        Offline::lock(directory, options)?.open()
    }

    fn open_locked(directory: Directory, options: Options) -> Result<Self, Error> {
        directory.remove_temp()?;
        let mut journal = directory.open_journal(&options)?;
        let file = recovery::open(&directory, &options, &mut journal)?;
        let state = recovery::prepare(&file)?;
        let hub = Arc::new(Hub::new(options.watch, Revision(state.revision)));
        let shared = Arc::new(Shared::new(options, hub, file, state));
        let (queue, requests) = mpsc::channel(options.queue_transactions.max(1));
        let write_lock = Arc::new(WriteLock::new(journal));
        let writer = Writer::new(shared.clone(), directory, write_lock.clone(), requests);
        let writer = std::thread::Builder::new()
            .name("store-writer".into())
            .spawn(move || writer.run())
            .map_err(|cause| Error::Failed(format!("cannot start the store's writer thread: {cause}")))?;
        let txn_bytes = options.queue_bytes.min(Semaphore::MAX_PERMITS).min(u32::MAX as usize);
        Ok(Self {
            shared,
            queue: Some(queue),
            queue_bytes: Arc::new(Semaphore::new(txn_bytes)),
            write_lock,
            writer: Some(writer),
            limits: Limits { entry_bytes: options.max_entry_bytes, txn_bytes },
        })
    }

    /// Returns the disk space allocated to the data file, in bytes.
    pub fn disk_bytes(&self) -> Result<u64, Error> {
        self.shared.file()?.disk_bytes()
    }

    /// Returns the size of the live data and of the retained history.
    pub async fn content_bytes(&self) -> Result<ContentBytes, Error> {
        self.shared.wait_for_flush().await;
        let state = self.shared.read(|snapshot| Ok(snapshot.state)).await?;
        Ok(ContentBytes { live: state.live_bytes, history: state.history_bytes })
    }

    async fn submit<T>(&self, request: impl FnOnce(oneshot::Sender<Result<T, Error>>) -> Request) -> Result<T, Error> {
        let (reply, response) = oneshot::channel();
        let queue = self.queue.as_ref().ok_or(Error::Closed)?;
        if let Err(request) = self.write_lock.try_commit_inline(&self.shared, request(reply)) {
            queue.send(request).await.map_err(|_| Error::Closed)?;
        }
        response.await.map_err(|_| Error::Closed)?
    }
}

/// The logical size of a store. See [`Embedded::content_bytes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ContentBytes {
    /// Bytes of live keys and values.
    pub live: u64,
    /// Bytes of retained history.
    pub history: u64,
}

impl Drop for Embedded {
    fn drop(&mut self) {
        drop(self.queue.take());
        if let Some(writer) = self.writer.take()
            && writer.join().is_err()
        {
            tracing::error!("the store's writer thread panicked");
        }
    }
}

#[async_trait]
impl Store for Embedded {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        self.shared.get(key, at).await
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        self.shared.range(range, options).await
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        self.shared.count(range, at).await
    }

    async fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        let bytes = validate(&txn, self.limits)?;
        // `validate` keeps a transaction below the semaphore's size, which fits in a u32.
        let permits = u32::try_from(bytes).unwrap_or(u32::MAX);
        let permit = self.queue_bytes.clone().acquire_many_owned(permits).await.map_err(|_| Error::Closed)?;
        self.submit(|reply| Request::Commit { txn, reply, permit }).await
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        self.shared.wait_for_flush().await;
        self.shared.read(|snapshot| snapshot.check_revision(Some(after))).await?;
        Ok(Box::pin(Watch::new(self.shared.hub.clone(), self.shared.clone(), range.clone(), after)))
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.submit(|reply| Request::Compact { revision, reply }).await
    }

    fn revision(&self) -> Revision {
        self.shared.hub.revision()
    }

    fn compacted(&self) -> Revision {
        self.shared.compacted()
    }
}
