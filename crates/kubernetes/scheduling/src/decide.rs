//! Selects a node for a Pod by filtering and scoring.

use super::affinity::PodAffinity;
use super::matching::{satisfies_node_affinity, tolerates, untolerated};
use super::resources::{Resources, requests};
use super::score;
use super::snapshot::{HostPort, NodeState, Snapshot, host_ports};
use super::spread::Spread;
use super::storage::Claims;
use crate::pods::{is_daemon, nominated_node};
use crate::sizing::Estimate;
use crate::taints::UNSCHEDULABLE;
use k8s_openapi::api::core::v1::{Pod, PodSpec, Taint};
use std::collections::BTreeMap;

const READ_WRITE_ONCE_POD_CONFLICT: &str =
    "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";
const SHARED_CLAIM_CONFLICT: &str = "node(s) couldn't attach a volume that a pod on another node uses (pods that share a \
                                     claim run on one node in every access mode)";

/// The reason why a Pod fits no node. It is displayed in the Pod's condition and in an event.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unschedulable {
    /// The cluster has no nodes.
    #[error("no nodes available to schedule pods")]
    NoNodes,
    /// The Pod failed a check that does not depend on the node.
    #[error("0/{nodes} nodes are available: {why}.")]
    Nowhere {
        /// How many nodes there are.
        nodes: usize,
        /// The failed check, such as a missing claim.
        why: String,
    },
    /// The filters rejected every node.
    #[error("0/{nodes} nodes are available: {}.", format_reasons(reasons))]
    Unfit {
        /// How many nodes there are.
        nodes: usize,
        /// The number of nodes rejected for each reason.
        reasons: BTreeMap<String, usize>,
    },
}

fn format_reasons(reasons: &BTreeMap<String, usize>) -> String {
    let mut parts: Vec<String> = reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    parts.sort();
    parts.join(", ")
}

/// Returns the node with the highest score. Ties are broken by name.
///
/// # Errors
/// When the Pod fits on no node.
pub fn decide<'a>(snapshot: &'a Snapshot, pod: &Pod) -> Result<&'a str, Unschedulable> {
    if snapshot.nodes.is_empty() {
        return Err(Unschedulable::NoNodes);
    }
    let empty_spec = PodSpec::default();
    let spec = pod.spec.as_ref().unwrap_or(&empty_spec);
    let nodes = snapshot.nodes.len();
    let filters = Filters::new(snapshot, pod, spec).map_err(|reason| Unschedulable::Nowhere { nodes, why: reason })?;
    let mut reasons = BTreeMap::new();
    let mut feasible = Vec::new();
    for node in &snapshot.nodes {
        let node_reasons = filters.apply(node);
        if node_reasons.is_empty() {
            feasible.push(node);
        }
        for reason in node_reasons {
            *reasons.entry(reason).or_insert(0) += 1;
        }
    }
    score::best_node(&feasible, spec, &filters.affinity, &filters.spread)
        .map(NodeState::name)
        .ok_or(Unschedulable::Unfit { nodes, reasons })
}

/// Applies the filters of [`decide`] to one node.
///
/// # Errors
/// The reasons why the Pod does not fit the node.
pub fn filter(snapshot: &Snapshot, pod: &Pod, node: &str) -> Result<(), Vec<String>> {
    let empty_spec = PodSpec::default();
    let node = snapshot.node(node).ok_or_else(|| vec![format!("node {node:?} not found")])?;
    let reasons = Filters::new(snapshot, pod, pod.spec.as_ref().unwrap_or(&empty_spec))
        .map_err(|reason| vec![reason])?
        .apply(node);
    if reasons.is_empty() { Ok(()) } else { Err(reasons) }
}

/// Whether another Pod's use of a claim keeps the Pod off the node.
pub fn has_claim_conflict(snapshot: &Snapshot, pod: &Pod, node: &str) -> bool {
    Claims::of(&snapshot.storage, pod).is_ok_and(|claims| {
        claims.has_exclusive_conflict(snapshot, pod)
            || claims.disk_nodes(snapshot, pod).iter().any(|other| *other != node)
    })
}

/// The state of the filters for one Pod, which is computed once for all nodes.
struct Filters<'a> {
    snapshot: &'a Snapshot,
    pod: &'a Pod,
    spec: &'a PodSpec,
    requests: Resources,
    estimate: Estimate,
    /// Sorted by port.
    host_ports: Vec<HostPort>,
    claims: Claims<'a>,
    has_claim_conflict: bool,
    /// The nodes on which other Pods use this Pod's disk volumes. A disk attaches to one node at a time.
    disk_nodes: Vec<&'a str>,
    affinity: PodAffinity,
    spread: Spread,
}

impl<'a> Filters<'a> {
    fn new(snapshot: &'a Snapshot, pod: &'a Pod, spec: &'a PodSpec) -> Result<Self, String> {
        let claims = Claims::of(&snapshot.storage, pod)?;
        let (has_claim_conflict, disk_nodes) =
            (claims.has_exclusive_conflict(snapshot, pod), claims.disk_nodes(snapshot, pod));
        let (affinity, spread) = (PodAffinity::of(snapshot, pod), Spread::of(snapshot, pod));
        let (requests, mut host_ports) = (requests(spec), host_ports(spec));
        host_ports.sort_by_key(|host_port| host_port.port);
        let estimate = snapshot.estimate(pod);
        Ok(Self {
            snapshot,
            pod,
            spec,
            requests,
            estimate,
            host_ports,
            claims,
            has_claim_conflict,
            disk_nodes,
            affinity,
            spread,
        })
    }

    /// Returns the reasons why the Pod does not fit the node. The result is empty if it fits.
    fn apply(&self, node: &NodeState) -> Vec<String> {
        let volume_reasons = || {
            if self.has_claim_conflict {
                vec![READ_WRITE_ONCE_POD_CONFLICT]
            } else if self.disk_nodes.iter().any(|other| *other != node.name()) {
                vec![SHARED_CLAIM_CONFLICT]
            } else {
                self.claims.rejections(&self.snapshot.storage, node)
            }
        };
        let reasons = rejections(node, self, volume_reasons);
        if reasons.is_empty() { self.soft_rejection(node).into_iter().collect() } else { reasons }
    }

    /// Rejects a node that has reached the Pod limit in its `pods-per-node` label, or has no room for the Pod's
    /// estimate. DaemonSet Pods and a Pod that is nominated for this node are exempt.
    fn soft_rejection(&self, node: &NodeState) -> Option<String> {
        if is_daemon(self.pod) || nominated_node(self.pod) == Some(node.name()) {
            return None;
        }
        if node.pod_limit.is_some_and(|limit| node.pods.limited_count >= limit) {
            return Some("Too many pods".to_owned());
        }
        let resource = node.shortage(self.estimate)?;
        Some(format!("node(s) had too little {resource} for the pod's limit or expected usage"))
    }
}

/// Runs the filters in order, and returns the reasons of the first one that fails.
fn rejections(node: &NodeState, filters: &Filters<'_>, volume_reasons: impl Fn() -> Vec<&'static str>) -> Vec<String> {
    let Filters { spec, requests, host_ports, affinity, spread, .. } = filters;
    let rejection = if is_blocked_by_cordon(node, spec) {
        Some("node(s) were unschedulable")
    } else if spec.node_name.as_deref().is_some_and(|name| !name.is_empty() && name != node.name()) {
        Some("node(s) didn't match the requested node name")
    } else if untolerated(&node.taints, spec, &["NoSchedule", "NoExecute"]).is_some() {
        Some("node(s) had untolerated taint(s)")
    } else if !satisfies_node_affinity(&node.node, spec) {
        Some("node(s) didn't match Pod's node affinity/selector")
    } else if node.pods.ports.iter().any(|used| collides_with_any(used, host_ports)) {
        Some("node(s) didn't have free ports for the requested pod ports")
    } else {
        let reasons = insufficient_resources(node, requests);
        if !reasons.is_empty() {
            return reasons;
        }
        let volume_reasons = volume_reasons();
        if !volume_reasons.is_empty() {
            return volume_reasons.into_iter().map(str::to_owned).collect();
        }
        spread.rejection(node).or_else(|| affinity.rejection(node))
    };
    rejection.map(str::to_owned).into_iter().collect()
}

fn collides_with_any(used: &HostPort, sorted: &[HostPort]) -> bool {
    let from_same_port = &sorted[sorted.partition_point(|requested| requested.port < used.port)..];
    from_same_port.iter().take_while(|requested| requested.port == used.port).any(|requested| requested.collides(used))
}

fn is_blocked_by_cordon(node: &NodeState, spec: &PodSpec) -> bool {
    let taint = || Taint { key: UNSCHEDULABLE.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    node.node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
        && !spec.tolerations.iter().flatten().any(|toleration| tolerates(toleration, &taint()))
}

/// Returns one reason for each resource that the node has too little of.
fn insufficient_resources(node: &NodeState, requests: &Resources) -> Vec<String> {
    let mut reasons = Vec::new();
    let pods = i64::try_from(node.pods.all.len()).unwrap_or(i64::MAX);
    if pods.saturating_add(1) > node.allocatable.get("pods") {
        reasons.push("Too many pods".to_owned());
    }
    for (name, &requested) in &requests.0 {
        let free = node.allocatable.get(name).saturating_sub(node.pods.requested.get(name));
        if requested > 0 && name != "pods" && requested > free {
            reasons.push(format!("Insufficient {name}"));
        }
    }
    reasons
}
