//! A point-in-time view of one cluster's nodes and their Pods.
//!
//! Callers fill a `Snapshot` and then schedule pending Pods against it one at a time. Each placement updates only the
//! snapshot, so that later decisions account for it.

use super::affinity::has_pod_affinity;
use super::matching::{Labels, label};
use super::resources::Resources;
use super::storage::{Claims, Preparation, Storage};
use crate::demand::{Demand, DemandCache};
use crate::meta::{labels, name, namespace};
use crate::pods::{is_daemon, is_finished, is_terminating, node_of};
use crate::sizing::{Estimate, Load, UsageRecords};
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
    pub(super) requested: Resources,
    /// Like [`requested`](Self::requested), with defaults for containers without requests.
    pub(super) requests_with_defaults: Resources,
    pub(super) ports: Vec<HostPort>,
    pub(super) pods: Vec<Arc<Pod>>,
    /// The `pods` that have inter-Pod affinity or anti-affinity.
    pub(super) pods_with_affinity: Vec<Arc<Pod>>,
    /// The number of `pods` that count toward `pod_limit`.
    pub(super) limited_pod_count: usize,
    /// The maximum number of Pods from the node's `POD_LIMIT_LABEL`, which applies in addition to `allocatable`.
    pub(super) pod_limit: Option<usize>,
    /// The estimated usage of the Pods, or `None` if only their requests count on this node.
    pub(super) load: Option<Load>,
}

impl NodeState {
    fn new(node: Arc<Node>) -> Self {
        Self {
            taints: taints_by_state(&node),
            allocatable: Resources::of(node.status.as_ref().and_then(|status| status.allocatable.as_ref())),
            requested: Resources::default(),
            requests_with_defaults: Resources::default(),
            ports: Vec::new(),
            pods: Vec::new(),
            pods_with_affinity: Vec::new(),
            limited_pod_count: 0,
            pod_limit: label(node.metadata.labels.as_ref(), POD_LIMIT_LABEL).and_then(|limit| limit.parse().ok()),
            load: Load::of(&node),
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
        self.load = None;
    }

    fn add_pod(&mut self, pod: Arc<Pod>, demands: &mut DemandCache, usage: &HashMap<String, UsageRecords>) {
        let demand = demands.get(&pod);
        if let Some(load) = &mut self.load {
            load.add(&pod, Estimate::of(&pod, demand, usage.get(namespace(&pod.metadata))));
        }
        self.requested.add(&demand.requests);
        self.requests_with_defaults.add(&demand.requests_with_defaults);
        if let Some(spec) = &pod.spec {
            self.ports.extend(host_ports(spec));
        }
        if has_pod_affinity(&pod) {
            self.pods_with_affinity.push(pod.clone());
        }
        if !is_daemon(&pod) && !is_terminating(&pod) {
            self.limited_pod_count += 1;
        }
        self.pods.push(pod);
    }
}

/// The nodes of one cluster and the Pods bound to them.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    /// Sorted by name.
    pub(super) nodes: Vec<NodeState>,
    node_indexes: HashMap<String, usize>,
    namespaces: HashMap<String, BTreeMap<String, String>>,
    /// The observed usage, by namespace.
    usage: Arc<HashMap<String, UsageRecords>>,
    /// The claims, volumes and classes that pending Pods refer to.
    pub(super) storage: Storage,
    demands: DemandCache,
}

impl Snapshot {
    /// Creates a snapshot without Pods. Terminating nodes are omitted.
    #[must_use]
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
    #[must_use]
    pub fn estimate(&self, pod: &Pod) -> Estimate {
        Estimate::of(pod, &Demand::of(pod), self.usage.get(namespace(&pod.metadata)))
    }

    /// Whether a node has room for the [`Estimate`] of a Pod that is not on it.
    #[must_use]
    pub fn has_room_for(&self, pod: &Pod, node: &str) -> bool {
        let shortage = |state: &NodeState| state.load.as_ref()?.shortage(&state.allocatable, self.estimate(pod));
        self.node(node).and_then(shortage).is_none()
    }

    /// The allocatable resources of a node that no Pod has requested.
    #[must_use]
    pub fn free(&self, node: &str) -> Resources {
        let Some(NodeState { allocatable, requested, .. }) = self.node(node) else { return Resources::default() };
        Resources(
            allocatable
                .0
                .iter()
                .map(|(name, total)| (name.clone(), total.saturating_sub(requested.get(name))))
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
    pub fn add_namespace(&mut self, name: &str, labels: BTreeMap<String, String>) {
        self.namespaces.insert(name.to_owned(), labels);
    }

    /// Records the labels and the observed usage of a namespace. Call it before the namespace's Pods are placed.
    pub fn add_namespace_object(&mut self, namespace: &Namespace) {
        self.add_namespace(name(&namespace.metadata), labels(&namespace.metadata).clone());
        let records = UsageRecords::of(namespace);
        if !records.is_empty() {
            Arc::make_mut(&mut self.usage).insert(name(&namespace.metadata).to_owned(), records);
        }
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
            node.add_pod(pod, &mut self.demands, &self.usage);
        }
    }

    /// Removes a Pod from the node that it is bound to.
    pub fn remove(&mut self, pod: &Pod) {
        self.retain_pods(node_of(pod), |other| other.metadata.uid != pod.metadata.uid);
    }

    /// Removes the Pods of a node that `is_kept` rejects.
    pub(super) fn retain_pods(&mut self, node: &str, is_kept: impl Fn(&Pod) -> bool) {
        let Some(state) = self.node_indexes.get(node).and_then(|index| self.nodes.get_mut(*index)) else { return };
        let old_state = std::mem::replace(state, NodeState::new(state.node.clone()));
        if old_state.pod_limit.is_none() && old_state.load.is_none() {
            state.ignore_soft_limits();
        }
        for pod in old_state.pods.into_iter().filter(|pod| is_kept(pod)) {
            state.add_pod(pod, &mut self.demands, &self.usage);
        }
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
