//! Protects a service's data and requests while the write lease moves to a new process, the *candidate*.
//!
//! A deployment copies the data while the old process still serves, and completes that *snapshot* while no process holds
//! the lease. A durable *restore point* then names the deployment. It is cleared before the candidate can receive a
//! request, so while it exists, returning to the snapshot loses no client's write. If the deployment ends with its
//! restore point in place, the snapshot is restored before any process gets the lease.

use super::transaction::{abort_step, enforce_deadline, extend_deadline, truncate_message};
use super::view::{POLL_INTERVAL, View};
use super::{
    Condition, Effect, Failure, Incident, Observation, Observed, Phase, RolloutPolicy, Step, TargetState, Time,
    Transaction, Wait, WaitReason, WriteLease,
};
use idunn_runtime::{Digest, Name};
use std::time::Duration;

/// How long a deployment waits for the old process to finish slow requests, counted from the candidate's start.
const QUIET_TIMEOUT: Duration = Duration::from_secs(30);
const QUIET_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The observations that [`decide`] needs in addition to [`Observed`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Handover {
    /// The progress of the deployment's snapshot.
    pub snapshot: Snapshot,
    /// The deployment that the restore point names, if there is one.
    pub restore_point: Option<Name>,
    /// Whether the process in service has work in flight that a takeover would interrupt.
    pub is_busy: bool,
    /// Whether a deployment put the current release in service only recently.
    pub is_new_release: bool,
    /// Whether a candidate without a route is still in a step that does no work for clients. It must not get past that
    /// step until the restore point is cleared.
    pub is_preparing: bool,
    /// The candidates of a restart or a backup that try a change of the configuration. If one fails, the next attempt
    /// begins without a backoff.
    pub trying_changes: Vec<Digest>,
}

/// The observations of a host without snapshots.
pub(super) static NO_HANDOVER: Handover = Handover {
    snapshot: Snapshot::Done,
    restore_point: None,
    is_busy: false,
    is_new_release: false,
    is_preparing: false,
    trying_changes: Vec::new(),
};

/// The progress of a deployment's snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Snapshot {
    /// Copying has not begun.
    Pending,
    /// The data is being copied in the background.
    Copying,
    /// The data was copied, but may have changed since.
    Copied,
    /// The restore point is set, or the deployment takes no snapshot.
    #[default]
    Done,
    /// The deployment cannot continue without the snapshot, which failed for this reason.
    Failed(String),
}

/// An idempotent action on a target's snapshots. All but the first finish before the next decision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start copying the data in the background.
    CopyAhead,
    /// Complete the snapshot and set the restore point. No process can write meanwhile.
    Take,
    /// Clear the restore point, because the candidate is about to serve.
    ClearRestorePoint,
    /// If the restore point exists, return the data to its snapshot and then clear it. No process can write meanwhile.
    Restore,
}

/// The result of [`decide`].
#[derive(Clone, Debug, PartialEq)]
pub enum Decision {
    /// Perform a step of the deployment state machine.
    Step(Step),
    /// Perform an action on the snapshots.
    Act(Action),
}

/// Like [`next`](super::next), for a host that takes snapshots.
pub fn decide(state: &TargetState, observed: &Observed, handover: &Observation<Handover>, now: Time) -> Decision {
    let view = View { state, observed, handover: None, now };
    let view = View { handover: view.if_fresh(handover), ..view };
    next_action(&view).map_or_else(|| Decision::Step(super::next_step(&view)), Decision::Act)
}

/// Returns the next state after an [`Action`] has failed, or `None` if the state needs no change. No other step can
/// precede the action, so the state gets an incident, which closes when the deployment and its restore point are gone.
pub fn report_failure(state: &TargetState, handover: &Handover, now: Time) -> Option<TargetState> {
    let id = handover.restore_point.as_ref().or(state.deployment.as_ref().map(|tx| &tx.id))?;
    let condition = Condition::OperatorRequired(id.clone());
    if state.incidents.iter().any(|incident| incident.condition == condition) {
        return None;
    }
    let mut next = state.clone();
    next.incidents.push(Incident { condition, opened: now });
    next.revision += 1;
    Some(next)
}

fn next_action(view: &View<'_>) -> Option<Action> {
    let handover = view.handover?;
    let nothing_writes =
        view.if_fresh(&view.observed.lease) == Some(&WriteLease::Free) && view.has_stray_process() == Some(false);
    if needs_restore(view.state, handover) {
        return nothing_writes.then_some(Action::Restore);
    }
    let tx = view.state.deployment.as_ref()?;
    match (&handover.snapshot, tx.phase) {
        _ if handover.restore_point.is_some() && may_serve(tx, handover) => Some(Action::ClearRestorePoint),
        _ if !tx.is_reversible() => None,
        (Snapshot::Pending, Phase::Warming | Phase::Fencing) => Some(Action::CopyAhead),
        (Snapshot::Copied, Phase::Fencing) if nothing_writes => Some(Action::Take),
        _ => None,
    }
}

/// Returns whether the restore point belongs to a deployment that was aborted.
fn needs_restore(state: &TargetState, handover: &Handover) -> bool {
    let advancing = state.deployment.as_ref().filter(|tx| tx.phase.is_advancing()).map(|tx| &tx.id);
    handover.restore_point.as_ref().is_some_and(|id| Some(id) != advancing)
}

/// Returns whether the candidate can do work for clients in this phase. Without a route, it can do so as soon as
/// it has the lease and has finished preparing.
fn may_serve(tx: &Transaction, handover: &Handover) -> bool {
    let has_route = tx.release.is_some_and(|release| release.policy.has_route);
    tx.phase >= if has_route || handover.is_preparing { Phase::Routing } else { Phase::Leasing }
}

/// Returns whether the restore point names this transaction.
pub(super) fn has_restore_point(view: &View<'_>, tx: &Transaction) -> bool {
    view.handover.is_some_and(|handover| handover.restore_point.as_ref() == Some(&tx.id))
}

/// Returns whether aborting the transaction would undo all writes of its candidates, none of which has served.
pub(super) fn can_undo(view: &View<'_>, tx: &Transaction) -> bool {
    has_restore_point(view, tx) && view.handover.is_some_and(|handover| !may_serve(tx, handover))
}

/// Returns a wait if `effect` could let a process write or serve before the restore point is dealt with.
pub(super) fn blocks(view: &View<'_>, effect: &Effect) -> Option<Wait> {
    let reason = match (effect, view.handover) {
        (Effect::Grant(_) | Effect::Route(_), None) => WaitReason::Unknown("the restore point"),
        (Effect::Grant(_), Some(handover)) if needs_restore(view.state, handover) => WaitReason::ProcessStopping,
        _ => return None,
    };
    Some(Wait::new(POLL_INTERVAL, vec![reason]))
}

/// Waits until the data has been copied ahead or, in the `Fencing` phase, until the snapshot is complete.
pub(super) fn check_snapshot(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    if !tx.is_reversible() {
        return Ok(());
    }
    let wait = |activity: &str| Wait::on(WaitReason::Unproven(tx.kind, tx.phase, activity.to_owned()), POLL_INTERVAL);
    Err(match view.handover.map(|handover| &handover.snapshot) {
        Some(Snapshot::Done) => return Ok(()),
        Some(Snapshot::Copied) if tx.phase == Phase::Warming => return Ok(()),
        Some(Snapshot::Failed(reason)) => abort_step(view, tx, Failure::Rollback(truncate_message(reason))),
        // The time for the copy depends on the size of the data, so it does not count toward the deadline.
        Some(Snapshot::Copying) => extend_deadline(view, tx, wait("the state is being copied")),
        Some(Snapshot::Pending | Snapshot::Copied) => enforce_deadline(view, tx, wait("the state is in use"))?,
        None => enforce_deadline(view, tx, Wait::on(WaitReason::Unknown("the snapshot"), POLL_INTERVAL))?,
    })
}

/// Postpones the takeover for a limited time while the old process, which keeps serving, has slow work in flight.
pub(super) fn check_quiet(view: &View<'_>, tx: &Transaction, policy: RolloutPolicy) -> Result<(), Step> {
    let timeout = QUIET_TIMEOUT.min(policy.deadlines.warming / 2);
    if view.handover.is_some_and(|handover| handover.is_busy) && view.now.since(&tx.phase_started_at) < timeout {
        return Err(Wait::on(WaitReason::Draining, QUIET_POLL_INTERVAL));
    }
    Ok(())
}
