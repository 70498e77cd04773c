//! Operations on all keys of a work queue, which find, remove and reset a cluster's timers.

use super::{MAX_DELAY, Outcome, Queue, State};
use crate::Key;
use crate::key::account_or_operator;
use runtime::Shrink;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::Instant;

impl<K: Key> Queue<K> {
    /// Calls `visit` with each key and its timer. A key has a timer only if it was delayed after a success, and not if
    /// it is ready, being processed or backing off. Skips suspended keys. Returns the accounts that have lost keys.
    pub(crate) fn inspect(&self, visit: &mut dyn FnMut(&K, Option<Instant>)) -> BTreeSet<Arc<str>> {
        let inner = self.lock();
        for (key, entry) in &inner.entries {
            match entry.state {
                State::Delayed(..) if entry.is_suspended => {}
                State::Delayed(ready_at, _) if entry.failures == 0 => visit(key, Some(ready_at)),
                _ => visit(key, None),
            }
        }
        inner.overflowed.clone()
    }

    /// Marks a key as processed, and keeps it until it is added again or its cluster's backoffs are reset.
    pub(crate) fn suspend(&self, key: K) {
        self.done(key.clone(), Outcome::After(MAX_DELAY));
        if let Some(entry) = self.lock().entries.get_mut(&key) {
            entry.is_suspended = matches!(entry.state, State::Delayed(..));
        }
    }

    /// Forgets the failures of a cluster's keys, and makes them ready. A key that is being processed runs again.
    pub(crate) fn reset_backoffs(&self, cluster: &str) {
        let mut keys = Vec::new();
        for (key, entry) in self.lock().entries.iter_mut().filter(|(key, _)| **key.cluster() == *cluster) {
            entry.failures = 0;
            keys.push(key.clone());
        }
        keys.into_iter().for_each(|key| _ = self.add(key));
    }

    /// Removes and returns the delayed keys that `predicate` accepts.
    pub(crate) fn take_delayed(&self, predicate: &dyn Fn(&K) -> bool) -> Vec<K> {
        let mut guard = self.lock();
        let (inner, mut taken) = (&mut *guard, Vec::new());
        inner.delayed.retain(|_, key| {
            let is_taken = predicate(key);
            if is_taken {
                inner.entries.remove(key);
                inner.shares.release(account_or_operator(key.cluster()));
                taken.push(key.clone());
            }
            !is_taken
        });
        inner.entries.shrink_if_sparse();
        taken
    }
}
