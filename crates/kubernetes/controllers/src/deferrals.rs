//! Defers a write that a later one is likely to replace, so that a burst of changes causes one request.

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::Instant;

/// The time at which the deferred write of each key is due.
pub(crate) struct Deferrals<K> {
    delay: Duration,
    due_times: Mutex<BTreeMap<K, Instant>>,
}

impl<K: Clone + Ord> Deferrals<K> {
    pub(crate) fn new(delay: Duration) -> Self {
        Self { delay, due_times: Mutex::default() }
    }

    /// Starts or continues a deferral, and returns the time after which the caller must reconcile the key again. Returns
    /// `None`, and ends the deferral, if the write is due.
    pub(crate) fn defer(&self, key: &K) -> Option<Duration> {
        let now = Instant::now();
        let mut due_times = self.due_times.lock();
        let due_at = *due_times.entry(key.clone()).or_insert(now + self.delay);
        if due_at > now {
            return Some(due_at - now);
        }
        due_times.remove(key);
        None
    }

    /// Ends the deferral of a key that has nothing left to defer.
    pub(crate) fn cancel(&self, key: &K) {
        self.due_times.lock().remove(key);
    }
}
