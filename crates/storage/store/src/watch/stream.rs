//! A watch stream: replays the change log until it reaches the hub's ring buffer, then subscribes to the hub.
//!
//! The hub delivers newly committed transactions to watchers, and keeps the most recent ones in a ring buffer. The
//! change log is the longer history that a store driver retains. A progress item tells the consumer that it has
//! received every change up to a revision.

use super::Event;
use super::hub::{Attach, Hub, Subscriber};
use crate::{Error, KeyRange, Revision, WatchItem};
use async_trait::async_trait;
use futures_util::Stream;
use futures_util::future::BoxFuture;
use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::time::{Instant, Sleep, sleep};

/// A driver's retained history.
#[async_trait]
pub trait ChangeLog: Send + Sync + 'static {
    /// Returns a batch of transactions after revision `after`, oldest first. The driver chooses the batch size.
    ///
    /// # Errors
    /// [`Error::Compacted`] if they are no longer retained.
    async fn read_after(&self, after: Revision) -> Result<Chunk, Error>;

    /// The revision after which the hub has every change that the watch needs. The watch reads the log up to it, even if
    /// the ring reaches further back.
    fn hub_complete_after(&self) -> Revision {
        Revision(0)
    }
}

/// A batch of consecutive transactions.
pub struct Chunk {
    /// The transactions, oldest first.
    pub events: Vec<Arc<Event>>,
    /// The last revision that the batch covers.
    pub through: Revision,
}

/// The stream behind [`crate::Store::watch`].
pub struct Watch {
    hub: Arc<Hub>,
    log: Arc<dyn ChangeLog>,
    range: KeyRange,
    /// The revision to resume from once `ready` is drained.
    cursor: Revision,
    ready: VecDeque<Arc<Event>>,
    phase: Phase,
    /// Whether to report progress as soon as no changes are pending.
    progress_due: bool,
    progress_timer: Pin<Box<Sleep>>,
}

enum Phase {
    Attaching,
    Reading(BoxFuture<'static, Result<Chunk, Error>>),
    Following(Arc<Subscriber>),
    Ended,
}

impl Watch {
    /// Starts a watch of the changes to `range` after revision `after`, which the caller has checked.
    pub fn new(hub: Arc<Hub>, log: Arc<dyn ChangeLog>, range: KeyRange, after: Revision) -> Self {
        let progress_timer = Box::pin(sleep(hub.options.progress_interval));
        let mut watch = Self {
            hub,
            log,
            range,
            cursor: after,
            ready: VecDeque::new(),
            phase: Phase::Attaching,
            progress_due: true,
            progress_timer,
        };
        // Attach eagerly, so that changes before the first poll are not lost. On failure, the first poll retries and
        // returns the error.
        let _ = watch.attach();
        watch
    }

    /// Subscribes to the hub at `cursor`, or reads more of the log if `cursor` is older than the ring.
    fn attach(&mut self) -> Result<(), Error> {
        if self.cursor < self.log.hub_complete_after() {
            self.phase = self.read_next_chunk();
            return Ok(());
        }
        match self.hub.attach(&self.range, self.cursor)? {
            Attach::Attached { subscriber, backlog } => {
                self.ready = backlog;
                self.phase = Phase::Following(subscriber);
            }
            Attach::Behind => self.phase = self.read_next_chunk(),
        }
        Ok(())
    }

    fn next_ready(&mut self) -> Option<WatchItem> {
        while let Some(event) = self.ready.pop_front() {
            if let Some(item) = self.changes_in_range(&event) {
                return Some(item);
            }
        }
        None
    }

    fn changes_in_range(&self, event: &Event) -> Option<WatchItem> {
        let changes: Vec<_> =
            event.changes.iter().filter(|change| self.range.contains(change.key())).cloned().collect();
        (!changes.is_empty()).then_some(WatchItem::Changes { revision: event.revision, changes })
    }

    fn terminate(&mut self, error: Error) -> Poll<Option<Result<WatchItem, Error>>> {
        self.unsubscribe();
        self.phase = Phase::Ended;
        Poll::Ready(Some(Err(error)))
    }

    fn unsubscribe(&self) {
        if let Phase::Following(subscriber) = &self.phase {
            self.hub.detach(subscriber);
        }
    }

    fn read_next_chunk(&self) -> Phase {
        let log = self.log.clone();
        let after = self.cursor;
        Phase::Reading(Box::pin(async move { log.read_after(after).await }))
    }

    /// Returns a progress item once one is due. `Ready(None)` means that the caller must poll the subscriber's queue
    /// first.
    fn poll_progress(&mut self, subscriber: &Subscriber, cx: &mut Context<'_>) -> Poll<Option<WatchItem>> {
        if !self.progress_due {
            ready!(self.progress_timer.as_mut().poll(cx));
            self.progress_due = true;
        }
        // Deliver any newly queued transaction first.
        let Some(revision) = self.hub.progress(subscriber) else { return Poll::Ready(None) };
        self.progress_due = false;
        let next = Instant::now() + self.hub.options.progress_interval;
        self.progress_timer.as_mut().reset(next);
        Poll::Ready(Some(WatchItem::Progress(revision)))
    }
}

impl Stream for Watch {
    type Item = Result<WatchItem, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        loop {
            if let Some(item) = this.next_ready() {
                return Poll::Ready(Some(Ok(item)));
            }
            match &mut this.phase {
                Phase::Attaching => {
                    if let Err(error) = this.attach() {
                        return this.terminate(error);
                    }
                }
                Phase::Reading(chunk) => {
                    let chunk = match ready!(chunk.as_mut().poll(cx)) {
                        Ok(chunk) => chunk,
                        // The revision was available when the watch started, so the consumer was too slow.
                        Err(Error::Compacted { .. }) => return this.terminate(Error::WatchLagged),
                        Err(error) => return this.terminate(error),
                    };
                    this.cursor = chunk.through;
                    this.ready.extend(chunk.events);
                    this.phase = Phase::Attaching;
                    // Yield, so that a long run of non-matching changes does not starve other tasks.
                    match this.next_ready() {
                        Some(item) => return Poll::Ready(Some(Ok(item))),
                        None => {
                            cx.waker().wake_by_ref();
                            return Poll::Pending;
                        }
                    }
                }
                Phase::Following(subscriber) => {
                    let subscriber = subscriber.clone();
                    subscriber.waker.register(cx.waker());
                    match subscriber.pop() {
                        Ok(Some(event)) => this.ready.push_back(event),
                        Ok(None) => {
                            if let Some(item) = ready!(this.poll_progress(&subscriber, cx)) {
                                return Poll::Ready(Some(Ok(item)));
                            }
                        }
                        Err(error) => return this.terminate(error),
                    }
                }
                Phase::Ended => return Poll::Ready(None),
            }
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.unsubscribe();
    }
}
