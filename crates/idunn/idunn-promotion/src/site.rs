//! Deployment and rollback of static targets, by switching a symlink between releases.

use super::transaction::{abort_step, enforce_deadline, enter, take_target};
use super::view::{POLL_INTERVAL, View};
use super::{Effect, Failure, Note, Outcome, Phase, Sealed, Site, State, Step, Transaction, Wait};
use idunn_runtime::Digest;

/// Begins a rollback to the previous release.
pub(super) fn begin_rollback(state: &State, tx: &mut Transaction) {
    tx.sealed = state.site.and_then(|site| site.before);
    if tx.sealed.is_none() {
        let why = "no earlier release of a static target is known".to_owned();
        tx.phase = Phase::Complete;
        tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::Rollback(why)));
    }
}

/// Aborts a rollback if the previous release is missing or the symlink was changed externally.
pub(super) fn check_rollback(
    view: &View<'_>,
    tx: &Transaction,
    sealed: Sealed,
    releases: &[Digest],
) -> Result<(), Step> {
    let reject = |why: &str| Err(abort_step(view, tx, Failure::Rollback(why.to_owned())));
    if !releases.contains(&sealed.release) {
        return reject("the earlier release is missing or has been modified");
    }
    let Some(link) = view.fresh(&view.observed.link) else {
        return Err(enforce_deadline(view, tx, Wait::on(Note::Unknown("the link"), POLL_INTERVAL))?);
    };
    if *link != view.state.site.map(|site| site.shown.release) {
        return reject("the symlink does not point to the last deployed release");
    }
    Ok(())
}

/// Switches the symlink, retrying until it is observed to point to the release.
pub(super) fn flip(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Result<Step, Step> {
    match view.fresh(&view.observed.link) {
        None => enforce_deadline(view, tx, Wait::on(Note::Unknown("the link"), POLL_INTERVAL)),
        Some(link) if *link == Some(sealed.release) => Ok(commit(view, tx, sealed)),
        Some(_) => enforce_deadline(view, tx, Step::Do(Effect::Flip(sealed.release))),
    }
}

/// Resolves a switch that timed out. Only a new observation shows whether it took effect anyway.
pub(super) fn aborting(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Result<Step, Step> {
    match view.fresh(&view.observed.link) {
        None => Ok(Wait::on(Note::Unknown("the link"), POLL_INTERVAL)),
        Some(link) if *link == Some(sealed.release) => Ok(commit(view, tx, sealed)),
        Some(_) => Ok(view.change(tx, |_, tx| enter(view, tx, Phase::Complete))),
    }
}

fn commit(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Step {
    view.change(tx, |state, tx| {
        enter(view, tx, Phase::Complete);
        tx.outcome = Some(Outcome::Admitted);
        let old = state.site.filter(|site| site.shown.release != sealed.release);
        let before = old.map(|old| old.shown).or(state.site.and_then(|site| site.before));
        state.site = Some(Site { shown: sealed, before, since: view.now });
        // If the target used to be a service, retire that service.
        (state.admitted, state.down) = (None, None);
        take_target(view, state, tx);
    })
}
