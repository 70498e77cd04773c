//! Records the nodes from which clients are reading the output of Pods. A node holds the unread part of that output,
//! even after the Pod has finished.

use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The number of open reads, by logical cluster and node. Clones share their state.
#[derive(Clone, Default)]
pub(super) struct Readers(Arc<Mutex<BTreeMap<ClusterAndNode, usize>>>);

type ClusterAndNode = (String, String);

/// Counts as an open read until it is dropped.
pub(super) struct ReadGuard {
    readers: Readers,
    key: ClusterAndNode,
}

impl Readers {
    pub(super) fn begin(&self, logical_cluster: &str, node: &str) -> ReadGuard {
        let key = (logical_cluster.to_owned(), node.to_owned());
        *self.0.lock().entry(key.clone()).or_default() += 1;
        ReadGuard { readers: self.clone(), key }
    }

    pub(super) fn nodes(&self, logical_cluster: &str) -> BTreeSet<String> {
        let counts = self.0.lock();
        let first_key = (logical_cluster.to_owned(), String::new());
        let keys = counts.range(first_key..).map(|(key, _)| key);
        keys.take_while(|(cluster, _)| cluster == logical_cluster).map(|(_, node)| node.clone()).collect()
    }
}

impl Drop for ReadGuard {
    fn drop(&mut self) {
        let mut counts = self.readers.0.lock();
        let Some(count) = counts.get_mut(&self.key) else { return };
        *count -= 1;
        if *count == 0 {
            counts.remove(&self.key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_listed_in_its_own_cluster_until_its_last_read_ends() {
        let readers = Readers::default();
        let _other_cluster = readers.begin("shop2", "b");
        let first = readers.begin("shop", "a");
        let second = readers.begin("shop", "a");
        drop(first);
        assert_eq!(readers.nodes("shop"), BTreeSet::from(["a".to_owned()]));
        drop(second);
        assert!(readers.nodes("shop").is_empty());
    }
}
