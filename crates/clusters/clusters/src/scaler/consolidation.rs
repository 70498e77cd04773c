//! Decides whether the Pods of a node can move to the other nodes, and which to evict next.
//!
//! The node autoscaler uses this to remove underused nodes. A `View` is its snapshot of the cluster's objects and of
//! the machines that it has requested. `now` is a Unix time in seconds.

use super::simulation::Simulation;
use crate::eviction::{DO_NOT_DISRUPT, controller_uid, is_replaceable, may_lose_local_data, needs_replacement};
use crate::observe::{View, is_ready};
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use scheduling::meta::{annotation, name};
use scheduling::pods::{is_terminating, node_of};
use scheduling::selects;
use scheduling::taints::is_cordoned;
use scheduling::volumes::claims_of;
use std::collections::HashSet;
use std::sync::Arc;

const SCALE_DOWN_DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";
/// Maximum number of nodes for which one decision simulates a drain.
const MAX_DRAIN_SIMULATIONS: usize = 16;

/// Whether the user has annotated the node to keep it.
pub(super) fn is_protected(node: &Node) -> bool {
    [SCALE_DOWN_DISABLED, DO_NOT_DISRUPT].iter().any(|key| annotation(&node.metadata, key) == Some("true"))
}

/// Returns the node that is least disruptive to drain: the one whose Pods use the fewest PVCs, then the one with the
/// fewest Pods.
pub(super) fn drain_candidate(view: &View, now: i64) -> Option<&str> {
    if view.nodes.len() < 2 {
        return None;
    }
    let nodes = view.active_machines().filter_map(|machine| view.node(&machine.claim.node));
    let usable = nodes.filter(|node| is_ready(node) && !is_cordoned(node) && !is_protected(node));
    let summaries = view.pods.by_node();
    let degraded_controllers: HashSet<_> =
        summaries.values().flat_map(|summary| &summary.degraded_controllers).cloned().collect();
    let names = usable.map(|node| name(&node.metadata));
    let mut candidates: Vec<_> = names.filter_map(|node| Some((node, &summaries.get(node)?.drain))).collect();
    candidates.retain(|(_, drain)| {
        drain.pod_count > 0 && !drain.has_irreplaceable_pod && drain.controllers.is_disjoint(&degraded_controllers)
    });
    candidates.sort_by_key(|(_, drain)| (drain.pvc_count, drain.pod_count));
    // These checks read the Pods, so they run last and stop at the first node that can be drained.
    let may_move = |pod: &Arc<Pod>| is_safe_to_move(view, pod) && budget_allows_eviction(view, pod);
    let movable = candidates.into_iter().map(|(node, _)| node).filter(|node| pods_to_move(view, node).all(may_move));
    movable.take(MAX_DRAIN_SIMULATIONS).find(|node| can_drain(view, node, now))
}

/// The Pods that need a replacement elsewhere if the node is removed.
pub(super) fn pods_to_move<'a>(view: &'a View, node: &'a str) -> impl Iterator<Item = &'a Arc<Pod>> {
    view.pods_on(node).filter(|pod| needs_replacement(pod))
}

/// Whether each Pod of the node may be evicted, and the scheduler would place its replacement.
pub(super) fn can_drain(view: &View, node: &str, now: i64) -> bool {
    if !pods_to_move(view, node).all(|pod| is_safe_to_move(view, pod)) {
        return false;
    }
    let mut drained = view.clone();
    for cordoned in drained.nodes.iter_mut().filter(|other| name(&other.metadata) == node) {
        Arc::make_mut(cordoned).spec.get_or_insert_default().unschedulable = Some(true);
    }
    // Simulate the moves in the order in which the Pods will be evicted. The order affects which node each Pod gets,
    // and therefore whether all of them fit.
    let mut snapshot = Simulation::new(&drained, now).snapshot;
    pods_to_move(view, node).all(|pod| {
        snapshot.remove(pod);
        let mut replacement = Pod { status: None, ..Pod::clone(pod) };
        replacement.spec.get_or_insert_default().node_name = None;
        snapshot.schedule(&Arc::new(replacement)).is_ok_and(|(target, _)| target != node)
    })
}

/// Returns the Pod to evict now, if any. Pods are evicted one at a time, so that a workload stays available even if it
/// has no PodDisruptionBudget.
pub(super) fn next_eviction(view: &View, node: &str) -> Option<Arc<Pod>> {
    let previous_is_gone = !view.pods_on(node).any(|pod| is_terminating(pod));
    pods_to_move(view, node).next().filter(|pod| previous_is_gone && availability_allows_eviction(view, pod)).cloned()
}

/// Whether the Pod can move without losing work or data. This requires a controller that replaces it.
pub(super) fn is_safe_to_move(view: &View, pod: &Pod) -> bool {
    is_replaceable(pod)
        && (may_lose_local_data(pod) || !has_local_persistent_volume(view, pod))
        && !shares_pvc(view, pod)
}

/// The PodDisruptionBudgets that select the Pod.
pub(super) fn budgets_of<'a>(view: &'a View, pod: &'a Pod) -> impl Iterator<Item = &'a Arc<PodDisruptionBudget>> {
    view.budgets.iter().filter(|budget| {
        let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
        budget.metadata.namespace == pod.metadata.namespace && selects(selector, pod.metadata.labels.as_ref())
    })
}

fn has_local_persistent_volume(view: &View, pod: &Pod) -> bool {
    let mut persistent_volumes = view.storage.volumes_of(pod).filter_map(|volume| volume.spec.as_ref());
    persistent_volumes.any(|spec| spec.host_path.is_some() || spec.local.is_some())
}

/// Whether another Pod on the node uses one of this Pod's PVCs. Such Pods would have to move together, but Pods are
/// evicted one at a time.
fn shares_pvc(view: &View, pod: &Pod) -> bool {
    claims_of(pod).any(|pvc| {
        let colocated = view.pods_on(node_of(pod)).filter(|other| other.metadata.namespace == pod.metadata.namespace);
        colocated.filter(|other| claims_of(other).any(|used| used == pvc)).count() > 1
    })
}

/// Whether all replicas are Ready and the Eviction API would allow the eviction now.
fn availability_allows_eviction(view: &View, pod: &Pod) -> bool {
    budget_allows_eviction(view, pod) && replicas_are_available(view, pod)
}

/// Whether the Eviction API would allow the eviction now. It rejects a Pod that has two budgets.
pub(super) fn budget_allows_eviction(view: &View, pod: &Pod) -> bool {
    let has_room = |budget: &Arc<PodDisruptionBudget>| {
        budget.status.as_ref().is_some_and(|status| status.disruptions_allowed > Some(0))
    };
    let mut budgets = budgets_of(view, pod);
    budgets.next().is_none_or(has_room) && budgets.next().is_none()
}

/// Whether all Pods of this Pod's controller are Ready.
pub(super) fn replicas_are_available(view: &View, pod: &Pod) -> bool {
    let controller = controller_uid(pod).map(str::to_owned);
    !view.pods.by_node().values().any(|summary| summary.degraded_controllers.contains(&controller))
}
