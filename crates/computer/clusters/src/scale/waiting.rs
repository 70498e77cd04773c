//! Helpers for reporting on unschedulable Pods. Part of the legacy algorithm.

use super::observation::{ClaimState, Observation, Pod};
use super::resources::Resources;
use super::{Action, Decision, Options};

/// The Pods that the scheduler marked unschedulable.
pub fn waiting(observation: &Observation) -> impl Iterator<Item = &Pod> {
    observation
        .pods
        .iter()
        .filter(|pod| pod.refused && pod.node.is_none() && !pod.terminal && !pod.going && !pod.follows_node)
}

/// The largest request that a node could satisfy. Until a node reports its allocatable resources, this is the machine
/// size.
#[must_use]
pub fn most(observation: &Observation, options: &Options) -> Resources {
    let offers = observation.nodes.iter().map(|node| node.offers).filter(|offers| *offers != Resources::default());
    offers.reduce(Resources::larger).map_or(options.machine, |offers| offers.larger(options.node))
}

/// The number of joined machines, and the expected number once the decision takes effect.
#[must_use]
pub fn growth(observation: &Observation, decision: &Decision) -> (usize, usize) {
    let count = |state| observation.claims.iter().filter(|claim| claim.state == state).count();
    let requested = if let Action::Provision(requested) = decision.action { requested as usize } else { 0 };
    let joined = count(ClaimState::Joined);
    (joined, joined + count(ClaimState::Coming) + requested)
}
