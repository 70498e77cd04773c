//! Finds the nodes that pending Pods need, by adding one simulated node at a time.
//!
//! The node autoscaler calls `plan` with a snapshot of the cluster (`View`) and its recent launch failures (`State`).
//! To choose a machine type for a Pod, it tests the Pod against a *trial node*, a hypothetical empty node of each type.
//! Pods with the same scheduling constraints form a *class* and are tested once. The *Pod limit* is a soft maximum of
//! Pods per node: it is exceeded only for Pods that cannot get a new node. The same holds for a Pod's *estimate*, the
//! memory and disk that its limits and its workload's observed usage suggest.

use super::consolidation::{is_protected, pods_to_move};
use super::decide::State;
use super::explain::{self, Obstacle};
use super::simulation::{PendingPod, Simulation, has_scheduler, new_node};
use crate::claim_summary::ClaimState;
use crate::machine_type::MachineType;
use crate::observe::View;
use crate::settings::Settings;
use k8s_openapi::api::core::v1::Pod;
use node_api::Architecture;
use scheduling::pods::{custom_scheduler, nominated_node};
use scheduling::{DISK_DRIVER, Resources, Snapshot, filter, requests, satisfies_node_affinity};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The name of a trial node. It is not a valid name, so no selector can refer to it.
const TRIAL_NODE: &str = "~trial";

#[derive(Debug, Default)]
pub(super) struct ScaleOut {
    pub(super) types_to_launch: Vec<MachineType>,
    /// Pods that will run on a node that is starting or is in `types_to_launch`.
    pub(super) waiting_pods: Vec<Arc<Pod>>,
    /// Pods that cannot get a new node, each with an existing node that can run it if the Pod limit and the
    /// estimates are ignored.
    pub(super) nominations: Vec<(Arc<Pod>, String)>,
    /// Pods that stay pending.
    pub(super) blocked: Vec<(Arc<Pod>, Obstacle)>,
    /// Nodes that are about to receive a Pod.
    pub(super) receiving_nodes: BTreeSet<String>,
}

/// Adds simulated nodes until every pending Pod is placed or has an `Obstacle`, the reason why it cannot get a node.
pub(super) fn plan(view: &View, state: &State, settings: &Settings, now: i64) -> ScaleOut {
    let mut planner = Planner::new(view, state, settings, now);
    planner.add_preferred_nodes();
    let waiting_for_release = planner.take_pods_waiting_for_release();

    // The Pod limit and the estimates spread Pods over nodes, but must not keep a Pod from running.
    let placed_within_limits = planner.simulation.placed.len();
    planner.simulation.snapshot.ignore_pod_limits();
    planner.simulation.schedule_pending();
    planner.add_smaller_nodes();
    if planner.plan.waiting_pods.is_empty() {
        let above_limits = planner.simulation.placed[placed_within_limits..].iter();
        planner.plan.nominations =
            above_limits.filter(|(pod, node)| nominated_node(pod) != Some(node)).cloned().collect();
    }
    planner.simulation.pending.extend(waiting_for_release);
    let mut plan = planner.finish();
    for pod in view.pods.pending().filter(|pod| !has_scheduler(pod)) {
        let scheduler = custom_scheduler(pod).unwrap_or_default();
        let message =
            format!("its scheduler {scheduler:?} has not marked it unschedulable; check that the scheduler runs");
        plan.blocked.push((pod.clone(), Obstacle::Constraints(message)));
    }
    plan
}

/// Like [`plan`], but places a Pod only on a node with room for its estimate. Also returns the Pods that fit an
/// existing node, with their nodes.
pub(super) fn plan_moves(
    view: &View,
    state: &State,
    settings: &Settings,
    now: i64,
) -> (ScaleOut, Vec<(Arc<Pod>, String)>) {
    let mut planner = Planner::new(view, state, settings, now);
    let placed_on_existing = planner.simulation.placed.clone();
    planner.add_preferred_nodes();
    (planner.finish(), placed_on_existing)
}

/// Returns the type of a new node for the Pod, regardless of the limits on the number of nodes. `view` has no nodes, so
/// the time is irrelevant.
pub(super) fn type_for_requests(
    pod: &Pod,
    requested: &Resources,
    view: &View,
    settings: &Settings,
) -> Result<MachineType, Obstacle> {
    Trials::new(&Simulation::new(view, 0), settings).type_for(pod, requested, view, settings)
}

struct Planner<'a> {
    view: &'a View,
    state: &'a State,
    settings: &'a Settings,
    now: i64,
    simulation: Simulation,
    plan: ScaleOut,
    /// For each class of the Pods that are still pending, the type that it prefers, or why that cannot start.
    type_by_class: BTreeMap<usize, Result<MachineType, Obstacle>>,
}

impl<'a> Planner<'a> {
    fn new(view: &'a View, state: &'a State, settings: &'a Settings, now: i64) -> Self {
        let simulation = Simulation::new(view, now);
        Self { view, state, settings, now, simulation, plan: ScaleOut::default(), type_by_class: BTreeMap::new() }
    }

    /// Adds the nodes that are starting, and then nodes with room for the estimates of the pending Pods.
    fn add_preferred_nodes(&mut self) {
        let (view, settings) = (self.view, self.settings);
        let placed_on_existing = self.simulation.placed.len();
        for machine in view.starting_machines() {
            self.simulation.add_node(&new_node(&machine.claim.node, machine.machine_type, settings));
        }
        while !self.simulation.pending.is_empty() {
            let trials = Trials::new(&self.simulation, settings);
            let mut type_by_class = BTreeMap::new();
            for PendingPod { pod, class } in &self.simulation.pending {
                type_by_class.entry(*class).or_insert_with(|| {
                    let requested = pod.spec.as_ref().map(requests).unwrap_or_default();
                    let smallest = trials.type_for(pod, &requested, view, settings)?;
                    let machine_type = colocated_requests(pod, &self.simulation.pending, view)
                        .and_then(|combined_requests| trials.type_for(pod, &combined_requests, view, settings).ok())
                        .filter(|machine_type| !self.state.failures.contains_key(machine_type))
                        .unwrap_or(smallest);
                    self.check_launch(machine_type)
                });
            }
            self.type_by_class = type_by_class;
            // Launch the largest needed size first, because smaller Pods can use its remaining capacity. The default
            // architecture precedes the other, whose nodes would otherwise take the Pods that select none.
            let priority = |candidate: &MachineType| (candidate.architecture == settings.architectures[0], *candidate);
            let Some(machine_type) = self.type_by_class.values().flatten().copied().max_by_key(priority) else { break };
            self.launch(machine_type);
        }
        self.plan.waiting_pods =
            self.simulation.placed[placed_on_existing..].iter().map(|(pod, _)| pod.clone()).collect();
    }

    /// Returns the machine type if a node of it may start now.
    fn check_launch(&self, machine_type: MachineType) -> Result<MachineType, Obstacle> {
        let (view, settings, launches) = (self.view, self.settings, self.plan.types_to_launch.len());
        if view.active_machines().count() + launches >= settings.max_nodes {
            return Err(Obstacle::MaxNodes { limit: settings.max_nodes, machine_type });
        }
        // A declined machine counts toward the account's limit until it is gone. That obstacle would reset the backoff.
        if let Some(failure) = self.state.failures.get(&machine_type).filter(|failure| self.now < failure.backoff.until)
        {
            return Err(Obstacle::BackingOff { message: failure.message.clone(), machine_type });
        }
        match settings.account_budget.filter(|budget| budget.is_exhausted_by(view.machines.len() + launches)) {
            Some(budget) => Err(Obstacle::AccountNodes { limit: budget.limit, machine_type }),
            None => Ok(machine_type),
        }
    }

    fn launch(&mut self, machine_type: MachineType) {
        self.simulation.add_node(&new_node(
            &format!("~{:03}", self.plan.types_to_launch.len()),
            machine_type,
            self.settings,
        ));
        self.plan.types_to_launch.push(machine_type);
    }

    /// Removes the pending Pods that get a node of their type as soon as an unused node is gone.
    fn take_pods_waiting_for_release(&mut self) -> Vec<PendingPod> {
        let (view, placed) = (self.view, &self.simulation.placed);
        let is_unused = |node: &str| {
            pods_to_move(view, node).next().is_none()
                && !placed.iter().any(|(_, target)| target == node)
                && view.node(node).is_some_and(|node| !is_protected(node))
        };
        let joined = view.machines.iter().filter(|machine| machine.claim.state != ClaimState::Coming);
        let unused_types: Vec<_> =
            joined.filter(|machine| is_unused(&machine.claim.node)).map(|machine| machine.machine_type).collect();
        let is_waiting = |pending: &mut PendingPod| match self.type_by_class.get(&pending.class) {
            Some(Err(Obstacle::MaxNodes { machine_type, .. } | Obstacle::AccountNodes { machine_type, .. })) => {
                let is_unsuitable = |unused: &MachineType| {
                    unused.size < machine_type.size || unused.architecture != machine_type.architecture
                };
                // A type that has just failed is not worth a working node.
                unused_types.iter().any(is_unsuitable) && !self.state.failures.contains_key(machine_type)
            }
            _ => false,
        };
        self.simulation.pending.extract_if(.., is_waiting).collect()
    }

    /// For the Pods whose preferred size has failed to start, adds the next smaller size that fits their requests.
    fn add_smaller_nodes(&mut self) {
        let is_backing_off =
            |result: &Result<MachineType, Obstacle>| matches!(result, Err(Obstacle::BackingOff { .. }));
        while self.type_by_class.values().any(is_backing_off) {
            let mut trials = Trials::new(&self.simulation, self.settings);
            trials.0.iter_mut().for_each(|(_, snapshot)| snapshot.ignore_pod_limits());
            let mut tested_classes = BTreeSet::new();
            let smaller_size = |PendingPod { pod, class }: &PendingPod| {
                let Some(Err(Obstacle::BackingOff { machine_type: failed, .. })) = self.type_by_class.get(class) else {
                    return None;
                };
                let is_candidate = |(candidate, snapshot): &&(MachineType, Snapshot)| {
                    candidate.architecture == failed.architecture
                        && candidate.size < failed.size
                        && candidate.size.disk_mib <= failed.size.disk_mib
                        && self.check_launch(*candidate).is_ok()
                        && filter(snapshot, pod, TRIAL_NODE).is_ok()
                };
                trials.0.iter().filter(is_candidate).map(|(candidate, _)| *candidate).max()
            };
            let classes = self.simulation.pending.iter().filter(|pending| tested_classes.insert(pending.class));
            let Some(machine_type) = classes.filter_map(smaller_size).max() else { return };
            let placed_before = self.simulation.placed.len();
            self.launch(machine_type);
            self.simulation.snapshot.ignore_pod_limits();
            self.simulation.schedule_pending();
            self.plan.waiting_pods.extend(self.simulation.placed[placed_before..].iter().map(|(pod, _)| pod.clone()));
        }
    }

    fn finish(self) -> ScaleOut {
        let Self { simulation, mut plan, type_by_class, .. } = self;
        plan.receiving_nodes = simulation.placed.into_iter().map(|(_, node)| node).collect();
        for PendingPod { pod, class } in simulation.pending {
            if let Some(Err(obstacle)) = type_by_class.get(&class) {
                plan.blocked.push((pod, obstacle.clone()));
            }
        }
        plan
    }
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

/// The first architecture that the Pod's node selector and node affinity allow, or else the default.
fn selected_architecture(pod: &Pod, settings: &Settings) -> Architecture {
    let is_allowed = |architecture: &Architecture| {
        let node =
            new_node(TRIAL_NODE, MachineType { size: settings.largest_size(), architecture: *architecture }, settings);
        pod.spec.as_ref().is_some_and(|spec| satisfies_node_affinity(&node, spec))
    };
    settings.architectures.iter().copied().find(is_allowed).unwrap_or(settings.architectures[0])
}

/// For each machine type, a snapshot of the cluster with one additional node of that type. The default architecture comes
/// first. Within an architecture, sizes that can run the most DaemonSets come first, then smaller or cheaper ones.
struct Trials(Vec<(MachineType, Snapshot)>);

impl Trials {
    fn new(simulation: &Simulation, settings: &Settings) -> Self {
        let trial = |machine_type: MachineType| {
            let mut snapshot = simulation.snapshot.clone();
            snapshot.add_node(new_node(TRIAL_NODE, machine_type, settings));
            (simulation.daemons.reserve(&mut snapshot, TRIAL_NODE), machine_type, snapshot)
        };
        let mut all_trials = Vec::new();
        for architecture in &settings.architectures {
            let mut trials: Vec<_> = settings.machine_types(*architecture).map(trial).collect();
            trials.sort_by_key(|(daemons, ..)| Reverse(*daemons));
            all_trials.extend(trials.into_iter().map(|(_, machine_type, snapshot)| (machine_type, snapshot)));
        }
        Self(all_trials)
    }

    /// Returns the first type of the Pod's architecture whose trial node has `requested` free and passes the scheduler's filters for the Pod.
    fn type_for(
        &self,
        pod: &Pod,
        requested: &Resources,
        view: &View,
        settings: &Settings,
    ) -> Result<MachineType, Obstacle> {
        let selected = selected_architecture(pod, settings);
        let trials = self.0.iter().filter(|(machine_type, _)| machine_type.architecture == selected);
        let mut reasons = None;
        for (machine_type, snapshot) in trials.clone() {
            let free = snapshot.free(TRIAL_NODE);
            if requested.0.iter().all(|(resource, amount)| *amount <= free.get(resource)) {
                match filter(snapshot, pod, TRIAL_NODE) {
                    Ok(()) => return Ok(*machine_type),
                    Err(found) => reasons = reasons.or(Some(found)),
                }
            }
        }
        let (machine_type, largest) =
            trials.max_by_key(|(machine_type, _)| *machine_type).expect("there is at least one size");
        Err(match reasons {
            Some(reasons) => {
                let node = new_node(TRIAL_NODE, *machine_type, settings);
                let has_claim_conflict = scheduling::has_claim_conflict(largest, pod, TRIAL_NODE);
                explain::constraints(pod, &reasons, &node, &view.storage, has_claim_conflict)
            }
            None => explain::too_large(requested, &largest.free(TRIAL_NODE)),
        })
    }
}
