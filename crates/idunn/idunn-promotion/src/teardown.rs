//! How a target ends: its service is taken down and stays so, and what is left is removed when that is asked for.

use super::standing::has_lease;
use super::transaction::{enter, is_late, take_target};
use super::view::{LOOK_AGAIN, Status, View};
use super::{Failure, Note, Outcome, Phase, Restarts, State, Step, Transaction, Wait, WriteLease};
use idunn_runtime::Digest;

/// Begins to take a service down. From now on nobody starts it, and its endpoint leads nowhere.
pub(super) fn take_down(view: &View<'_>, state: &mut State, tx: &mut Transaction) {
    // What was asked for before this may have changed what there is to take down.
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

/// Clients come no more. Those that are there are served for as long as after a deployment.
pub(super) fn draining(view: &View<'_>, tx: &Transaction) -> Step {
    let serves = |instance: &Digest| !matches!(view.status(*instance), Some(Status::Absent | Status::Ended));
    let routed = view.fresh(&view.observed.route) != Some(&None) && !is_late(view, tx);
    if let Some(instance) = view.state.admitted.map(|admitted| admitted.member.instance).filter(serves) {
        let rest = view.drain(tx, instance);
        if rest.is_some() || routed {
            return Wait::on(Note::Phase(tx.kind, tx.phase), rest.unwrap_or(LOOK_AGAIN));
        }
    }
    view.change(tx, |state, tx| {
        enter(view, tx, Phase::Ending);
        take_target(view, state, tx);
    })
}

/// Nothing may run any more, so whatever does is stopped. What cannot be seen may still run.
pub(super) fn ending(view: &View<'_>, tx: &Transaction) -> Step {
    let writable = || has_lease(view.state) && view.fresh(&view.observed.lease) != Some(&WriteLease::Free);
    match view.intruder() {
        None => Wait::on(Note::Unknown("processes"), LOOK_AGAIN),
        Some(None) if !writable() => over(view, tx),
        Some(_) => Wait::on(Note::Phase(tx.kind, tx.phase), LOOK_AGAIN),
    }
}

/// Begins to remove a target: it is nobody's any more.
pub(super) fn remove(view: &View<'_>, state: &mut State, tx: &mut Transaction) {
    if state.admitted.is_some() && state.down.is_none() {
        // It was brought up again since this was asked for.
        tx.phase = Phase::Complete;
        tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::Up));
        return;
    }
    // Where its processes, its lease and its route are is known as long as this is.
    tx.sealed = state.admitted.map(|admitted| admitted.sealed).or(state.site.map(|site| site.shown));
    tx.phase = Phase::Removing;
    take_target(view, state, tx);
    (state.admitted, state.site, state.down) = (None, None, Some(view.now));
    state.restarts = Restarts { streak: 0, charged: Vec::new() };
}

/// All that belongs to nobody is removed by itself.
pub(super) fn removing(view: &View<'_>, tx: &Transaction) -> Step {
    let observed = view.observed;
    let gone = view.fresh(&observed.processes).is_some_and(Vec::is_empty)
        && view.fresh(&observed.lease) == Some(&WriteLease::Free)
        && view.fresh(&observed.route) == Some(&None)
        && view.fresh(&observed.workspaces).is_some_and(Vec::is_empty)
        && view.fresh(&observed.projection).is_some_and(Vec::is_empty);
    if gone { over(view, tx) } else { Wait::on(Note::Phase(tx.kind, tx.phase), LOOK_AGAIN) }
}

fn over(view: &View<'_>, tx: &Transaction) -> Step {
    view.change(tx, |_, tx| {
        enter(view, tx, Phase::Complete);
        tx.outcome = Some(Outcome::Admitted);
    })
}
