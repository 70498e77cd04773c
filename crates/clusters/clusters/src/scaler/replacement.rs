//! Decides how to replace the nodes whose machines expire, and those that cannot mount a kept image. Times are Unix
//! times, and durations are in seconds.
//!
//! A node is *due* for a lead time before its expiry. It first gets a new node of its size, for which due nodes do
//! not count toward the limits on the number of nodes. Once that is Ready, the old node is cordoned and its Pods are
//! evicted one at a time. Shortly before the expiry, the remaining Pods are deleted and the machine is released, so that
//! its volumes are still flushed.
//!
//! A node is also due while one of its Pods needs a [kept image](super::kept_images). The Pod stays and retries its
//! pull until a node that can mount the image is Ready. A new node that cannot is *unsuitable*, and is released.
//! Several of those in a row delay the next attempt.

use super::consolidation::{budget_allows_eviction, is_protected, pods_to_move, replicas_are_available};
use super::decide::{State, Step, keeps_node_in_use};
use super::kept_images::{UnsuitableNodes, cannot_mount_images, lacks_images};
use crate::claim_summary::{Claim, ClaimState};
use crate::eviction::{controller_uid, is_available, may_be_disrupted, needs_replacement};
use crate::machine_type::MachineType;
use crate::observe::{Machine, View, is_ready};
use crate::settings::Settings;
use compute_api::NodeExpiry;
use k8s_openapi::api::core::v1::{Node, Pod};
use node_api::kernel::LACKS_NBD;
use node_api::size::NodeSize;
use scheduling::meta::controller_of;
use scheduling::pods::{is_terminating, node_of};
use scheduling::taints::{condition, draining_since};
use scheduling::volumes::claims_of;
use std::collections::BTreeSet;
use std::sync::Arc;

const BASE_LEAD_SECONDS: i64 = 3600;
/// A larger cluster starts earlier, because the replicas of a workload move one at a time.
const LEAD_SECONDS_PER_NODE: i64 = 600;
/// The remaining Pods are deleted at most this long before the expiry.
const MAX_SHUTDOWN_SECONDS: i64 = 300;
/// Keeps the timer of a distant expiry within the range of the controller's queue.
const MAX_WAIT_SECONDS: i64 = 24 * 3600;

/// The response to the nodes that are due.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) due_nodes: BTreeSet<String>,
    /// The due nodes that need a new node now, each with its size.
    pub(super) launches: Vec<(String, MachineType)>,
    /// The new nodes, which must be kept although they may still be empty.
    pub(super) new_nodes: BTreeSet<String>,
    pub(super) steps: Vec<Step>,
    /// Whether a due node has no Ready replacement yet.
    pub(super) awaits_node: bool,
    /// The progress of the first expiring node that has Pods.
    pub(super) message: Option<String>,
    /// The progress of the first node that is replaced for kept images.
    pub(super) image_message: Option<String>,
    /// Explains why a node that cannot mount a kept image is not being replaced at present.
    pub(super) image_obstacle: Option<String>,
    /// The next value of [`State::unsuitable_nodes`].
    pub(super) unsuitable_nodes: UnsuitableNodes,
    pub(super) wake_at: Option<i64>,
}

/// The stages of one node's replacement.
struct Schedule {
    due_at: i64,
    /// From this time, an eviction waits only for PodDisruptionBudgets, and not for unavailable replicas.
    hurry_at: i64,
    delete_pods_at: i64,
    release_at: i64,
    expires_at: i64,
}

impl Schedule {
    /// Returns `None` if the machine does not expire. A node is never due in the first half of its life.
    fn of(view: &View, claim: &Claim, node: &Node) -> Option<Self> {
        let Some(NodeExpiry::At(expires_at)) = claim.expiry else { return None };
        let joined_at = node.metadata.creation_timestamp.as_ref().map_or(0, |time| time.0.as_second());
        let node_count = i64::try_from(view.nodes.len()).unwrap_or(0);
        let lead = (BASE_LEAD_SECONDS + LEAD_SECONDS_PER_NODE * node_count).min((expires_at - joined_at).max(0) / 2);
        let shutdown = (lead / 4).min(MAX_SHUTDOWN_SECONDS);
        Some(Self {
            due_at: expires_at - lead,
            hurry_at: expires_at - lead / 2,
            delete_pods_at: expires_at - shutdown,
            release_at: expires_at - shutdown / 4,
            expires_at,
        })
    }

    fn next_stage_after(&self, now: i64) -> Option<i64> {
        let stages = [self.due_at, self.hurry_at, self.delete_pods_at, self.release_at];
        stages.into_iter().find(|time| *time > now).map(|time| time.min(now + MAX_WAIT_SECONDS))
    }
}

/// Returns whether a joined machine expires so soon that it must be released, whatever runs on it.
pub(super) fn must_release(view: &View, claim: &Claim, node: &Node, now: i64) -> bool {
    Schedule::of(view, claim, node).is_some_and(|schedule| now >= schedule.release_at)
}

/// Plans the next steps for each node that is due.
pub(super) fn plan(view: &View, state: &State, settings: &Settings, now: i64) -> Plan {
    let mut planner = Planner { view, state, settings, now, plan: Plan::default(), disrupted: BTreeSet::new() };
    let mut due = Vec::new();
    for machine in view.machines.iter().filter(|machine| machine.claim.state == ClaimState::Joined) {
        let Some(node) = view.node(&machine.claim.node) else { continue };
        let Some(schedule) = Schedule::of(view, &machine.claim, node) else { continue };
        planner.plan.wake_at = planner.plan.wake_at.into_iter().chain(schedule.next_stage_after(now)).min();
        if now >= schedule.due_at {
            planner.plan.due_nodes.insert(machine.claim.node.clone());
            due.push((machine, node, schedule));
        }
    }
    planner.plan.unsuitable_nodes = state.unsuitable_nodes.update(view, now);
    let due_for_images = planner.select_for_images();
    for (machine, node, schedule) in due {
        planner.replace(machine, node, &schedule);
    }
    for (machine, node) in due_for_images {
        planner.replace_for_images(machine, node);
    }
    planner.plan
}

/// The nodes of the active machines that were requested to replace `old`.
fn replacements_of<'a>(view: &'a View, old: &'a str) -> impl Iterator<Item = &'a str> {
    let nodes = view.active_machines().map(|machine| machine.claim.node.as_str());
    nodes.filter(move |node| view.replaced_nodes.get(*node).is_some_and(|replaced| replaced == old))
}

/// The reason why a node is due.
#[derive(Clone, Copy, PartialEq)]
enum Cause {
    Expiry,
    KeptImages,
}

struct Planner<'a> {
    view: &'a View,
    state: &'a State,
    settings: &'a Settings,
    now: i64,
    plan: Plan,
    /// The controllers of the Pods that this decision evicts.
    disrupted: BTreeSet<Option<&'a str>>,
}

impl<'a> Planner<'a> {
    fn replace(&mut self, machine: &'a Machine, node: &Node, schedule: &Schedule) {
        let (view, now, name) = (self.view, self.now, machine.claim.node.as_str());
        let is_cordoned = draining_since(node).is_some();
        if !view.pods_on(name).any(|pod| keeps_node_in_use(pod, now)) {
            // The scaler releases an empty node as soon as it has cordoned it.
            self.plan.steps.extend((!is_cordoned).then(|| Step::Cordon(name.to_owned())));
            return;
        }
        let obstacle = self.ensure_new_node(machine, Cause::Expiry);
        let is_shutting_down = now >= schedule.delete_pods_at;
        let progress = if let Some(obstacle) = obstacle.filter(|_| !is_shutting_down) {
            obstacle
        } else if !is_cordoned {
            self.plan.steps.push(Step::Cordon(name.to_owned()));
            "moving its Pods".to_owned()
        } else if is_shutting_down {
            self.plan.steps.extend(pods_to_move(view, name).cloned().map(Step::DeleteFromExpiring));
            "deleting the Pods that could not be evicted".to_owned()
        } else {
            self.evict_next(name, now >= schedule.hurry_at, Step::EvictFromExpiring).to_owned()
        };
        let time = jiff::Timestamp::from_second(schedule.expires_at).unwrap_or_default();
        self.plan.message.get_or_insert(format!("replacing node {name}, which expires at {time}: {progress}"));
    }

    /// Marks the nodes that are due because of kept images, and returns them.
    fn select_for_images(&mut self) -> Vec<(&'a Machine, &'a Node)> {
        let (view, now) = (self.view, self.now);
        let mut due = Vec::new();
        for machine in view.machines.iter().filter(|machine| machine.claim.state == ClaimState::Joined) {
            let name = machine.claim.node.as_str();
            let Some(node) = view.node(name) else { continue };
            if !cannot_mount_images(node) || is_protected(node) || self.plan.due_nodes.contains(name) {
                continue;
            }
            let has_new_node = replacements_of(view, name).any(|new| !lacks_images(view, new));
            // A drain that has begun must finish, or the cluster could stay above its limit on the number of nodes.
            let is_draining = has_new_node && draining_since(node).is_some();
            let needs_images = view.pods_needing_kept_images.iter().any(|pod| node_of(pod) == name);
            let is_in_use = view.pods_on(name).any(|pod| keeps_node_in_use(pod, now));
            let is_due = is_in_use && (needs_images || is_draining);
            if !is_due {
                continue;
            }
            self.cordon_unsuitable_nodes(name);
            let retry_at = self.plan.unsuitable_nodes.retry_at;
            if has_new_node || now >= retry_at {
                self.plan.due_nodes.insert(name.to_owned());
                due.push((machine, &**node));
                continue;
            }
            self.plan.wake_at = Some(self.plan.wake_at.map_or(retry_at, |time| time.min(retry_at)));
            let count = self.plan.unsuitable_nodes.count;
            let time = jiff::Timestamp::from_second(retry_at).unwrap_or_default();
            self.plan.image_obstacle.get_or_insert(format!(
                "node {name} has failed to pull an image, and its kernel lacks NBD or EROFS to mount the kept one. So \
                 did the kernels of {count} new nodes, and the next one starts at {time}. Make the image available in \
                 its registry, or choose another node provider"
            ));
        }
        due
    }

    /// Cordons the empty replacements of `old` that cannot mount images, so that they are released at once.
    fn cordon_unsuitable_nodes(&mut self, old: &str) {
        let (view, now) = (self.view, self.now);
        for name in replacements_of(view, old) {
            let Some(node) = view.node(name) else { continue };
            let is_in_use = is_protected(node) || view.pods_on(name).any(|pod| keeps_node_in_use(pod, now));
            if cannot_mount_images(node) && !is_in_use && draining_since(node).is_none() {
                self.plan.steps.push(Step::Cordon(name.to_owned()));
            }
        }
    }

    fn replace_for_images(&mut self, machine: &'a Machine, node: &Node) {
        let (view, name) = (self.view, machine.claim.node.as_str());
        let on_node = view.pods_needing_kept_images.iter().filter(|pod| node_of(pod) == name);
        let waiting: Vec<Arc<Pod>> = on_node.filter(|pod| needs_replacement(pod)).cloned().collect();
        let progress = if let Some(obstacle) = self.ensure_new_node(machine, Cause::KeptImages) {
            obstacle
        } else if draining_since(node).is_none() {
            self.plan.steps.push(Step::Cordon(name.to_owned()));
            "moving its Pods".to_owned()
        } else if waiting.is_empty() {
            self.evict_next(name, false, Step::EvictForImages).to_owned()
        } else {
            // These Pods are in the phase Pending, so no PodDisruptionBudget applies.
            self.plan.steps.extend(waiting.into_iter().map(Step::EvictForImages));
            "moving its Pods".to_owned()
        };
        self.plan.image_message.get_or_insert(format!(
            "replacing node {name}, which has failed to pull an image, and whose kernel lacks NBD or EROFS to mount \
             the kept one: {progress}"
        ));
    }

    /// Requests the replacement of a machine unless it exists. Returns the reason why it is not Ready yet.
    fn ensure_new_node(&mut self, old: &Machine, cause: Cause) -> Option<String> {
        let view = self.view;
        let lacks_disks = |machine: &Machine| {
            view.node(&machine.claim.node).is_some_and(|node| condition(node, LACKS_NBD) == Some("True"))
        };
        let needs_disks = !lacks_disks(old) && view.pods_on(&old.claim.node).any(|pod| claims_of(pod).next().is_some());
        let replaces_old = |machine: &&Machine| {
            let is_unsuitable = (needs_disks && lacks_disks(machine))
                || (cause == Cause::KeptImages && lacks_images(view, &machine.claim.node));
            view.replaced_nodes.get(&machine.claim.node) == Some(&old.claim.node) && !is_unsuitable
        };
        let obstacle = if let Some(new) = view.active_machines().find(replaces_old) {
            self.plan.new_nodes.insert(new.claim.node.clone());
            if view.node(&new.claim.node).is_some_and(|node| is_ready(node)) {
                return None;
            }
            format!("waiting for node {}", new.claim.node)
        } else if !self.has_room_for_new_node() {
            "the limit on the number of nodes allows no new one".to_owned()
        } else {
            let size = replacement_size(old.machine_type.size, self.settings);
            let machine_type = MachineType { size, ..old.machine_type };
            match self.state.failures.get(&machine_type).filter(|failure| self.now < failure.backoff.until) {
                Some(failure) => format!("a new node has failed to start: {}", failure.message),
                None => {
                    self.plan.launches.push((old.claim.node.clone(), machine_type));
                    "starting a new node".to_owned()
                }
            }
        };
        self.plan.awaits_node = true;
        Some(obstacle)
    }

    /// Whether one more node stays within the limits once the due nodes are gone.
    fn has_room_for_new_node(&self) -> bool {
        let remaining =
            self.view.active_machines().filter(|machine| !self.plan.due_nodes.contains(&machine.claim.node));
        let count = remaining.count() + self.plan.launches.len();
        count < self.settings.max_nodes
            && self.settings.account_budget.is_none_or(|budget| !budget.after_replacements().is_exhausted_by(count))
    }

    /// Evicts one Pod of the node, if the previous one is gone. Returns a description of the progress.
    fn evict_next(&mut self, node: &'a str, is_urgent: bool, eviction: fn(Arc<Pod>) -> Step) -> &'static str {
        let view = self.view;
        if view.pods_on(node).any(|pod| is_terminating(pod) && keeps_node_in_use(pod, self.now)) {
            return "moving its Pods";
        }
        let movable: Vec<&'a Arc<Pod>> = pods_to_move(view, node).filter(|pod| is_movable(pod)).collect();
        let may_evict = |pod: &Pod| {
            let keeps_workload_available = !is_available(pod) || replicas_are_available(view, pod);
            !self.disrupted.contains(&controller_uid(pod))
                && budget_allows_eviction(view, pod)
                && (keeps_workload_available || is_urgent || blocks_pending_pod(view, pod))
        };
        match movable.iter().copied().find(|pod| may_evict(pod)) {
            Some(pod) => {
                self.disrupted.insert(controller_uid(pod));
                self.plan.steps.push(eviction(pod.clone()));
                "moving its Pods"
            }
            None if movable.is_empty() => "waiting for Jobs, Pods without a controller and Pods that forbid eviction",
            None => "waiting for a PodDisruptionBudget or an unavailable replica",
        }
    }
}

/// Returns the smallest allowed size that is no smaller than `old`, or else the largest.
fn replacement_size(old: NodeSize, settings: &Settings) -> NodeSize {
    let covers =
        |size: &NodeSize| size.cpus >= old.cpus && size.memory_mib >= old.memory_mib && size.disk_mib >= old.disk_mib;
    settings.sizes.iter().copied().find(covers).unwrap_or_else(|| settings.largest_size())
}

/// Whether a controller replaces the Pod without losing work. The other Pods get as much time as possible to finish.
fn is_movable(pod: &Pod) -> bool {
    let runs_to_completion =
        pod.spec.as_ref().and_then(|spec| spec.restart_policy.as_deref()).is_some_and(|policy| policy != "Always");
    controller_of(&pod.metadata).is_some() && !runs_to_completion && may_be_disrupted(pod)
}

/// Whether a pending Pod uses one of this Pod's PVCs, and may therefore be unable to start until this Pod has moved.
fn blocks_pending_pod(view: &View, pod: &Pod) -> bool {
    view.pods
        .pending()
        .filter(|other| other.metadata.namespace == pod.metadata.namespace)
        .any(|other| claims_of(other).any(|pvc| claims_of(pod).any(|own| own == pvc)))
}
