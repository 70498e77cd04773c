//! Runs the scheduler on a copy of a cluster, to which nodes can be added.
//!
//! The node autoscaler uses this to predict where pending Pods would run. The input `View` holds the cluster's objects
//! and its machines (the VMs that were requested for nodes). `Snapshot` is the scheduler's model of the nodes, and
//! `Daemons` reserves room on them for DaemonSet Pods that do not exist yet.

use crate::claim_summary::ClaimState;
use crate::machine_type::MachineType;
use crate::observe::{View, is_ready};
use crate::settings::Settings;
use k8s_openapi::api::core::v1::{Node, NodeCondition, NodeStatus, Pod};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use node_api::size::SIZE_LABEL;
use scheduling::POD_LIMIT_LABEL;
use scheduling::Snapshot;
use scheduling::daemons::Daemons;
use scheduling::meta::name;
use scheduling::pods::{custom_scheduler, equivalence_key, is_daemon, queue_key};
use scheduling::sizing::CEILING_LABELS;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// Maximum number of pending Pods in one simulation. Further Pods are considered after these have been bound.
const MAX_PENDING: usize = 2000;
/// Maximum number of equivalent pending Pods in one simulation, so that one large workload cannot crowd out the others.
const MAX_PENDING_PER_CLASS: usize = 256;
/// Maximum number of passes over the pending Pods after one change. A chain of affinities can need one pass per Pod.
const MAX_PASSES: usize = 32;
/// The resources of a terminating Pod count as free within this time of its deadline. Waiting for them is cheaper than
/// starting a node that would be unused afterwards.
pub(super) const TERMINATION_WINDOW_SECONDS: i64 = 30;
/// A node's memory pressure is ignored within this time of its start. It ends 30 s after the agent has evicted a Pod.
pub(super) const PRESSURE_WINDOW_SECONDS: i64 = 45;

#[derive(Clone)]
pub(super) struct PendingPod {
    pub(super) pod: Arc<Pod>,
    /// The Pod's equivalence class. Pods of the same class fit the same nodes.
    pub(super) class: usize,
}

pub(super) struct Simulation {
    pub(super) snapshot: Snapshot,
    pub(super) daemons: Daemons,
    /// Pods that fit no node so far, in the scheduler's order. DaemonSet Pods are omitted: no other node helps them.
    pub(super) pending: Vec<PendingPod>,
    /// Pods that the simulation has placed, with their nodes.
    pub(super) placed: Vec<(Arc<Pod>, String)>,
}

impl Simulation {
    /// Schedules the pending Pods on the nodes that have joined.
    pub(super) fn new(view: &View, now: i64) -> Self {
        let releasing = view.machines.iter().filter(|machine| machine.claim.state == ClaimState::Releasing);
        let unavailable_nodes: HashSet<&str> =
            releasing.chain(view.starting_machines()).map(|machine| &*machine.claim.node).collect();
        let available_nodes = view.nodes.iter().filter(|node| !unavailable_nodes.contains(name(&node.metadata)));
        let mut snapshot = Snapshot::new(available_nodes.map(|node| without_recent_pressure(node, now)));
        snapshot.set_storage(view.storage.clone());
        for namespace in &view.namespaces {
            snapshot.add_namespace_object(namespace);
        }
        let window = -TERMINATION_WINDOW_SECONDS..TERMINATION_WINDOW_SECONDS;
        let ready_nodes: HashSet<&str> =
            view.nodes.iter().filter(|node| is_ready(node)).map(|node| name(&node.metadata)).collect();
        let is_leaving =
            |pod: &Arc<Pod>| termination_deadline(pod).is_some_and(|deadline| window.contains(&(now - deadline)));
        for (node, summary) in view.pods.by_node() {
            if ready_nodes.contains(&**node) && summary.terminating.iter().any(is_leaving) {
                view.pods_on(node).filter(|pod| !is_leaving(pod)).for_each(|pod| snapshot.place(pod.clone(), node));
            } else {
                snapshot.place_all(&summary.pods, node);
            }
        }
        let mut queue: Vec<_> = view.pods.pending().filter(|pod| has_scheduler(pod)).collect();
        queue.sort_by_cached_key(|pod| queue_key(pod));
        let (mut pending, mut classes) = (Vec::new(), HashMap::new());
        let (daemon_pods, other_pods): (Vec<_>, Vec<_>) = queue.into_iter().partition(|pod| is_daemon(pod));
        for pod in daemon_pods.into_iter().take(MAX_PENDING) {
            let _ = snapshot.schedule(pod);
        }
        for pod in other_pods {
            if pending.len() < MAX_PENDING {
                let next_class = classes.len();
                let (class, count) =
                    classes.entry((equivalence_key(pod), snapshot.estimate(pod))).or_insert((next_class, 0));
                *count += 1;
                if *count <= MAX_PENDING_PER_CLASS {
                    pending.push(PendingPod { pod: pod.clone(), class: *class });
                }
            }
        }
        let daemons =
            Daemons::new(&view.daemon_sets, &view.limit_ranges, &view.pods.select(|summary| &summary.daemons));
        daemons.reserve_all(&mut snapshot);
        let mut simulation = Self { snapshot, daemons, pending, placed: Vec::new() };
        simulation.schedule_pending();
        simulation
    }

    /// Adds a node and schedules its DaemonSet Pods and the pending Pods.
    pub(super) fn add_node(&mut self, node: &Arc<Node>) {
        self.snapshot.add_node(node.clone());
        self.daemons.reserve(&mut self.snapshot, name(&node.metadata));
        self.schedule_pending();
    }

    /// Runs scheduling passes until one places no Pod. Several passes are needed because placing a Pod can satisfy the
    /// affinity of a Pod that is earlier in the queue.
    pub(super) fn schedule_pending(&mut self) {
        let mut unschedulable = HashSet::new();
        for _ in 0..MAX_PASSES {
            let pending_before = self.pending.len();
            self.pending.retain(|PendingPod { pod, class }| {
                // Skip the Pod if an equivalent one has failed to fit since the last placement.
                if !unschedulable.insert(*class) {
                    return true;
                }
                let Ok((node, _)) = self.snapshot.schedule(pod) else { return true };
                self.placed.push((pod.clone(), node));
                unschedulable.clear();
                false
            });
            if self.pending.len() == pending_before {
                return;
            }
        }
    }
}

/// The Unix time since which the node has reported memory pressure.
pub(super) fn memory_pressure_since(node: &Node) -> Option<i64> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    let pressure = conditions.find(|condition| condition.type_ == "MemoryPressure" && condition.status == "True")?;
    Some(pressure.last_transition_time.as_ref()?.0.as_second())
}

fn without_recent_pressure(node: &Arc<Node>, now: i64) -> Arc<Node> {
    let mut node = node.clone();
    if memory_pressure_since(&node).is_some_and(|since| (now - since).abs() < PRESSURE_WINDOW_SECONDS) {
        let conditions = Arc::make_mut(&mut node).status.get_or_insert_default().conditions.get_or_insert_default();
        conditions.retain(|condition| condition.type_ != "MemoryPressure");
    }
    node
}

/// Whether a running scheduler is responsible for the Pod. A custom scheduler counts as running once it has marked the
/// Pod unschedulable.
pub(super) fn has_scheduler(pod: &Pod) -> bool {
    let mut conditions = pod.status.iter().flat_map(|status| status.conditions.iter().flatten());
    custom_scheduler(pod).is_none()
        || conditions.any(|condition| condition.type_ == "PodScheduled" && condition.status == "False")
}

/// The Unix time at which the grace period of a terminating Pod ends.
pub(super) fn termination_deadline(pod: &Pod) -> Option<i64> {
    pod.metadata.deletion_timestamp.as_ref().map(|time| time.0.as_second())
}

/// Whether [`new_node`] has a label with this key. The scaler starts no node for a Pod that needs another label.
pub(crate) fn is_label_of_new_nodes(key: &str) -> bool {
    let is_ceiling = CEILING_LABELS.iter().any(|(_, label)| *label == key);
    is_ceiling
        || key == SIZE_LABEL
        || key == POD_LIMIT_LABEL
        || node_api::node_labels("", node_api::Architecture::Amd64).contains_key(key)
}

/// The Node that the agent of a new machine registers.
pub(super) fn new_node(name: &str, machine_type: MachineType, settings: &Settings) -> Arc<Node> {
    let MachineType { size, architecture } = machine_type;
    let mut labels = node_api::node_labels(name, architecture);
    labels.insert(SIZE_LABEL.to_owned(), size.to_label());
    labels.extend(settings.node_labels());
    let allocatable =
        size.allocatable().into_iter().map(|(name, amount)| (name.to_owned(), Quantity(amount))).collect();
    let ready = NodeCondition { type_: "Ready".to_owned(), status: "True".to_owned(), ..NodeCondition::default() };
    let status = NodeStatus { allocatable: Some(allocatable), conditions: Some(vec![ready]), ..NodeStatus::default() };
    let mut node = Node { status: Some(status), ..Node::default() };
    node.metadata.name = Some(name.to_owned());
    node.metadata.labels = Some(labels);
    Arc::new(node)
}
