//! The scheduling state of a Pod, and its position in the scheduler's queue.

use crate::meta::controller_of;
use crate::resources::requests;
use crate::snapshot::host_ports;
use crate::volumes::claims_of;
use k8s_openapi::api::core::v1::Pod;
use std::cmp::Reverse;

const DEFAULT_SCHEDULER: &str = "default-scheduler";

/// The node that the Pod is bound to, or an empty string.
pub fn node_of(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

/// The Pod's `status.nominatedNodeName`.
pub fn nominated_node(pod: &Pod) -> Option<&str> {
    pod.status.as_ref()?.nominated_node_name.as_deref()
}

/// Whether the Pod's phase is Succeeded or Failed.
pub fn is_finished(pod: &Pod) -> bool {
    matches!(pod.status.as_ref().and_then(|status| status.phase.as_deref()), Some("Succeeded" | "Failed"))
}

/// Whether the Pod has been deleted and has not gone yet.
pub fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

/// Whether a DaemonSet controls the Pod.
pub fn is_daemon(pod: &Pod) -> bool {
    controller_of(&pod.metadata).is_some_and(|owner| owner.kind == "DaemonSet")
}

/// Whether the Pod is ready to be bound by any scheduler.
pub fn is_pending(pod: &Pod) -> bool {
    pod.spec.as_ref().is_some_and(|spec| spec.scheduling_gates.as_ref().is_none_or(Vec::is_empty))
        && node_of(pod).is_empty()
        && !is_terminating(pod)
        && !is_finished(pod)
}

/// The Pod's scheduler, unless it is the default scheduler.
pub fn custom_scheduler(pod: &Pod) -> Option<&str> {
    pod.spec.as_ref()?.scheduler_name.as_deref().filter(|name| !name.is_empty() && *name != DEFAULT_SCHEDULER)
}

/// The Pod's priority, which defaults to zero.
pub(crate) fn priority(pod: &Pod) -> i32 {
    pod.spec.as_ref().and_then(|spec| spec.priority).unwrap_or(0)
}

/// Sort key of the queue: DaemonSet Pods first, because each fits only one node; then by priority, age and name.
pub fn queue_key(pod: &Pod) -> impl Ord + use<> {
    let created = pod.metadata.creation_timestamp.as_ref().map(|created| created.0);
    (!is_daemon(pod), Reverse(priority(pod)), created, pod.metadata.namespace.clone(), pod.metadata.name.clone())
}

/// Serializes the fields of a pending Pod that the filters read. Pods with equal keys fit the same nodes.
pub fn equivalence_key(pod: &Pod) -> String {
    let constraints = pod.spec.as_ref().map(|spec| {
        let placement = (&spec.node_selector, &spec.affinity, &spec.tolerations, &spec.topology_spread_constraints);
        (placement, requests(spec), host_ports(spec))
    });
    let identity = (&pod.metadata.namespace, &pod.metadata.labels, is_daemon(pod), nominated_node(pod));
    format!("{identity:?}{constraints:?}{:?}", claims_of(pod).collect::<Vec<_>>())
}
