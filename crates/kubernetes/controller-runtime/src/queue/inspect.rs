//! Operations on all keys of a work queue, which hibernation uses to find and remove a cluster's timers.

use super::{Queue, State};
use crate::Key;
use crate::key::account_or_operator;
use runtime::Shrink;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::time::Instant;

impl<K: Key> Queue<K> {
    /// Calls `visit` with each key and its timer. A key has a timer only if it was delayed after a success, and not if
    /// it is ready, being processed or backing off. Returns the accounts that have lost keys.
    pub(crate) fn inspect(&self, visit: &mut dyn FnMut(&K, Option<Instant>)) -> BTreeSet<Arc<str>> {
        let inner = self.lock();
        for (key, entry) in &inner.entries {
            match entry.state {
                State::Delayed(ready_at, _) if entry.failures == 0 => visit(key, Some(ready_at)),
                _ => visit(key, None),
            }
        }
        inner.overflowed.clone()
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
