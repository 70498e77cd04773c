//! The scaling decision: a pure function of one view of the cluster, the previous state and the time.
//!
//! Times are Unix times, and durations are in seconds.
//!
//! The node autoscaler passes in a snapshot of the cluster's objects (`View`) and executes the returned steps. Each
//! machine has a *claim* (a NodeClaim object), which is `Declined` if the machine never started. `hold_seconds` is how
//! long an unneeded node is kept. The *Pod limit* is a soft maximum of Pods per node, which the scheduler reads from a
//! node label. A *blocked* Pod is a pending Pod for which no node can be started, and its `Obstacle` is the reason.

use super::backoff::Backoff;
use super::consolidation::{self, is_protected, pods_to_move};
use super::exhaustion::{self, Response};
use super::explain::Obstacle;
use super::kept_images::UnsuitableNodes;
use super::replacement;
use super::scale_out::{self, ScaleOut};
use super::simulation::{
    PRESSURE_WINDOW_SECONDS, TERMINATION_WINDOW_SECONDS, has_scheduler, memory_pressure_since, termination_deadline,
};
use crate::claim_summary::{Claim, ClaimState};
use crate::machine_type::MachineType;
use crate::observe::{Machine, View};
use crate::settings::Settings;
use k8s_openapi::api::core::v1::{Node, Pod};
use scheduling::SCALE_IN_ANNOTATION;
use scheduling::meta::{annotation, labels, name, namespace};
use scheduling::pods::{is_daemon, is_terminating};
use scheduling::sizing::UsageRecords;
use scheduling::taints::{condition, draining_since, is_cordoned};
use scheduling::volumes::claims_of;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A drain that still has Pods to evict after this time is cancelled.
const DRAIN_TIMEOUT_SECONDS: i64 = 600;
/// No drain starts for this time after one was cancelled.
const DRAIN_COOLDOWN_SECONDS: i64 = 300;
/// Maximum time that the release of a node waits for the logs of its finished Pods to be archived.
const LOG_WAIT_SECONDS: i64 = 60;
/// Maximum time after the hold that the release of a node waits for clients to read the output of its Pods.
const READER_WAIT_SECONDS: i64 = 600;
const READER_POLL_SECONDS: i64 = 5;
/// A Pod that uses PVCs is not reported as blocked until it is this old, because its PVCs may be about to be bound.
const PVC_WAIT_SECONDS: i64 = 3;
/// A custom scheduler has this long to act on a Pod before the Pod is reported as blocked.
const CUSTOM_SCHEDULER_WAIT_SECONDS: i64 = 60;

/// Timers that carry over to the next decision. They are empty for an idle cluster, and a restart resets them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    pub(super) failures: BTreeMap<MachineType, Failure>,
    /// The generation of the Cluster at the time of `failures` and `unsuitable_nodes`.
    pub(super) failed_generation: Option<i64>,
    /// The Cluster's request for a retry at that time.
    pub(super) failed_retry_request: Option<String>,
    pub(super) unsuitable_nodes: UnsuitableNodes,
    empty_since: BTreeMap<String, i64>,
    /// The node to drain next, and since when it has qualified.
    drain_candidate: Option<(String, i64)>,
    no_drain_until: Option<i64>,
}

/// The last failure to start a node of one type.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Failure {
    pub(super) backoff: Backoff,
    pub(super) message: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Create one NodeClaim per machine type.
    Launch(Vec<MachineType>),
    /// Create a NodeClaim of the given type for each of these nodes.
    Replace(Vec<(String, MachineType)>),
    /// Evict a Pod from a node that expires.
    EvictFromExpiring(Arc<Pod>),
    /// Evict a Pod from a node that is replaced because it cannot mount a kept image.
    EvictForImages(Arc<Pod>),
    /// Delete a Pod regardless of its budget, because its node is about to expire.
    DeleteFromExpiring(Arc<Pod>),
    /// Delete the NodeClaim of a machine that failed or is about to expire.
    Abandon(Claim),
    /// Cordon the node and, if it is still empty, delete its NodeClaim.
    Release(Claim),
    Cordon(String),
    Uncordon(String),
    Evict(Arc<Pod>),
    /// Evict a Pod so that its replacement gets a larger node, and record an Event with this message.
    Move(Arc<Pod>, String),
    /// Write the observed usage of a namespace's workloads.
    RecordUsage(String, UsageRecords),
    /// Delete a DaemonSet Pod, so that its volumes are unmounted before the machine stops.
    StopDaemon(Arc<Pod>),
    /// Let the Pod run on the node regardless of the Pod limit and of its estimated usage.
    Nominate(Arc<Pod>, String),
    /// Update the labels from which the scheduler reads the cluster's settings.
    SetLabels(String),
}

/// The Cluster's `Scaling` condition.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Status {
    pub(super) is_scaling: bool,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

#[derive(Debug, Default)]
pub(super) struct Decision {
    /// The steps to execute. They are independent of each other and may run concurrently.
    pub(super) steps: Vec<Step>,
    pub(super) state: State,
    pub(super) status: Status,
    pub(super) scale_out: ScaleOut,
    pub(super) exhaustion: Response,
    replacement: replacement::Plan,
    /// When to decide again if no object changes.
    pub(super) wake_at: Option<i64>,
}

/// Plans the next steps. If any machine has failed, the decision only removes the failed machines.
pub(super) fn decide(view: &View, state: &State, settings: &Settings, now: i64) -> Decision {
    let mut planner =
        Planner { view, settings, now, decision: Decision { state: state.clone(), ..Decision::default() } };
    planner.abandon_failed_machines();
    if planner.decision.steps.is_empty() {
        planner.decision.scale_out = scale_out::plan(view, state, settings, now);
        planner.decision.replacement = replacement::plan(view, state, settings, now);
        planner.move_exhausting_pods(state);
        planner.continue_drains();
        planner.replace_due_nodes();
        planner.scale_out();
        planner.release_empty_nodes();
        planner.start_drain();
        planner.sync_labels();
        planner.summarize();
    }
    planner.decision
}

/// Whether the Pod keeps its node from being released. A Pod that is long past its grace period does not.
pub(super) fn keeps_node_in_use(pod: &Pod, now: i64) -> bool {
    !is_daemon(pod) && may_be_running(pod, now)
}

fn may_be_running(pod: &Pod, now: i64) -> bool {
    termination_deadline(pod).is_none_or(|deadline| now < deadline + TERMINATION_WINDOW_SECONDS)
}

fn not_ready_since(node: &Node) -> Option<i64> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    let not_ready = conditions.find(|condition| condition.type_ == "Ready" && condition.status != "True")?;
    Some(not_ready.last_transition_time.as_ref()?.0.as_second())
}

/// Returns when to give up a node that has not been Ready since `since`, or when to check it again.
fn loss_time(since: i64, settings: &Settings, now: i64) -> i64 {
    const RECOVERY_CHECK_SECONDS: i64 = 10;
    let time = since + settings.loss_grace_seconds;
    if settings.is_server_recovering { time.max(now + RECOVERY_CHECK_SECONDS) } else { time }
}

struct Planner<'a> {
    view: &'a View,
    settings: &'a Settings,
    now: i64,
    decision: Decision,
}

impl Planner<'_> {
    /// Whether `time` has come. If not, schedules a decision for it.
    fn is_due_or_schedule(&mut self, time: i64) -> bool {
        if time > self.now {
            self.decision.wake_at = Some(self.decision.wake_at.map_or(time, |other| other.min(time)));
        }
        time <= self.now
    }

    /// Sets the status, unless an earlier phase of this decision has already set it.
    fn set_status(&mut self, is_scaling: bool, reason: &'static str, message: String) {
        if self.decision.status.reason.is_empty() {
            self.decision.status = Status { is_scaling, reason, message };
        }
    }

    fn abandon_failed_machines(&mut self) {
        let (view, settings, now) = (self.view, self.settings, self.now);
        for Machine { claim, machine_type } in &view.machines {
            let (reason, cause) = match (&claim.state, view.node(&claim.node)) {
                (ClaimState::Declined, _) => {
                    let backoff = match self.decision.state.failures.get(machine_type).map(|failure| failure.backoff) {
                        // Machines that were requested together count as one attempt.
                        Some(backoff) if now < backoff.until => backoff,
                        previous => Backoff::after_decline(previous, now, settings.backoff_base, settings.backoff_cap),
                    };
                    self.decision
                        .state
                        .failures
                        .insert(*machine_type, Failure { backoff, message: claim.message.clone() });
                    ("Declined", claim.message.as_str())
                }
                (ClaimState::Failed, _) => ("MachineLost", claim.message.as_str()),
                (ClaimState::Joined, None) => ("MachineLost", "its Node object was deleted"),
                (ClaimState::Joined, Some(node)) if replacement::must_release(view, claim, node, now) => {
                    ("NodeExpired", "its contract is about to end")
                }
                // The provider of a rented node has its own grace period for missed heartbeats.
                (ClaimState::Joined, Some(node))
                    if view.rented_nodes.contains(&claim.node) && condition(node, "Ready") == Some("Unknown") =>
                {
                    continue;
                }
                (ClaimState::Joined, Some(node))
                    if not_ready_since(node)
                        .is_some_and(|since| self.is_due_or_schedule(loss_time(since, settings, now))) =>
                {
                    ("MachineLost", "it has not been Ready for too long")
                }
                _ => continue,
            };
            self.set_status(true, reason, format!("removing node {}: {cause}", claim.node));
            self.decision.steps.push(Step::Abandon(Claim { message: cause.to_owned(), ..claim.clone() }));
        }
    }

    /// Records the usage of the Pods that have exhausted their nodes, and moves them to larger ones.
    fn move_exhausting_pods(&mut self, state: &State) {
        let view = self.view;
        let mut response = exhaustion::plan(view, state, self.settings, self.now, &mut self.decision.scale_out);
        let records = std::mem::take(&mut response.records).into_iter();
        self.decision.steps.extend(records.map(|(namespace, records)| Step::RecordUsage(namespace, records)));
        self.decision.steps.extend(response.moves.drain(..).map(|(pod, message)| Step::Move(pod, message)));
        for node in &response.nodes_to_replace {
            let message = format!("replacing node {node} with a larger one");
            if view.node(node).is_some_and(|node| draining_since(node).is_some()) {
                self.decision
                    .steps
                    .extend(pods_to_move(view, node).map(|pod| Step::Move(pod.clone(), message.clone())));
            } else {
                self.decision.steps.push(Step::Cordon(node.clone()));
            }
            self.set_status(true, "Replacing", message);
        }
        if let Some(time) = response.expires_at {
            self.is_due_or_schedule(time);
        }
        self.decision.exhaustion = response;
    }

    /// Turns the replacement plan into steps.
    fn replace_due_nodes(&mut self) {
        let Decision { steps, state, scale_out, replacement: plan, .. } = &mut self.decision;
        state.unsuitable_nodes = std::mem::take(&mut plan.unsuitable_nodes);
        steps.append(&mut plan.steps);
        scale_out.receiving_nodes.append(&mut plan.new_nodes);
        // Concurrent steps would choose the same Pod ranges. Creating the other NodeClaims causes the next decision.
        if !plan.launches.is_empty() && scale_out.types_to_launch.is_empty() {
            steps.push(Step::Replace(std::mem::take(&mut plan.launches)));
        }
        let (message, wake_at) = (plan.message.take(), plan.wake_at);
        if let Some(message) = message {
            self.set_status(true, "Expiring", message);
        }
        if let Some(message) = self.decision.replacement.image_message.take() {
            self.set_status(true, "Replacing", message);
        }
        if let Some(time) = wake_at {
            self.is_due_or_schedule(time);
        }
    }

    /// For each node that is being drained, evicts the next Pod, or cancels the drain if it should not finish.
    fn continue_drains(&mut self) {
        let (view, now) = (self.view, self.now);
        for node in view.active_machines().filter_map(|machine| view.node(&machine.claim.node)) {
            let name = name(&node.metadata);
            if self.decision.exhaustion.nodes_to_replace.contains(name)
                || self.decision.replacement.due_nodes.contains(name)
            {
                continue;
            }
            let Some(since) = draining_since(node) else {
                // The user has uncordoned the node. Remove the annotation, or the user's next cordon would be mistaken
                // for a drain.
                if annotation(&node.metadata, SCALE_IN_ANNOTATION).is_some() {
                    self.cancel_drain(name);
                }
                continue;
            };
            let has_pods = pods_to_move(view, name).next().is_some();
            // The draining node may have room for the pending Pods, so try to uncordon it before launching a node. If
            // that fails, the next decision launches one.
            let is_needed = has_pods && !self.decision.scale_out.types_to_launch.is_empty();
            if is_needed && self.decision.state.no_drain_until.is_none() {
                self.decision.scale_out.types_to_launch.clear();
                self.decision.scale_out.waiting_pods.clear();
            }
            let is_stuck = has_pods
                && (self.is_due_or_schedule(since.saturating_add(DRAIN_TIMEOUT_SECONDS))
                    || !consolidation::can_drain(view, name, now));
            if is_needed || is_stuck || is_protected(node) {
                self.cancel_drain(name);
            } else if view.pods_on(name).any(|pod| keeps_node_in_use(pod, now)) {
                self.decision.steps.extend(consolidation::next_eviction(view, name).map(Step::Evict));
                self.set_status(true, "Consolidating", format!("moving the Pods of node {name} to other nodes"));
            }
        }
    }

    fn cancel_drain(&mut self, node: &str) {
        self.decision.steps.push(Step::Uncordon(node.to_owned()));
        self.decision.state.no_drain_until = Some(self.now + DRAIN_COOLDOWN_SECONDS);
    }

    /// Turns the scale-out plan into steps, and schedules decisions for when backoffs and Pod terminations end.
    fn scale_out(&mut self) {
        let Decision { steps, state, scale_out: plan, exhaustion, replacement, .. } = &mut self.decision;
        steps.extend(plan.nominations.iter().cloned().map(|(pod, node)| Step::Nominate(pod, node)));
        if !plan.types_to_launch.is_empty() {
            steps.push(Step::Launch(plan.types_to_launch.clone()));
        }
        let is_backing_off = exhaustion.is_backing_off
            || replacement.awaits_node
            || plan.blocked.iter().any(|(_, obstacle)| matches!(obstacle, Obstacle::BackingOff { .. }));
        if plan.waiting_pods.is_empty() && plan.nominations.is_empty() && !is_backing_off {
            state.failures.clear();
        }
        let retry_times: Vec<i64> = state.failures.values().map(|failure| failure.backoff.until).collect();
        if !plan.waiting_pods.is_empty() {
            let nodes = plan.types_to_launch.len() + self.view.starting_machines().count();
            let mut message = format!("starting {nodes} node(s) for {} pending Pod(s)", plan.waiting_pods.len());
            if let Some(failure) = state.failures.values().next() {
                message = format!("{message}; the last attempt failed: {}", failure.message);
            }
            self.set_status(true, "Provisioning", message);
        }
        let terminating = self.view.pods.by_node().values().flat_map(|summary| &summary.terminating);
        let deadlines = terminating.filter_map(|pod| termination_deadline(pod));
        let pressures = self.view.nodes.iter().filter_map(|node| memory_pressure_since(node));
        let pressure_ends = pressures.map(|since| since + PRESSURE_WINDOW_SECONDS);
        for time in
            deadlines.map(|deadline| deadline + TERMINATION_WINDOW_SECONDS).chain(retry_times).chain(pressure_ends)
        {
            self.is_due_or_schedule(time);
        }
    }

    /// Releases the nodes that have been empty for `hold_seconds`. The wait is skipped for a drained node, and when a
    /// limit on the node count prevents starting a node of another type. DaemonSet Pods with PVCs are stopped first.
    fn release_empty_nodes(&mut self) {
        let (view, now) = (self.view, self.now);
        let previous = std::mem::take(&mut self.decision.state.empty_since);
        for Machine { claim, machine_type } in view.active_machines() {
            let node = view.node(&claim.node);
            if view.pods_on(&claim.node).any(|pod| keeps_node_in_use(pod, now))
                || self.decision.scale_out.receiving_nodes.contains(&claim.node)
                || node.is_some_and(|node| is_protected(node))
            {
                continue;
            }
            let since = previous.get(&claim.node).copied().unwrap_or(now);
            self.decision.state.empty_since.insert(claim.node.clone(), since);
            let is_drained = node.is_some_and(|node| draining_since(node).is_some());
            let blocks_other_type = self.decision.scale_out.blocked.iter().any(|(_, obstacle)| match obstacle {
                Obstacle::MaxNodes { machine_type: needed, .. }
                | Obstacle::AccountNodes { machine_type: needed, .. } => needed != machine_type,
                _ => false,
            });
            let release_at = if is_drained || blocks_other_type { since } else { self.hold_end(&claim.node, since) };
            if !self.is_due_or_schedule(release_at) {
                continue;
            }
            self.set_status(true, "Releasing", format!("releasing node {}, which runs no workload", claim.node));
            let pods_with_volumes: Vec<_> = view
                .pods_on(&claim.node)
                .filter(|pod| claims_of(pod).next().is_some() && may_be_running(pod, now))
                .collect();
            let running: Vec<_> = pods_with_volumes.iter().filter(|pod| !is_terminating(pod)).collect();
            // Unlike `release_at`, this does not advance with each billing period of a cloud VM.
            let reader_deadline = since + self.settings.hold_seconds + READER_WAIT_SECONDS;
            if !running.is_empty() && !self.is_due_or_schedule(release_at + DRAIN_TIMEOUT_SECONDS) {
                // The DaemonSet controller does not replace Pods on a node that the scaler has cordoned.
                if is_drained {
                    self.decision.steps.extend(running.into_iter().map(|pod| Step::StopDaemon(Arc::clone(pod))));
                } else {
                    self.decision.steps.push(Step::Cordon(claim.node.clone()));
                }
            } else if view.nodes_with_unarchived_logs.contains(&claim.node) && now < release_at + LOG_WAIT_SECONDS {
                // Archiving a log changes no object, so no watch reports it.
                self.is_due_or_schedule(now + 1);
            } else if view.nodes_with_readers.contains(&claim.node) && now < reader_deadline {
                self.is_due_or_schedule(now + READER_POLL_SECONDS);
            } else if pods_with_volumes.len() == running.len() {
                self.decision.steps.push(Step::Release(claim.clone()));
            }
        }
    }

    /// The time at which a node that has been unneeded from `since` is released. A cloud VM stays until its paid time
    /// ends, because an earlier release saves nothing, and the next Pod would need another VM.
    fn hold_end(&self, node: &str, since: i64) -> i64 {
        let hold_end = since + self.settings.hold_seconds;
        let is_usable = self.view.node(node).is_none_or(|node| !is_cordoned(node));
        match self.view.bills.get(node) {
            Some(bill) if is_usable => hold_end.max(bill.release_time(hold_end.max(self.now))),
            _ => hold_end,
        }
    }

    /// Drains one node at a time, and only while nothing else changes the set of nodes.
    fn start_drain(&mut self) {
        let (view, now) = (self.view, self.now);
        let previous = self.decision.state.drain_candidate.take();
        if view.nodes.len() > 1
            && self.decision.state.no_drain_until.is_some_and(|until| !self.is_due_or_schedule(until))
        {
            return;
        }
        if !self.decision.steps.is_empty() || !self.decision.replacement.due_nodes.is_empty() {
            return;
        }
        self.decision.state.no_drain_until = None;
        let is_usable = |node: &String| view.node(node).is_none_or(|node| !is_cordoned(node));
        if !self.decision.scale_out.waiting_pods.is_empty()
            || self.decision.state.empty_since.keys().any(is_usable)
            || view.nodes.iter().any(|node| draining_since(node).is_some())
        {
            return;
        }
        let Some(node) = consolidation::drain_candidate(view, now) else { return };
        let since = previous.filter(|(other, _)| other == node).map_or(now, |(_, since)| since);
        self.decision.state.drain_candidate = Some((node.to_owned(), since));
        if self.is_due_or_schedule(self.hold_end(node, since)) {
            self.decision.steps.push(Step::Cordon(node.to_owned()));
            self.set_status(true, "Consolidating", format!("moving the Pods of node {node} to other nodes"));
        }
    }

    fn sync_labels(&mut self) {
        let (view, expected) = (self.view, self.settings.node_labels());
        let nodes = view.active_machines().filter_map(|machine| view.node(&machine.claim.node));
        let outdated =
            nodes.filter(|node| expected.iter().any(|(key, value)| labels(&node.metadata).get(key) != Some(value)));
        self.decision.steps.extend(outdated.map(|node| Step::SetLabels(name(&node.metadata).to_owned())));
    }

    /// Sets the status if no earlier phase has, and drops the blocked Pods that are too new to get an Event.
    fn summarize(&mut self) {
        let mut blocked = std::mem::take(&mut self.decision.scale_out.blocked);
        if let Some((pod, obstacle)) = blocked.first() {
            let subject = api::stored_messages::pod_subject(namespace(&pod.metadata), name(&pod.metadata));
            let message = format!("{subject} is pending: {obstacle}");
            self.set_status(matches!(obstacle, Obstacle::BackingOff { .. }), obstacle.reason(), message);
        }
        if let Some(notice) = self.decision.exhaustion.notices.iter().find(|notice| notice.is_blocked) {
            self.set_status(false, "NodeTooSmall", notice.message_with_pod());
        }
        if let Some(message) = self.decision.replacement.image_obstacle.take() {
            self.set_status(false, "UnsuitableKernel", message);
        }
        blocked.retain(|(pod, _)| {
            let delay = if !has_scheduler(pod) {
                CUSTOM_SCHEDULER_WAIT_SECONDS
            } else if claims_of(pod).next().is_some() {
                PVC_WAIT_SECONDS
            } else {
                return true;
            };
            pod.metadata
                .creation_timestamp
                .as_ref()
                .is_none_or(|created| self.is_due_or_schedule(created.0.as_second() + delay))
        });
        self.decision.scale_out.blocked = blocked;
        let (reason, message) = match self.decision.state.empty_since.len() {
            0 if self.view.nodes.is_empty() => ("Steady", "no Pod needs a node".to_owned()),
            0 => ("Steady", "no Pod needs another node".to_owned()),
            empty_count if !self.view.bills.is_empty() => {
                ("Holding", format!("keeping {empty_count} empty node(s) until their paid time ends"))
            }
            empty_count => {
                ("Holding", format!("keeping {empty_count} empty node(s) for {} s", self.settings.hold_seconds))
            }
        };
        self.set_status(false, reason, message);
    }
}

#[cfg(test)]
mod cache_tests;
#[cfg(test)]
mod cloud_tests;
#[cfg(test)]
mod expiry_tests;
#[cfg(test)]
mod fake_cluster;
#[cfg(test)]
mod kept_image_tests;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod sizing_tests;
#[cfg(test)]
mod tests;
