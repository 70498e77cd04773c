//! Fans out committed transactions to watchers.

use super::index::Index;
use super::{Event, WatchOptions};
use crate::{Error, KeyRange, Revision};
use futures_util::task::AtomicWaker;
use parking_lot::{Mutex, MutexGuard};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Delivers transactions in revision order and keeps the most recent ones in a ring buffer.
///
/// Lock order: the hub, then a watcher's queue.
pub struct Hub {
    pub(super) options: WatchOptions,
    state: Mutex<State>,
    /// Copy of [`State::last_revision`] that is read without the lock.
    revision: AtomicU64,
}

struct State {
    /// The transactions in `(ring_start, last_revision]` that changed something, oldest first.
    ring: VecDeque<Arc<Event>>,
    ring_bytes: usize,
    ring_start: Revision,
    last_revision: Revision,
    index: Index,
    next_id: u64,
    closed: bool,
}

/// A watch that has caught up with the ring.
pub(super) struct Subscriber {
    pub(super) id: u64,
    pub(super) range: KeyRange,
    /// Only later revisions are delivered. May be ahead of the hub, because reads see a commit before it is published.
    after: Revision,
    queue: Mutex<Queue>,
    pub(super) waker: AtomicWaker,
}

#[derive(Default)]
struct Queue {
    events: VecDeque<Arc<Event>>,
    bytes: usize,
    terminal_error: Option<Error>,
}

/// The result of [`Hub::attach`].
pub(super) enum Attach {
    /// The watch is subscribed. `backlog` holds the matching transactions that were already published.
    Attached { subscriber: Arc<Subscriber>, backlog: VecDeque<Arc<Event>> },
    /// The start revision is older than the ring.
    Behind,
}

impl Hub {
    /// Creates a hub whose first event will follow `revision`.
    pub fn new(options: WatchOptions, revision: Revision) -> Self {
        Self {
            options,
            state: Mutex::new(State {
                ring: VecDeque::new(),
                ring_bytes: 0,
                ring_start: revision,
                last_revision: revision,
                index: Index::default(),
                next_id: 0,
                closed: false,
            }),
            revision: AtomicU64::new(revision.0),
        }
    }

    /// The newest published revision.
    pub fn revision(&self) -> Revision {
        Revision(self.revision.load(Ordering::Acquire))
    }

    /// Delivers `events`, which must be in revision order, to the matching watchers.
    ///
    /// `acknowledge` runs after the revision has advanced but before watchers are woken, so that a large fan-out does
    /// not delay the replies to writers.
    pub fn publish(&self, events: Vec<Arc<Event>>, acknowledge: impl FnOnce()) {
        let Some(newest) = events.last() else { return acknowledge() };
        let mut state = self.lock();
        state.last_revision = newest.revision;
        self.revision.store(state.last_revision.0, Ordering::Release);
        acknowledge();
        for event in events {
            state.deliver(&event, self.options);
            state.ring_bytes += event.bytes;
            state.ring.push_back(event);
        }
        while state.ring.len() > self.options.ring_transactions || state.ring_bytes > self.options.ring_bytes {
            let Some(oldest) = state.ring.pop_front() else { break };
            state.ring_bytes -= oldest.bytes;
            state.ring_start = oldest.revision;
        }
    }

    /// Advances to `revision` when the history up to it is lost. All current watches fail and must list again.
    pub fn skip_to(&self, revision: Revision) {
        let mut state = self.lock();
        (state.ring, state.ring_bytes) = (VecDeque::new(), 0);
        (state.ring_start, state.last_revision) = (revision, revision);
        self.revision.store(revision.0, Ordering::Release);
        for subscriber in state.index.drain() {
            subscriber.terminate(Error::WatchLagged);
        }
    }

    /// Frees the ring buffer. Watches that start at an older revision then read the store's retained history.
    pub fn free_ring(&self) {
        let mut state = self.lock();
        state.ring = VecDeque::new();
        state.ring_bytes = 0;
        state.ring_start = state.last_revision;
    }

    /// Returns the number and total size of the transactions in the ring.
    #[cfg(test)]
    pub(crate) fn ring_usage(&self) -> (usize, usize) {
        let state = self.lock();
        (state.ring.len(), state.ring_bytes)
    }

    /// Terminates all watches and rejects new ones.
    pub fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.ring.clear();
        for subscriber in state.index.drain() {
            subscriber.terminate(Error::Closed);
        }
    }

    /// Subscribes to revisions after `after`. Atomic with respect to [`Hub::publish`], so there are no gaps or
    /// duplicates.
    pub(super) fn attach(&self, range: &KeyRange, after: Revision) -> Result<Attach, Error> {
        let mut state = self.lock();
        if state.closed {
            return Err(Error::Closed);
        }
        if after < state.ring_start {
            return Ok(Attach::Behind);
        }
        let first = state.ring.partition_point(|event| event.revision <= after);
        let in_range = |event: &&Arc<Event>| event.changes.iter().any(|change| range.contains(change.key()));
        let backlog = state.ring.range(first..).filter(in_range).cloned().collect();
        let subscriber = Arc::new(Subscriber {
            id: state.next_id,
            range: range.clone(),
            after,
            queue: Mutex::default(),
            waker: AtomicWaker::new(),
        });
        state.next_id += 1;
        state.index.insert(subscriber.clone());
        Ok(Attach::Attached { subscriber, backlog })
    }

    pub(super) fn detach(&self, subscriber: &Subscriber) {
        self.lock().index.remove(subscriber);
    }

    /// Returns the revision that `subscriber` has caught up to, if its queue is empty.
    pub(super) fn progress(&self, subscriber: &Subscriber) -> Option<Revision> {
        let state = self.lock();
        let queue = subscriber.lock();
        (queue.events.is_empty() && queue.terminal_error.is_none()).then_some(state.last_revision.max(subscriber.after))
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    #[cfg(test)]
    pub(super) fn index_capacity(&self) -> usize {
        self.lock().index.capacity()
    }

    #[cfg(test)]
    pub(super) fn has_no_watchers(&self) -> bool {
        self.lock().index.is_empty()
    }
}

impl State {
    fn deliver(&mut self, event: &Arc<Event>, options: WatchOptions) {
        let mut matching: HashMap<u64, Arc<Subscriber>> = HashMap::new();
        for change in &event.changes {
            self.index.for_each_watcher(change.key(), |watcher| {
                matching.entry(watcher.id).or_insert_with(|| watcher.clone());
            });
        }
        for subscriber in matching.into_values() {
            if !subscriber.push(event, options) {
                self.index.remove(&subscriber);
            }
        }
    }
}

impl Subscriber {
    /// Queues a transaction. If the queue is full, terminates the watch and returns `false`.
    fn push(&self, event: &Arc<Event>, options: WatchOptions) -> bool {
        if event.revision <= self.after {
            return true;
        }
        let mut queue = self.lock();
        let is_full = queue.events.len() >= options.buffer_transactions
            || (!queue.events.is_empty() && queue.bytes + event.bytes > options.buffer_bytes);
        if is_full {
            drop(queue);
            self.terminate(Error::WatchLagged);
            return false;
        }
        queue.bytes += event.bytes;
        queue.events.push_back(event.clone());
        drop(queue);
        self.waker.wake();
        true
    }

    fn terminate(&self, error: Error) {
        let mut queue = self.lock();
        *queue = Queue { terminal_error: Some(error), ..Queue::default() };
        drop(queue);
        self.waker.wake();
    }

    /// Returns the next queued transaction, or the error that terminated the watch.
    pub(super) fn pop(&self) -> Result<Option<Arc<Event>>, Error> {
        let mut queue = self.lock();
        if let Some(error) = &queue.terminal_error {
            return Err(error.clone());
        }
        let event = queue.events.pop_front();
        if let Some(event) = &event {
            queue.bytes -= event.bytes;
        }
        Ok(event)
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock()
    }
}
