//! Watches, shared by the drivers that run in this process.
//!
//! A driver publishes each committed transaction to the [`Hub`]. The hub keeps recent transactions in a bounded ring
//! buffer and uses an index to deliver each one only to watchers of the changed keys. A watch whose start revision is
//! older than the ring first reads the driver's [`ChangeLog`], at its consumer's pace, until it catches up. A watch is
//! a plain stream and owns no task.

mod hub;
mod index;
mod stream;
#[cfg(test)]
mod tests;

pub use hub::Hub;
pub use stream::{ChangeLog, Chunk, Watch};

use crate::{Change, Revision};
use std::time::Duration;

/// Limits for watches.
#[derive(Clone, Copy, Debug)]
pub struct WatchOptions {
    /// Maximum number of recent transactions buffered for watches that start at a slightly older revision.
    pub ring_transactions: usize,
    /// Maximum total size of those recent transactions.
    pub ring_bytes: usize,
    /// Maximum number of transactions queued for one consumer. Exceeding it terminates the watch.
    pub buffer_transactions: usize,
    /// Maximum total size of the transactions queued for one consumer. A single larger transaction is still delivered.
    pub buffer_bytes: usize,
    /// Interval between progress notifications on an idle watch.
    pub progress_interval: Duration,
}

impl Default for WatchOptions {
    fn default() -> Self {
        Self {
            ring_transactions: 8192,
            ring_bytes: 16 << 20,
            buffer_transactions: 1024,
            buffer_bytes: 16 << 20,
            progress_interval: Duration::from_secs(5),
        }
    }
}

/// All changes of one committed transaction, in operation order.
#[derive(Debug)]
pub struct Event {
    /// The transaction's revision.
    pub revision: Revision,
    /// The changes. An event without any only advances the revision.
    pub changes: Vec<Change>,
    pub(crate) bytes: usize,
}

impl Event {
    /// Creates the event of a transaction.
    pub fn new(revision: Revision, changes: Vec<Change>) -> Self {
        let bytes = changes.iter().map(change_bytes).sum();
        Self { revision, changes, bytes }
    }
}

fn change_bytes(change: &Change) -> usize {
    let value_bytes = match change {
        Change::Put { entry, .. } => entry.value.len(),
        Change::Delete { .. } => 0,
    };
    size_of::<Change>() + change.key().len() + value_bytes + change.previous().map_or(0, |entry| entry.value.len())
}
