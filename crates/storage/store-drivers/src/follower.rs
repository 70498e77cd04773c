//! Follows the commits of all processes, and publishes them to this process's watches.

use crate::Options;
use crate::backend::{Backend, Status};
use crate::failover::no_response;
use futures_util::StreamExt as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use store::driver::{Chunk, Event, Hub};
use store::{Error, Revision};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Delay before the change feed is opened again after an error.
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Number of transactions published before the watches get to run. A whole backlog would overflow their buffers.
const PUBLISH_TRANSACTIONS: usize = 32;
/// After this long without a commit, the hub frees its buffer of recent transactions.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);

/// This process's view of the store's revisions.
pub(crate) struct Follower {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) hub: Arc<Hub>,
    pub(crate) options: Options,
    /// The newest revision in any response. The hub may be behind it.
    revision: AtomicU64,
    compacted: AtomicU64,
    received_changes: AtomicU64,
    /// The hub's revision, for callers that wait for it.
    published: watch::Sender<Revision>,
    /// Set once the server has lost commits that this process has seen.
    fatal_error: OnceLock<Error>,
}

impl Follower {
    pub(crate) fn new(backend: Arc<dyn Backend>, status: Status, options: Options) -> Self {
        Self {
            backend,
            hub: Arc::new(Hub::new(options.watch, status.revision)),
            options,
            revision: AtomicU64::new(status.revision.0),
            compacted: AtomicU64::new(status.compacted.0),
            received_changes: AtomicU64::new(0),
            published: watch::Sender::new(status.revision),
            fatal_error: OnceLock::new(),
        }
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision(self.revision.load(Ordering::Acquire))
    }

    pub(crate) fn compacted(&self) -> Revision {
        Revision(self.compacted.load(Ordering::Acquire))
    }

    pub(crate) fn received_changes(&self) -> u64 {
        self.received_changes.load(Ordering::Relaxed)
    }

    pub(crate) fn count_received(&self, chunk: &Chunk) {
        let changes = chunk.events.iter().map(|event| event.changes.len() as u64).sum();
        self.received_changes.fetch_add(changes, Ordering::Relaxed);
    }

    /// Ends the pause that a filtered feed makes after a read without changes.
    pub(crate) fn resume_feed(&self) {
        if let Some(demand) = self.backend.demand() {
            demand.awaited.notify_one();
        }
    }

    /// Returns the revision to pass to [`Self::observe`] after a request, or an error if the store is unusable.
    pub(crate) fn begin(&self) -> Result<Revision, Error> {
        self.fatal_error.get().map_or_else(|| Ok(self.revision()), |error| Err(error.clone()))
    }

    /// Records the server's `current` revision, from a request that started when this process knew of `before`.
    ///
    /// If the revision went back, the database was restored or failed over to a lagging standby. It will reuse
    /// revisions that caches already hold, so all later calls fail.
    pub(crate) fn observe(&self, before: Revision, current: Revision) -> Result<(), Error> {
        if current >= before {
            self.advance(current);
            return Ok(());
        }
        let error = self.fatal_error.get_or_init(|| {
            let message =
                format!("the revision went back from {before} to {current}, so commits were lost; restart the server");
            tracing::error!("{message}");
            Error::Failed(message)
        });
        self.hub.close();
        Err(error.clone())
    }

    pub(crate) fn advance(&self, revision: Revision) {
        self.revision.fetch_max(revision.0, Ordering::AcqRel);
    }

    pub(crate) fn observe_compaction(&self, compacted: Revision) {
        self.advance(compacted);
        self.compacted.fetch_max(compacted.0, Ordering::AcqRel);
    }

    /// Reads the store's status from the server.
    pub(crate) async fn refresh(&self) -> Result<Status, Error> {
        let before = self.begin()?;
        let status = self.backend.status().await?;
        self.observe(before, status.revision)?;
        self.observe_compaction(status.compacted);
        Ok(status)
    }

    /// Waits until the hub has published `revision`, for at most `limit`.
    pub(crate) async fn wait_for(&self, revision: Revision, limit: Duration) -> Result<(), Error> {
        if self.hub.revision() >= revision {
            return Ok(());
        }
        self.resume_feed();
        match timeout(limit, self.published.subscribe().wait_for(|published| *published >= revision)).await {
            Ok(_) => Ok(()),
            Err(_) => {
                Err(Error::Unavailable(format!("the change feed did not reach revision {revision} in {limit:?}")))
            }
        }
    }

    /// Runs the change feed and the health checks, until a fatal error occurs.
    pub(crate) async fn run(self: Arc<Self>) {
        tokio::select! {
            () = self.follow() => {}
            () = self.check_health() => {}
        }
    }

    pub(crate) async fn check_health(&self) {
        let mut is_healthy = true;
        while self.fatal_error.get().is_none() {
            sleep(self.options.health_interval).await;
            let result = self.refresh().await;
            match &result {
                Ok(_) if !is_healthy => tracing::info!("the store is available again"),
                Err(error) if is_healthy => tracing::error!(%error, "the store failed its health check"),
                _ => {}
            }
            is_healthy = result.is_ok();
        }
    }

    async fn follow(&self) {
        loop {
            match self.follow_once().await {
                Error::Compacted { oldest, .. } if oldest > self.hub.revision() => {
                    tracing::warn!(%oldest, "the store was compacted past the change feed; watches must list again");
                    self.observe_compaction(oldest);
                    self.hub.skip_to(oldest);
                    self.published.send_replace(oldest);
                }
                error => {
                    tracing::debug!(%error, "the change feed failed; resuming");
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }

    /// Publishes changes until the feed fails, and returns the error.
    async fn follow_once(&self) -> Error {
        let mut changes = self.backend.clone().changes(self.hub.revision());
        let mut idle = Duration::ZERO;
        loop {
            let is_behind = self.revision() > self.hub.revision();
            match timeout(self.options.request_timeout, changes.next()).await {
                Ok(Some(Ok(chunk))) => {
                    idle = Duration::ZERO;
                    self.publish(chunk).await;
                }
                Ok(Some(Err(error))) => return error,
                Ok(None) => return Error::Closed,
                Err(_) if is_behind => return Error::Unavailable(no_response(self.options.request_timeout)),
                Err(_) => {
                    idle += self.options.request_timeout;
                    if idle >= IDLE_TIMEOUT {
                        self.hub.free_ring();
                    }
                }
            }
        }
    }

    async fn publish(&self, mut chunk: Chunk) {
        self.count_received(&chunk);
        // The hub must also pass the revisions that a filter has omitted.
        if chunk.events.last().is_none_or(|event| event.revision < chunk.through) {
            chunk.events.push(Arc::new(Event::new(chunk.through, Vec::new())));
        }
        self.advance(chunk.through);
        for events in chunk.events.chunks(PUBLISH_TRANSACTIONS) {
            self.hub.publish(events.to_vec(), || ());
            self.published.send_replace(self.hub.revision());
            tokio::task::yield_now().await;
        }
    }
}
