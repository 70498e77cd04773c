//! Locks, semaphores and reference counts by key. A key uses memory only while it is held or awaited.

use crate::Shrink as _;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::hash::Hash;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Counts the references to each key, which share one value. Clones share the same state.
#[derive(Debug)]
pub struct KeyedRefs<K, V = ()>(Arc<Mutex<Entries<K, V>>>);

#[derive(Debug)]
struct Entries<K, V> {
    /// The number of references to each key, which is never zero, and their value.
    by_key: HashMap<K, (usize, Arc<V>)>,
    total: usize,
}

/// The references that exist before [`KeyedRefs::try_acquire`] adds one.
#[derive(Clone, Copy, Debug)]
pub struct RefCounts {
    /// The references to the requested key.
    pub of_key: usize,
    /// The references to all keys.
    pub total: usize,
}

/// A reference to a key of [`KeyedRefs`]. Dropping the last one removes the key and its value.
#[derive(Debug)]
pub struct KeyedRef<K: Eq + Hash, V = ()> {
    owner: KeyedRefs<K, V>,
    key: K,
    value: Arc<V>,
}

impl<K, V> Default for KeyedRefs<K, V> {
    fn default() -> Self {
        Self(Arc::new(Mutex::new(Entries { by_key: HashMap::new(), total: 0 })))
    }
}

impl<K, V> Clone for KeyedRefs<K, V> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<K: Clone + Eq + Hash, V> KeyedRefs<K, V> {
    /// Adds a reference to `key`.
    pub fn acquire(&self, key: K) -> KeyedRef<K, V>
    where
        V: Default,
    {
        self.insert(&mut self.0.lock(), key, V::default)
    }

    /// Adds a reference to `key` if `is_allowed` accepts the current counts. This implements concurrency limits.
    pub fn try_acquire(&self, key: K, is_allowed: impl FnOnce(RefCounts) -> bool) -> Option<KeyedRef<K, V>>
    where
        V: Default,
    {
        let mut entries = self.0.lock();
        let of_key = entries.by_key.get(&key).map_or(0, |(count, _)| *count);
        is_allowed(RefCounts { of_key, total: entries.total }).then(|| self.insert(&mut entries, key, V::default))
    }

    /// Whether no key is stored.
    pub fn is_empty(&self) -> bool {
        self.0.lock().by_key.is_empty()
    }

    fn insert(&self, entries: &mut Entries<K, V>, key: K, create: impl FnOnce() -> V) -> KeyedRef<K, V> {
        let (count, value) = entries.by_key.entry(key.clone()).or_insert_with(|| (0, Arc::new(create())));
        *count += 1;
        entries.total += 1;
        KeyedRef { owner: self.clone(), key, value: Arc::clone(value) }
    }
}

impl<K: Eq + Hash, V> KeyedRef<K, V> {
    /// Returns the value that the references to this key share.
    pub fn value(&self) -> &V {
        &self.value
    }
}

impl<K: Eq + Hash, V> Drop for KeyedRef<K, V> {
    fn drop(&mut self) {
        let mut entries = self.owner.0.lock();
        entries.total -= 1;
        match entries.by_key.get_mut(&self.key) {
            Some((count, _)) if *count > 1 => *count -= 1,
            _ => {
                entries.by_key.remove(&self.key);
                entries.by_key.shrink_if_sparse();
            }
        }
    }
}

/// One fair, asynchronous semaphore per key. Clones share the same permits.
#[derive(Clone, Debug)]
pub struct KeyedSemaphore<K> {
    permits_per_key: usize,
    semaphores: KeyedRefs<K, Semaphore>,
}

/// Holds a permit of a [`KeyedSemaphore`] or a lock of a [`KeyedMutex`], and releases it on drop.
#[derive(Debug)]
pub struct KeyedGuard<K: Eq + Hash> {
    _permit: OwnedSemaphorePermit,
    _semaphore: KeyedRef<K, Semaphore>,
}

impl<K: Clone + Eq + Hash> KeyedSemaphore<K> {
    /// Creates semaphores with `permits_per_key` permits each.
    pub fn new(permits_per_key: usize) -> Self {
        Self { permits_per_key, semaphores: KeyedRefs::default() }
    }

    /// Waits for a permit of `key`. Cancel safe.
    pub async fn acquire(&self, key: K) -> KeyedGuard<K> {
        let create = || Semaphore::new(self.permits_per_key);
        let semaphore = self.semaphores.insert(&mut self.semaphores.0.lock(), key, create);
        let permit = Arc::clone(&semaphore.value).acquire_owned().await.expect("the semaphore is never closed");
        KeyedGuard { _permit: permit, _semaphore: semaphore }
    }

    /// Whether no permit is held or awaited.
    pub fn is_empty(&self) -> bool {
        self.semaphores.is_empty()
    }
}

/// One fair, asynchronous mutex per key. Clones share the same locks.
#[derive(Clone, Debug)]
pub struct KeyedMutex<K>(KeyedSemaphore<K>);

impl<K: Clone + Eq + Hash> Default for KeyedMutex<K> {
    fn default() -> Self {
        Self(KeyedSemaphore::new(1))
    }
}

impl<K: Clone + Eq + Hash> KeyedMutex<K> {
    /// Locks `key`. Cancel safe.
    pub fn lock(&self, key: K) -> impl Future<Output = KeyedGuard<K>> {
        self.0.acquire(key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::{Context, Poll, Waker};

    fn poll_once<T>(future: impl Future<Output = T>) -> Option<T> {
        match std::pin::pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(output) => Some(output),
            Poll::Pending => None,
        }
    }

    #[test]
    fn keys_are_independent_and_leave_no_entry() {
        let locks = KeyedMutex::default();
        let try_lock = |key: u32| poll_once(locks.lock(key));
        let held: Vec<_> = (0..1000).map(|key| try_lock(key).expect("no two keys share a mutex")).collect();
        assert!(try_lock(7).is_none());
        assert!(try_lock(7).is_none(), "a cancelled waiter does not unlock the key");
        drop(held);
        assert!(locks.0.is_empty());
    }
}
