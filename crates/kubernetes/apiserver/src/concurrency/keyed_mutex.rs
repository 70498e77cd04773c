//! One asynchronous mutex per key. A key uses memory only while it is locked or awaited.

use parking_lot::{Mutex, MutexGuard};
use runtime::Shrink as _;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::OwnedMutexGuard;

/// A set of mutexes that are addressed by key. Clones share the same locks.
#[derive(Clone, Debug, Default)]
pub(crate) struct KeyedMutex(Arc<Mutex<HashMap<Vec<u8>, Entry>>>);

#[derive(Debug, Default)]
struct Entry {
    mutex: Arc<tokio::sync::Mutex<()>>,
    /// The number of tasks that hold the mutex or wait for it.
    ref_count: usize,
}

/// Unlocks the key on drop.
pub(crate) struct KeyedGuard {
    owner: KeyedMutex,
    key: Vec<u8>,
    held: Option<OwnedMutexGuard<()>>,
}

impl KeyedMutex {
    /// Locks `key`. Cancel safe.
    pub(crate) async fn lock(&self, key: &[u8]) -> KeyedGuard {
        let mutex = {
            let mut entries = self.entries();
            let entry = entries.entry(key.to_vec()).or_default();
            entry.ref_count += 1;
            Arc::clone(&entry.mutex)
        };
        // Created before the wait, so that a cancelled waiter is unregistered too.
        let mut guard = KeyedGuard { owner: self.clone(), key: key.to_vec(), held: None };
        guard.held = Some(mutex.lock_owned().await);
        guard
    }

    fn entries(&self) -> MutexGuard<'_, HashMap<Vec<u8>, Entry>> {
        self.0.lock()
    }
}

impl Drop for KeyedGuard {
    fn drop(&mut self) {
        let mut entries = self.owner.entries();
        let Some(entry) = entries.get_mut(&self.key) else { return };
        entry.ref_count -= 1;
        if entry.ref_count == 0 {
            entries.remove(&self.key);
            entries.shrink_if_sparse();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt as _;

    #[test]
    fn keys_are_independent_and_leave_no_entry() {
        let locks = KeyedMutex::default();
        let try_lock = |key: u32| locks.lock(&key.to_be_bytes()).now_or_never();
        let held: Vec<_> = (0..1000).map(|key| try_lock(key).expect("no two keys share a mutex")).collect();
        assert!(try_lock(7).is_none());
        assert!(try_lock(7).is_none(), "a cancelled waiter does not unlock the key");
        drop(held);
        assert!(locks.entries().is_empty());
    }
}
