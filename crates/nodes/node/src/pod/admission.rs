//! Decides whether a Pod, or the resize of a Pod, fits on this node. Does no I/O.
//!
//! The scheduler makes the same checks, but sees neither resizes nor Pods that set `nodeName` themselves.

use super::resources::{Requirement, parse_amount, pod_amount, requested_names};
use crate::net::host_ports::host_ports;
use crate::selectors::{Labels, allows_node};
use k8s_openapi::api::core::v1::{Node, Pod};
use std::sync::Arc;

/// The Kubernetes reason and message for not running a Pod, or for not applying its resize.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) reason: String,
    pub(crate) message: String,
}

/// A resource of which the node has too little. CPU is in millicores.
struct Shortage<'a> {
    resource: &'a str,
    requested: i64,
    used: i64,
    capacity: i64,
}

impl Shortage<'_> {
    fn message(&self) -> String {
        let Self { resource, requested, used, capacity } = self;
        format!(
            "Node didn't have enough resource: {resource}, requested: {requested}, used: {used}, capacity: {capacity}"
        )
    }
}

/// Checks a new Pod against the node and the unfinished Pods that it has admitted.
pub(super) fn admit(pod: &Pod, others: &[Arc<Pod>], node: &Node) -> Result<(), Refusal> {
    let reject = |reason: &str, cause: &str| {
        Err(Refusal { reason: reason.into(), message: format!("Pod was rejected: {cause}") })
    };
    let Some(spec) = &pod.spec else { return Ok(()) };
    if spec.os.as_ref().is_some_and(|os| os.name != "linux") {
        return reject("PodOSNotSupported", "Failed to admit pod as the OS field doesn't match node OS");
    }
    if let Some(shortage) = shortages(pod, others, node).first() {
        return reject(&format!("OutOf{}", shortage.resource), &shortage.message());
    }
    let node_name = node.metadata.name.as_deref().unwrap_or_default();
    if !allows_node(spec, node_name, node.metadata.labels.as_ref().unwrap_or(&Labels::new())) {
        return reject(
            "NodeAffinity",
            "Predicate NodeAffinity failed: node(s) didn't match Pod's node affinity/selector",
        );
    }
    if others
        .iter()
        .flat_map(|other| host_ports(other))
        .any(|used| host_ports(pod).any(|port| port.conflicts_with(used)))
    {
        return reject(
            "NodePorts",
            "Predicate NodePorts failed: node(s) didn't have free ports for the requested pod ports",
        );
    }
    Ok(())
}

/// Checks the new requests of an admitted Pod. A resize is `Infeasible` if it exceeds the node, and `Deferred` if it
/// fits once other Pods release resources.
pub(super) fn admit_resize(pod: &Pod, others: &[Arc<Pod>], node: &Node) -> Result<(), Refusal> {
    let mut shortages = shortages(pod, others, node);
    shortages.retain(|shortage| matches!(shortage.resource, "cpu" | "memory"));
    if let Some(Shortage { resource, requested, capacity, .. }) =
        shortages.iter().find(|shortage| shortage.requested > shortage.capacity)
    {
        let message =
            format!("Node didn't have enough capacity: {resource}, requested: {requested}, capacity: {capacity}");
        return Err(Refusal { reason: "Infeasible".into(), message });
    }
    shortages.first().map_or(Ok(()), |shortage| Err(Refusal { reason: "Deferred".into(), message: shortage.message() }))
}

/// Like the kubelet, ignores extended resources that the node does not advertise.
fn shortages<'a>(pod: &'a Pod, others: &[Arc<Pod>], node: &Node) -> Vec<Shortage<'a>> {
    let shortage = |resource: &'a str| {
        let capacity = parse_amount(node.status.as_ref()?.allocatable.as_ref(), resource)?;
        let request = |pod: &Pod| match resource {
            "pods" => 1,
            _ => pod_amount(pod, Requirement::Request, resource).unwrap_or(0),
        };
        let (requested, used) = (request(pod), others.iter().map(|other| request(other)).fold(0, i64::saturating_add));
        (requested > 0 && requested.saturating_add(used) > capacity).then_some(Shortage {
            resource,
            requested,
            used,
            capacity,
        })
    };
    ["pods"].into_iter().chain(requested_names(pod)).filter_map(shortage).collect()
}
