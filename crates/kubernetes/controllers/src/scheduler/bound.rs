//! Places a cluster's bound and assumed Pods in a snapshot. Only the Pods of nodes that have changed are read.

use controller_runtime::{Groups, Store};
use k8s_openapi::api::core::v1::Pod;
use scheduling::pods::{is_finished, node_of};
use scheduling::{NodePods, Snapshot};
use std::sync::Arc;

/// The unfinished Pods of each node.
pub(super) struct BoundPods(Groups<Pod, NodePods>);

impl BoundPods {
    pub(super) fn new(pods: &Store<Pod>) -> Self {
        Self(Groups::new(pods, occupied_node, NodePods::new))
    }

    /// Places the bound Pods, and the `assumed` ones on their nodes. The caller reads `assumed` from the cache first, so
    /// a Pod whose binding arrives in between is placed exactly once.
    pub(super) fn place(&self, cluster: &str, assumed: Vec<(Arc<Pod>, &str)>, snapshot: &mut Snapshot) {
        let bound = self.0.summaries(cluster);
        for (node, pods) in &bound {
            snapshot.place_all(pods, node);
        }
        for (pod, node) in assumed {
            let pods_on_node = bound.get(node).map(|pods| pods.as_slice()).unwrap_or_default();
            let is_placed = pods_on_node.iter().any(|other| other.metadata.uid == pod.metadata.uid);
            if node_of(&pod).is_empty() && !is_placed {
                snapshot.place(pod, node);
            }
        }
    }
}

fn occupied_node(pod: &Pod) -> Option<&str> {
    let node = node_of(pod);
    if node.is_empty() || is_finished(pod) { None } else { Some(node) }
}
