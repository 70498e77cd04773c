//! The legacy node autoscaling algorithm, **kept only for compatibility** with existing users of this library.
//!
//! The server does not call [`decide`], so changing it has no effect on how clusters scale. The server's scaler is the
//! private `scaler` module, which simulates the scheduler. It shares only [`Options`], [`Claim`], [`ClaimState`],
//! [`Backoff`], [`earliest_expiry`] and [`check_teardown`] with this module.
//!
//! [`decide`] estimates the number of nodes from Pod counts and requests. It first checks whether there is any work, so
//! that a wrong estimate cannot prevent scaling to zero. It reads the node count from each observation; [`State`] holds
//! only idle timers and the backoff. Callers save the new state only after executing the decision.
//!
//! A *claim* is a request for one machine. It is `Coming` while the machine starts, and `Declined` if it could not be
//! started. The *hold time* is how long an idle node is kept. The *baseline* is the set of built-in workloads, which do
//! not justify a node by themselves.

mod accessors;
mod backoff;
mod baseline;
mod demand;
mod deprecated;
mod expiry;
mod loads;
mod observation;
mod resources;
mod unschedulable;
mod waiting;

#[cfg(test)]
mod properties;
#[cfg(test)]
mod tests;

pub use backoff::Backoff;
pub use baseline::Baseline;
#[allow(deprecated)]
pub use deprecated::{gate, growth, most, roll_up, waiting};
pub use expiry::{check_teardown, earliest_expiry};
pub use loads::{Load, load};
pub use observation::{Claim, ClaimState, Node, Observation, Pod, Workload, WorkloadKey, WorkloadKind};
pub use resources::Resources;
pub use waiting::{machine_counts, max_allocatable, unschedulable_pods};

use std::collections::BTreeMap;

/// Scaling settings.
#[derive(Clone, Debug, PartialEq)]
pub struct Options {
    /// Maximum number of nodes, at least 1.
    pub max_nodes: u32,
    /// Target number of Pods per node.
    pub pods_per_node: u32,
    /// Seconds that a cluster or a node must be idle before it is released.
    pub hold: i64,
    /// Seconds that a node may be not Ready before its machine is released.
    pub loss_grace: i64,
    /// Backoff after the first decline, in seconds. It doubles with each further decline.
    pub backoff_base: i64,
    /// Maximum backoff, in seconds.
    pub backoff_cap: i64,
    /// A lower bound on the allocatable resources of a node.
    pub node: Resources,
    /// The total resources of a node's machine.
    pub machine: Resources,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            max_nodes: 10,
            pods_per_node: 8,
            hold: 120,
            loss_grace: 60,
            backoff_base: 15,
            backoff_cap: 300,
            node: Resources { cpu_milli: 1000, memory: 448 << 20 },
            machine: Resources { cpu_milli: 1000, memory: 512 << 20 },
        }
    }
}

/// State that carries over between decisions. Empty for an idle cluster.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct State {
    /// When the cluster became idle.
    pub idle_since: Option<i64>,
    /// When each node became idle, ignoring baseline Pods.
    pub node_idle_since: BTreeMap<String, i64>,
    /// The backoff after declined claims.
    pub backoff: Option<Backoff>,
}

/// The action that the caller should execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Do nothing.
    Nothing,
    /// Delete these claims and their Nodes. They were declined, failed or lost their node.
    GiveUp(Vec<String>),
    /// Claim this many machines.
    Provision(u32),
    /// Cordon a node and, if it is still empty, release its claim.
    Release {
        /// The claim.
        claim: String,
        /// Its node.
        node: String,
    },
    /// Release every claim.
    Teardown,
}

/// The result of [`decide`].
#[derive(Clone, Debug, PartialEq)]
pub struct Decision {
    /// The action to execute.
    pub action: Action,
    /// The state to save after executing the action.
    pub state: State,
    /// The desired number of nodes.
    pub target: u32,
    /// Decide again at this time even if nothing changes, seconds since the epoch.
    pub wake_at: Option<i64>,
    /// A human-readable explanation.
    pub reason: String,
}

/// Computes the next scaling action. `now` is a Unix time in seconds. Kept only for compatibility.
pub fn decide(observation: &Observation, state: &State, baseline: &Baseline, now: i64, options: &Options) -> Decision {
    let demand = baseline::compute_demand(observation, baseline).retain_satisfiable(observation, options);
    let target = demand::target(&demand, options);
    let mut next_state = state.clone();
    next_state.node_idle_since.retain(|name, _| observation.nodes.iter().any(|node| node.name == *name));
    if target == 0 || observation.claims.iter().any(|claim| claim.state == ClaimState::Joined) {
        next_state.backoff = None;
    }

    let failed = failed_claims(observation, now, options);
    if !failed.is_empty() {
        let declined = observation.claims.iter().find(|claim| claim.state == ClaimState::Declined);
        if let Some(claim) = declined.filter(|_| target > 0) {
            let previous_backoff = state.backoff;
            next_state.backoff =
                Some(Backoff::after_decline(previous_backoff, now, options.backoff_base, options.backoff_cap));
            let reason = format!("provisioning failed: {}", claim.message);
            return decision(Action::GiveUp(failed), next_state, target, None, reason);
        }
        let deleted = observation.claims.iter().find(|claim| is_node_deleted(observation, claim));
        let reason = match deleted {
            Some(claim) => format!("node {} was deleted; releasing its machine", claim.node),
            None => "a machine was lost".to_owned(),
        };
        return decision(Action::GiveUp(failed), next_state, target, None, reason);
    }
    // A claim counts only until its Node appears, so that no machine is counted twice.
    let starting = observation.claims.iter().filter(|claim| {
        claim.state == ClaimState::Coming && !observation.nodes.iter().any(|node| node.name == claim.node)
    });
    let not_releasing = |node: &&Node| {
        !observation.claims.iter().any(|claim| claim.node == node.name && claim.state == ClaimState::Releasing)
    };
    let to_u32 = |node_count: usize| u32::try_from(node_count).unwrap_or(u32::MAX);
    let (unschedulable, schedulable): (Vec<_>, Vec<_>) =
        observation.nodes.iter().filter(not_releasing).partition(|node| node.is_unschedulable());
    let (unschedulable, node_count) = (to_u32(unschedulable.len()), to_u32(schedulable.len() + starting.count()));

    if target == 0 {
        return scale_to_zero(observation, next_state, now, node_count.saturating_add(unschedulable), options);
    }
    next_state.idle_since = None;
    update_idle_timers(observation, baseline, &mut next_state, now);
    let desired = demand::useful_nodes(&unschedulable::exclude(observation, &demand), options).min(target);
    if node_count <= desired {
        // There is no surplus, so only unschedulable nodes may be released.
        next_state
            .node_idle_since
            .retain(|name, _| observation.nodes.iter().any(|node| node.is_unschedulable() && node.name == *name));
    }
    // Unschedulable nodes count toward the maximum until they have been empty for the hold time. This gives an operator
    // who drained a node time to uncordon it.
    let headroom = options.max_nodes.max(1).saturating_sub(node_count.saturating_add(unschedulable));
    let missing = desired.saturating_sub(node_count);
    if missing.min(headroom) > 0 {
        if let Some(backoff) = next_state.backoff.filter(|backoff| now < backoff.until) {
            let reason = format!("provisioning failed {} times in a row; backing off", backoff.declines);
            return decision(Action::Nothing, next_state, target, Some(backoff.until), reason);
        }
        let reason = format!("{desired} nodes are needed; {node_count} are running or starting");
        return decision(Action::Provision(missing.min(headroom)), next_state, target, None, reason);
    }
    let reason = if missing > 0 {
        format!("{missing} more nodes are needed, but {unschedulable} are unschedulable and no more are allowed")
    } else if node_count > desired {
        "more nodes than needed; holding before release".to_owned()
    } else {
        "the node count matches the demand".to_owned()
    };
    scale_in(observation, baseline, decision(Action::Nothing, next_state, target, None, reason), now, options)
}

fn decision(action: Action, state: State, target: u32, wake_at: Option<i64>, reason: String) -> Decision {
    Decision { action, state, target, wake_at, reason }
}

/// Whether the claim's Node was deleted. The claim records that it joined, so a booting machine is never mistaken for a
/// deleted one, even after a restart.
fn is_node_deleted(observation: &Observation, claim: &Claim) -> bool {
    claim.state == ClaimState::Joined && !observation.nodes.iter().any(|node| node.name == claim.node)
}

/// The claims that failed, or whose node was deleted or has been not Ready for too long.
fn failed_claims(observation: &Observation, now: i64, options: &Options) -> Vec<String> {
    let is_lost = |claim: &Claim| {
        let node = observation.nodes.iter().find(|node| node.name == claim.node);
        node.and_then(|node| node.not_ready_since).is_some_and(|since| now - since >= options.loss_grace)
    };
    observation
        .claims
        .iter()
        .filter(|claim| match claim.state {
            ClaimState::Declined | ClaimState::Failed => true,
            ClaimState::Joined => is_lost(claim) || is_node_deleted(observation, claim),
            ClaimState::Coming | ClaimState::Releasing => false,
        })
        .map(|claim| claim.name.clone())
        .collect()
}

/// The earliest time at which a node that is not Ready exceeds `loss_grace`.
fn next_loss_deadline(observation: &Observation, options: &Options) -> Option<i64> {
    let has_claim = |node: &&Node| {
        observation.claims.iter().any(|claim| claim.node == node.name && claim.state == ClaimState::Joined)
    };
    let since = observation.nodes.iter().filter(has_claim).filter_map(|node| node.not_ready_since).min()?;
    Some(since + options.loss_grace)
}

/// Decides for a cluster that has no work: starts its idle timer, and releases all machines after the hold time.
fn scale_to_zero(
    observation: &Observation,
    mut next_state: State,
    now: i64,
    node_count: u32,
    options: &Options,
) -> Decision {
    next_state.node_idle_since.clear();
    let has_claim = observation.claims.iter().any(|claim| claim.state != ClaimState::Releasing);
    if node_count == 0 && !has_claim {
        return decision(Action::Nothing, State::default(), 0, None, "the cluster is idle".to_owned());
    }
    if !has_claim {
        // Nodes without a claim are not managed by the scaler.
        next_state.idle_since = None;
        return decision(Action::Nothing, next_state, 0, None, "the cluster is idle; no claim is held".to_owned());
    }
    let since = *next_state.idle_since.get_or_insert(now);
    if now - since >= options.hold {
        return decision(
            Action::Teardown,
            next_state,
            0,
            None,
            format!("the cluster has been idle for {} s", now - since),
        );
    }
    let reason = "the cluster is idle; holding before zero".to_owned();
    decision(Action::Nothing, next_state, 0, Some(since + options.hold), reason)
}

/// Starts the timers of idle nodes and clears those of busy nodes.
fn update_idle_timers(observation: &Observation, baseline: &Baseline, next_state: &mut State, now: i64) {
    for node in &observation.nodes {
        let load = load(observation, baseline, &node.name);
        if load.busy == 0 && !load.incoming {
            next_state.node_idle_since.entry(node.name.clone()).or_insert(now);
        } else {
            next_state.node_idle_since.remove(&node.name);
        }
    }
}

/// Releases at most one node that has been idle for the hold time (the emptiest, then the newest), and restarts the
/// other timers. Returns `no_op` if there is no such node.
fn scale_in(
    observation: &Observation,
    baseline: &Baseline,
    mut no_op: Decision,
    now: i64,
    options: &Options,
) -> Decision {
    let idle_since = &mut no_op.state.node_idle_since;
    // A recently created Pod may be about to be bound to any schedulable node.
    let binding_expected_until = loads::binding_expected_until(observation, now, options.hold);
    let candidate = observation
        .nodes
        .iter()
        .filter(|node| node.is_unschedulable() || binding_expected_until.is_none())
        .filter_map(|node| {
            let claim =
                observation.claims.iter().find(|claim| claim.node == node.name && claim.state == ClaimState::Joined)?;
            let since = *idle_since.get(&node.name)?;
            (now - since >= options.hold).then(|| (load(observation, baseline, &node.name).evictable, node, claim))
        })
        .min_by_key(|(evictable, node, _)| (*evictable, std::cmp::Reverse(node.created), node.name.clone()));
    if let Some((_, node, claim)) = candidate {
        idle_since.retain(|name, _| *name != node.name);
        idle_since.values_mut().for_each(|since| *since = now);
        let action = Action::Release { claim: claim.name.clone(), node: node.name.clone() };
        let reason = format!("node {} is idle", node.name);
        return decision(action, no_op.state, no_op.target, Some(now + options.hold), reason);
    }
    let hold_deadlines = idle_since.values().map(|since| since + options.hold).filter(|at| *at > now);
    let binding_deadline = binding_expected_until.filter(|_| !idle_since.is_empty());
    no_op.wake_at = hold_deadlines.chain(binding_deadline).chain(next_loss_deadline(observation, options)).min();
    no_op
}
