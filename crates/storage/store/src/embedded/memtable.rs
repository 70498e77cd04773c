//! The memtable: writes that are durable in the journal but not yet flushed to the data file.
//!
//! The journal is the embedded store's write-ahead log, and the data file is its redb database, whose "live table"
//! holds the current value of each key. A point read checks the read cache, the memtable and the live table, in that
//! order. A cache miss returns an epoch (an invalidation counter), with which the cache later rejects a result that a
//! concurrent write has made stale.

use super::file::OpenFile;
use super::read::{ReadError, Snapshot};
use super::read_cache::{Lookup, ReadCache};
use crate::watch::Event;
use crate::{Change, Entry, Error, KeyRange, Revision};
use bytes::Bytes;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::collections::btree_map::Entry as MapEntry;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Deref};
use std::sync::Arc;
use tokio::sync::watch;

/// The latest entry of each key, in key order. `None` is a tombstone.
pub(super) type Writes = VecDeque<(Bytes, Option<Entry>)>;

/// Unflushed writes. They are at least as new as any snapshot of the data file, so they take precedence on reads.
pub(super) struct Memtable {
    /// Checked before the memtable and the data file.
    pub(super) read_cache: ReadCache,
    state: RwLock<State>,
    /// The newest revision flushed to the data file.
    flushed: watch::Sender<Revision>,
}

#[derive(Default)]
pub(super) struct State {
    revision: Revision,
    /// The latest entry or tombstone of each key, with the revision that wrote it.
    entries: BTreeMap<Bytes, (Revision, Option<Entry>)>,
    /// Unflushed transactions, oldest first.
    events: Vec<Arc<Event>>,
    /// Total size of `events`.
    bytes: usize,
}

impl Memtable {
    pub(super) fn new(read_cache_bytes: usize) -> Self {
        Self {
            read_cache: ReadCache::new(read_cache_bytes),
            state: RwLock::default(),
            flushed: watch::Sender::default(),
        }
    }

    /// Adds journaled transactions. Returns the memtable's size in bytes before and after.
    pub(super) fn add(&self, events: &[Arc<Event>]) -> (usize, usize) {
        let mut state = self.write();
        let bytes_before = state.bytes;
        self.read_cache.invalidate(events.iter().flat_map(|event| event.changes.iter().map(Change::key)));
        for event in events {
            state.revision = event.revision;
            state.bytes += event.bytes;
            state.events.push(event.clone());
            for change in &event.changes {
                state.entries.insert(change.key().clone(), (event.revision, change.entry().cloned()));
            }
        }
        (bytes_before, state.bytes)
    }

    /// Returns the unflushed transactions, oldest first.
    pub(super) fn unflushed(&self) -> Vec<Arc<Event>> {
        self.read().events.clone()
    }

    pub(super) fn unflushed_bytes(&self) -> usize {
        self.read().bytes
    }

    /// Evicts `events`, which have been committed to the data file.
    pub(super) fn evict_flushed(&self, events: &[Arc<Event>]) {
        let Some(newest) = events.last().map(|event| event.revision) else { return };
        let mut state = self.write();
        let mut evicted = Vec::new();
        for change in events.iter().flat_map(|event| &event.changes) {
            if let MapEntry::Occupied(occupied) = state.entries.entry(change.key().clone())
                && occupied.get().0 <= newest
            {
                evicted.push(occupied.remove_entry());
            }
        }
        let flushed = state.events.partition_point(|event| event.revision <= newest);
        let flushed: Vec<_> = state.events.drain(..flushed).collect();
        state.bytes -= flushed.iter().map(|event| event.bytes).sum::<usize>();
        let live_table = self.read_cache.invalidate_live();
        drop(state);
        self.flushed.send_replace(newest);
        // Deallocate outside the lock.
        drop((evicted, flushed, live_table));
    }

    /// Runs `swap_file`, which replaces the open data file, and clears the memtable, blocking new reads meanwhile. The
    /// new file must already contain every write in the memtable.
    pub(super) fn clear_after<T>(&self, swap_file: impl FnOnce() -> T) -> T {
        let mut state = self.write();
        let result = swap_file();
        let revision = state.revision;
        self.read_cache.clear();
        let evicted = std::mem::take(&mut *state);
        state.revision = revision;
        drop(state);
        self.flushed.send_replace(revision);
        drop(evicted);
        result
    }

    /// Looks up a key in the read cache and the memtable.
    pub(super) fn get(&self, key: &[u8]) -> Lookup {
        match self.read_cache.get(key) {
            Lookup::Miss(epoch) => {
                let found = self.read().entries.get(key).map(|(_, entry)| entry.clone());
                found.map_or(Lookup::Miss(epoch), Lookup::Hit)
            }
            found => found,
        }
    }

    /// Looks up a key in the read cache, the memtable and then the data file. `file` returns the current data file.
    pub(super) fn find<File: Deref<Target = OpenFile>>(
        &self,
        file: impl FnOnce() -> Result<File, Error>,
        key: &[u8],
    ) -> Result<Option<Entry>, ReadError> {
        let epoch = match self.get(key) {
            Lookup::Hit(entry) => return Ok(entry),
            Lookup::Miss(epoch) => epoch,
        };
        // Get the live table after checking the memtable, so that the table includes any entry evicted before that
        // check.
        let live_table = match self.read_cache.live() {
            Ok(live_table) => live_table,
            Err(epoch) => {
                // Call `file` after reading the epoch, or a table from a replaced file could be cached.
                let live_table = Arc::new(Snapshot::open(&*file().map_err(ReadError::Store)?)?.live()?);
                self.read_cache.put_live(epoch, live_table.clone());
                live_table
            }
        };
        let entry = live_table.get(key)?;
        self.read_cache.put(epoch, key, entry.as_ref());
        Ok(entry)
    }

    /// Locks the memtable for reading. Hold the guard while taking a data file snapshot, so that the two are
    /// consistent.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read()
    }

    /// Waits until all earlier writes are flushed, calling `request_flush` if any are pending.
    pub(super) async fn wait_for_flush(&self, request_flush: impl FnOnce()) {
        let mut flushed = self.flushed.subscribe();
        let target = {
            let state = self.read();
            if state.events.is_empty() {
                return;
            }
            state.revision
        };
        request_flush();
        // The sender lives as long as `self`.
        let _ = flushed.wait_for(|flushed| *flushed >= target).await;
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write()
    }
}

impl State {
    /// Takes a snapshot of the data file and overlays the unflushed writes to `range`.
    pub(super) fn snapshot(&self, file: &OpenFile, range: &KeyRange) -> Result<Snapshot, ReadError> {
        let mut snapshot = Snapshot::open(file)?;
        if !self.entries.is_empty() {
            snapshot.set_overlay(self.revision, self.range(range));
        }
        Ok(snapshot)
    }

    fn range(&self, range: &KeyRange) -> Writes {
        if range.is_empty() {
            return Writes::new();
        }
        let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let found = self.entries.range::<Bytes, _>((Bound::Included(&range.start), end));
        found.map(|(key, (_, entry))| (key.clone(), entry.clone())).collect()
    }
}
