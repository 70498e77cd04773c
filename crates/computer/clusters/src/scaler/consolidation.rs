//! Decides whether the Pods of a node can move to the other nodes, and which to evict next.

use super::simulation::Simulation;
use crate::observe::{View, is_ready};
use k8s_openapi::api::core::v1::{Node, Pod};
use scheduling::meta::{annotation, controller_of, name};
use scheduling::pods::{custom_scheduler, is_daemon, is_terminating, node_of};
use scheduling::selects;
use scheduling::taints::is_cordoned;
use scheduling::volumes::claims_of;
use std::sync::Arc;

const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";
const DO_NOT_DISRUPT: &str = "karpenter.sh/do-not-disrupt";
const SCALE_DOWN_DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";
/// Nodes whose removal one decision simulates.
const MAX_CANDIDATES: usize = 16;

/// Whether the user has annotated the node to keep it.
pub(super) fn is_protected(node: &Node) -> bool {
    [SCALE_DOWN_DISABLED, DO_NOT_DISRUPT].iter().any(|key| annotation(&node.metadata, key) == Some("true"))
}

/// The node that is least disruptive to drain: the one with the fewest claims, then with the fewest Pods.
pub(super) fn candidate(view: &View, now: i64) -> Option<&str> {
    if view.nodes.len() < 2 {
        return None;
    }
    let nodes = view.active().filter_map(|machine| view.node(&machine.claim.node));
    let usable = nodes.filter(|node| is_ready(node) && !is_cordoned(node) && !is_protected(node));
    let mut names: Vec<&str> = usable.map(|node| name(&node.metadata)).collect();
    names.retain(|node| {
        to_move(view, node).next().is_some()
            && to_move(view, node).all(|pod| is_evictable(view, pod) && can_be_disrupted(view, pod))
    });
    names.sort_by_cached_key(|node| {
        (to_move(view, node).flat_map(|pod| claims_of(pod)).count(), to_move(view, node).count())
    });
    names.into_iter().take(MAX_CANDIDATES).find(|node| can_drain(view, node, now))
}

/// The Pods that need a replacement elsewhere if the node is removed.
pub(super) fn to_move<'a>(view: &'a View, node: &'a str) -> impl Iterator<Item = &'a Arc<Pod>> {
    view.pods_on(node).filter(|pod| !is_daemon(pod) && !is_terminating(pod))
}

/// Whether each Pod of the node may be evicted, and the scheduler would place its replacement.
pub(super) fn can_drain(view: &View, node: &str, now: i64) -> bool {
    if !to_move(view, node).all(|pod| is_evictable(view, pod)) {
        return false;
    }
    let mut drained = view.clone();
    for cordoned in drained.nodes.iter_mut().filter(|other| name(&other.metadata) == node) {
        Arc::make_mut(cordoned).spec.get_or_insert_default().unschedulable = Some(true);
    }
    // The Pods move in the order of their eviction. In another order they could get other nodes, and not all fit.
    let mut snapshot = Simulation::new(&drained, now).snapshot;
    to_move(view, node).all(|pod| {
        snapshot.remove(pod);
        let mut replacement = Pod { status: None, ..Pod::clone(pod) };
        replacement.spec.get_or_insert_default().node_name = None;
        snapshot.schedule(&Arc::new(replacement)).is_ok_and(|(target, _)| target != node)
    })
}

/// Pods are evicted one at a time, so that a workload without a PodDisruptionBudget also stays available.
pub(super) fn next_eviction(view: &View, node: &str) -> Option<Arc<Pod>> {
    let previous_is_gone = !view.pods_on(node).any(|pod| is_terminating(pod));
    to_move(view, node).next().filter(|pod| previous_is_gone && can_be_disrupted(view, pod)).cloned()
}

fn owner(pod: &Pod) -> Option<&str> {
    controller_of(&pod.metadata).map(|owner| owner.uid.as_str())
}

/// Whether a controller replaces the Pod, and no work or data is lost.
fn is_evictable(view: &View, pod: &Pod) -> bool {
    let is_replicated = controller_of(&pod.metadata)
        .is_some_and(|owner| matches!(&*owner.kind, "ReplicaSet" | "StatefulSet" | "ReplicationController"));
    let is_safe = annotation(&pod.metadata, SAFE_TO_EVICT).map_or_else(|| !has_local_data(view, pod), |v| v == "true");
    is_replicated
        && is_safe
        && annotation(&pod.metadata, DO_NOT_DISRUPT) != Some("true")
        && custom_scheduler(pod).is_none()
        && !shares_claim(view, pod)
}

fn has_local_data(view: &View, pod: &Pod) -> bool {
    let mut volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    let mut persistent = view.storage.volumes_of(pod).filter_map(|volume| volume.spec.as_ref());
    volumes.any(|volume| {
        volume.host_path.is_some()
            || volume.ephemeral.is_some()
            || volume.empty_dir.as_ref().is_some_and(|dir| dir.medium.as_deref() != Some("Memory"))
    }) || persistent.any(|spec| spec.host_path.is_some() || spec.local.is_some())
}

/// Pods that share a disk can only move together, and evictions are one at a time.
fn shares_claim(view: &View, pod: &Pod) -> bool {
    claims_of(pod).any(|claim| {
        let neighbours = view.pods_on(node_of(pod)).filter(|other| other.metadata.namespace == pod.metadata.namespace);
        neighbours.filter(|other| claims_of(other).any(|used| used == claim)).count() > 1
    })
}

/// Whether all replicas are Ready and the Eviction API would allow the eviction now.
fn can_be_disrupted(view: &View, pod: &Pod) -> bool {
    let is_available = |pod: &Pod| {
        let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
        !is_terminating(pod) && conditions.any(|condition| condition.type_ == "Ready" && condition.status == "True")
    };
    let mut budgets = view.budgets.iter().filter(|budget| {
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        budget.metadata.namespace == pod.metadata.namespace && selects(selector, pod.metadata.labels.as_ref())
    });
    budgets.next().is_none_or(|budget| budget.status.as_ref().is_some_and(|status| status.disruptions_allowed > Some(0)))
        // The Eviction API rejects a Pod that has two budgets.
        && budgets.next().is_none()
        && view.pods.iter().filter(|other| owner(other) == owner(pod)).all(|replica| is_available(replica))
}
