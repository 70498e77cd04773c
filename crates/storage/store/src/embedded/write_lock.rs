//! The store's single write lock, and the fast path that commits on the caller's thread when it is uncontended.
//!
//! Such an "inline" commit appends only to the journal (the write-ahead log), never to the redb data file. All other
//! requests are queued for the writer thread, which commits them in batches and also recovers from I/O errors.

use super::batch::{CommitBatch, Request};
use super::committer::Committer;
use super::journal::Journal;
use super::shared::Shared;
use std::time::{Duration, Instant};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::Mutex;
use tokio::task::block_in_place;

/// Serializes commits. Held by the writer thread or by a caller on the fast path.
pub(super) struct WriteLock {
    pub(super) writer_state: Mutex<WriterState>,
}

/// The state guarded by the write lock.
pub(super) struct WriterState {
    pub(super) committer: Committer,
    /// Whether old values beyond the retention limits remain to be removed after the last commit.
    pub(super) trim_pending: bool,
    /// Whether a write has happened since the writer thread's last idle check.
    pub(super) wrote_since_idle_check: bool,
    /// Number of requests in the writer thread's last batch.
    pub(super) last_batch_len: usize,
    /// Duration of the last inline commit.
    last_inline_duration: Duration,
    /// A failed inline commit. No write proceeds until the writer thread has resolved it.
    pub(super) failed_commit: Option<FailedCommit>,
    /// Set during a commit. If it is set when the lock is acquired, a commit panicked or the store has closed.
    pub(super) poisoned: bool,
}

/// A failed commit whose outcome is unknown until the data file is reopened.
pub(super) struct FailedCommit {
    pub(super) requests: Vec<Request>,
    pub(super) batch: CommitBatch,
    pub(super) cause: redb::Error,
}

impl WriteLock {
    pub(super) fn new(journal: Journal) -> Self {
        let writer_state = WriterState {
            committer: Committer::new(journal),
            trim_pending: false,
            wrote_since_idle_check: true,
            last_batch_len: 0,
            last_inline_duration: Duration::ZERO,
            failed_commit: None,
            poisoned: false,
        };
        Self { writer_state: Mutex::new(writer_state) }
    }

    /// Commits a request on the caller's thread, which saves a round trip to the writer thread. Returns the request if
    /// it has to be queued instead.
    pub(super) fn try_commit_inline(&self, shared: &Shared, request: Request) -> Result<(), Request> {
        if !matches!(Handle::try_current().map(|handle| handle.runtime_flavor()), Ok(RuntimeFlavor::MultiThread)) {
            return Err(request);
        }
        let Ok(mut writer_state) = self.writer_state.try_lock() else { return Err(request) };
        let writer_state = &mut *writer_state;
        // The last batch had concurrent writers, so more are likely and group commit will be faster.
        if writer_state.last_batch_len > 1 || writer_state.failed_commit.is_some() || writer_state.poisoned {
            return Err(request);
        }
        let Some(file) = shared.file().ok().filter(|file| file.ensure_allocated()) else { return Err(request) };
        // A direct commit to the data file would block this thread for too long.
        if !writer_state.committer.can_journal(&file, shared, std::slice::from_ref(&request)).unwrap_or(false) {
            return Err(request);
        }
        let (requests, mut batch) = (vec![request], CommitBatch::default());
        writer_state.poisoned = true;
        let committer = &mut writer_state.committer;
        let mut commit = || committer.write_to_journal(&file, shared, &requests, &mut batch);
        let max_blocking_time = shared.options.quick_step;
        let start = Instant::now();
        // On a fast disk, the fsync takes less time than moving this worker's tasks to another thread.
        let result =
            if writer_state.last_inline_duration < max_blocking_time { commit() } else { block_in_place(commit) };
        writer_state.last_inline_duration = start.elapsed();
        writer_state.poisoned = false;
        drop(file);
        // After the first write, wake the writer thread so that it starts its idle timer.
        let mut wake_writer = !std::mem::replace(&mut writer_state.wrote_since_idle_check, true);
        match result {
            Ok(()) => batch.complete(shared, requests),
            Err(cause) => {
                writer_state.failed_commit = Some(FailedCommit { requests, batch, cause });
                wake_writer = true;
            }
        }
        if wake_writer {
            shared.writer_wakeup.notify_one();
        }
        Ok(())
    }
}
