//! Implements the `Store` trait for a database that several processes share.

use crate::Options;
use crate::backend::Backend;
use crate::follower::Follower;
use crate::history::History;
use async_trait::async_trait;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use store::driver::{Limits, Watch, validate};
use store::shards::ShardMask;
use store::{Commit, Entry, Error, KeyRange, RangeOptions, RangeResult, Revision, Store, Txn, WatchStream};
use tokio::task::JoinHandle;

/// A commit that is this many revisions ahead of the change feed waits for it, so that writers cannot outrun watches.
const MAX_FEED_LAG: u64 = 256;
/// The longest that a commit or a compaction waits for the change feed.
const FEED_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// A store in etcd or PostgreSQL. Dropping it ends its watches and closes its connections.
pub(crate) struct Remote {
    follower: Arc<Follower>,
    task: JoinHandle<()>,
    has_feed: bool,
}

impl Remote {
    pub(crate) async fn start(backend: Arc<dyn Backend>, options: Options) -> Result<Self, Error> {
        let status = backend.status().await?;
        let follower = Arc::new(Follower::new(backend, status, options));
        Ok(Self { task: runtime::spawn(follower.clone().run()), follower, has_feed: true })
    }

    /// Runs only the health checks, which replace an endpoint that has frozen.
    pub(crate) async fn start_without_feed(backend: Arc<dyn Backend>, options: Options) -> Result<Self, Error> {
        let status = backend.status().await?;
        let follower = Arc::new(Follower::new(backend, status, options));
        let checked = follower.clone();
        let task = runtime::spawn(async move { checked.check_health().await });
        Ok(Self { task, follower, has_feed: false })
    }

    async fn page(&self, range: &KeyRange, at: Option<Revision>, limit: usize) -> Result<RangeResult, Error> {
        let before = self.follower.begin()?;
        let page = self.follower.backend.page(range, at, limit).await?;
        match at {
            Some(at) => self.follower.advance(at),
            None => self.follower.observe(before, page.revision)?,
        }
        Ok(page)
    }

    async fn start_watch(
        &self,
        range: &KeyRange,
        after: Revision,
        shards: Option<ShardMask>,
    ) -> Result<WatchStream, Error> {
        if !self.has_feed {
            return Err(Error::Failed("this client of the store has no change feed, so it cannot watch".to_owned()));
        }
        // Another process may have committed or compacted since the last health check.
        let status = self.follower.refresh().await?;
        status.resolve(Some(after))?;
        let history = History::open(self.follower.clone(), range.clone(), shards).await?;
        // The watch's first progress item must cover every commit that precedes this call.
        self.follower.wait_for(status.revision, self.follower.options.request_timeout).await?;
        Ok(Box::pin(Watch::new(self.follower.hub.clone(), Arc::new(history), range.clone(), after)))
    }
}

impl Drop for Remote {
    fn drop(&mut self) {
        self.task.abort();
        self.follower.hub.close();
    }
}

/// Returns the smallest key that is greater than `key`.
pub(crate) fn successor(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[async_trait]
impl Store for Remote {
    async fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, Error> {
        let key = Bytes::copy_from_slice(key);
        if at.is_some() {
            return Ok(self.page(&KeyRange::key(key), at, 1).await?.entries.pop());
        }
        let before = self.follower.begin()?;
        let mut page = self.follower.backend.get(key).await?;
        self.follower.observe(before, page.revision)?;
        Ok(page.entries.pop())
    }

    async fn range(&self, range: &KeyRange, options: RangeOptions) -> Result<RangeResult, Error> {
        let limit = options.limit.map_or(usize::MAX, usize::from);
        let page_entries = self.follower.options.page_entries.max(1);
        let mut result = self.page(range, options.at, limit.min(page_entries)).await?;
        while let Some(last) = result.entries.last().filter(|_| result.more && result.entries.len() < limit) {
            let rest = KeyRange { start: successor(&last.key), end: range.end.clone() };
            let page = self.page(&rest, Some(result.revision), page_entries.min(limit - result.entries.len())).await?;
            result.entries.extend(page.entries);
            result.more = page.more;
        }
        Ok(result)
    }

    async fn count(&self, range: &KeyRange, at: Option<Revision>) -> Result<usize, Error> {
        self.follower.begin()?;
        self.follower.backend.count(range, at).await
    }

    async fn commit(&self, txn: Txn) -> Result<Commit, Error> {
        let Options { max_entry_bytes, max_txn_bytes, .. } = self.follower.options;
        let bytes = validate(&txn, Limits { entry_bytes: max_entry_bytes, txn_bytes: max_txn_bytes })?;
        let before = self.follower.begin()?;
        let commit = self.follower.backend.commit(txn, bytes).await?;
        match &commit {
            Commit::Done { revision } if !self.has_feed => self.follower.observe(before, *revision)?,
            Commit::Done { revision } => {
                self.follower.observe(before, *revision)?;
                self.follower.resume_feed();
                // The transaction is durable even if the feed is late.
                let _ =
                    self.follower.wait_for(Revision(revision.0.saturating_sub(MAX_FEED_LAG)), FEED_WAIT_TIMEOUT).await;
            }
            Commit::Conflict { current: Some(entry), .. } => self.follower.advance(entry.modified),
            Commit::Conflict { current: None, .. } => {}
        }
        Ok(commit)
    }

    async fn watch(&self, range: &KeyRange, after: Revision) -> Result<WatchStream, Error> {
        self.start_watch(range, after, None).await
    }

    async fn watch_shards(&self, range: &KeyRange, after: Revision, shards: ShardMask) -> Result<WatchStream, Error> {
        Ok(shards.filter(self.start_watch(range, after, Some(shards)).await?))
    }

    fn received_changes(&self) -> Option<u64> {
        Some(self.follower.received_changes())
    }

    async fn compact(&self, revision: Revision) -> Result<(), Error> {
        let status = self.follower.refresh().await?;
        if revision <= status.compacted {
            return Ok(());
        }
        status.resolve(Some(revision))?;
        // If the feed is still behind after this wait, the watches fail and their consumers list again.
        let _ = self.follower.wait_for(revision, FEED_WAIT_TIMEOUT).await;
        self.follower.backend.compact(revision).await?;
        self.follower.observe_compaction(revision);
        Ok(())
    }

    fn revision(&self) -> Revision {
        self.follower.revision()
    }

    fn compacted(&self) -> Revision {
        self.follower.compacted()
    }
}
