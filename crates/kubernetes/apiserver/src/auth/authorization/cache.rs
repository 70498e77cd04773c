//! Caches the compiled RBAC rules of active clusters.
//!
//! One watch on the RBAC objects of all clusters invalidates the entries. No task waits on that watch. Instead, it is
//! drained before each decision and by periodic housekeeping, so an idle server does almost no work and events do not
//! accumulate.

use super::rbac::Rules;
use crate::cache::compiled::{Compiled as _, CompiledCache};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use store::{WatchItem, WatchStream};

/// Maximum number of clusters whose last invalidation is remembered.
const MAX_TRACKED_CLUSTERS: usize = 4096;

pub(super) struct Cache {
    entries: CompiledCache,
    state: Mutex<State>,
    watch: tokio::sync::Mutex<Option<WatchStream>>,
    capacity: usize,
    idle_timeout: Duration,
}

#[derive(Default)]
struct State {
    /// Incremented on every invalidation, so that rules read before it are not cached.
    epoch: u64,
    /// The epoch of each cluster's last invalidation since `oldest_epoch`.
    invalidated_at: HashMap<String, u64>,
    /// Rules that were read before this epoch are not cached.
    oldest_epoch: u64,
    /// Whether the watch is open. Entries can be cached only while it is.
    is_watching: bool,
}

impl State {
    fn forget_invalidations(&mut self) {
        self.invalidated_at = HashMap::new();
        self.oldest_epoch = self.epoch;
    }
}

impl Cache {
    pub(super) fn new(entries: CompiledCache, capacity: usize, idle_timeout: Duration) -> Self {
        Self { entries, state: Mutex::default(), watch: tokio::sync::Mutex::new(None), capacity, idle_timeout }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Applies pending invalidations. Awaits `open_watch` only if no watch is open.
    pub(super) async fn sync(&self, open_watch: impl Future<Output = Result<WatchStream, store::Error>>) {
        let mut watch = self.watch.lock().await;
        if watch.is_none() {
            let opened = open_watch.await.ok();
            self.reset(opened.is_some());
            *watch = opened;
        }
        self.drain(&mut watch);
    }

    /// Invalidates all entries.
    fn reset(&self, is_watching: bool) {
        let mut state = self.state();
        state.epoch += 1;
        state.forget_invalidations();
        state.is_watching = is_watching;
        self.entries.sweep::<Rules>(Duration::ZERO);
    }

    /// Applies the watch events that are ready, without waiting.
    fn drain(&self, watch: &mut Option<WatchStream>) {
        while let Some(stream) = watch.as_mut() {
            match stream.next().now_or_never() {
                None => return,
                Some(Some(Ok(WatchItem::Progress(_)))) => {}
                Some(Some(Ok(WatchItem::Changes { changes, .. }))) => {
                    let mut state = self.state();
                    state.epoch += 1;
                    if state.invalidated_at.len() >= MAX_TRACKED_CLUSTERS {
                        state.forget_invalidations();
                    }
                    let epoch = state.epoch;
                    for change in changes {
                        if let Some(cluster) = cluster_of(change.key()) {
                            state.invalidated_at.insert(cluster.to_owned(), epoch);
                            self.entries.remove::<Rules>(cluster);
                        }
                    }
                }
                // The watch ended, so changes may be missed. Disable caching until the next decision reopens it.
                Some(Some(Err(_)) | None) => {
                    *watch = None;
                    self.reset(false);
                }
            }
        }
    }

    pub(super) fn epoch(&self) -> u64 {
        self.state().epoch
    }

    pub(super) fn get(&self, cluster: &str) -> Option<Arc<Rules>> {
        self.entries.get(cluster)
    }

    /// Caches `rules`, unless their cluster has been invalidated since `epoch`.
    pub(super) fn insert(&self, cluster: &str, rules: &Arc<Rules>, epoch: u64) {
        // An account above its budget must still be able to authorize the requests that reduce its use.
        let _ = self.entries.charge(cluster, rules.footprint());
        let state = self.state();
        if state.is_watching && epoch >= state.invalidated_at.get(cluster).copied().unwrap_or(state.oldest_epoch) {
            self.entries.insert(cluster, cluster, rules, self.capacity);
        }
    }

    /// Applies pending invalidations and evicts idle entries.
    pub(super) async fn sweep(&self) {
        self.drain(&mut *self.watch.lock().await);
        self.state().forget_invalidations();
        self.entries.sweep::<Rules>(self.idle_timeout);
    }
}

/// The cluster in `r/<group>/<resource>/<cluster>/...`.
fn cluster_of(key: &[u8]) -> Option<&str> {
    std::str::from_utf8(key).ok()?.split('/').nth(3)
}

#[cfg(test)]
mod tests {

    use super::*;
    use bytes::Bytes;
    use store::{KeyRange, Op, Store, Txn};

    async fn watch(store: &Arc<dyn Store>) -> Result<WatchStream, store::Error> {
        store.watch(&KeyRange::prefix("r/rbac.authorization.k8s.io/"), store.revision()).await
    }

    async fn put(store: &Arc<dyn Store>, key: &str) {
        let op = Op::Put { key: Bytes::copy_from_slice(key.as_bytes()), value: Bytes::from_static(b"{}") };
        store.commit(Txn { conditions: Vec::new(), ops: vec![op] }).await.unwrap();
    }

    /// Waits until the cluster's entry has been invalidated.
    async fn wait_until_invalidated(cache: &Cache, store: &Arc<dyn Store>, cluster: &str) {
        tokio::time::timeout(test_support::WAIT_TIMEOUT, async {
            while cache.get(cluster).is_some() {
                tokio::task::yield_now().await;
                cache.sync(watch(store)).await;
            }
        })
        .await
        .unwrap();
    }

    #[tokio::test]
    async fn a_change_invalidates_only_its_cluster() {
        let store: Arc<dyn Store> = Arc::new(store::Memory::default());
        let cache = Cache::new(CompiledCache::default(), 2, Duration::from_secs(60));
        let rules = Arc::new(Rules::default());
        cache.sync(watch(&store)).await;
        for cluster in ["a", "b"] {
            cache.insert(cluster, &rules, cache.epoch());
        }
        put(&store, "r/core/pods/b/x/y").await;
        put(&store, "r/rbac.authorization.k8s.io/roles/a/x/y").await;
        wait_until_invalidated(&cache, &store, "a").await;
        assert!(cache.get("b").is_some());
        cache.insert("a", &rules, cache.epoch() - 1);
        assert!(cache.get("a").is_none(), "rules read before a change should not be cached");
        cache.insert("c", &rules, cache.epoch() - 1);
        assert!(cache.get("c").is_some(), "a change in another cluster should not prevent caching");
    }

    /// Events, for example from deleting a cluster, must not accumulate in the watch while no requests arrive.
    #[tokio::test]
    async fn sweep_applies_pending_invalidations() {
        let store: Arc<dyn Store> = Arc::new(store::Memory::default());
        let cache = Cache::new(CompiledCache::default(), 2, Duration::from_secs(60));
        cache.sync(watch(&store)).await;
        cache.insert("a", &Arc::new(Rules::default()), cache.epoch());
        put(&store, "r/rbac.authorization.k8s.io/roles/a/x/y").await;
        tokio::time::timeout(test_support::WAIT_TIMEOUT, async {
            while cache.get("a").is_some() {
                tokio::task::yield_now().await;
                cache.sweep().await;
            }
        })
        .await
        .unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn evicts_by_capacity_and_idle_time() {
        let store: Arc<dyn Store> = Arc::new(store::Memory::default());
        let cache = Cache::new(CompiledCache::default(), 2, Duration::from_secs(60));
        let rules = Arc::new(Rules::default());
        cache.insert("a", &rules, cache.epoch());
        assert!(cache.get("a").is_none(), "nothing is cached without a watch");
        cache.sync(watch(&store)).await;
        for cluster in ["a", "b", "c"] {
            cache.insert(cluster, &rules, cache.epoch());
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        assert!(cache.get("a").is_none() && cache.get("b").is_some() && cache.get("c").is_some());
        tokio::time::advance(Duration::from_secs(61)).await;
        cache.sweep().await;
        assert!(cache.get("b").is_none());
    }
}
