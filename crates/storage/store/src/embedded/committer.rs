//! Commits a batch to the journal (write-ahead log) or, if the journal cannot accept it, directly to the data file.
//!
//! A journaled write is also added to the in-memory memtable, and a background thread later flushes it to the data
//! file, which is a redb database. A checkpoint is a flush with an fsync, after which journal space can be reused. A
//! direct commit also trims history: it removes old values that exceed the retention limits.

use super::Options;
use super::batch::{CommitBatch, CommitMode, Request};
use super::checkpointer::DataFileWriter;
use super::file::{Allocation, OpenFile};
use super::journal::Journal;
use super::schema::State;
use super::shared::Shared;
use super::staging::StagedWrites;
use super::write::Retention;
use super::write_txn::WriteTxn;
use redb::Durability;
use std::time::Instant;

/// Number of history records trimmed per commit when the disk is full.
const EMERGENCY_TRIM_RECORDS: usize = 16;
/// Number of bytes that may be journaled between two checks of free disk space.
const SPACE_CHECK_INTERVAL_BYTES: usize = 64 << 10;

/// Owns the journal. Only the thread that holds the store's write lock uses it.
pub(super) struct Committer {
    pub(super) journal: Journal,
    /// Bytes that may still be journaled before the next check of free disk space.
    space_budget: usize,
}

impl Committer {
    pub(super) fn new(journal: Journal) -> Self {
        Self { journal, space_budget: 0 }
    }

    /// Returns whether the requests fit in the journal, with enough disk space left to flush them later.
    pub(super) fn can_journal(
        &mut self,
        file: &OpenFile,
        shared: &Shared,
        requests: &[Request],
    ) -> Result<bool, redb::Error> {
        let Some(bytes) = requests.iter().map(Request::journal_bytes).sum::<Option<usize>>() else { return Ok(false) };
        let unflushed_bytes = shared.memtable.unflushed_bytes();
        if unflushed_bytes > shared.options.queue_bytes {
            return Ok(false);
        }
        if self.space_budget < bytes || unflushed_bytes == 0 {
            self.space_budget = SPACE_CHECK_INTERVAL_BYTES.max(bytes);
            // Acknowledged writes must fit in the data file later, even if the whole journal has to be replayed.
            if !file.has_space(self.journal.len() + self.space_budget as u64, self.journal.unallocated_bytes()) {
                self.space_budget = 0;
                return Ok(false);
            }
        }
        if !self.journal.has_space(bytes, shared.checkpoints.checkpointed_revision()).map_err(redb::Error::Io)? {
            return Ok(false);
        }
        self.space_budget -= bytes;
        Ok(true)
    }

    /// Makes the requests durable and returns whether more history remains to be trimmed. After an error their outcome
    /// is unknown, and the caller must reopen the data file.
    pub(super) fn write(
        &mut self,
        file: &OpenFile,
        shared: &Shared,
        requests: &[Request],
        mode: CommitMode,
        batch: &mut CommitBatch,
    ) -> Result<bool, redb::Error> {
        file.set_allocation(if mode == CommitMode::DiskFullDeletion {
            Allocation::AllowSparse
        } else {
            Allocation::Preallocate
        });
        if mode == CommitMode::Normal && self.can_journal(file, shared, requests)? {
            return self.write_to_journal(file, shared, requests, batch).map(|()| false);
        }
        let mut file_writer = shared.checkpoints.lock_data_file();
        // A checkpoint may have freed a journal segment while we waited for the lock.
        if mode == CommitMode::Normal && self.can_journal(file, shared, requests)? {
            drop(file_writer);
            return self.write_to_journal(file, shared, requests, batch).map(|()| false);
        }
        if shared.memtable.unflushed_bytes() > 0 {
            // Flush first, so that readers never merge older memtable entries with the result of this batch.
            shared.advance_compacted(
                file_writer.flush(file, &shared.memtable, &shared.options, Durability::None)?.compacted,
            );
        }
        let state = self.write_through(&mut file_writer, file, shared, requests, mode, batch)?;
        shared.advance_compacted(state.compacted);
        if file_writer.trim_pending {
            let flush_interval = shared.options.draft_time;
            shared.checkpoints.wake_after(flush_interval);
        }
        Ok(file_writer.trim_pending)
    }

    /// Commits the requests to the journal and the memtable. The caller must have checked `can_journal`.
    pub(super) fn write_to_journal(
        &mut self,
        file: &OpenFile,
        shared: &Shared,
        requests: &[Request],
        batch: &mut CommitBatch,
    ) -> Result<(), redb::Error> {
        // `hub` publishes commits to watchers, so it has the newest committed revision.
        let base_revision = shared.hub.revision();
        let mut staging = StagedWrites::new(file, &shared.memtable, base_revision);
        for request in requests {
            batch.apply(request, |txn| staging.apply(txn))?;
        }
        let Some(newest) = batch.last_revision else { return Ok(()) };
        // `append` returns `true` if the journal switched to its other segment. The full one needs a checkpoint.
        if self.journal.append(base_revision.0, &batch.transactions).map_err(redb::Error::Io)? {
            shared.checkpoints.request_checkpoint(base_revision.0);
        }
        let Options { draft_time: flush_interval, draft_bytes: flush_bytes, history_revisions, .. } = shared.options;
        let (bytes_before, bytes_after) = shared.memtable.add(&batch.events);
        shared.advance_compacted(newest.saturating_sub(history_revisions));
        // Flush immediately if the memtable has just reached its size threshold. Otherwise, the first write to an empty
        // memtable starts the flush timer.
        if bytes_after >= flush_bytes && bytes_before < flush_bytes {
            shared.checkpoints.wake_after(Default::default());
        } else if bytes_before == 0 {
            shared.checkpoints.wake_after(flush_interval);
        }
        Ok(())
    }

    /// Commits the requests directly to the data file. The fsync also checkpoints all earlier journaled writes.
    fn write_through(
        &mut self,
        file_writer: &mut DataFileWriter,
        file: &OpenFile,
        shared: &Shared,
        requests: &[Request],
        mode: CommitMode,
        batch: &mut CommitBatch,
    ) -> Result<State, redb::Error> {
        let disk_full = matches!(mode, CommitMode::DiskFull | CommitMode::DiskFullDeletion);
        let mut write_txn = WriteTxn::begin(file)?;
        write_txn.with_tables(|tables| {
            if disk_full {
                tables.disable_history();
            }
            requests.iter().try_for_each(|request| match request {
                Request::Compact { revision, .. } => {
                    batch.compact(*revision, &mut tables.state);
                    Ok(())
                }
                request => batch.apply(request, |txn| tables.apply(txn)),
            })
        })?;
        let change_count = batch.events.iter().map(|event| event.changes.len()).sum();
        let options = &shared.options;
        let (retention, min_records) = match disk_full {
            true => (Retention { revisions: 0, bytes: 0 }, EMERGENCY_TRIM_RECORDS),
            false => (options.retention(), options.trim_step),
        };
        let mut state = file_writer.trim(&mut write_txn, retention, change_count, min_records)?;
        if !write_txn.is_empty()
            || (mode == CommitMode::Checkpoint && (file_writer.needs_fsync || self.journal.has_records()))
        {
            let _suspended = shared.memtable.read_cache.suspend();
            state = write_txn.commit(Durability::Immediate)?;
            (file_writer.needs_fsync, file_writer.dirty_since) = (false, Some(Instant::now()));
            let checkpoint_delay = options.settle;
            shared.checkpoints.wake_after(checkpoint_delay);
            shared.checkpoints.record_checkpoint(&state);
            self.journal.rewind();
            if disk_full {
                self.journal.truncate().map_err(redb::Error::Io)?;
            }
        }
        Ok(state)
    }
}
