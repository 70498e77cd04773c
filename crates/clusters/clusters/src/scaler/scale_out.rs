//! Finds the nodes that pending Pods need, by adding one simulated node at a time.
//!
//! The node autoscaler calls `plan` with a snapshot of the cluster (`View`) and its recent launch failures (`State`).
//! To choose a size for a Pod, it tests the Pod against a *trial node*, a hypothetical empty node of each size. Pods
//! with the same scheduling constraints form a *class* and are tested once. The *Pod limit* is a soft maximum of Pods
//! per node: it is exceeded only for Pods that cannot get a new node.

use super::decide::State;
use super::explain::{self, Obstacle};
use super::simulation::{PendingPod, Simulation, has_scheduler, new_node};
use crate::observe::View;
use crate::settings::Settings;
use k8s_openapi::api::core::v1::Pod;
use node_api::size::NodeSize;
use scheduling::pods::{custom_scheduler, is_pending, nominated_node};
use scheduling::{DISK_DRIVER, Resources, Snapshot, filter, requests};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The name of a trial node. It is not a valid name, so no selector can refer to it.
const TRIAL_NODE: &str = "~trial";

#[derive(Debug, Default)]
pub(super) struct ScaleOut {
    pub(super) sizes_to_launch: Vec<NodeSize>,
    /// Pods that will run on a node that is starting or is in `sizes_to_launch`.
    pub(super) waiting_pods: Vec<Arc<Pod>>,
    /// Pods that cannot get a new node, each with an existing node that can run it if the Pod limit is ignored.
    pub(super) nominations: Vec<(Arc<Pod>, String)>,
    /// Pods that stay pending.
    pub(super) blocked: Vec<(Arc<Pod>, Obstacle)>,
    /// Nodes that are about to receive a Pod.
    pub(super) receiving_nodes: BTreeSet<String>,
}

/// Adds simulated nodes until every pending Pod is placed or has an `Obstacle`, the reason why it cannot get a node.
pub(super) fn plan(view: &View, state: &State, settings: &Settings, now: i64) -> ScaleOut {
    let mut plan = ScaleOut::default();
    let mut simulation = Simulation::new(view, now);
    let placed_on_existing = simulation.placed.len();
    for machine in view.starting_machines() {
        simulation.add_node(&new_node(&machine.claim.node, machine.size, settings.pods_per_node));
    }
    let mut size_by_class = BTreeMap::new();
    while !simulation.pending.is_empty() {
        let trials = Trials::new(&simulation, settings);
        let at_max_nodes = view.active_machines().count() + plan.sizes_to_launch.len() >= settings.max_nodes;
        let exhausted_budget = settings
            .account_budget
            .filter(|budget| budget.is_exhausted_by(view.machines.len() + plan.sizes_to_launch.len()));
        size_by_class.clear();
        for PendingPod { pod, class } in &simulation.pending {
            size_by_class.entry(*class).or_insert_with(|| {
                let requested = pod.spec.as_ref().map(requests).unwrap_or_default();
                let smallest = trials.size_for(pod, &requested, view)?;
                let size = colocated_requests(pod, &simulation.pending, view)
                    .and_then(|combined_requests| trials.size_for(pod, &combined_requests, view).ok())
                    .filter(|size| !state.failures.contains_key(size))
                    .unwrap_or(smallest);
                match state.failures.get(&size).filter(|failure| now < failure.backoff.until) {
                    _ if at_max_nodes => Err(Obstacle::MaxNodes { limit: settings.max_nodes, size }),
                    _ if let Some(budget) = exhausted_budget => {
                        Err(Obstacle::AccountNodes { limit: budget.limit, size })
                    }
                    Some(failure) => Err(Obstacle::BackingOff(failure.message.clone())),
                    None => Ok(size),
                }
            });
        }
        // Launch the largest needed size first, because smaller Pods can use its remaining capacity.
        let Some(size) = size_by_class.values().flatten().max().copied() else { break };
        simulation.add_node(&new_node(&format!("~{:03}", plan.sizes_to_launch.len()), size, settings.pods_per_node));
        plan.sizes_to_launch.push(size);
    }
    plan.waiting_pods = simulation.placed[placed_on_existing..].iter().map(|(pod, _)| pod.clone()).collect();

    // The Pod limit spreads Pods over nodes, but must not keep a Pod from running.
    let placed_within_limits = simulation.placed.len();
    simulation.snapshot.ignore_pod_limits();
    simulation.schedule_pending();
    if plan.waiting_pods.is_empty() {
        let above_limits = simulation.placed[placed_within_limits..].iter();
        plan.nominations = above_limits.filter(|(pod, node)| nominated_node(pod) != Some(node)).cloned().collect();
    }
    plan.receiving_nodes = simulation.placed.into_iter().map(|(_, node)| node).collect();
    for PendingPod { pod, class } in simulation.pending {
        if let Some(Err(obstacle)) = size_by_class.get(&class) {
            plan.blocked.push((pod, obstacle.clone()));
        }
    }
    for pod in view.pods.iter().filter(|pod| is_pending(pod) && !has_scheduler(pod)) {
        let scheduler = custom_scheduler(pod).unwrap_or_default();
        let message =
            format!("its scheduler {scheduler:?} has not marked it unschedulable; check that the scheduler runs");
        plan.blocked.push((pod.clone(), Obstacle::Constraints(message)));
    }
    plan
}

/// The total requests of all Pods that must run on the same node as `pod` because they share a disk: the pending Pods
/// that use its PVCs, and the surge Pod of a rolling update. Returns `None` if the Pod uses no disk.
fn colocated_requests(pod: &Pod, pending: &[PendingPod], view: &View) -> Option<Resources> {
    fn pvc_keys(pod: &Pod) -> impl Iterator<Item = (&Option<String>, &String)> {
        let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
        volumes
            .filter_map(|volume| Some((&pod.metadata.namespace, &volume.persistent_volume_claim.as_ref()?.claim_name)))
    }
    let mut drivers = view.storage.volumes_of(pod).filter_map(|volume| volume.spec.as_ref()?.csi.as_ref());
    drivers.find(|csi| csi.driver == DISK_DRIVER)?;
    let own_pvcs: BTreeSet<_> = pvc_keys(pod).collect();
    let sharing_pods =
        pending.iter().map(|other| &*other.pod).filter(|other| pvc_keys(other).any(|claim| own_pvcs.contains(&claim)));
    let may_surge = pod.metadata.owner_references.iter().flatten().any(|owner| owner.kind == "ReplicaSet");
    let mut combined_requests = Resources::default();
    for spec in sharing_pods.chain(may_surge.then_some(pod)).filter_map(|pod| pod.spec.as_ref()) {
        combined_requests.add(&requests(spec));
    }
    (!own_pvcs.is_empty()).then_some(combined_requests)
}

/// For each node size, a snapshot of the cluster with one additional node of that size. Sizes that can run the most
/// DaemonSets come first, then smaller sizes.
struct Trials(Vec<(NodeSize, Snapshot)>);

impl Trials {
    fn new(simulation: &Simulation, settings: &Settings) -> Self {
        let trial = |size: &NodeSize| {
            let mut snapshot = simulation.snapshot.clone();
            snapshot.add_node(new_node(TRIAL_NODE, *size, settings.pods_per_node));
            (simulation.daemons.reserve(&mut snapshot, TRIAL_NODE), *size, snapshot)
        };
        let mut trials: Vec<_> = settings.sizes.iter().map(trial).collect();
        trials.sort_by_key(|(daemons, size, _)| (Reverse(*daemons), *size));
        Self(trials.into_iter().map(|(_, size, snapshot)| (size, snapshot)).collect())
    }

    /// Returns the first size whose trial node has `requested` free and passes the scheduler's filters for the Pod.
    fn size_for(&self, pod: &Pod, requested: &Resources, view: &View) -> Result<NodeSize, Obstacle> {
        let mut reasons = None;
        for (size, snapshot) in &self.0 {
            let free = snapshot.free(TRIAL_NODE);
            if requested.0.iter().all(|(resource, amount)| *amount <= free.get(resource)) {
                match filter(snapshot, pod, TRIAL_NODE) {
                    Ok(()) => return Ok(*size),
                    Err(found) => reasons = reasons.or(Some(found)),
                }
            }
        }
        let (size, largest) = self.0.iter().max_by_key(|(size, _)| *size).expect("there is at least one size");
        Err(match reasons {
            Some(reasons) => explain::constraints(pod, &reasons, &new_node(TRIAL_NODE, *size, 0), &view.storage),
            None => explain::too_large(requested, &largest.free(TRIAL_NODE)),
        })
    }
}
