//! Pods that the scheduler finds no place for: machines are coming, or no node can ever hold them.

use super::observation::{ClaimState, Observation, Pod};
use super::resources::Resources;
use super::{Action, Decision, Options};

/// Pods that wait for a node.
pub fn waiting(seen: &Observation) -> impl Iterator<Item = &Pod> {
    seen.pods.iter().filter(|pod| pod.refused && pod.node.is_none() && !pod.terminal && !pod.going && !pod.follows_node)
}

/// The most that one Pod can have. What a node offers is certain once there is one; before, only that
/// it is not more than its machine has.
#[must_use]
pub fn most(seen: &Observation, options: &Options) -> Resources {
    let offers = seen.nodes.iter().map(|node| node.offers).filter(|offers| *offers != Resources::default());
    offers.reduce(Resources::larger).map_or(options.machine, |offers| offers.larger(options.node))
}

/// The number of machines that have joined, and of those there will be.
#[must_use]
pub fn growth(seen: &Observation, decision: &Decision) -> (usize, usize) {
    let count = |state| seen.claims.iter().filter(|claim| claim.state == state).count();
    let asked = if let Action::Provision(asked) = decision.action { asked as usize } else { 0 };
    let joined = count(ClaimState::Joined);
    (joined, joined + count(ClaimState::Coming) + asked)
}
