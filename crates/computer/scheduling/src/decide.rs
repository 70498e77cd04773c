//! `decide`: on which node a Pod goes, or why on none. Pure.

use super::affinity::PodAffinity;
use super::matching::{satisfies_node_affinity, tolerates, untolerated};
use super::resources::requests;
use super::score;
use super::snapshot::{NodeState, Snapshot, host_ports};
use super::spread::Spread;
use super::storage::Claims;
use crate::pods::{is_daemon, is_terminating, nominated_node};
use crate::taints::UNSCHEDULABLE;
use k8s_openapi::api::core::v1::{Pod, PodSpec, Taint};
use std::collections::BTreeMap;

const TAKEN: &str = "node has pod using PersistentVolumeClaim with the same name and ReadWriteOncePod access mode";

/// Why a Pod fits nowhere. Its text is what the Pod's condition and the event say.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unschedulable {
    /// The cluster has no nodes.
    #[error("no nodes available to schedule pods")]
    NoNodes,
    /// No node would do.
    #[error("0/{nodes} nodes are available: {why}.")]
    Nowhere {
        /// How many nodes there are.
        nodes: usize,
        /// What the Pod itself lacks.
        why: String,
    },
    /// Every node is unfit.
    #[error("0/{nodes} nodes are available: {}.", listed(reasons))]
    Unfit {
        /// How many nodes there are.
        nodes: usize,
        /// How many nodes each reason holds for.
        reasons: BTreeMap<String, usize>,
    },
}

fn listed(reasons: &BTreeMap<String, usize>) -> String {
    let mut listed: Vec<String> = reasons.iter().map(|(reason, count)| format!("{count} {reason}")).collect();
    listed.sort();
    listed.join(", ")
}

/// The node that is best for a Pod. Among equals, the first by name.
///
/// # Errors
/// When the Pod fits on no node.
pub fn decide<'a>(snapshot: &'a Snapshot, pod: &Pod) -> Result<&'a str, Unschedulable> {
    if snapshot.nodes.is_empty() {
        return Err(Unschedulable::NoNodes);
    }
    let absent = PodSpec::default();
    let spec = pod.spec.as_ref().unwrap_or(&absent);
    let nodes = snapshot.nodes.len();
    let filters = Filters::new(snapshot, pod, spec).map_err(|why| Unschedulable::Nowhere { nodes, why })?;
    let mut reasons = BTreeMap::new();
    let mut fit = Vec::new();
    for node in &snapshot.nodes {
        let why = filters.apply(node);
        if why.is_empty() {
            fit.push(node);
        }
        for reason in why {
            *reasons.entry(reason).or_insert(0) += 1;
        }
    }
    score::best(&fit, spec, &filters.affinity, &filters.spread)
        .map(NodeState::name)
        .ok_or(Unschedulable::Unfit { nodes, reasons })
}

/// Applies the filters of [`decide`] to one node.
///
/// # Errors
/// The reasons why the Pod does not fit the node.
pub fn filter(snapshot: &Snapshot, pod: &Pod, node: &str) -> Result<(), Vec<String>> {
    let absent = PodSpec::default();
    let node = snapshot.node(node).ok_or_else(|| vec![format!("node {node:?} not found")])?;
    let reasons =
        Filters::new(snapshot, pod, pod.spec.as_ref().unwrap_or(&absent)).map_err(|why| vec![why])?.apply(node);
    if reasons.is_empty() { Ok(()) } else { Err(reasons) }
}

/// The state of the filters for one Pod, which is computed once for all nodes.
struct Filters<'a> {
    snapshot: &'a Snapshot,
    pod: &'a Pod,
    spec: &'a PodSpec,
    claims: Claims<'a>,
    claims_taken: bool,
    disk_nodes: Vec<&'a str>,
    affinity: PodAffinity,
    spread: Spread,
}

impl<'a> Filters<'a> {
    fn new(snapshot: &'a Snapshot, pod: &'a Pod, spec: &'a PodSpec) -> Result<Self, String> {
        let claims = Claims::of(&snapshot.storage, pod)?;
        let (claims_taken, disk_nodes) = (claims.are_taken(snapshot, pod), claims.disk_nodes(snapshot, pod));
        let (affinity, spread) = (PodAffinity::of(snapshot, pod), Spread::of(snapshot, pod));
        Ok(Self { snapshot, pod, spec, claims, claims_taken, disk_nodes, affinity, spread })
    }

    fn apply(&self, node: &NodeState) -> Vec<String> {
        let of_volumes = || {
            if self.claims_taken {
                vec![TAKEN]
            } else if self.disk_nodes.iter().any(|other| *other != node.name()) {
                vec!["node(s) couldn't attach a ReadWriteOnce volume that a pod on another node uses"]
            } else {
                self.claims.refusals(&self.snapshot.storage, node)
            }
        };
        let reasons = refusals(node, self.spec, of_volumes, &self.affinity, &self.spread);
        if reasons.is_empty() && self.exceeds_pod_limit(node) { vec!["Too many pods".to_owned()] } else { reasons }
    }

    fn exceeds_pod_limit(&self, node: &NodeState) -> bool {
        let counted = node.pods.iter().filter(|pod| !is_daemon(pod) && !is_terminating(pod));
        !is_daemon(self.pod)
            && nominated_node(self.pod) != Some(node.name())
            && node.pod_limit.is_some_and(|limit| counted.count() >= limit)
    }
}

/// Why a Pod cannot be on a node, of the first kind of reason that there is.
fn refusals(
    node: &NodeState,
    spec: &PodSpec,
    of_volumes: impl Fn() -> Vec<&'static str>,
    affinity: &PodAffinity,
    spread: &Spread,
) -> Vec<String> {
    let refusal = if unschedulable(node, spec) {
        Some("node(s) were unschedulable")
    } else if spec.node_name.as_deref().is_some_and(|name| !name.is_empty() && name != node.name()) {
        Some("node(s) didn't match the requested node name")
    } else if untolerated(&node.taints, spec, &["NoSchedule", "NoExecute"]).is_some() {
        Some("node(s) had untolerated taint(s)")
    } else if !satisfies_node_affinity(&node.node, spec) {
        Some("node(s) didn't match Pod's node affinity/selector")
    } else if host_ports(spec).iter().any(|wanted| node.ports.iter().any(|taken| wanted.collides(taken))) {
        Some("node(s) didn't have free ports for the requested pod ports")
    } else {
        let lacking = lacking(node, spec);
        if !lacking.is_empty() {
            return lacking;
        }
        let of_volumes = of_volumes();
        if !of_volumes.is_empty() {
            return of_volumes.into_iter().map(str::to_owned).collect();
        }
        spread.refusal(node).or_else(|| affinity.refusal(node))
    };
    refusal.map(str::to_owned).into_iter().collect()
}

fn unschedulable(node: &NodeState, spec: &PodSpec) -> bool {
    let taint = Taint { key: UNSCHEDULABLE.to_owned(), effect: "NoSchedule".to_owned(), ..Taint::default() };
    node.node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
        && !spec.tolerations.iter().flatten().any(|toleration| tolerates(toleration, &taint))
}

/// What a node has too little of.
fn lacking(node: &NodeState, spec: &PodSpec) -> Vec<String> {
    let mut lacking = Vec::new();
    let pods = i64::try_from(node.pods.len()).unwrap_or(i64::MAX);
    if pods.saturating_add(1) > node.allocatable.get("pods") {
        lacking.push("Too many pods".to_owned());
    }
    for (name, wanted) in requests(spec).0 {
        let free = node.allocatable.get(&name).saturating_sub(node.requested.get(&name));
        if wanted > 0 && name != "pods" && wanted > free {
            lacking.push(format!("Insufficient {name}"));
        }
    }
    lacking
}
