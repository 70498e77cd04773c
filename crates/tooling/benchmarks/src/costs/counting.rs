//! A store wrapper that counts reads.

use async_trait::async_trait;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use store::{Commit, Embedded, Entry, Error, KeyRange, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};

/// The read activity of the store during one measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReadCounts {
    /// The number of `get` and `range` calls.
    pub(crate) calls: u64,
    /// The number of entries that these calls returned.
    pub(crate) entries: u64,
}

impl fmt::Display for ReadCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} store reads returning {} entries", self.calls, self.entries)
    }
}

pub(super) struct CountingStore {
    store: Embedded,
    calls: AtomicU64,
    entries: AtomicU64,
}

impl CountingStore {
    pub(super) fn new(store: Embedded) -> Self {
        Self { store, calls: AtomicU64::new(0), entries: AtomicU64::new(0) }
    }

    /// Returns the counters and resets them.
    pub(super) fn take_counts(&self) -> ReadCounts {
        ReadCounts { calls: self.calls.swap(0, Ordering::Relaxed), entries: self.entries.swap(0, Ordering::Relaxed) }
    }

    fn record_read(&self, entries: usize) {
        self.calls.fetch_add(1, Ordering::Relaxed);
        self.entries.fetch_add(entries as u64, Ordering::Relaxed);
    }
}

#[async_trait]
impl Store for CountingStore {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        let entry = self.store.get(key, at).await?;
        self.record_read(usize::from(entry.is_some()));
        Ok(entry)
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        let result = self.store.range(range, options).await?;
        self.record_read(result.entries.len());
        Ok(result)
    }

    async fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        self.store.commit(txn).await
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        self.store.watch(range, after).await
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        self.store.compact(revision).await
    }

    fn revision(&self) -> Revision {
        self.store.revision()
    }

    fn compacted(&self) -> Revision {
        self.store.compacted()
    }
}
