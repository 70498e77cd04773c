//! The writer thread: group commit of queued requests, recovery from I/O errors, and maintenance when idle.
//!
//! A commit normally goes to the journal (the write-ahead log), and the checkpointer thread later flushes it to the
//! data file (a redb database). An uncontended caller commits "inline", on its own thread, but leaves any failure for
//! this thread to resolve. After an I/O error, this thread reopens the data file and replays the journal to learn
//! whether the commit took effect. On a full disk it discards history, the old values kept for past revisions.

use super::batch::{CommitBatch, CommitMode, Request};
use super::checkpointer::{self, DataFileWriter};
use super::expiry::{HistoryExpiry, Step};
use super::file::{Directory, store_error};
use super::recovery;
use super::schema::State;
use super::shared::Shared;
use super::shrink::Shrinker;
use super::write_lock::{FailedCommit, WriteLock, WriterState};
use crate::watch::ChangeLog;
use crate::{Error, Revision};
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

pub(super) struct Writer {
    shared: Arc<Shared>,
    directory: Directory,
    write_lock: Arc<WriteLock>,
    requests: mpsc::Receiver<Request>,
    shrinker: Shrinker,
    history_expiry: HistoryExpiry,
}

impl Writer {
    pub(super) fn new(
        shared: Arc<Shared>,
        directory: Directory,
        write_lock: Arc<WriteLock>,
        requests: mpsc::Receiver<Request>,
    ) -> Self {
        Self {
            shared,
            directory,
            write_lock,
            requests,
            shrinker: Shrinker::default(),
            history_expiry: HistoryExpiry::default(),
        }
    }

    /// Runs until all senders are dropped and the queue is empty.
    pub(super) fn run(mut self) {
        let shared = self.shared.clone();
        let checkpointer =
            std::thread::Builder::new().name("store-checkpoint".into()).spawn(move || checkpointer::run(&shared));
        match (&tokio::runtime::Builder::new_current_thread().enable_time().build(), &checkpointer) {
            (Ok(runtime), Ok(_)) => {
                // Catch panics, so that the directory stays locked until all writes have stopped.
                if std::panic::catch_unwind(AssertUnwindSafe(|| runtime.block_on(self.serve()))).is_err() {
                    tracing::error!("the store's writer thread panicked; the store closes");
                }
            }
            (Err(cause), _) | (_, Err(cause)) => {
                tracing::error!(%cause, "cannot start the store's checkpointer thread or writer runtime");
            }
        }
        {
            // Prevent further inline commits, even if this thread panicked during a commit.
            let mut writer_state = self.write_lock.writer_state.blocking_lock();
            (writer_state.poisoned, writer_state.failed_commit) = (true, None);
        }
        self.shared.checkpoints.close();
        if checkpointer.is_ok_and(|checkpointer| checkpointer.join().is_err()) {
            tracing::error!("the store's checkpointer thread panicked");
        }
        self.shared.close();
    }

    /// Handles requests, failures reported by other threads and the idle timeout, until the queue is closed.
    async fn serve(&mut self) {
        let mut batch = Vec::new();
        let max_batch_len = self.shared.options.group_transactions.max(1);
        let write_lock = self.write_lock.clone();
        let idle_timeout = self.shared.options.quiet;
        let mut wait_timeout = idle_timeout;
        loop {
            let wakeup = async {
                tokio::select! {
                    biased;
                    count = self.requests.recv_many(&mut batch, max_batch_len) => Some(count),
                    () = self.shared.writer_wakeup.notified() => None,
                }
            };
            let wakeup = timeout(wait_timeout, wakeup).await;
            let writer_state = &mut *write_lock.writer_state.lock().await;
            if writer_state.poisoned {
                tracing::error!("a commit panicked; closing the store, which will recover when it is next opened");
                return;
            }
            if let Some(failed_commit) = writer_state.failed_commit.take() {
                self.resolve_failed_commit(writer_state, failed_commit).await;
            }
            if let Some(cause) = self.shared.checkpoints.take_failure()
                && let Err(cause) = self.recover(writer_state, cause, CommitBatch::default()).await
            {
                tracing::warn!(%cause, "reopened the data file after a failed flush");
            }
            wait_timeout = idle_timeout;
            match wakeup {
                // The queue is closed and empty.
                Ok(Some(0)) => {
                    self.checkpoint(writer_state).await;
                    return;
                }
                Ok(Some(_)) => {
                    writer_state.wrote_since_idle_check = true;
                    self.commit_and_reply(writer_state, std::mem::take(&mut batch)).await;
                }
                Ok(None) => {}
                // Not idle yet: a write has happened since the last check.
                Err(_) if std::mem::take(&mut writer_state.wrote_since_idle_check) => {}
                Err(_) => {
                    // An idle store has no timer running, unless its history is large.
                    wait_timeout = Duration::MAX;
                    if self.checkpoint(writer_state).await {
                        // Excess history counts as content until it is trimmed, so check again later.
                        let trim_pending = self.shared.checkpoints.lock_data_file().trim_pending;
                        if trim_pending {
                            wait_timeout = idle_timeout;
                            continue;
                        }
                        match self.next_expiry_step().await {
                            Step::None => {}
                            Step::Wait(remaining) => wait_timeout = remaining,
                            Step::Compact(revision) => {
                                // The writer ignores the reply, and schedules another compaction if this one fails.
                                let request = Request::Compact { revision, reply: oneshot::channel().0 };
                                self.commit_and_reply(writer_state, vec![request]).await;
                                wait_timeout = idle_timeout;
                                continue;
                            }
                        }
                        self.shrink();
                        self.release_memory(writer_state);
                    }
                    // Keep retrying a failed reopen. Clients that read before writing would never trigger it.
                    if self.shared.file().is_err() {
                        wait_timeout = idle_timeout;
                    }
                }
            }
        }
    }

    /// Flushes and fsyncs the data file, so that the journal is no longer needed. Returns whether that succeeded.
    async fn checkpoint(&mut self, writer_state: &mut WriterState) -> bool {
        match self.commit(writer_state, &[], CommitMode::Checkpoint).await {
            Ok(_) => true,
            Err(cause) => {
                tracing::warn!(%cause, "checkpoint failed; the writes remain in the journal");
                false
            }
        }
    }

    async fn next_expiry_step(&mut self) -> Step {
        let Ok(state) = self.shared.read(|snapshot| Ok(snapshot.state)).await else { return Step::None };
        self.history_expiry.next_step(state, &self.shared.options, Instant::now())
    }

    fn shrink(&mut self) {
        let _guard = self.shared.checkpoints.lock_data_file();
        let requests = &self.requests;
        let interrupted = || !requests.is_empty() || requests.is_closed();
        match self.shrinker.run(&self.shared, &self.directory, interrupted) {
            Ok(()) => {}
            Err(cause) => {
                tracing::warn!(%cause, "cannot shrink the store's file; trying again when its content has changed")
            }
        }
    }

    /// Frees the watch buffer, the read cache and the page cache of an idle store.
    fn release_memory(&mut self, writer_state: &mut WriterState) {
        self.shared.hub.free_ring();
        let mut file_writer = self.shared.checkpoints.lock_data_file();
        self.shared.memtable.read_cache.clear();
        let options = &self.shared.options;
        let cache_bytes = self.shared.file().map_or(0, |file| file.io_bytes());
        let max_idle_cache_bytes = options.quiet_cache_bytes as u64;
        if cache_bytes <= max_idle_cache_bytes {
            return;
        }
        match self.shared.reopen_unused(|| self.directory.open_data(options)) {
            Ok(true) => {
                file_writer.dirty_since = None;
                tracing::debug!("emptied the store's cache");
            }
            // A read is in progress. Retry after the next idle period.
            Ok(false) => {
                writer_state.wrote_since_idle_check = true;
                self.shared.writer_wakeup.notify_one();
            }
            Err(cause) => tracing::error!(%cause, "cannot reopen the data file; retrying at the next write"),
        }
    }

    /// Commits a batch and replies to its requests.
    async fn commit_and_reply(&mut self, writer_state: &mut WriterState, requests: Vec<Request>) {
        writer_state.last_batch_len = requests.len();
        let result = self.commit(writer_state, &requests, CommitMode::Normal).await;
        self.reply(writer_state, requests, result).await;
    }

    /// Determines the outcome of a failed inline commit and replies.
    async fn resolve_failed_commit(&mut self, writer_state: &mut WriterState, failed_commit: FailedCommit) {
        let FailedCommit { requests, batch, cause } = failed_commit;
        let retryable = is_previous_io_error(&cause);
        match self.recover(writer_state, cause, batch).await {
            Err(_) if retryable => self.commit_and_reply(writer_state, requests).await,
            result => self.reply(writer_state, requests, result).await,
        }
    }

    async fn reply(
        &mut self,
        writer_state: &mut WriterState,
        requests: Vec<Request>,
        result: Result<CommitBatch, Error>,
    ) {
        match result {
            Ok(batch) => batch.complete(&self.shared, requests),
            Err(error) => self.retry_or_reject(writer_state, requests, error).await,
        }
    }

    /// Handles a batch that was not applied. If the disk is full, discards history and retries each request separately.
    async fn retry_or_reject(&mut self, writer_state: &mut WriterState, requests: Vec<Request>, error: Error) {
        if error != Error::OutOfSpace {
            return requests.into_iter().for_each(|request| request.reject(error.clone()));
        }
        self.discard_history(writer_state).await;
        for request in requests {
            let single_request = std::slice::from_ref(&request);
            let mut result = self.commit(writer_state, single_request, CommitMode::DiskFull).await;
            if matches!(result, Err(Error::OutOfSpace)) && request.is_deletion() {
                result = self.commit(writer_state, single_request, CommitMode::DiskFullDeletion).await;
            }
            match result {
                Ok(batch) => batch.complete(&self.shared, [request]),
                Err(error) => request.reject(error),
            }
        }
    }

    /// Applies the requests and trims history in one durable commit, without publishing or replying. An error means
    /// that nothing was applied, unless an I/O error left the outcome unknown.
    async fn commit(
        &mut self,
        writer_state: &mut WriterState,
        requests: &[Request],
        mode: CommitMode,
    ) -> Result<CommitBatch, Error> {
        let mut retried = false;
        loop {
            let file = match self.shared.file() {
                Ok(file) => file,
                // An earlier attempt to open the file failed; this one may succeed.
                Err(_) => self.reopen(writer_state).await.and_then(|_| self.shared.file())?,
            };
            // A journaled write is acknowledged before it is flushed, so the data file's blocks must already be
            // allocated. Some disk space is reserved for deletions, and other writes must leave it free.
            let has_space = match mode {
                CommitMode::Normal | CommitMode::Checkpoint => file.ensure_allocated(),
                CommitMode::DiskFull => {
                    let state = self.shared.read(|snapshot| Ok(snapshot.state)).await?;
                    file.ensure_allocated() || file.has_reserve(state.content_bytes())
                }
                CommitMode::DiskFullDeletion => true,
            };
            if !has_space {
                return Err(Error::OutOfSpace);
            }
            let mut batch = CommitBatch::default();
            // The flag stays set if the write panics, which stops all further commits.
            writer_state.poisoned = true;
            let result = writer_state.committer.write(&file, &self.shared, requests, mode, &mut batch);
            writer_state.poisoned = false;
            drop(file);
            let cause = match result {
                Ok(trim_pending) => {
                    writer_state.trim_pending = trim_pending;
                    return Ok(batch);
                }
                Err(cause) => cause,
            };
            let retryable = is_previous_io_error(&cause);
            let outcome = self.recover(writer_state, cause, batch).await;
            if outcome.is_ok() || !retryable || std::mem::replace(&mut retried, true) {
                return outcome;
            }
        }
    }

    /// Removes all history, in commits small enough to fit in the space reserved for deletions.
    async fn discard_history(&mut self, writer_state: &mut WriterState) {
        writer_state.trim_pending = true;
        while writer_state.trim_pending {
            if let Err(cause) = self.commit(writer_state, &[], CommitMode::DiskFullDeletion).await {
                tracing::warn!(%cause, "cannot discard history to free disk space");
                return;
            }
        }
    }

    /// Reopens the data file after an error. The batch succeeded if the recovered file contains its last revision.
    async fn recover(
        &mut self,
        writer_state: &mut WriterState,
        cause: redb::Error,
        mut batch: CommitBatch,
    ) -> Result<CommitBatch, Error> {
        let error = store_error("cannot write the data file", cause);
        tracing::debug!(why = %error, "commit failed; reopening the data file");
        writer_state.trim_pending = false;
        let state = self.reopen(writer_state).await.map_err(|cause| {
            tracing::error!(%cause, "cannot reopen the data file; retrying at the next write");
            error.clone()
        })?;
        if batch.last_revision.is_none_or(|last| state.revision < last) {
            return Err(error);
        }
        // `reopen` has already published these events.
        batch.events.clear();
        Ok(batch)
    }

    /// Reopens the data file, and publishes transactions that were committed but not yet published.
    async fn reopen(&mut self, writer_state: &mut WriterState) -> Result<State, Error> {
        {
            let mut file_writer = self.shared.checkpoints.lock_data_file();
            if let Ok(old) = self.shared.file() {
                old.disable_writes();
            }
            self.shared.replace_file(recovery::open(
                &self.directory,
                &self.shared.options,
                &mut writer_state.committer.journal,
            ));
            // The checkpointer's state and any pending error belong to the old handle.
            *file_writer = DataFileWriter::default();
            self.shared.checkpoints.take_failure();
        }
        let caught_up = self.catch_up().await;
        if let Err(error) = &caught_up {
            if let Ok(unreadable) = self.shared.file() {
                unreadable.disable_writes();
            }
            self.shared.replace_file(Err(error.clone()));
        }
        caught_up
    }

    /// Publishes to watchers the transactions that are in the data file but have not been published yet.
    async fn catch_up(&self) -> Result<State, Error> {
        let state = self.shared.read(|snapshot| Ok(snapshot.state)).await?;
        while self.shared.hub.revision().0 < state.revision {
            // After a reopen every write is in the data file, so this does not wait for a flush.
            match self.shared.read_after(self.shared.hub.revision()).await {
                Ok(chunk) => self.shared.hub.publish(chunk.events, || ()),
                // History was discarded because the disk is full.
                Err(Error::Compacted { .. }) => self.shared.hub.skip_to(Revision(state.revision)),
                Err(error) => return Err(error),
            }
        }
        self.shared.advance_compacted(state.compacted);
        Ok(state)
    }
}

/// Returns whether redb rejected the commit because of an earlier I/O error, in which case a retry may succeed.
fn is_previous_io_error(cause: &redb::Error) -> bool {
    matches!(cause, redb::Error::PreviousIo)
}
