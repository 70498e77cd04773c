//! Finds the nodes that a suspension releases instead of saving them.

use super::blockers::protection_of;
use k8s_openapi::api::core::v1::{Node, Pod};
use scheduling::meta::name;
use scheduling::pods::{is_daemon, is_finished, node_of};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The names of the nodes that run only DaemonSet Pods, and are not protected from scale-in. At least one node stays.
pub(super) fn find(nodes: &[Arc<Node>], pods: &[Arc<Pod>]) -> BTreeSet<String> {
    let occupied: BTreeSet<&str> = pods.iter().filter(|pod| occupies_node(pod)).map(|pod| node_of(pod)).collect();
    let is_empty = |node: &&Arc<Node>| !occupied.contains(name(&node.metadata)) && protection_of(node).is_none();
    let empty: BTreeSet<String> = nodes.iter().filter(is_empty).map(|node| name(&node.metadata).to_owned()).collect();
    if empty.len() == nodes.len() { BTreeSet::new() } else { empty }
}

pub(super) fn occupies_node(pod: &Pod) -> bool {
    !is_finished(pod) && !is_daemon(pod)
}

/// Removes the empty nodes, and the DaemonSet Pods that are on none of the others. Their release then neither prevents
/// nor ends the suspension.
pub(super) fn exclude(nodes: &mut Vec<Arc<Node>>, pods: &mut Vec<Arc<Pod>>) {
    let empty = find(nodes, pods);
    nodes.retain(|node| !empty.contains(name(&node.metadata)));
    let remaining: BTreeSet<&str> = nodes.iter().map(|node| name(&node.metadata)).collect();
    pods.retain(|pod| !is_daemon(pod) || remaining.contains(node_of(pod)));
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn node(name: &str, annotation: &str) -> Arc<Node> {
        let node = json!({"metadata": {"name": name, "annotations": {annotation: "true"}}});
        Arc::new(serde_json::from_value(node).unwrap())
    }

    fn pod(node: &str, owner_kind: &str, phase: &str) -> Arc<Pod> {
        let owner = json!({"apiVersion": "apps/v1", "kind": owner_kind, "name": "a", "uid": "1", "controller": true});
        let pod = json!({"metadata": {"ownerReferences": [owner]}, "spec": {"nodeName": node, "containers": []},
            "status": {"phase": phase}});
        Arc::new(serde_json::from_value(pod).unwrap())
    }

    #[test]
    fn a_node_with_only_daemons_and_finished_pods_is_empty_unless_it_is_protected_or_the_last() {
        let protection = "cluster-autoscaler.kubernetes.io/scale-down-disabled";
        let mut nodes = vec![node("busy", "other"), node("empty", "other"), node("protected", protection)];
        let mut pods = vec![
            pod("busy", "ReplicaSet", "Running"),
            pod("busy", "DaemonSet", "Running"),
            pod("empty", "Job", "Succeeded"),
            pod("empty", "DaemonSet", "Running"),
            pod("", "DaemonSet", "Pending"),
        ];
        assert_eq!(find(&nodes, &pods), ["empty".to_owned()].into());
        assert_eq!(find(&nodes[1..2], &pods), BTreeSet::new());
        exclude(&mut nodes, &mut pods);
        assert_eq!(nodes.len(), 2);
        assert_eq!(pods.iter().map(|pod| node_of(pod)).collect::<Vec<_>>(), ["busy", "busy", "empty"]);
    }
}
