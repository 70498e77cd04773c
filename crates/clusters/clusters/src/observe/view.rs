//! The objects of one cluster at one revision of the store, or in the informers' caches.
//!
//! The node autoscaler decides from this snapshot. A *machine* is a VM that it has requested with a NodeClaim object.
//! The claim is `Coming` while the VM starts, and `Joined` once its Node has become Ready.

use super::pods::Pods;
use crate::claim_summary::{Claim, ClaimState};
use crate::machine_type::MachineType;
use compute_api::pricing::Bill;
use k8s_openapi::api::apps::v1::DaemonSet;
use k8s_openapi::api::core::v1::{LimitRange, Namespace, Node, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use scheduling::Storage;
use scheduling::meta::name;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The input of a scaling decision.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// The cluster's machines, in the order in which they were requested.
    pub(crate) machines: Vec<Machine>,
    pub(crate) nodes: Vec<Arc<Node>>,
    /// Finished Pods are omitted.
    pub(crate) pods: Pods,
    /// Finished Pods that have exhausted a node which still exists.
    pub(crate) finished_exhausted_pods: Vec<Arc<Pod>>,
    pub(crate) daemon_sets: Vec<Arc<DaemonSet>>,
    pub(crate) limit_ranges: Vec<Arc<LimitRange>>,
    pub(crate) namespaces: Vec<Arc<Namespace>>,
    pub(crate) budgets: Vec<Arc<PodDisruptionBudget>>,
    pub(crate) storage: Storage,
    /// Nodes that are rented from the market or from a cloud.
    pub(crate) rented_nodes: BTreeSet<String>,
    /// The bill of each cloud VM, by the name of its node.
    pub(crate) bills: BTreeMap<String, Bill>,
    /// For each machine that was requested to replace a node, the name of that node, by its own node's name.
    pub(crate) replaced_nodes: BTreeMap<String, String>,
    /// The Pods that have failed to pull an image which the host has kept, but which their node cannot mount.
    pub(crate) pods_needing_kept_images: Vec<Arc<Pod>>,
    /// Nodes that have a finished Pod whose logs are not archived yet.
    pub(crate) nodes_with_unarchived_logs: BTreeSet<String>,
    /// Nodes from which a client is reading the output of a Pod.
    pub(crate) nodes_with_readers: BTreeSet<String>,
}

/// The state and the machine type of one `NodeClaim`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Machine {
    pub(crate) claim: Claim,
    pub(crate) machine_type: MachineType,
}

impl View {
    pub(crate) fn node(&self, node_name: &str) -> Option<&Arc<Node>> {
        self.nodes.iter().find(|node| name(&node.metadata) == node_name)
    }

    pub(crate) fn pods_on<'a>(&'a self, node: &'a str) -> impl Iterator<Item = &'a Arc<Pod>> {
        self.pods.on(node)
    }

    /// Machines that are starting or have joined.
    pub(crate) fn active_machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|machine| matches!(machine.claim.state, ClaimState::Coming | ClaimState::Joined))
    }

    /// Machines whose node is not Ready yet.
    pub(crate) fn starting_machines(&self) -> impl Iterator<Item = &Machine> {
        self.machines.iter().filter(|Machine { claim, .. }| {
            claim.state == ClaimState::Coming && !self.node(&claim.node).is_some_and(|node| is_ready(node))
        })
    }
}

pub(crate) fn is_ready(node: &Node) -> bool {
    scheduling::taints::condition(node, "Ready") == Some("True")
}
