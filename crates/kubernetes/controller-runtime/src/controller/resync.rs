//! Enqueues an account's keys again after the work queue has dropped some of them, by walking the informers' caches.

use super::KeyMapper;
use crate::informer::{Object, Objects};
use crate::key::account_or_operator;
use crate::{Key, ObjectKey, Queue};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// Moves a cursor to the next cached object that can concern an account, and returns that object's keys. Returns `None`
/// at the end of the cache.
pub(super) type Source<K> = Box<dyn Fn(&str, &mut Option<ObjectKey>) -> Option<Vec<K>> + Send + Sync>;

pub(super) fn source<K: 'static>(objects: Arc<Objects>, map: KeyMapper<K>) -> Source<K> {
    Box::new(move |account, cursor| {
        let (key, object) = next_object(&objects, account, cursor)?;
        Some(map(&key, None, Some(&object)))
    })
}

fn next_object(objects: &Objects, account: &str, cursor: &mut Option<ObjectKey>) -> Option<(ObjectKey, Object)> {
    loop {
        let (key, object) = objects.after(cursor.as_ref(), 1).pop()?;
        let owner = account_or_operator(&key.cluster);
        // An object of the operator, such as a Workspace, can map to the keys of any account.
        if owner == account || owner.is_empty() || account.is_empty() {
            *cursor = Some(key.clone());
            return Some((key, object));
        }
        *cursor = Some(ObjectKey::new(key.cluster, char::MAX.to_string(), ""));
    }
}

/// The resyncs in progress, by account.
pub(super) struct Resyncs<K>(BTreeMap<Arc<str>, Resync<K>>);

struct Resync<K> {
    /// The index of the source that is being walked.
    source: usize,
    cursor: Option<ObjectKey>,
    /// The keys of the object at the cursor for which the queue had no room yet.
    keys: VecDeque<K>,
    /// Whether the queue has dropped another key since this pass began.
    needs_another_pass: bool,
}

impl<K: Key> Resyncs<K> {
    pub(super) fn new() -> Self {
        Self(BTreeMap::new())
    }

    pub(super) fn is_in_progress(&self, account: &str) -> bool {
        self.0.contains_key(account)
    }

    /// Starts a resync for each account that has lost keys, and continues all resyncs as far as the queue has room.
    pub(super) fn advance(&mut self, queue: &Queue<K>, sources: &[Source<K>]) {
        for account in queue.take_overflowed_accounts() {
            self.0.entry(account).and_modify(|resync| resync.needs_another_pass = true).or_insert_with(Resync::new);
        }
        self.0.retain(|account, resync| !resync.advance(account, queue, sources));
    }
}

impl<K: Key> Resync<K> {
    fn new() -> Self {
        Self { source: 0, cursor: None, keys: VecDeque::new(), needs_another_pass: false }
    }

    /// Returns whether the resync is complete.
    fn advance(&mut self, account: &str, queue: &Queue<K>, sources: &[Source<K>]) -> bool {
        loop {
            while let Some(key) = self.keys.front() {
                // The resync visits a wildcard's objects anyway. Expanding it would drop keys and start another resync.
                let is_needed = !key.is_wildcard() && account_or_operator(key.cluster()) == account;
                if is_needed && !queue.add_if_room(key.clone()) {
                    return false;
                }
                self.keys.pop_front();
            }
            match sources.get(self.source).map(|source| source(account, &mut self.cursor)) {
                Some(Some(keys)) => self.keys = keys.into(),
                Some(None) => (self.source, self.cursor) = (self.source + 1, None),
                None if self.needs_another_pass => *self = Self::new(),
                None => return true,
            }
        }
    }
}
