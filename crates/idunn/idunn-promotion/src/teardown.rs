//! The `Down` and `Remove` transactions, which stop a service and delete a target's remaining resources.
//!
//! `Down` goes through the phases `Draining` and `Ending`, and `Remove` has the single phase `Removing`. These
//! functions only update the stored state and wait; other reconcilers stop the processes and remove the proxy route.
//! `state.admitted` is the process in service and `sealed` is its release. Taking over the target revokes that
//! process's write lease, its right to write data.

use super::reconcile::has_lease;
use super::transaction::{enter_phase, is_overdue, take_over_target};
use super::view::{POLL_INTERVAL, Status, View};
use super::{Failure, Outcome, Phase, Restarts, State, Step, Transaction, Wait, WaitReason, WriteLease};
use idunn_runtime::Digest;

/// Begins taking a service down. It is no longer restarted, and its route is withdrawn.
pub(super) fn begin_down(view: &View<'_>, state: &mut State, tx: &mut Transaction) {
    // Earlier commands in the queue may have changed the state since this one was submitted.
    if state.serving().is_none() {
        tx.phase = Phase::Complete;
        tx.outcome = Some(match state.admitted {
            Some(_) => Outcome::Unchanged,
            None => Outcome::FailedBeforeFencing(Failure::NothingRuns),
        });
        return;
    }
    state.down = Some(view.now);
    tx.sealed = state.admitted.map(|admitted| admitted.sealed);
    tx.phase = Phase::Draining;
}

/// Waits for the route to be withdrawn and for existing connections to drain, with a deployment's drain timeout.
pub(super) fn advance_draining(view: &View<'_>, tx: &Transaction) -> Step {
    let may_be_running = |instance: &Digest| !matches!(view.status(*instance), Some(Status::Absent | Status::Exited));
    let awaits_route_withdrawal = view.fresh(&view.observed.route) != Some(&None) && !is_overdue(view, tx);
    if let Some(instance) = view.state.admitted.map(|admitted| admitted.member.instance).filter(may_be_running) {
        let poll_delay = view.drain_poll_delay(tx, instance);
        if poll_delay.is_some() || awaits_route_withdrawal {
            return Wait::on(WaitReason::Phase(tx.kind, tx.phase), poll_delay.unwrap_or(POLL_INTERVAL));
        }
    }
    view.write_transaction(tx, |state, tx| {
        enter_phase(view, tx, Phase::Ending);
        take_over_target(view, state, tx);
    })
}

/// Waits until all processes are observed to have stopped and the write lease is free.
pub(super) fn advance_stopping(view: &View<'_>, tx: &Transaction) -> Step {
    let lease_may_be_held = || has_lease(view.state) && view.fresh(&view.observed.lease) != Some(&WriteLease::Free);
    match view.stray_process() {
        None => Wait::on(WaitReason::Unknown("processes"), POLL_INTERVAL),
        Some(None) if !lease_may_be_held() => finish(view, tx),
        Some(_) => Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL),
    }
}

/// Begins removing a target by clearing its admitted release.
pub(super) fn begin_removal(view: &View<'_>, state: &mut State, tx: &mut Transaction) {
    if state.admitted.is_some() && state.down.is_none() {
        // The service was deployed again after the removal was requested.
        tx.phase = Phase::Complete;
        tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::Up));
        return;
    }
    // Keep the release's description in the transaction: the daemon needs it to find the processes, lease and route.
    tx.sealed = state.admitted.map(|admitted| admitted.sealed).or(state.site.map(|site| site.shown));
    tx.phase = Phase::Removing;
    take_over_target(view, state, tx);
    (state.admitted, state.site, state.down) = (None, None, Some(view.now));
    state.restarts = Restarts { streak: 0, charged: Vec::new() };
}

/// Waits until the other reconcilers have removed all of the target's resources.
pub(super) fn advance_removing(view: &View<'_>, tx: &Transaction) -> Step {
    let observed = view.observed;
    let all_removed = view.fresh(&observed.processes).is_some_and(Vec::is_empty)
        && view.fresh(&observed.lease) == Some(&WriteLease::Free)
        && view.fresh(&observed.route) == Some(&None)
        && view.fresh(&observed.workspaces).is_some_and(Vec::is_empty)
        && view.fresh(&observed.projection).is_some_and(Vec::is_empty);
    if all_removed { finish(view, tx) } else { Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL) }
}

/// Completes the transaction. `Outcome::Admitted` means success for every kind of transaction.
fn finish(view: &View<'_>, tx: &Transaction) -> Step {
    view.write_transaction(tx, |_, tx| {
        enter_phase(view, tx, Phase::Complete);
        tx.outcome = Some(Outcome::Admitted);
    })
}
