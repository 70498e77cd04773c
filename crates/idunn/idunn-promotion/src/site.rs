//! Deployment and rollback of static targets, by switching a symlink between releases.
//!
//! [`Site::shown`] is the current release, and [`Site::before`] is the one that a rollback returns to.
//!
//! `Sealed` is the built release to switch to. The functions perform no I/O: they read the stored state and the
//! observed symlink from a `View` and return the daemon's next `Step`. An `Err` also carries a step, so that `?` can
//! return it early.

use super::transaction::{abort_step, enforce_deadline, enter_phase, take_over_target};
use super::view::{POLL_INTERVAL, View};
use super::{Effect, Failure, Outcome, Phase, Sealed, Site, State, Step, Transaction, Wait, WaitReason};
use idunn_runtime::Digest;

/// Begins a rollback to the previous release.
pub(super) fn begin_rollback(state: &State, tx: &mut Transaction) {
    tx.sealed = state.site.and_then(|site| site.before);
    if tx.sealed.is_none() {
        let reason = "no earlier release of a static target is known".to_owned();
        tx.phase = Phase::Complete;
        tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::Rollback(reason)));
    }
}

/// Aborts a rollback if the previous release is missing or the symlink was changed externally.
pub(super) fn check_rollback(
    view: &View<'_>,
    tx: &Transaction,
    sealed: Sealed,
    releases: &[Digest],
) -> Result<(), Step> {
    let reject = |reason: &str| Err(abort_step(view, tx, Failure::Rollback(reason.to_owned())));
    if !releases.contains(&sealed.release) {
        return reject("the earlier release is missing or has been modified");
    }
    let Some(linked_release) = view.fresh(&view.observed.link) else {
        return Err(enforce_deadline(view, tx, Wait::on(WaitReason::Unknown("the link"), POLL_INTERVAL))?);
    };
    if *linked_release != view.state.site.map(|site| site.shown.release) {
        return reject("the symlink does not point to the last deployed release");
    }
    Ok(())
}

/// Switches the symlink, retrying until it is observed to point to the release.
pub(super) fn switch_symlink(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Result<Step, Step> {
    match view.fresh(&view.observed.link) {
        None => enforce_deadline(view, tx, Wait::on(WaitReason::Unknown("the link"), POLL_INTERVAL)),
        Some(linked_release) if *linked_release == Some(sealed.release) => Ok(commit(view, tx, sealed)),
        Some(_) => enforce_deadline(view, tx, Step::Do(Effect::Flip(sealed.release))),
    }
}

/// Resolves a switch that timed out. Only a new observation shows whether it took effect anyway.
pub(super) fn advance_aborting(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Result<Step, Step> {
    match view.fresh(&view.observed.link) {
        None => Ok(Wait::on(WaitReason::Unknown("the link"), POLL_INTERVAL)),
        Some(linked_release) if *linked_release == Some(sealed.release) => Ok(commit(view, tx, sealed)),
        Some(_) => Ok(view.write_transaction(tx, |_, tx| enter_phase(view, tx, Phase::Complete))),
    }
}

/// Completes the transaction successfully and records `sealed` as the current release. Redeploying the current release
/// keeps the existing rollback target.
fn commit(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Step {
    view.write_transaction(tx, |state, tx| {
        enter_phase(view, tx, Phase::Complete);
        tx.outcome = Some(Outcome::Admitted);
        let replaced = state.site.filter(|site| site.shown.release != sealed.release);
        let previous = replaced.map(|replaced| replaced.shown).or(state.site.and_then(|site| site.before));
        state.site = Some(Site { shown: sealed, before: previous, since: view.now });
        // If the target used to be a service, retire that service.
        (state.admitted, state.down) = (None, None);
        take_over_target(view, state, tx);
    })
}
