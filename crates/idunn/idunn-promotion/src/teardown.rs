//! The operator commands `Down`, which stops a service, and `Remove`, which deletes the remaining resources of a
//! *target* (a service or static site). A `Transaction` is such a command in progress. Its outcome is
//! `FailedBeforeFencing` if it fails before it affects the running process.
//!
//! `Down` goes through the phases `Draining` and `Stopping`, and `Remove` has the single phase `Removing`. These
//! functions only update the stored state and wait; other reconcilers stop the processes and remove the proxy route.
//! `take_over_target` revokes the current process's write lease, its right to write data.

use super::reconcile::has_lease;
use super::transaction::{is_overdue, take_over_target};
use super::view::{POLL_INTERVAL, Status, View};
use super::{Failure, Outcome, Phase, Restarts, Step, TargetState, Transaction, Wait, WaitReason, WriteLease};
use idunn_runtime::Digest;

/// Begins taking a service down. It is no longer restarted, and its route is withdrawn.
pub(super) fn begin_down(view: &View<'_>, state: &mut TargetState, tx: &mut Transaction) {
    // Earlier commands in the queue may have changed the state since this one was submitted.
    if state.serving().is_none() {
        tx.phase = Phase::Complete;
        tx.outcome = Some(match state.current {
            Some(_) => Outcome::Unchanged,
            None => Outcome::FailedBeforeFencing(Failure::NotDeployed),
        });
        return;
    }
    state.down_since = Some(view.now);
    tx.release = state.current.map(|current| current.release);
    tx.phase = Phase::Draining;
}

/// Waits for the route to be withdrawn and for existing connections to drain, with a deployment's drain timeout.
pub(super) fn advance_draining(view: &View<'_>, tx: &Transaction) -> Step {
    let may_be_running = |instance: &Digest| !matches!(view.status(*instance), Some(Status::Absent | Status::Exited));
    let is_route_removed = view.if_fresh(&view.observed.route).is_some_and(Option::is_none);
    let awaits_route_withdrawal = !is_route_removed && !is_overdue(view, tx);
    if let Some(instance) = view.state.current.map(|current| current.backend.instance).filter(may_be_running) {
        let poll_delay = view.drain_poll_delay(tx, instance);
        if poll_delay.is_some() || awaits_route_withdrawal {
            return Wait::on(WaitReason::Phase(tx.kind, tx.phase), poll_delay.unwrap_or(POLL_INTERVAL));
        }
    }
    view.write_transaction(tx, |state, tx| {
        tx.enter_phase(Phase::Stopping, view.now);
        take_over_target(view, state, tx);
    })
}

/// Waits until all processes are observed to have stopped and the write lease is free.
pub(super) fn advance_stopping(view: &View<'_>, tx: &Transaction) -> Step {
    let lease_may_be_held = || has_lease(view.state) && view.if_fresh(&view.observed.lease) != Some(&WriteLease::Free);
    match view.has_stray_process() {
        None => Wait::on(WaitReason::Unknown("processes"), POLL_INTERVAL),
        Some(false) if !lease_may_be_held() => finish(view, tx),
        Some(_) => Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL),
    }
}

/// Begins removing a target by clearing its deployed release.
pub(super) fn begin_removal(view: &View<'_>, state: &mut TargetState, tx: &mut Transaction) {
    if state.current.is_some() && !state.is_down() {
        // The service was deployed again after the removal was requested.
        tx.phase = Phase::Complete;
        tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::StillRunning));
        return;
    }
    // Keep the release's description in the transaction: the daemon needs it to find the processes, lease and route.
    tx.release = state.current_release();
    tx.phase = Phase::Removing;
    take_over_target(view, state, tx);
    state.current = None;
    state.site = None;
    state.down_since = Some(view.now);
    state.restarts = Restarts::default();
}

/// Waits until the other reconcilers have removed all of the target's resources.
pub(super) fn advance_removing(view: &View<'_>, tx: &Transaction) -> Step {
    let observed = view.observed;
    let all_removed = view.if_fresh(&observed.processes).is_some_and(Vec::is_empty)
        && view.if_fresh(&observed.lease) == Some(&WriteLease::Free)
        && view.if_fresh(&observed.route) == Some(&None)
        && view.if_fresh(&observed.workspaces).is_some_and(Vec::is_empty)
        && view.if_fresh(&observed.registry).is_some_and(Vec::is_empty);
    if all_removed { finish(view, tx) } else { Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL) }
}

fn finish(view: &View<'_>, tx: &Transaction) -> Step {
    view.write_transaction(tx, |_, tx| {
        tx.enter_phase(Phase::Complete, view.now);
        tx.outcome = Some(Outcome::Succeeded);
    })
}
