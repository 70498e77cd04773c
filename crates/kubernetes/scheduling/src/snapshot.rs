//! A point-in-time view of one cluster's nodes and their Pods.
//!
//! Callers fill a `Snapshot` and then schedule pending Pods against it one at a time. Each placement updates only the
//! snapshot, so that later decisions account for it.

use super::matching::{Labels, label};
use super::resources::Resources;
use super::storage::{Claims, Preparation, Storage};
use crate::demand::{Demand, DemandCache};
use crate::meta::{labels, name};
use crate::node_pods::{NodePods, PlacedPods};
use crate::pods::{is_finished, node_of};
use crate::sizing::{Ceiling, ClusterUsage, Estimate};
use crate::taints::taints_by_state;
use crate::{POD_LIMIT_LABEL, Unschedulable, decide};
use k8s_openapi::api::core::v1::{Container, Namespace, Node, Pod, PodSpec, Taint};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

/// A host port that a Pod uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct HostPort {
    host_ip: String,
    protocol: String,
    pub(super) port: i32,
}

impl HostPort {
    /// Whether the two ports conflict on the same node.
    pub(super) fn collides(&self, other: &Self) -> bool {
        let is_wildcard = |host_ip: &str| host_ip.is_empty() || host_ip == "0.0.0.0" || host_ip == "::";
        self.port == other.port
            && self.protocol == other.protocol
            && (self.host_ip == other.host_ip || is_wildcard(&self.host_ip) || is_wildcard(&other.host_ip))
    }
}

/// A node and its Pods.
#[derive(Clone, Debug)]
pub(super) struct NodeState {
    pub(super) node: Arc<Node>,
    /// Includes taints that the node's conditions imply but that have not been written yet.
    pub(super) taints: Vec<Taint>,
    pub(super) allocatable: Resources,
    /// Shared with other snapshots, and copied on write.
    pub(super) pods: Arc<PlacedPods>,
    /// The maximum number of Pods from the node's `POD_LIMIT_LABEL`, which applies in addition to `allocatable`.
    pub(super) pod_limit: Option<usize>,
    /// `None` if only the Pods' requests count on this node, and not their estimates.
    ceiling: Option<Ceiling>,
}

impl NodeState {
    fn new(node: Arc<Node>) -> Self {
        Self {
            taints: taints_by_state(&node),
            allocatable: Resources::of(node.status.as_ref().and_then(|status| status.allocatable.as_ref())),
            pods: Arc::default(),
            pod_limit: label(node.metadata.labels.as_ref(), POD_LIMIT_LABEL).and_then(|limit| limit.parse().ok()),
            ceiling: Ceiling::of(&node),
            node,
        }
    }

    pub(super) fn name(&self) -> &str {
        self.node.metadata.name.as_deref().unwrap_or_default()
    }

    pub(super) fn labels(&self) -> Labels<'_> {
        self.node.metadata.labels.as_ref()
    }

    pub(super) fn label(&self, key: &str) -> Option<&str> {
        label(self.labels(), key)
    }

    fn ignore_soft_limits(&mut self) {
        self.pod_limit = None;
        self.ceiling = None;
    }

    /// Returns a resource of which the node has too little for one more Pod with this estimate.
    pub(super) fn shortage(&self, estimate: Estimate) -> Option<&'static str> {
        self.pods.load.shortage(self.ceiling?, &self.allocatable, estimate)
    }
}

/// The nodes of one cluster and the Pods bound to them.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// Sorted by name.
    pub(super) nodes: Vec<NodeState>,
    node_indexes: HashMap<String, usize>,
    namespaces: HashMap<String, BTreeMap<String, String>>,
    usage: Arc<ClusterUsage>,
    /// The claims, volumes and classes that pending Pods refer to.
    pub(super) storage: Storage,
    demands: DemandCache,
}

impl Snapshot {
    /// Creates a snapshot without Pods. Terminating nodes are omitted.
    pub fn new(nodes: impl IntoIterator<Item = Arc<Node>>) -> Self {
        let nodes = nodes.into_iter().filter(|node| node.metadata.deletion_timestamp.is_none());
        let mut snapshot = Self { nodes: nodes.map(NodeState::new).collect(), ..Self::default() };
        snapshot.index_nodes();
        snapshot
    }

    fn index_nodes(&mut self) {
        self.nodes.sort_by(|a, b| a.name().cmp(b.name()));
        self.node_indexes =
            self.nodes.iter().enumerate().map(|(index, node)| (node.name().to_owned(), index)).collect();
    }

    /// Adds a node without Pods.
    pub fn add_node(&mut self, node: Arc<Node>) {
        self.nodes.push(NodeState::new(node));
        self.index_nodes();
    }

    /// Sets the claims, volumes and classes that pending Pods refer to.
    pub fn set_storage(&mut self, storage: Storage) {
        self.storage = storage;
    }

    /// Makes later decisions ignore [`POD_LIMIT_LABEL`] and the Pods' [`Estimate`]s on the current nodes.
    pub fn ignore_pod_limits(&mut self) {
        self.nodes.iter_mut().for_each(NodeState::ignore_soft_limits);
    }

    /// The memory and disk that a Pod is expected to use.
    pub fn estimate(&self, pod: &Pod) -> Estimate {
        Estimate::of(pod, &Demand::of(pod), self.usage.records_for(pod))
    }

    /// Whether a node has room for the [`Estimate`] of a Pod that is not on it.
    pub fn has_room_for(&self, pod: &Pod, node: &str) -> bool {
        self.node(node).and_then(|state| state.shortage(self.estimate(pod))).is_none()
    }

    /// The allocatable resources of a node that no Pod has requested.
    pub fn free(&self, node: &str) -> Resources {
        let Some(NodeState { allocatable, pods, .. }) = self.node(node) else { return Resources::default() };
        Resources(
            allocatable
                .0
                .iter()
                .map(|(name, total)| (name.clone(), total.saturating_sub(pods.requested.get(name))))
                .collect(),
        )
    }

    /// Places a Pod on the best node. Returns the node, and what its claims need before the Pod can be bound.
    ///
    /// # Errors
    /// If the Pod fits no node.
    pub fn schedule(&mut self, pod: &Arc<Pod>) -> Result<(String, Vec<Preparation>), Unschedulable> {
        let node = decide(self, pod)?.to_owned();
        let claims = Claims::of(&self.storage, pod).ok().zip(self.node(&node));
        let preparations =
            claims.and_then(|(claims, state)| claims.preparations(&self.storage, &state.node)).unwrap_or_default();
        self.storage.assume(&node, &preparations);
        self.place(pod.clone(), &node);
        Ok((node, preparations))
    }

    /// Records the labels of a namespace.
    pub(crate) fn add_namespace(&mut self, name: &str, labels: BTreeMap<String, String>) {
        self.namespaces.insert(name.to_owned(), labels);
    }

    /// Records the labels and the observed usage of a namespace. Call it before the namespace's Pods are placed.
    pub fn add_namespace_object(&mut self, namespace: &Namespace) {
        self.add_namespace(name(&namespace.metadata), labels(&namespace.metadata).clone());
        Arc::make_mut(&mut self.usage).add(namespace);
    }

    /// A node by name.
    pub(super) fn node(&self, name: &str) -> Option<&NodeState> {
        self.node_indexes.get(name).and_then(|index| self.nodes.get(*index))
    }

    /// Adds a Pod to a node. Does nothing if the node is unknown or the Pod has finished.
    pub fn place(&mut self, pod: Arc<Pod>, node: &str) {
        if !is_finished(&pod)
            && let Some(node) = self.node_indexes.get(node).and_then(|index| self.nodes.get_mut(*index))
        {
            Arc::make_mut(&mut node.pods).add(pod, &mut self.demands, &self.usage);
        }
    }

    /// Like [`place`](Self::place) for each of `pods`. If the node is still empty, this reuses the totals of the last
    /// snapshot that had the same observed usage, and reads no Pod.
    pub fn place_all(&mut self, pods: &NodePods, node: &str) {
        let Some(state) = self.node_indexes.get(node).and_then(|index| self.nodes.get_mut(*index)) else { return };
        if state.pods.all.is_empty() {
            state.pods = pods.placed(&mut self.demands, &self.usage);
        } else {
            pods.as_slice().iter().for_each(|pod| self.place(pod.clone(), node));
        }
    }

    /// Removes a Pod from the node that it is bound to.
    pub fn remove(&mut self, pod: &Pod) {
        self.retain_pods(node_of(pod), |other| other.metadata.uid != pod.metadata.uid);
    }

    /// Removes the Pods of a node that `is_kept` rejects.
    pub(super) fn retain_pods(&mut self, node: &str, is_kept: impl Fn(&Pod) -> bool) {
        let Some(state) = self.node_indexes.get(node).and_then(|index| self.nodes.get_mut(*index)) else { return };
        let kept = state.pods.all.iter().filter(|pod| is_kept(pod));
        state.pods = Arc::new(PlacedPods::new(kept, &mut self.demands, &self.usage));
    }

    /// The labels of a namespace. A built-in namespace such as `default` is missing from the snapshot until a user
    /// modifies it, and has only its name label.
    pub(super) fn namespace_labels(&self, name: &str) -> Cow<'_, BTreeMap<String, String>> {
        match self.namespaces.get(name) {
            Some(labels) => Cow::Borrowed(labels),
            None => Cow::Owned(BTreeMap::from([("kubernetes.io/metadata.name".to_owned(), name.to_owned())])),
        }
    }
}

/// The host ports that a Pod uses.
pub(super) fn host_ports(spec: &PodSpec) -> Vec<HostPort> {
    let is_sidecar = |container: &&Container| container.restart_policy.as_deref() == Some("Always");
    let containers = spec.containers.iter().chain(spec.init_containers.iter().flatten().filter(is_sidecar));
    let host_network = spec.host_network == Some(true);
    containers
        .flat_map(|container| container.ports.iter().flatten())
        .filter_map(|port| {
            let number = port.host_port.filter(|number| *number > 0);
            Some(HostPort {
                port: number.or_else(|| host_network.then_some(port.container_port))?,
                protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
                host_ip: port.host_ip.clone().unwrap_or_default(),
            })
        })
        .collect()
}
