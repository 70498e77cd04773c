//! Tells a cache what has changed since a revision, through a short-lived watch.
//!
//! Such a cache is never stale, even if other processes write to the store, and needs no task between its uses.

use super::{Storage, hibernation, keys, store_error};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use std::collections::HashSet;
use std::time::Duration;
use store::shards::{self, ShardMask};
use store::{Change, Error, KeyRange, RangeOptions, Revision, Store, WatchItem};

/// If a replay takes longer, the caller reads the store instead.
const REPLAY_TIMEOUT: Duration = Duration::from_millis(250);
/// A watch scans the transactions of the whole store. Beyond this many per cluster, reading the clusters is cheaper.
const MAX_REVISIONS_PER_CLUSTER: u64 = 32;
/// Overlaps the round trips to an external store.
const CONCURRENT_MARKER_READS: usize = 16;

/// The changes to a key range between two revisions.
pub(super) struct Replay<'a> {
    pub(super) range: &'a KeyRange,
    /// If set, the changes of the other shards are omitted.
    pub(super) shards: Option<ShardMask>,
    pub(super) after: Revision,
    /// The replay may also deliver later changes.
    pub(super) required: Revision,
}

impl Replay<'_> {
    /// Calls `apply` with each revision that is reached and its changes, until it returns `false`. Returns whether the
    /// replay has reached the required revision.
    pub(super) async fn run(&self, store: &dyn Store, mut apply: impl FnMut(Revision, Vec<Change>) -> bool) -> bool {
        let watch = |after: Revision| match self.shards {
            Some(shards) => store.watch_shards(self.range, after, shards),
            None => store.watch(self.range, after),
        };
        let replay = async {
            let mut reached = self.after;
            let mut items = watch(reached).await.ok()?;
            while reached < self.required {
                let (revision, changes) = match items.next().await?.ok()? {
                    WatchItem::Changes { revision, changes } => (revision, changes),
                    WatchItem::Progress(revision) => (revision, Vec::new()),
                };
                let is_progress = changes.is_empty();
                reached = reached.max(revision);
                if !apply(reached, changes) {
                    return None;
                }
                if is_progress && reached < self.required {
                    // The store's watches lag behind its reads. A new watch reports progress at once, while this one
                    // may not do so for seconds.
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    items = watch(reached).await.ok()?;
                }
            }
            Some(())
        };
        matches!(tokio::time::timeout(REPLAY_TIMEOUT, replay).await, Ok(Some(())))
    }
}

impl Storage {
    /// Unlike `Store::revision`, the result reflects the writes of other processes.
    pub(super) async fn latest_revision(&self) -> Result<Revision, Error> {
        Ok(self.store_range(&KeyRange::key(keys::OBJECTS_PREFIX), RangeOptions::default()).await?.revision)
    }

    /// Removes the clusters whose objects may have changed after `since`. Returns the revision up to which the others
    /// are unchanged.
    pub(crate) async fn retain_unchanged(
        &self,
        clusters: &mut HashSet<String>,
        since: Revision,
    ) -> Result<Revision, ApiError> {
        let latest = self.latest_revision().await.map_err(store_error)?;
        if latest < since {
            // An external store has been reset to an earlier state.
            clusters.clear();
        }
        if clusters.is_empty() || latest == since {
            return Ok(latest);
        }
        if latest.0 - since.0 <= MAX_REVISIONS_PER_CLUSTER * clusters.len() as u64 {
            let range = KeyRange::prefix(keys::OBJECTS_PREFIX);
            let replay = Replay { range: &range, shards: Some(shards_of(clusters)), after: since, required: latest };
            let remove_changed = |_: Revision, changes: Vec<Change>| {
                for cluster in changes.iter().filter_map(|change| keys::cluster_of(change.key())) {
                    clusters.remove(cluster);
                }
                true
            };
            if replay.run(&**self.store(), remove_changed).await {
                return Ok(latest);
            }
        }
        self.retain_hibernated(clusters, since).await.map_err(store_error)?;
        Ok(latest)
    }

    /// Retains the clusters that have had their hibernation marker since `since`. Every write deletes it, so this
    /// needs no history.
    async fn retain_hibernated(&self, clusters: &mut HashSet<String>, since: Revision) -> Result<(), Error> {
        let names: Vec<String> = clusters.drain().collect();
        for names in names.chunks(CONCURRENT_MARKER_READS) {
            let keys: Vec<_> = names.iter().map(|name| hibernation::marker_key(name)).collect();
            let reads: Vec<_> = keys.iter().map(|key| self.store().get(key, None)).collect();
            let markers = try_join_all(reads).await?;
            for (name, marker) in names.iter().zip(markers) {
                if marker.is_some_and(|marker| marker.modified <= since) {
                    clusters.insert(name.clone());
                }
            }
        }
        Ok(())
    }
}

fn shards_of(clusters: &HashSet<String>) -> ShardMask {
    // All resources of a cluster have the same shard.
    let resource = GroupResource { group: String::new(), resource: "pods".into() };
    let shard_of = |cluster: &String| shards::of_key(keys::cluster_prefix(&resource, cluster, None).as_bytes());
    ShardMask(clusters.iter().filter_map(shard_of).fold(0, |mask, shard| mask | (1 << shard)))
}
