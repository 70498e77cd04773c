//! A deduplicating work queue with per-key backoff, shared by the clusters of all tenants.
//!
//! One worker processes a key at a time. A key that is added during processing is requeued afterwards. Accounts take
//! turns, and concurrency per account and per cluster is limited, because a tenant can block workers. When the queue or
//! an account's share of it is full, it drops new keys and reports an [overflow](Queue::take_overflowed_accounts), after which the
//! producer must add all keys again.

mod inspect;
mod ready;
mod shares;

use crate::Key;
use crate::key::account_or_operator;
use parking_lot::{Mutex, MutexGuard};
use ready::ReadyQueue;
use runtime::{BackoffOptions, Shrink};
use shares::Shares;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// Caps delays so that `Instant` cannot overflow. Reconciling a key early is harmless.
const MAX_DELAY: Duration = Duration::from_secs(30 * 24 * 3600);

/// Limits of a queue.
#[derive(Clone, Copy, Debug)]
pub struct QueueOptions {
    /// Maximum number of keys that are queued or being processed. An account may hold a quarter as many keys as
    /// are free, which is at most a fifth of this number.
    pub max_keys: usize,
    /// Maximum number of keys of one cluster that are processed concurrently. An account may have eight times
    /// as many.
    pub per_cluster: usize,
    /// Backoff for failed keys.
    pub backoff: BackoffOptions,
}

impl Default for QueueOptions {
    fn default() -> Self {
        Self {
            max_keys: 100_000,
            per_cluster: 4,
            backoff: BackoffOptions {
                initial: Duration::from_millis(20),
                max: Duration::from_secs(300),
                ..BackoffOptions::default()
            },
        }
    }
}

/// The result of processing a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Do not requeue the key.
    Done,
    /// Requeue the key after this delay, or earlier if it is added again.
    After(Duration),
    /// Requeue the key after its backoff, or earlier if it is added again.
    Failed,
}

enum State {
    Ready,
    /// Holds the position in `Inner::delayed`: the time at which the key becomes ready, and a tie-breaker.
    Delayed(Instant, u64),
    /// `dirty` is set if the key was added again during processing, and `due_at` if it was added with a delay.
    Processing {
        dirty: bool,
        due_at: Option<Instant>,
    },
}

struct Entry {
    state: State,
    failures: u32,
    /// Whether a delayed key waits for `Queue::reset_backoffs` instead of its timer.
    is_suspended: bool,
}

struct Inner<K> {
    entries: HashMap<K, Entry>,
    ready: ReadyQueue<K>,
    delayed: BTreeMap<(Instant, u64), K>,
    sequence: u64,
    shares: Shares,
    /// The accounts whose keys were dropped.
    overflowed: BTreeSet<Arc<str>>,
    closed: bool,
}

/// A queue of keys. Clones share it.
pub struct Queue<K> {
    inner: Arc<Mutex<Inner<K>>>,
    changed: Arc<Notify>,
    options: QueueOptions,
}

impl<K> Clone for Queue<K> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone(), changed: self.changed.clone(), options: self.options }
    }
}

impl<K> std::fmt::Debug for Queue<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Queue").field("options", &self.options).finish_non_exhaustive()
    }
}

impl<K: Key> Queue<K> {
    /// An empty queue.
    pub fn new(options: QueueOptions) -> Self {
        let inner = Inner {
            entries: HashMap::new(),
            ready: ReadyQueue::new(options.per_cluster),
            delayed: BTreeMap::new(),
            sequence: 0,
            shares: Shares::new(options.max_keys),
            overflowed: BTreeSet::new(),
            closed: false,
        };
        Self { inner: Arc::new(Mutex::new(inner)), changed: Arc::new(Notify::new()), options }
    }

    fn lock(&self) -> MutexGuard<'_, Inner<K>> {
        self.inner.lock()
    }

    /// Adds a key. A ready key keeps its position, and a delayed key becomes ready. Returns `false` if the queue or
    /// the account's share of it is full.
    pub fn add(&self, key: K) -> bool {
        self.insert(key, true)
    }

    /// Like [`add`](Self::add), but reports no overflow, because the caller tries again.
    pub(crate) fn add_if_room(&self, key: K) -> bool {
        self.insert(key, false)
    }

    fn insert(&self, key: K, reports_overflow: bool) -> bool {
        let mut guard = self.lock();
        let inner = &mut *guard;
        match inner.entries.get_mut(&key) {
            Some(Entry { state: State::Ready, .. }) => return true,
            Some(Entry { state: State::Processing { dirty, .. }, .. }) => {
                *dirty = true;
                return true;
            }
            Some(entry) => {
                if let State::Delayed(ready_at, sequence) = std::mem::replace(&mut entry.state, State::Ready) {
                    inner.delayed.remove(&(ready_at, sequence));
                    // Only a backoff that has elapsed doubles the next one. Otherwise, a burst of changes during a
                    // short fault would delay the key by the maximum.
                    entry.failures = entry.failures.saturating_sub(1);
                }
            }
            None => {
                if !inner.admit(&key, reports_overflow) {
                    return false;
                }
                inner.entries.insert(key.clone(), Entry { state: State::Ready, failures: 0, is_suspended: false });
            }
        }
        inner.ready.add(key);
        drop(guard);
        self.changed.notify_one();
        true
    }

    /// Adds a key that becomes ready after `delay`, unless it is already queued. Returns `false` if the queue is full.
    pub fn add_after(&self, key: K, delay: Duration) -> bool {
        let mut inner = self.lock();
        if inner.entries.contains_key(&key) {
            return true;
        }
        if !inner.admit(&key, true) {
            return false;
        }
        inner.delay(key, 0, delay);
        drop(inner);
        self.changed.notify_one();
        true
    }

    /// Like [`add`](Self::add), but the key may wait for up to `max_delay`, so that a burst of changes causes one
    /// reconcile. It never postpones a key. Returns `false` if there is no room, and reports no overflow: the caller
    /// must then use `add`.
    pub fn add_within(&self, key: K, max_delay: Duration) -> bool {
        let deadline = Instant::now() + max_delay.min(MAX_DELAY);
        let mut guard = self.lock();
        let inner = &mut *guard;
        let failures = match inner.entries.get_mut(&key) {
            Some(Entry { state: State::Processing { due_at, .. }, .. }) => {
                *due_at = Some(due_at.map_or(deadline, |earlier| earlier.min(deadline)));
                return true;
            }
            Some(Entry { state: State::Delayed(ready_at, sequence), failures, .. }) if *ready_at > deadline => {
                inner.delayed.remove(&(*ready_at, *sequence));
                failures.saturating_sub(1)
            }
            Some(_) => return true,
            None => {
                let is_admitted = inner.admit(&key, false);
                if !is_admitted {
                    return false;
                }
                0
            }
        };
        inner.delay(key, failures, max_delay);
        drop(guard);
        self.changed.notify_one();
        true
    }

    /// Waits for the next ready key, which the caller must pass to [`done`](Self::done). Returns `None` once the queue
    /// is closed. Cancel safe.
    pub async fn next(&self) -> Option<K> {
        loop {
            let changed = self.changed.notified();
            let next_ready_at = {
                let mut inner = self.lock();
                if inner.closed {
                    return None;
                }
                inner.promote_due_keys(Instant::now());
                if let Some(key) = inner.ready.pop() {
                    if let Some(entry) = inner.entries.get_mut(&key) {
                        entry.state = State::Processing { dirty: false, due_at: None };
                    }
                    let has_more_keys = inner.ready.has_entries() || !inner.delayed.is_empty();
                    drop(inner);
                    if has_more_keys {
                        // Wake another worker to take the next ready key or wait for a delayed one.
                        self.changed.notify_one();
                    }
                    return Some(key);
                }
                inner.delayed.first_key_value().map(|((ready_at, _), _)| *ready_at)
            };
            match next_ready_at {
                Some(ready_at) => {
                    let _ = tokio::time::timeout_at(ready_at, changed).await;
                }
                None => changed.await,
            }
        }
    }

    /// Marks a key as processed.
    pub fn done(&self, key: K, outcome: Outcome) {
        let mut guard = self.lock();
        let inner = &mut *guard;
        let Some(entry) = inner.entries.get_mut(&key) else { return };
        let State::Processing { dirty, due_at } = entry.state else { return };
        let time_left = due_at.map(|due_at| due_at.saturating_duration_since(Instant::now()));
        let outcome = match (outcome, time_left) {
            (Outcome::Done, Some(time_left)) => Outcome::After(time_left),
            (Outcome::After(delay), Some(time_left)) => Outcome::After(delay.min(time_left)),
            _ => outcome,
        };
        inner.ready.done(&key);
        let failures = if outcome == Outcome::Failed { entry.failures.saturating_add(1) } else { 0 };
        if dirty {
            entry.failures = failures;
            // A key that fails and is added over and over still backs off.
            if outcome == Outcome::Failed {
                let delay = self.options.backoff.delay(failures - 1, rand::random());
                inner.delay(key, failures, delay);
            } else {
                entry.state = State::Ready;
                inner.ready.add(key);
            }
        } else {
            match outcome {
                Outcome::Done => {
                    inner.entries.remove(&key);
                    inner.shares.release(account_or_operator(key.cluster()));
                    inner.entries.shrink_if_sparse();
                }
                Outcome::After(delay) => inner.delay(key, 0, delay),
                Outcome::Failed => {
                    let delay = self.options.backoff.delay(failures - 1, rand::random());
                    inner.delay(key, failures, delay);
                }
            }
        }
        drop(guard);
        self.changed.notify_one();
    }

    /// The accounts that have lost a key since the last call.
    pub(crate) fn take_overflowed_accounts(&self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut self.lock().overflowed)
    }

    /// The number of keys that are queued or being processed.
    pub fn len(&self) -> usize {
        self.lock().entries.len()
    }

    /// The number of all keys, and of those that wait for their delay.
    pub(crate) fn lengths(&self) -> (usize, usize) {
        let inner = self.lock();
        (inner.entries.len(), inner.delayed.len())
    }

    /// Whether no key is queued or being processed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Closes the queue. Pending and future calls to [`next`](Self::next) return `None`.
    pub fn close(&self) {
        self.lock().closed = true;
        self.changed.notify_waiters();
        self.changed.notify_one();
    }
}

impl<K: Key> Inner<K> {
    /// Counts a new key toward its account's share. Returns `false` if there is no room.
    fn admit(&mut self, key: &K, reports_overflow: bool) -> bool {
        let account = account_or_operator(key.cluster());
        let has_room = self.shares.acquire(account);
        if !has_room && reports_overflow && !self.overflowed.contains(account) {
            self.overflowed.insert(account.into());
        }
        has_room
    }

    fn delay(&mut self, key: K, failures: u32, delay: Duration) {
        self.sequence += 1;
        let ready_at = Instant::now() + delay.min(MAX_DELAY);
        self.delayed.insert((ready_at, self.sequence), key.clone());
        self.entries
            .insert(key, Entry { state: State::Delayed(ready_at, self.sequence), failures, is_suspended: false });
    }

    fn promote_due_keys(&mut self, now: Instant) {
        while let Some(first) = self.delayed.first_entry() {
            if first.key().0 > now {
                return;
            }
            let key = first.remove();
            if let Some(entry) = self.entries.get_mut(&key) {
                entry.state = State::Ready;
            }
            self.ready.add(key);
        }
    }
}

#[cfg(test)]
mod tests;
