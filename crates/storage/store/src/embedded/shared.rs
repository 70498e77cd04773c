//! State shared by readers, watches and background threads, and the read path built on it.
//!
//! The embedded store keeps recent writes in memory, in the memtable, until they are flushed to the data file (a redb
//! database). Reads of the current state consult both. Reads at an explicit revision wait for a flush and use only the
//! file. The writer thread reopens the file after an I/O error, and reads that this interrupts are retried.

use super::checkpointer::CheckpointControl;
use super::file::{OpenFile, store_error};
use super::memtable::Memtable;
use super::read::{ReadError, Scan, Snapshot};
use super::read_cache::Lookup;
use super::schema::State;
use super::{INLINE_ENTRIES, Options};
use crate::watch::{ChangeLog, Chunk, Hub};
use crate::{Entry, Error, KeyRange, RangeOptions, RangeResult, Revision};
use async_trait::async_trait;
use parking_lot::RwLock;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

pub(super) struct Shared {
    pub(super) options: Options,
    /// Delivers committed transactions to watchers.
    pub(super) hub: Arc<Hub>,
    pub(super) memtable: Memtable,
    pub(super) checkpoints: CheckpointControl,
    /// Wakes the writer thread to handle a failure or to start its idle timer.
    pub(super) writer_wakeup: Notify,
    slot: RwLock<FileSlot>,
    /// The oldest revision that can still be read.
    compacted: AtomicU64,
    /// Incremented whenever `slot` changes.
    generation: watch::Sender<u64>,
}

enum FileSlot {
    Open(Arc<OpenFile>),
    /// Reopening the file failed with this error.
    Broken(Error),
    Closed,
}

impl Shared {
    pub(super) fn new(options: Options, hub: Arc<Hub>, file: OpenFile, state: State) -> Self {
        let read_cache_bytes = options.familiar_bytes;
        Self {
            options,
            hub,
            memtable: Memtable::new(read_cache_bytes),
            checkpoints: CheckpointControl::default(),
            writer_wakeup: Notify::new(),
            slot: RwLock::new(FileSlot::Open(Arc::new(file))),
            compacted: AtomicU64::new(state.compacted),
            generation: watch::Sender::new(0),
        }
    }

    pub(super) fn compacted(&self) -> Revision {
        Revision(self.compacted.load(Ordering::Acquire))
    }

    /// Advances the oldest readable revision.
    pub(super) fn advance_compacted(&self, revision: u64) {
        self.compacted.fetch_max(revision, Ordering::AcqRel);
    }

    /// Returns the currently open data file.
    pub(super) fn file(&self) -> Result<Arc<OpenFile>, Error> {
        match &*self.slot.read() {
            FileSlot::Open(file) => Ok(file.clone()),
            FileSlot::Broken(error) => Err(error.clone()),
            FileSlot::Closed => Err(Error::Closed),
        }
    }

    /// Installs a reopened data file, or the error from reopening it. The file must contain every durable write.
    pub(super) fn replace_file(&self, file: Result<OpenFile, Error>) {
        let new = match file {
            Ok(file) => FileSlot::Open(Arc::new(file)),
            Err(error) => FileSlot::Broken(error),
        };
        // Drop the old file outside the lock, because closing a database writes to disk.
        drop(self.memtable.clear_after(|| self.swap_slot(new)));
    }

    /// Reopens the file to empty its page cache, unless it has readers. Returns whether it was reopened. New readers
    /// block for a few milliseconds.
    ///
    /// # Errors
    /// When the file could not be opened; the next write tries again.
    pub(super) fn reopen_unused(&self, open: impl FnOnce() -> Result<OpenFile, Error>) -> Result<bool, Error> {
        let mut slot = self.slot.write();
        // Readers clone the `Arc` under this lock, so no new read can start after this check.
        if !matches!(&*slot, FileSlot::Open(file) if Arc::strong_count(file) == 1 && file.has_no_readers()) {
            return Ok(false);
        }
        // Close cleanly before reopening: two redb handles would not see each other's page allocations.
        *slot = FileSlot::Closed;
        let opened = open();
        let result = opened.as_ref().map(|_| true).map_err(Clone::clone);
        *slot = match opened {
            Ok(file) => FileSlot::Open(Arc::new(file)),
            Err(error) => FileSlot::Broken(error),
        };
        drop(slot);
        self.generation.send_modify(|generation| *generation += 1);
        result
    }

    pub(super) fn close(&self) {
        self.hub.close();
        let file = self.file();
        drop(self.memtable.clear_after(|| self.swap_slot(FileSlot::Closed)));
        // An in-flight read may outlive the directory lock, so its handle must not write on drop. If there is no such
        // read, dropping the handle here closes the file cleanly.
        if let Ok(Err(shared)) = file.map(Arc::try_unwrap) {
            shared.disable_writes();
        }
    }

    /// Returns the previous slot. Drop it outside all locks, because closing a database writes to disk.
    fn swap_slot(&self, new: FileSlot) -> FileSlot {
        let old = std::mem::replace(&mut *self.slot.write(), new);
        self.generation.send_modify(|generation| *generation += 1);
        old
    }

    /// Waits until all earlier writes are flushed to the data file.
    pub(super) async fn wait_for_flush(&self) {
        self.memtable.wait_for_flush(|| self.checkpoints.wake_after(Duration::ZERO)).await;
    }

    /// Runs `read` on a snapshot of the data file, without the memtable.
    pub(super) async fn read<T>(
        &self,
        read: impl Fn(&Snapshot) -> Result<T, ReadError> + Send + Sync,
    ) -> Result<T, Error> {
        self.retry_on_reopen(|| {
            let file = self.file()?;
            Ok(Snapshot::open(&file).and_then(|snapshot| read(&snapshot)))
        })
        .await
    }

    /// Runs `read`. If it fails because the data file is being reopened, waits for the new file and retries.
    async fn retry_on_reopen<T>(
        &self,
        read: impl Fn() -> Result<Result<T, ReadError>, Error> + Send + Sync,
    ) -> Result<T, Error> {
        let deadline = Instant::now() + self.options.reopen_wait;
        let mut generation = self.generation.subscribe();
        loop {
            generation.mark_unchanged();
            let cause = match read()? {
                Ok(result) => return Ok(result),
                Err(cause) => cause,
            };
            let retry = is_reopening(&cause) && timeout_at(deadline, generation.changed()).await.is_ok();
            match cause {
                _ if retry => {}
                ReadError::Store(error) => return Err(error),
                ReadError::File(cause) => return Err(store_error("cannot read the data file", cause)),
            }
        }
    }

    pub(super) async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        if at.is_some() {
            self.wait_for_flush().await;
            return self.read(|snapshot| snapshot.get(key, at)).await;
        }
        if let Lookup::Hit(entry) = self.memtable.get(key) {
            return Ok(entry);
        }
        self.retry_on_reopen(|| Ok(self.memtable.find(|| self.file(), key))).await
    }

    pub(super) async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        let limit = options.limit.map_or(usize::MAX, usize::from);
        // Read one extra entry to find out whether there are more.
        let max_entries = limit.saturating_add(1);
        if options.at.is_some() {
            self.wait_for_flush().await;
        }
        let mut attempt = 1;
        loop {
            let open = || {
                // Hold the memtable's lock until the snapshot is taken, so that a concurrent flush cannot leave a write
                // missing from both the memtable and the snapshot.
                let memtable = self.memtable.read();
                let file = self.file()?;
                let snapshot = match options.at {
                    None => memtable.snapshot(&file, range),
                    Some(_) => Snapshot::open(&file),
                };
                drop(memtable);
                Ok(snapshot.and_then(|snapshot| read_inline(&snapshot, range, options, max_entries)))
            };
            let (revision, mut partial) = self.retry_on_reopen(open).await?;
            if let Some(scan) = partial.rest.take() {
                partial.entries = match read_rest(scan, partial.entries, max_entries).await {
                    Ok(entries) => entries,
                    Err(cause) if is_reopening(&cause) && attempt < MAX_RANGE_ATTEMPTS => {
                        attempt += 1;
                        continue;
                    }
                    Err(ReadError::File(cause)) => return Err(store_error("cannot read the data file", cause)),
                    Err(ReadError::Store(error)) => return Err(error),
                };
            }
            let more = partial.entries.len() > limit;
            partial.entries.truncate(limit);
            return Ok(RangeResult { entries: partial.entries, revision, more });
        }
    }
}

impl Shared {
    pub(super) async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        if range.is_empty() {
            return Ok(0);
        }
        self.wait_for_flush().await;
        let mut attempt = 1;
        loop {
            let scan = self.read(|snapshot| snapshot.range(range, at)).await?;
            match tokio::task::spawn_blocking(move || scan.count()).await {
                Ok(Ok(count)) => return Ok(count),
                Ok(Err(cause)) if is_reopening(&cause) && attempt < MAX_RANGE_ATTEMPTS => attempt += 1,
                Ok(Err(ReadError::File(cause))) => return Err(store_error("cannot read the data file", cause)),
                Ok(Err(ReadError::Store(error))) => return Err(error),
                Err(cause) => return Err(Error::Failed(format!("counting a range was interrupted: {cause}"))),
            }
        }
    }
}

/// Returns whether a read failed because the data file is being reopened.
fn is_reopening(cause: &ReadError) -> bool {
    matches!(cause, ReadError::File(redb::Error::PreviousIo | redb::Error::DatabaseClosed))
}

/// Maximum number of attempts at a long range read that is interrupted by a reopen.
const MAX_RANGE_ATTEMPTS: usize = 5;

struct PartialRange {
    entries: Vec<Entry>,
    /// The unfinished scan, if more entries may be needed.
    rest: Option<Scan>,
}

/// Reads up to `INLINE_ENTRIES` entries on the calling thread. `read_rest` continues on a blocking thread.
fn read_inline(
    snapshot: &Snapshot,
    range: &KeyRange,
    options: RangeOptions,
    max_entries: usize,
) -> Result<(Revision, PartialRange), ReadError> {
    snapshot.check_revision(options.at)?;
    let revision = options.at.unwrap_or(Revision(snapshot.state.revision));
    let mut partial = PartialRange { entries: Vec::new(), rest: None };
    if !range.is_empty() {
        let mut scan = snapshot.range(range, options.at)?;
        let reached_limit = scan.read_to(&mut partial.entries, max_entries.min(INLINE_ENTRIES))?;
        if reached_limit && partial.entries.len() < max_entries {
            partial.rest = Some(scan);
        }
    }
    Ok((revision, partial))
}

async fn read_rest(mut scan: Scan, mut entries: Vec<Entry>, max_entries: usize) -> Result<Vec<Entry>, ReadError> {
    let reading = tokio::task::spawn_blocking(move || {
        scan.read_to(&mut entries, max_entries)?;
        Ok(entries)
    });
    match reading.await {
        Ok(result) => result,
        Err(cause) => Err(ReadError::Store(Error::Failed(format!("reading a range was interrupted: {cause}")))),
    }
}

#[async_trait]
impl ChangeLog for Shared {
    async fn read_after(&self, after: Revision) -> Result<Chunk, Error> {
        self.wait_for_flush().await;
        self.read(|snapshot| snapshot.changes_after(after, self.options.replay_step)).await
    }
}
