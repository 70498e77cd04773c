//! The checkpointer thread: flushes the memtable to the data file and fsyncs it, concurrently with new writes.
//!
//! The embedded store first appends each write to the journal, a write-ahead log with two alternating segments, and
//! keeps it in memory in the memtable. The data file is the redb database. Each flush also trims history, which means
//! that it removes old values that exceed the retention limits.
//!
//! A redb commit costs as much as several journal appends, so one flush covers many writes. Writers do not wait for it:
//! their changes are durable in the journal and readable from the memtable. A checkpoint (a flush with fsync) runs when
//! the journal switches segments, so that the previous segment can be reused, and when writes have stopped.

use super::Options;
use super::file::OpenFile;
use super::memtable::Memtable;
use super::schema::State;
use super::shared::Shared;
use super::write::Retention;
use super::write_txn::WriteTxn;
use parking_lot::{Condvar, Mutex, MutexGuard};
use redb::Durability;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Pause between batches of history trimming, so that other threads can acquire the data file lock.
const COMPACTION_PAUSE: Duration = Duration::from_millis(1);

/// The data file's write lock, the checkpointer's schedule and the last checkpointed revision.
#[derive(Default)]
pub(super) struct CheckpointControl {
    file_writer: Mutex<DataFileWriter>,
    schedule: Mutex<Schedule>,
    wakeup: Condvar,
    /// The newest revision known to be fsynced to the data file.
    checkpointed_revision: AtomicU64,
    /// The revision that must be checkpointed before the journal can reuse its previous segment.
    requested_revision: AtomicU64,
}

/// Exclusive write access to the data file.
pub(super) struct DataFileWriter {
    /// Whether history beyond the retention limits may remain after the last trim.
    pub(super) trim_pending: bool,
    /// Whether the data file has commits that are not yet fsynced.
    pub(super) needs_fsync: bool,
    /// Time of the last commit that may have left dirty pages in memory. See [`OpenFile::write_dirty_pages`].
    pub(super) dirty_since: Option<Instant>,
}

impl Default for DataFileWriter {
    fn default() -> Self {
        Self { trim_pending: true, needs_fsync: false, dirty_since: None }
    }
}

#[derive(Default)]
struct Schedule {
    wake_at: Option<Instant>,
    /// The error of a failed flush. The writer thread handles it by reopening the data file.
    flush_error: Option<redb::Error>,
    closed: bool,
}

impl CheckpointControl {
    /// Locks the data file for writing. Do not wait for other threads while holding the guard.
    pub(super) fn lock_data_file(&self) -> MutexGuard<'_, DataFileWriter> {
        self.file_writer.lock()
    }

    /// Schedules the checkpointer to run no later than `delay` from now.
    pub(super) fn wake_after(&self, delay: Duration) {
        let Some(wake_at) = Instant::now().checked_add(delay) else { return };
        let mut schedule = self.schedule();
        if schedule.wake_at.is_none_or(|scheduled| wake_at < scheduled) {
            schedule.wake_at = Some(wake_at);
            self.wakeup.notify_one();
        }
    }

    /// Requests an immediate checkpoint that covers at least `revision`.
    pub(super) fn request_checkpoint(&self, revision: u64) {
        self.requested_revision.store(revision, Ordering::Release);
        self.wake_after(Duration::ZERO);
    }

    /// Returns the newest revision known to be fsynced to the data file.
    pub(super) fn checkpointed_revision(&self) -> u64 {
        self.checkpointed_revision.load(Ordering::Acquire)
    }

    /// Records that the data file has been fsynced at `state`.
    pub(super) fn record_checkpoint(&self, state: &State) {
        self.checkpointed_revision.store(state.revision, Ordering::Release);
    }

    /// Returns and clears the error of a failed flush.
    pub(super) fn take_failure(&self) -> Option<redb::Error> {
        self.schedule().flush_error.take()
    }

    /// Signals the checkpointer thread to stop.
    pub(super) fn close(&self) {
        self.schedule().closed = true;
        self.wakeup.notify_one();
    }

    fn schedule(&self) -> MutexGuard<'_, Schedule> {
        self.schedule.lock()
    }

    /// Blocks until the next scheduled run. Returns `false` if the thread should stop.
    fn wait(&self) -> bool {
        let mut schedule = self.schedule();
        loop {
            let remaining = schedule.wake_at.map(|wake_at| wake_at.saturating_duration_since(Instant::now()));
            match remaining {
                _ if schedule.closed => return false,
                Some(Duration::ZERO) => {
                    schedule.wake_at = None;
                    return true;
                }
                Some(remaining) => {
                    self.wakeup.wait_for(&mut schedule, remaining);
                }
                None => self.wakeup.wait(&mut schedule),
            }
        }
    }
}

impl DataFileWriter {
    /// Applies the memtable to the data file and trims some excess history.
    pub(super) fn flush(
        &mut self,
        file: &OpenFile,
        memtable: &Memtable,
        options: &Options,
        durability: Durability,
    ) -> Result<State, redb::Error> {
        let events = memtable.unflushed();
        let mut write_txn = WriteTxn::begin(file)?;
        write_txn.with_tables(|tables| events.iter().try_for_each(|event| tables.record(event)))?;
        let change_count = events.iter().map(|event| event.changes.len()).sum();
        let mut state = self.trim(&mut write_txn, options.retention(), change_count, options.trim_step)?;
        let fsync = matches!(durability, Durability::Immediate);
        if !write_txn.is_empty() || (fsync && self.needs_fsync) {
            state = write_txn.commit(durability)?;
            (self.needs_fsync, self.dirty_since) = (!fsync, Some(Instant::now()));
        }
        // Readers already see the commit, so these entries can be evicted safely.
        memtable.evict_flushed(&events);
        Ok(state)
    }

    /// Returns whether no work is pending and the last commit is at least [`Options::settle`] old.
    fn is_idle(&self, shared: &Shared) -> bool {
        let checkpoint_delay = shared.options.settle;
        let delay_elapsed = self.dirty_since.is_none_or(|commit| commit.elapsed() >= checkpoint_delay);
        delay_elapsed && !self.trim_pending && shared.memtable.unflushed_bytes() == 0
    }

    /// Writes out dirty pages, if the last commit may have left any.
    fn write_dirty_pages(&mut self, file: &OpenFile) -> Result<(), redb::Error> {
        if self.dirty_since.take().is_some() { file.write_dirty_pages() } else { Ok(()) }
    }

    /// Removes history records that exceed `retention`, and sets `trim_pending` if more may remain. One call removes at
    /// most `min_records` or twice `change_count` (the number of changes just written), whichever is larger.
    pub(super) fn trim(
        &mut self,
        write_txn: &mut WriteTxn,
        retention: Retention,
        change_count: usize,
        min_records: usize,
    ) -> Result<State, redb::Error> {
        // Removing more records than were added lets history shrink to its limits under continuous writes.
        let max_records = min_records.max(2 * change_count).max(1);
        self.trim_pending = write_txn.with_tables(|tables| tables.trim(retention, max_records))? == max_records;
        Ok(write_txn.state)
    }
}

/// Runs the checkpointer until [`CheckpointControl::close`] is called.
pub(super) fn run(shared: &Shared) {
    let checkpoints = &shared.checkpoints;
    let Options { draft_time: flush_interval, settle: checkpoint_delay, .. } = shared.options;
    while checkpoints.wait() {
        let mut file_writer = checkpoints.lock_data_file();
        // If the file is unavailable or a flush has failed, the writer thread must reopen it first.
        let Ok(file) = shared.file() else { continue };
        if checkpoints.schedule().flush_error.is_some() {
            continue;
        }
        let requested = checkpoints.checkpointed_revision() < checkpoints.requested_revision.load(Ordering::Acquire);
        let idle = !requested && file_writer.is_idle(shared);
        let result = if idle && !file_writer.needs_fsync {
            file_writer.write_dirty_pages(&file)
        } else {
            let durability = if requested || idle { Durability::Immediate } else { Durability::None };
            file_writer.flush(&file, &shared.memtable, &shared.options, durability).map(|state| {
                if requested || idle {
                    checkpoints.record_checkpoint(&state);
                }
                shared.advance_compacted(state.compacted);
            })
        };
        match result {
            Ok(()) if file_writer.trim_pending => checkpoints.wake_after(COMPACTION_PAUSE),
            // Writes that arrived during the flush saw a non-empty memtable and did not schedule another flush.
            Ok(()) if shared.memtable.unflushed_bytes() > 0 => checkpoints.wake_after(flush_interval),
            Ok(()) if file_writer.dirty_since.is_some() => checkpoints.wake_after(checkpoint_delay),
            Ok(()) => {}
            Err(cause) => {
                checkpoints.schedule().flush_error = Some(cause);
                shared.writer_wakeup.notify_one();
            }
        }
    }
}
