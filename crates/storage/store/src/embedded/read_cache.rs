//! A cache for point reads, so that hot keys are not looked up in the data file on every request.
//!
//! A cached entry is never stale. Writers invalidate their keys before acknowledging, which increments a counter called
//! the epoch. A reader fills the cache only if the epoch has not changed since its read began. The same rule covers a
//! cached handle to the live table (the redb table of current values), which saves opening a read transaction on each
//! miss.

use super::read::LiveTable;
use crate::Entry;
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;

/// Estimated memory per entry in addition to its key and value.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// A size-bounded cache with two generations. When the new generation is full, it replaces the old one. A hit in the
/// old generation promotes the entry.
pub(super) struct ReadCache {
    generation_bytes: usize,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Incremented on every invalidation.
    epoch: CacheEpoch,
    /// Set during a direct commit to the data file, when any read result may already be stale.
    suspended: bool,
    new_generation: HashMap<Bytes, Option<Entry>>,
    old_generation: HashMap<Bytes, Option<Entry>>,
    /// Size of `new_generation`.
    size_bytes: usize,
    /// The live table as of the latest commit to the data file.
    live: Option<Arc<LiveTable>>,
}

/// The invalidation count at the start of a read. Used to reject stale cache fills.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct CacheEpoch(u64);

/// The result of a cache lookup.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Lookup {
    /// The cached entry, or `None` if the key is known to be absent.
    Hit(Option<Entry>),
    /// The key is not cached. Pass the epoch to [`ReadCache::put`].
    Miss(CacheEpoch),
}

/// Keeps the cache empty until dropped.
pub(super) struct SuspendGuard<'a>(&'a ReadCache);

impl ReadCache {
    /// Creates a cache that holds about `max_bytes`.
    pub(super) fn new(max_bytes: usize) -> Self {
        Self { generation_bytes: max_bytes / 2, state: Mutex::default() }
    }

    pub(super) fn get(&self, key: &[u8]) -> Lookup {
        let state = &mut *self.state();
        if let Some(entry) = state.new_generation.get(key) {
            return Lookup::Hit(entry.clone());
        }
        if let Some((key, entry)) = state.old_generation.remove_entry(key) {
            state.put(key, entry.clone(), self.generation_bytes);
            return Lookup::Hit(entry);
        }
        Lookup::Miss(state.epoch)
    }

    /// Caches the result of a read that began at `epoch`, unless an invalidation has happened since.
    pub(super) fn put(&self, epoch: CacheEpoch, key: &[u8], entry: Option<&Entry>) {
        let state = &mut *self.state();
        if epoch == state.epoch && !state.suspended {
            state.put(Bytes::copy_from_slice(key), entry.cloned(), self.generation_bytes);
        }
    }

    /// Returns the cached live table or, on a miss, the epoch to pass to `put_live`.
    pub(super) fn live(&self) -> Result<Arc<LiveTable>, CacheEpoch> {
        let state = self.state();
        state.live.clone().ok_or(state.epoch)
    }

    /// Caches a live table opened at `epoch`, unless an invalidation has happened since.
    pub(super) fn put_live(&self, epoch: CacheEpoch, live: Arc<LiveTable>) {
        let state = &mut *self.state();
        if epoch == state.epoch && !state.suspended {
            state.live = Some(live);
        }
    }

    /// Invalidates the live table after a flush. Returns it so that the caller can drop it outside its locks.
    pub(super) fn invalidate_live(&self) -> Option<Arc<LiveTable>> {
        let state = &mut *self.state();
        state.epoch.0 += 1;
        state.live.take()
    }

    /// Removes `keys` from the cache.
    pub(super) fn invalidate<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) {
        let state = &mut *self.state();
        state.epoch.0 += 1;
        for key in keys {
            state.new_generation.remove(key);
            state.old_generation.remove(key);
        }
    }

    /// Empties the cache and frees its memory.
    pub(super) fn clear(&self) {
        let mut state = self.state();
        let old = std::mem::take(&mut *state);
        (state.epoch, state.suspended) = (CacheEpoch(old.epoch.0 + 1), old.suspended);
        drop(state);
    }

    /// Empties the cache and disables it until the guard is dropped.
    pub(super) fn suspend(&self) -> SuspendGuard<'_> {
        self.state().suspended = true;
        self.clear();
        SuspendGuard(self)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }
}

impl State {
    fn put(&mut self, key: Bytes, entry: Option<Entry>, generation_bytes: usize) {
        let size_bytes = ENTRY_OVERHEAD_BYTES + key.len() + entry.as_ref().map_or(0, |entry| entry.value.len());
        // Large entries are rarely read and would evict many small ones.
        if size_bytes > generation_bytes / 8 {
            return;
        }
        if self.size_bytes + size_bytes > generation_bytes {
            self.old_generation = std::mem::take(&mut self.new_generation);
            self.size_bytes = 0;
        }
        self.size_bytes += size_bytes;
        self.new_generation.insert(key, entry);
    }
}

impl Drop for SuspendGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state();
        state.epoch.0 += 1;
        state.suspended = false;
    }
}

#[cfg(test)]
mod tests {
    //! Tests of invalidation and eviction.

    use super::*;
    use crate::Revision;

    fn entry(key: &str, value: &str) -> Entry {
        Entry {
            key: key.to_owned().into(),
            value: value.to_owned().into(),
            created: Revision(1),
            modified: Revision(1),
        }
    }

    fn expect_miss(cache: &ReadCache, key: &str) -> CacheEpoch {
        match cache.get(key.as_bytes()) {
            Lookup::Miss(epoch) => epoch,
            Lookup::Hit(entry) => panic!("{key} is cached: {entry:?}"),
        }
    }

    #[test]
    fn fill_from_before_a_write_is_ignored() {
        let cache = ReadCache::new(1 << 20);
        let stale_epoch = expect_miss(&cache, "a");
        cache.put(stale_epoch, b"a", Some(&entry("a", "1")));
        cache.put(stale_epoch, b"b", None);
        assert_eq!(cache.get(b"a"), Lookup::Hit(Some(entry("a", "1"))));
        assert_eq!(cache.get(b"b"), Lookup::Hit(None));
        cache.invalidate([&Bytes::from("a")]);
        assert_eq!(cache.get(b"b"), Lookup::Hit(None));
        cache.put(stale_epoch, b"a", Some(&entry("a", "1")));
        assert_ne!(expect_miss(&cache, "a"), stale_epoch);
    }

    #[test]
    fn fills_are_ignored_while_suspended() {
        let cache = ReadCache::new(1 << 20);
        cache.put(expect_miss(&cache, "a"), b"a", None);
        let suspended = cache.suspend();
        let suspended_epoch = expect_miss(&cache, "a");
        cache.put(suspended_epoch, b"a", None);
        assert_eq!(expect_miss(&cache, "a"), suspended_epoch);
        drop(suspended);
        cache.put(suspended_epoch, b"a", None);
        cache.put(expect_miss(&cache, "a"), b"a", Some(&entry("a", "2")));
        assert_eq!(cache.get(b"a"), Lookup::Hit(Some(entry("a", "2"))));
        cache.clear();
        expect_miss(&cache, "a");
    }

    #[test]
    fn hot_entries_survive_eviction() {
        let cache = ReadCache::new(64 << 10);
        let large = "x".repeat(10 << 10);
        cache.put(expect_miss(&cache, "large"), b"large", Some(&entry("large", &large)));
        expect_miss(&cache, "large");
        cache.put(expect_miss(&cache, "a"), b"a", None);
        for number in 0..10_000 {
            let key = format!("once-{number}");
            cache.put(expect_miss(&cache, &key), key.as_bytes(), Some(&entry(&key, "value")));
            assert_eq!(cache.get(b"a"), Lookup::Hit(None));
        }
        expect_miss(&cache, "once-0");
        let state = cache.state();
        assert!(
            state.new_generation.len() + state.old_generation.len() < 1000,
            "{} and {}",
            state.new_generation.len(),
            state.old_generation.len()
        );
    }
}
