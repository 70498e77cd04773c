//! The scaling decision: a pure function of one view of the cluster, the previous state and the time.
//!
//! Times are Unix times, and durations are in seconds.

use super::consolidation::{self, is_protected, to_move};
use super::explain::Obstacle;
use super::scale_out::{self, ScaleOut};
use super::simulation::{TERMINATION_WINDOW_SECONDS, deadline, has_scheduler};
use crate::observe::{Machine, View};
use crate::scale::{Backoff, Claim, ClaimState};
use crate::settings::Settings;
use k8s_openapi::api::core::v1::{Node, Pod};
use node_api::size::NodeSize;
use scheduling::meta::{annotation, labels, name, namespace};
use scheduling::pods::{is_daemon, is_terminating};
use scheduling::taints::{draining_since, is_cordoned};
use scheduling::volumes::claims_of;
use scheduling::{POD_LIMIT_LABEL, SCALE_IN_ANNOTATION};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A drain that still has Pods to evict after this time is cancelled.
const DRAIN_TIMEOUT_SECONDS: i64 = 600;
/// No drain starts for this time after one was cancelled.
const DRAIN_COOLDOWN_SECONDS: i64 = 300;
/// Maximum delay of a release for archiving the logs of finished Pods.
const LOG_WAIT_SECONDS: i64 = 60;
/// A Pod with claims is not reported as blocked before this age: they may be about to be bound.
const CLAIM_WAIT_SECONDS: i64 = 3;
/// A custom scheduler has this long to act on a Pod before the Pod is reported as blocked.
const CUSTOM_SCHEDULER_WAIT_SECONDS: i64 = 60;

/// Timers that carry over to the next decision. They are empty for an idle cluster, and a restart resets them.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct State {
    pub(super) failures: BTreeMap<NodeSize, Failure>,
    empty_since: BTreeMap<String, i64>,
    /// The node to drain next, and since when it has qualified.
    drain_candidate: Option<(String, i64)>,
    no_drain_until: Option<i64>,
}

/// The last failure to start a node of one size.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Failure {
    pub(super) backoff: Backoff,
    pub(super) message: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Step {
    /// Create one NodeClaim per size.
    Launch(Vec<NodeSize>),
    /// Delete the NodeClaim of a machine that failed.
    Abandon(Claim),
    /// Cordon the node and, if it is still empty, delete its NodeClaim.
    Release(Claim),
    Cordon(String),
    Uncordon(String),
    Evict(Arc<Pod>),
    /// Delete a DaemonSet Pod, so that its volumes are unmounted before the machine stops.
    StopDaemon(Arc<Pod>),
    /// Let the Pod exceed the Pod limit of the node.
    Nominate(Arc<Pod>, String),
    SetPodLimit(String),
}

/// The Cluster's `Scaling` condition.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Status {
    pub(super) scaling: bool,
    pub(super) reason: &'static str,
    pub(super) message: String,
}

#[derive(Debug, Default)]
pub(super) struct Decision {
    /// Independent of each other.
    pub(super) steps: Vec<Step>,
    pub(super) state: State,
    pub(super) status: Status,
    pub(super) scale_out: ScaleOut,
    /// When to decide again if no object changes.
    pub(super) wake_at: Option<i64>,
}

pub(super) fn decide(view: &View, state: &State, settings: &Settings, now: i64) -> Decision {
    let mut planner = Planner { view, settings, now, out: Decision { state: state.clone(), ..Decision::default() } };
    planner.abandon_failed_machines();
    if planner.out.steps.is_empty() {
        planner.out.scale_out = scale_out::plan(view, state, settings, now);
        planner.continue_drains();
        planner.scale_out();
        planner.release_empty_nodes();
        planner.start_drain();
        planner.sync_pod_limits();
        planner.summarize();
    }
    planner.out
}

/// Whether the Pod keeps its node from being released. A Pod that is long past its grace period does not.
pub(super) fn holds_node(pod: &Pod, now: i64) -> bool {
    !is_daemon(pod) && may_be_running(pod, now)
}

fn may_be_running(pod: &Pod, now: i64) -> bool {
    deadline(pod).is_none_or(|deadline| now < deadline + TERMINATION_WINDOW_SECONDS)
}

fn not_ready_since(node: &Node) -> Option<i64> {
    let mut conditions = node.status.as_ref()?.conditions.iter().flatten();
    let not_ready = conditions.find(|condition| condition.type_ == "Ready" && condition.status != "True")?;
    Some(not_ready.last_transition_time.as_ref()?.0.as_second())
}

struct Planner<'a> {
    view: &'a View,
    settings: &'a Settings,
    now: i64,
    out: Decision,
}

impl Planner<'_> {
    /// Whether `time` has come. If not, schedules a decision for it.
    fn is_due(&mut self, time: i64) -> bool {
        if time > self.now {
            self.out.wake_at = Some(self.out.wake_at.map_or(time, |other| other.min(time)));
        }
        time <= self.now
    }

    /// Sets the status, unless an earlier phase has.
    fn report(&mut self, scaling: bool, reason: &'static str, message: String) {
        if self.out.status.reason.is_empty() {
            self.out.status = Status { scaling, reason, message };
        }
    }

    fn abandon_failed_machines(&mut self) {
        let (view, settings, now) = (self.view, self.settings, self.now);
        for Machine { claim, size } in &view.machines {
            let (reason, cause) = match (&claim.state, view.node(&claim.node)) {
                (ClaimState::Declined, _) => {
                    let backoff = match self.out.state.failures.get(size).map(|failure| failure.backoff) {
                        // Machines that were requested together count as one attempt.
                        Some(backoff) if now < backoff.until => backoff,
                        before => Backoff::after_decline(before, now, settings.backoff_base, settings.backoff_cap),
                    };
                    self.out.state.failures.insert(*size, Failure { backoff, message: claim.message.clone() });
                    ("Declined", claim.message.as_str())
                }
                (ClaimState::Failed, _) => ("MachineLost", claim.message.as_str()),
                (ClaimState::Joined, None) => ("MachineLost", "its Node object was deleted"),
                (ClaimState::Joined, Some(node))
                    if not_ready_since(node).is_some_and(|since| self.is_due(since + settings.loss_grace)) =>
                {
                    ("MachineLost", "it has not been Ready for too long")
                }
                _ => continue,
            };
            self.report(true, reason, format!("removing node {}: {cause}", claim.node));
            self.out.steps.push(Step::Abandon(Claim { message: cause.to_owned(), ..claim.clone() }));
        }
    }

    fn continue_drains(&mut self) {
        let (view, now) = (self.view, self.now);
        for node in view.active().filter_map(|machine| view.node(&machine.claim.node)) {
            let name = name(&node.metadata);
            let Some(since) = draining_since(node) else {
                // The user has uncordoned the node. With the annotation, their next cordon would look like a drain.
                if annotation(&node.metadata, SCALE_IN_ANNOTATION).is_some() {
                    self.cancel_drain(name);
                }
                continue;
            };
            let has_pods = to_move(view, name).next().is_some();
            // The node may have room for the pending Pods. If it cannot be uncordoned, the next decision launches.
            let is_needed = has_pods && !self.out.scale_out.launch.is_empty();
            if is_needed && self.out.state.no_drain_until.is_none() {
                self.out.scale_out.launch.clear();
                self.out.scale_out.waiting.clear();
            }
            let is_stuck = has_pods
                && (self.is_due(since.saturating_add(DRAIN_TIMEOUT_SECONDS))
                    || !consolidation::can_drain(view, name, now));
            if is_needed || is_stuck || is_protected(node) {
                self.cancel_drain(name);
            } else if view.pods_on(name).any(|pod| holds_node(pod, now)) {
                self.out.steps.extend(consolidation::next_eviction(view, name).map(Step::Evict));
                self.report(true, "Consolidating", format!("moving the Pods of node {name} to other nodes"));
            }
        }
    }

    fn cancel_drain(&mut self, node: &str) {
        self.out.steps.push(Step::Uncordon(node.to_owned()));
        self.out.state.no_drain_until = Some(self.now + DRAIN_COOLDOWN_SECONDS);
    }

    fn scale_out(&mut self) {
        let Decision { steps, state, scale_out: plan, .. } = &mut self.out;
        steps.extend(plan.nominations.iter().cloned().map(|(pod, node)| Step::Nominate(pod, node)));
        if !plan.launch.is_empty() {
            steps.push(Step::Launch(plan.launch.clone()));
        }
        let is_backing_off = plan.blocked.iter().any(|(_, obstacle)| matches!(obstacle, Obstacle::BackingOff(_)));
        if plan.waiting.is_empty() && plan.nominations.is_empty() && !is_backing_off {
            state.failures.clear();
        }
        let retries: Vec<i64> = state.failures.values().map(|failure| failure.backoff.until).collect();
        if !plan.waiting.is_empty() {
            let nodes = plan.launch.len() + self.view.starting().count();
            let mut message = format!("starting {nodes} node(s) for {} pending Pod(s)", plan.waiting.len());
            if let Some(failure) = state.failures.values().next() {
                message = format!("{message}; the last attempt failed: {}", failure.message);
            }
            self.report(true, "Provisioning", message);
        }
        let deadlines = self.view.pods.iter().filter_map(|pod| deadline(pod));
        for time in deadlines.map(|deadline| deadline + TERMINATION_WINDOW_SECONDS).chain(retries) {
            self.is_due(time);
        }
    }

    fn release_empty_nodes(&mut self) {
        let (view, now) = (self.view, self.now);
        let before = std::mem::take(&mut self.out.state.empty_since);
        for Machine { claim, size } in view.active() {
            let node = view.node(&claim.node);
            if view.pods_on(&claim.node).any(|pod| holds_node(pod, now))
                || self.out.scale_out.receiving.contains(&claim.node)
                || node.is_some_and(|node| is_protected(node))
            {
                continue;
            }
            let since = before.get(&claim.node).copied().unwrap_or(now);
            self.out.state.empty_since.insert(claim.node.clone(), since);
            let is_drained = node.is_some_and(|node| draining_since(node).is_some());
            let blocks_other_size = self
                .out
                .scale_out
                .blocked
                .iter()
                .any(|(_, obstacle)| matches!(obstacle, Obstacle::MaxNodes { size: needed, .. } | Obstacle::AccountNodes { size: needed, .. } if needed != size));
            let release_at = since + if is_drained || blocks_other_size { 0 } else { self.settings.hold };
            if !self.is_due(release_at) {
                continue;
            }
            self.report(true, "Releasing", format!("releasing node {}, which runs no workload", claim.node));
            let with_volumes: Vec<_> = view
                .pods_on(&claim.node)
                .filter(|pod| claims_of(pod).next().is_some() && may_be_running(pod, now))
                .collect();
            let running: Vec<_> = with_volumes.iter().filter(|pod| !is_terminating(pod)).collect();
            if !running.is_empty() && !self.is_due(release_at + DRAIN_TIMEOUT_SECONDS) {
                // The DaemonSet controller does not replace Pods on a node that the scaler has cordoned.
                if is_drained {
                    self.out.steps.extend(running.into_iter().map(|pod| Step::StopDaemon(Arc::clone(pod))));
                } else {
                    self.out.steps.push(Step::Cordon(claim.node.clone()));
                }
            } else if view.unsaved_logs.contains(&claim.node) && now < release_at + LOG_WAIT_SECONDS {
                // Archiving a log changes no object, so no watch reports it.
                self.is_due(now + 1);
            } else if with_volumes.len() == running.len() {
                self.out.steps.push(Step::Release(claim.clone()));
            }
        }
    }

    /// Drains one node at a time, and only while nothing else changes the set of nodes.
    fn start_drain(&mut self) {
        let (view, now) = (self.view, self.now);
        let before = self.out.state.drain_candidate.take();
        if view.nodes.len() > 1 && self.out.state.no_drain_until.is_some_and(|until| !self.is_due(until)) {
            return;
        }
        if !self.out.steps.is_empty() {
            return;
        }
        self.out.state.no_drain_until = None;
        let is_usable = |node: &String| view.node(node).is_none_or(|node| !is_cordoned(node));
        if !self.out.scale_out.waiting.is_empty()
            || self.out.state.empty_since.keys().any(is_usable)
            || view.nodes.iter().any(|node| draining_since(node).is_some())
        {
            return;
        }
        let Some(node) = consolidation::candidate(view, now) else { return };
        let since = before.filter(|(other, _)| other == node).map_or(now, |(_, since)| since);
        self.out.state.drain_candidate = Some((node.to_owned(), since));
        if self.is_due(since + self.settings.hold) {
            self.out.steps.push(Step::Cordon(node.to_owned()));
            self.report(true, "Consolidating", format!("moving the Pods of node {node} to other nodes"));
        }
    }

    fn sync_pod_limits(&mut self) {
        let (view, limit) = (self.view, self.settings.pods_per_node.to_string());
        let nodes = view.active().filter_map(|machine| view.node(&machine.claim.node));
        let outdated = nodes.filter(|node| labels(&node.metadata).get(POD_LIMIT_LABEL) != Some(&limit));
        self.out.steps.extend(outdated.map(|node| Step::SetPodLimit(name(&node.metadata).to_owned())));
    }

    fn summarize(&mut self) {
        let mut blocked = std::mem::take(&mut self.out.scale_out.blocked);
        if let Some((pod, obstacle)) = blocked.first() {
            let message = format!("Pod {}/{} is pending: {obstacle}", namespace(&pod.metadata), name(&pod.metadata));
            self.report(matches!(obstacle, Obstacle::BackingOff(_)), obstacle.reason(), message);
        }
        blocked.retain(|(pod, _)| {
            let delay = if !has_scheduler(pod) {
                CUSTOM_SCHEDULER_WAIT_SECONDS
            } else if claims_of(pod).next().is_some() {
                CLAIM_WAIT_SECONDS
            } else {
                return true;
            };
            pod.metadata.creation_timestamp.as_ref().is_none_or(|created| self.is_due(created.0.as_second() + delay))
        });
        self.out.scale_out.blocked = blocked;
        let (reason, message) = match self.out.state.empty_since.len() {
            0 if self.view.nodes.is_empty() => ("Steady", "no Pod needs a node".to_owned()),
            0 => ("Steady", "no Pod needs another node".to_owned()),
            empty => ("Holding", format!("keeping {empty} empty node(s) for {} s", self.settings.hold)),
        };
        self.report(false, reason, message);
    }
}

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod world;
