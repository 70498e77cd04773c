//! Idunn's deployment state machine: a pure function from a target's durable state, observations and the time to the
//! next step.
//!
//! Idunn is a daemon that deploys services on one host. It calls [`next`], executes the step, observes the host again
//! and repeats. The same loop resumes after a crash, because:
//! - The durable state alone determines which process may run, write and receive traffic. Effects only reconcile the
//!   host with it.
//! - Within one state revision, effects are idempotent and never undo each other, and observations from earlier
//!   revisions are ignored. Late, duplicate and lost observations are therefore harmless.
//!
//! Only the holder of the *write lease* may write a service's data, so there is never more than one writer. The holder
//! is removed from the state before its lease is revoked, and the next holder is recorded only after the lease file is
//! observed to be absent and its lock free.
//!
//! # Terms
//!
//! - A *target* is a service or static site that Idunn manages.
//! - A *transaction* is a deployment, restart or other command in progress. Its *candidate* is the new process.
//! - A *brake* is a switch with which a person pauses deployments or restarts.
//! - The *registry* is the list of processes that Idunn publishes for Odin, the discovery service.

mod brakes;
mod commands;
pub mod handover;
mod incidents;
mod observed;
mod odin;
mod reconcile;
pub mod recovery;
pub mod restore;
mod retention;
mod site;
mod state;
mod step;
mod teardown;
mod time;
mod transaction;
mod view;

#[cfg(test)]
mod tests;

pub use brakes::{Brake, BrakeOwner, BrakeState};
pub use commands::{CommandRejected, Writes};
pub use observed::{
    Attempts, Build, BuildProgress, Health, Migration, Observation, Observed, Preflight, ProbeResult, Process,
    ReportedStatus, UnmetDependency, Verdict, Versioned, Via, WriteLease,
};
pub use reconcile::registry_entries;
pub use state::{
    Backend, Condition, Deadlines, DeployedInstance, Failure, Grant, Incident, Lease, Operation, Outcome, Phase,
    ReleaseSpec, Request, Restarts, Rollout, RolloutPolicy, Site, TargetState, TargetType, Transaction,
};
pub use step::{Effect, RegistryEntry, Step, Wait, WaitReason};
pub use time::Time;

use view::View;

/// One part of the decision. Reconcilers run in priority order: the live service, then deployments, then cleanup.
type Reconciler = fn(&View<'_>) -> Option<Step>;

const RECONCILERS: [Reconciler; 11] = [
    reconcile::sync_lease,
    reconcile::sync_route,
    reconcile::return_lease_to_current_process,
    recovery::begin_restart,
    |view| view.state.restart.as_ref().map(|tx| transaction::advance(view, tx)),
    reconcile::clean_up_processes,
    |view| view.state.deployment.as_ref().map(|tx| transaction::advance(view, tx)),
    transaction::begin,
    reconcile::publish_registry,
    incidents::reconcile,
    retention::prune,
];

/// Decides the next step for a target. A host that takes snapshots calls [`handover::decide`] instead.
///
/// A reconciler that is waiting, or whose effect is in backoff, does not block the later ones.
pub fn next(state: &TargetState, observed: &Observed, now: Time) -> Step {
    next_step(&View { state, observed, handover: Some(&handover::NO_HANDOVER), now })
}

fn next_step(view: &View<'_>) -> Step {
    let mut waits = Wait::default();
    for reconciler in RECONCILERS {
        match reconciler(view) {
            None => {}
            Some(Step::Wait(wait)) => waits.add(wait),
            Some(Step::Do(effect)) => match handover::blocks(view, &effect).or_else(|| view.backoff(&effect)) {
                Some(backoff) => waits.add(backoff),
                None => return Step::Do(effect),
            },
            Some(write) => return write,
        }
    }
    Step::Wait(waits)
}
