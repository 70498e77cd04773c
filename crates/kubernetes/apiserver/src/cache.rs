//! A least-recently-used cache that also evicts idle entries.

pub(crate) mod compiled;

use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::Duration;
use tokio::time::Instant;

/// A thread-safe cache with string keys. Its owner calls [`Self::sweep`] periodically.
pub(crate) struct IdleCache<V> {
    capacity: usize,
    entries: Mutex<HashMap<String, Entry<V>>>,
}

struct Entry<V> {
    value: V,
    last_used: Instant,
}

impl<V> std::fmt::Debug for IdleCache<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("IdleCache").field("capacity", &self.capacity).finish_non_exhaustive()
    }
}

impl<V: Clone> IdleCache<V> {
    /// Creates a cache that holds at most `capacity` entries.
    pub(crate) fn new(capacity: usize) -> Self {
        Self { capacity: capacity.max(1), entries: Mutex::default() }
    }

    pub(crate) fn get(&self, key: &str) -> Option<V> {
        let mut entries = self.entries.lock();
        let entry = entries.get_mut(key)?;
        entry.last_used = Instant::now();
        Some(entry.value.clone())
    }

    pub(crate) fn insert(&self, key: &str, value: V) {
        let mut entries = self.entries.lock();
        if entries.len() >= self.capacity && !entries.contains_key(key) {
            let oldest = entries.iter().min_by_key(|(_, entry)| entry.last_used).map(|(key, _)| key.clone());
            oldest.and_then(|oldest| entries.remove(&oldest));
        }
        entries.insert(key.to_owned(), Entry { value, last_used: Instant::now() });
    }

    pub(crate) fn remove(&self, key: &str) {
        let mut entries = self.entries.lock();
        entries.remove(key);
    }

    /// Evicts the entries that have been unused for `idle_timeout`.
    pub(crate) fn sweep(&self, idle_timeout: Duration) {
        let mut entries = self.entries.lock();
        entries.retain(|_, entry| entry.last_used.elapsed() < idle_timeout);
        // Release the memory of a large map that is mostly empty.
        if entries.capacity() > 64 && entries.len() * 4 < entries.capacity() {
            entries.shrink_to_fit();
        }
    }

    #[cfg(test)]
    fn len(&self) -> usize {
        self.entries.lock().len()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn evicts_least_recently_used_and_idle_entries() {
        let cache = IdleCache::new(2);
        for (key, value) in [("a", 1), ("b", 2)] {
            cache.insert(key, value);
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert_eq!(cache.get("a"), Some(1));
        tokio::time::advance(Duration::from_secs(1)).await;
        cache.insert("c", 3);
        assert_eq!((cache.get("a"), cache.get("b"), cache.len()), (Some(1), None, 2));
        tokio::time::advance(Duration::from_secs(10)).await;
        assert_eq!(cache.get("c"), Some(3));
        cache.sweep(Duration::from_secs(10));
        assert_eq!((cache.get("a"), cache.get("c")), (None, Some(3)));
        cache.remove("c");
        assert_eq!((cache.get("c"), cache.len()), (None, 0));
    }
}
