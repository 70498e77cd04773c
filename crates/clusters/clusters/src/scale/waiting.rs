//! Queries with which a caller of the legacy node autoscaler can explain why Pods are still pending.
//!
//! An `Observation` is the node autoscaler's snapshot of a cluster. It has one claim per requested machine, which is
//! `Coming` until its node has joined. `options.machine` is the total size of a new machine, and `options.node` is the
//! minimum that is allocatable on it.

use super::observation::{ClaimState, Observation, Pod};
use super::resources::Resources;
use super::{Action, Decision, Options};

/// The unbound Pods that the scheduler marked unschedulable. Omits finished, terminating, DaemonSet and static Pods.
pub fn unschedulable_pods(observation: &Observation) -> impl Iterator<Item = &Pod> {
    observation.pods.iter().filter(|pod| {
        pod.is_marked_unschedulable()
            && pod.node.is_none()
            && !pod.is_finished()
            && !pod.is_terminating()
            && !pod.is_daemon_or_static()
    })
}

/// The largest request that a node could satisfy. Until a node reports its allocatable resources, this is the machine
/// size.
pub fn max_allocatable(observation: &Observation, options: &Options) -> Resources {
    let allocatable = observation
        .nodes
        .iter()
        .map(|node| node.allocatable())
        .filter(|allocatable| *allocatable != Resources::default());
    allocatable
        .reduce(Resources::component_max)
        .map_or(options.machine, |allocatable| allocatable.component_max(options.node))
}

/// The number of joined machines, and the expected number once the decision takes effect.
pub fn machine_counts(observation: &Observation, decision: &Decision) -> (usize, usize) {
    let count = |state| observation.claims.iter().filter(|claim| claim.state == state).count();
    let requested = if let Action::Provision(requested) = decision.action { requested as usize } else { 0 };
    let joined = count(ClaimState::Joined);
    (joined, joined + count(ClaimState::Coming) + requested)
}
