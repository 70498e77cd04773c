//! Finds the `Cluster` object to reconcile when one of its Pods, Nodes or other objects changes.
//!
//! Those objects are stored in an isolated partition of the API server, called a *logical cluster*. The `Cluster`
//! object is stored elsewhere. This index maps the partition's name to that object's key.

use api::Cluster;
use controller_runtime::{Change, Informer, ObjectKey};
use parking_lot::RwLock;
use runtime::Shrink;
use std::collections::HashMap;
use std::sync::Arc;

/// The key of the `Cluster` for each logical cluster name.
#[derive(Clone, Debug, Default)]
pub(crate) struct ClusterIndex(Arc<RwLock<HashMap<Box<str>, ObjectKey>>>);

impl ClusterIndex {
    /// Creates an index that the informer keeps up to date.
    pub(crate) fn new(clusters: &Informer<Cluster>) -> Self {
        let index = Self::default();
        let handler_index = index.clone();
        clusters.store().on_change(move |change| handler_index.apply(change));
        index
    }

    fn apply(&self, change: &Change<Cluster>) {
        let Some(logical_cluster) = change.object().status.logical_cluster.as_deref() else { return };
        let mut index = self.0.write();
        if change.after.is_some() {
            index.insert(logical_cluster.into(), change.key.clone());
        } else {
            index.remove(logical_cluster);
            index.shrink_if_sparse();
        }
    }

    /// The `Cluster` object of a logical cluster.
    pub(crate) fn get(&self, logical_cluster: &str) -> Option<ObjectKey> {
        self.0.read().get(logical_cluster).cloned()
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn deleted_clusters_release_memory() {
        let index = ClusterIndex::default();
        let key = |number: u32| ObjectKey::new("root", "", format!("cluster-{number}"));
        let change = |number: u32, exists: bool| {
            let mut cluster = Cluster::default();
            cluster.status.logical_cluster = Some(format!("cluster-{number}-0123abcd"));
            let cluster = Some(Arc::new(cluster));
            let (before, after) = if exists { (None, cluster) } else { (cluster, None) };
            Change { key: key(number), before, after }
        };
        (0..5000).for_each(|number| index.apply(&change(number, true)));
        assert_eq!(index.get("cluster-7-0123abcd"), Some(key(7)));
        (0..5000).for_each(|number| index.apply(&change(number, false)));
        let map = index.0.read();
        assert!(map.is_empty() && map.capacity() < 100, "{}", map.capacity());
    }
}
