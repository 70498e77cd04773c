//! The reflector's part of hibernation: it omits hibernated logical clusters from its lists, and evicts or loads one
//! cluster at a time. The watch also covers hibernated clusters, because they produce no events.

use super::super::wait_until_set;
use super::Reflector;
use super::decode::Decoded;
use crate::{BoxError, HibernationStore, ListScope};
use serde_json::value::RawValue;
use std::sync::Arc;

type Listed = Vec<Decoded>;

impl Reflector {
    pub(crate) fn has_synced(&self) -> bool {
        *self.synced.borrow()
    }

    pub(crate) async fn wait_for_sync(&self) {
        wait_until_set(self.synced.subscribe()).await;
    }

    pub(crate) fn has_objects_in(&self, cluster: &Arc<str>) -> bool {
        self.objects.has_objects_in(cluster)
    }

    /// Removes a cluster's objects from the cache without calling the change handlers.
    pub(crate) async fn evict_cluster(&self, cluster: &Arc<str>) {
        self.wait_for_sync().await;
        let _guard = self.update_lock.read().await;
        self.objects.evict_cluster(cluster);
    }

    /// Replaces a cluster's cached objects with the stored ones, and reports the differences to the change handlers.
    pub(crate) async fn load_cluster(&self, cluster: &Arc<str>) -> Result<(), BoxError> {
        let Some(store) = self.hibernation.store() else { return Ok(()) };
        self.wait_for_sync().await;
        let _guard = self.update_lock.read().await;
        let mut objects = Vec::new();
        let scope = ListScope::Cluster { name: cluster, revision: None };
        let revision = self.list_into(&mut objects, store, scope).await?;
        self.objects.replace_cluster(cluster, revision, self.record_sizes(objects));
        Ok(())
    }

    /// Lists the objects of all clusters that belong in the cache. Returns them and their revision, or `None` if no
    /// cluster is hibernated.
    pub(super) async fn list_active(&self, is_first_attempt: bool) -> Result<Option<(Listed, u64)>, BoxError> {
        let Some(store) = self.hibernation.store() else { return Ok(None) };
        let (snapshot, is_initial) = match self.hibernation.initial_snapshot().await {
            Some(snapshot) if is_first_attempt => (snapshot, true),
            _ => (Arc::new(store.snapshot().await?), false),
        };
        if snapshot.markers.is_empty() {
            return Ok(None);
        }
        let mut objects = Vec::new();
        self.list_into(&mut objects, store, ListScope::Active(&snapshot)).await?;
        if !is_initial {
            // This process may still use a cluster that has a marker. Omitting its objects would look like deletion.
            for (name, _) in &snapshot.markers {
                if !self.gate.may_cache(name) || self.hibernation.is_hibernated(name) {
                    continue;
                }
                let scope = ListScope::Cluster { name, revision: Some(snapshot.revision) };
                self.list_into(&mut objects, store, scope).await?;
            }
        }
        Ok(Some((objects, snapshot.revision)))
    }

    async fn list_into(
        &self,
        objects: &mut Listed,
        store: &dyn HibernationStore,
        scope: ListScope<'_>,
    ) -> Result<u64, BoxError> {
        let mut collect = |json: &[u8]| match serde_json::from_slice::<&RawValue>(json) {
            Ok(raw_json) => objects.extend(self.decode_object(raw_json)),
            Err(error) => tracing::error!(resource = self.kind.qualified(), %error, "skipping invalid JSON"),
        };
        store.list(&self.kind, scope, &mut collect).await
    }
}
