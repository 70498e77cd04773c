//! Configuration of the embedded driver.
//!
//! The driver appends each write to the journal (a write-ahead log) and keeps it in memory in the memtable. A flush
//! applies the memtable to the data file (a redb database), and a checkpoint is a flush followed by an fsync. In the
//! field names, `draft` refers to the memtable, `familiar` to the point-read cache, and `quiet` to an idle store.

use super::write::Retention;
use crate::WatchOptions;
use std::time::Duration;

/// Limits and tuning parameters of an [`Embedded`](super::Embedded) store.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Capacity of redb's page cache. It can be small, because the kernel also caches the file.
    pub cache_bytes: usize,
    /// When the store becomes [idle](Self::quiet), the page cache is dropped if it may be larger than this.
    pub quiet_cache_bytes: usize,
    /// Capacity of the point-read cache, which is cleared when the store becomes [idle](Self::quiet).
    pub familiar_bytes: usize,
    /// Maximum combined size of a key and its value.
    pub max_entry_bytes: usize,
    /// Maximum number of transactions in the write queue. Further callers wait.
    pub queue_transactions: usize,
    /// Maximum size of the write queue, and of the memtable. A larger transaction is rejected.
    pub queue_bytes: usize,
    /// Maximum number of transactions in one group commit.
    pub group_transactions: usize,
    /// Latency threshold for uncontended commits, which run on the caller's thread. If the previous such commit took
    /// less than this, the next one blocks its tokio worker thread; otherwise it uses `block_in_place`.
    pub quick_step: Duration,
    /// Flush interval: how long writes accumulate in the memtable before they are applied to the data file. A read that
    /// needs a flush triggers one immediately.
    pub draft_time: Duration,
    /// Flush threshold: the memtable size that triggers an immediate flush.
    pub draft_bytes: usize,
    /// Delay between the last flush and a checkpoint, even if the journal has space. Uncached reads are slower until
    /// that checkpoint.
    pub settle: Duration,
    /// Size of the journal (write-ahead log), which bounds the replay after a crash. A batch larger than half of this
    /// is committed directly to the data file.
    pub journal_bytes: u64,
    /// Maximum number of revisions retained. Older ones are compacted.
    pub history_revisions: u64,
    /// Maximum size of the retained history. Older revisions are compacted.
    pub history_bytes: u64,
    /// An idle store compacts the revisions that are older than this, if its history exceeds `idle_history_bytes`.
    pub history_age: Duration,
    /// The size of the history that is kept at any age.
    pub idle_history_bytes: u64,
    /// Number of history records removed per batch of background compaction.
    pub trim_step: usize,
    /// Number of history records read per batch for a watch that starts at an old revision.
    pub replay_step: usize,
    /// Idle timeout: after this long without a write, the store frees its caches and may shrink the data file.
    pub quiet: Duration,
    /// A data file smaller than this is never shrunk.
    pub shrink_min_bytes: u64,
    /// The data file is shrunk when the ratio of its size to its content exceeds this.
    pub shrink_ratio: u64,
    /// How long a read waits for the data file to be reopened after an I/O error.
    pub reopen_wait: Duration,
    /// Limits for watches.
    pub watch: WatchOptions,
}

impl Options {
    /// Returns the history retention limits.
    pub(super) fn retention(&self) -> Retention {
        Retention { revisions: self.history_revisions, bytes: self.history_bytes }
    }
}

impl Default for Options {
    fn default() -> Self {
        Self {
            cache_bytes: 8 << 20,
            quiet_cache_bytes: 512 << 10,
            familiar_bytes: 512 << 10,
            max_entry_bytes: 3 << 20,
            queue_transactions: 1024,
            queue_bytes: 64 << 20,
            group_transactions: 512,
            quick_step: Duration::from_millis(1),
            draft_time: Duration::from_millis(100),
            draft_bytes: 256 << 10,
            settle: Duration::from_millis(250),
            journal_bytes: 2 << 20,
            history_revisions: 50_000,
            history_bytes: 64 << 20,
            history_age: Duration::from_mins(5),
            idle_history_bytes: 8 << 20,
            trim_step: 1024,
            replay_step: 256,
            quiet: Duration::from_secs(2),
            shrink_min_bytes: 16 << 20,
            shrink_ratio: 2,
            reopen_wait: Duration::from_secs(5),
            watch: WatchOptions::default(),
        }
    }
}
