//! Bounds of the embedded driver.

use super::write::Keep;
use crate::WatchOptions;
use std::time::Duration;

/// Bounds of an [`Embedded`](super::Embedded) store.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// Bytes of file pages cached in memory. The kernel caches the file too, so a small cache costs little.
    pub cache_bytes: usize,
    /// Bytes of file pages that may stay cached when nothing is written for [`quiet`](Self::quiet);
    /// if there may be more, all are dropped. The operating system still has them.
    pub quiet_cache_bytes: usize,
    /// Bytes of entries that stay in memory because they were read by their keys; forgotten when nothing is written for
    /// [`quiet`](Self::quiet).
    pub familiar_bytes: usize,
    /// Bytes of one key and its value.
    pub max_entry_bytes: usize,
    /// Transactions that may wait for the writer; further callers wait in turn.
    pub queue_transactions: usize,
    /// Bytes of transactions that may wait for the writer, and of changes that may wait for the data file. A larger
    /// transaction is invalid.
    pub queue_bytes: usize,
    /// Transactions made durable by one synchronisation of the file.
    pub group_transactions: usize,
    /// A writer whose last step took less than this stays on its thread of the runtime, which answers nobody else
    /// meanwhile; if steps take longer, another thread takes over what else it has to do.
    pub quick_step: Duration,
    /// How long writes are gathered before the data file gets them. Nobody waits for it: who reads the past has it done
    /// at once, and to do it costs as much as several writes.
    pub draft_time: Duration,
    /// The same, in bytes.
    pub draft_bytes: usize,
    /// How long after the last write the data file is synchronised although the journal has room. Until then, reads of
    /// what is not cached take longer.
    pub settle: Duration,
    /// Bytes of the journal, whose halves are written in turn while the data file is synchronised. Transactions that one half
    /// cannot hold go to the data file; and what the journal has is applied again after a crash.
    pub journal_bytes: u64,
    /// Transactions of history kept; older ones are compacted away.
    pub history_revisions: u64,
    /// Bytes of history kept; older history is compacted away.
    pub history_bytes: u64,
    /// Changes of history removed in one step while the writer has nothing else to do.
    pub trim_step: usize,
    /// Changes of history read at once for a watch that starts in the past.
    pub replay_step: usize,
    /// How long there must be no write before memory that only serves recent writes is given back, and
    /// the file is considered for shrinking.
    pub quiet: Duration,
    /// A file that takes less than this is never shrunk.
    pub shrink_min_bytes: u64,
    /// The file is shrunk when it takes more than this many times its content.
    pub shrink_ratio: u64,
    /// How long a read waits while the file is opened again after an I/O error.
    pub reopen_wait: Duration,
    /// Bounds of watching.
    pub watch: WatchOptions,
}

impl Options {
    /// How much history is to stay.
    pub(super) fn keep(&self) -> Keep {
        Keep { revisions: self.history_revisions, bytes: self.history_bytes }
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
