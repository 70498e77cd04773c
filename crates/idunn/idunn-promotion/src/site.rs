//! Deployment and rollback of static sites, by switching a symlink between releases.
//!
//! The functions perform no I/O: they read the stored state and the observed symlink from a `View` and return the
//! daemon's next `Step`. An `Err` also carries a step, so that `?` can return it early.
//!
//! A `Transaction` is the deployment or rollback in progress. The outcome `FailedBeforeFencing` means that it failed
//! without changing what is served.

use super::transaction::{abort_step, enforce_deadline, take_over_target};
use super::view::{POLL_INTERVAL, View};
use super::{Effect, Failure, Outcome, Phase, ReleaseSpec, Site, Step, TargetState, Transaction, Wait, WaitReason};
use idunn_runtime::Digest;

/// Begins a rollback to the previous release.
pub(super) fn begin_rollback(state: &TargetState, tx: &mut Transaction) {
    tx.release = state.site.and_then(|site| site.previous);
    if tx.release.is_none() {
        let reason = "there is nothing to roll back to: no earlier release of a static target is known".to_owned();
        tx.phase = Phase::Complete;
        tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::Rollback(reason)));
    }
}

/// Aborts a rollback if the previous release is missing or the symlink was changed externally.
pub(super) fn check_rollback(
    view: &View<'_>,
    tx: &Transaction,
    release: ReleaseSpec,
    releases: &[Digest],
) -> Result<(), Step> {
    let reject = |reason: &str| {
        Err(abort_step(view, tx, Failure::Rollback(format!("there is nothing to roll back to: {reason}"))))
    };
    if !releases.contains(&release.id) {
        return reject("the earlier release is missing or has been modified");
    }
    let Some(linked_release) = view.if_fresh(&view.observed.link) else {
        return Err(enforce_deadline(view, tx, Wait::on(WaitReason::Unknown("the link"), POLL_INTERVAL))?);
    };
    if *linked_release != view.state.site.map(|site| site.current.id) {
        return reject("the symlink does not point to the last deployed release");
    }
    Ok(())
}

/// Switches the symlink, retrying until it is observed to point to the release.
pub(super) fn switch_symlink(view: &View<'_>, tx: &Transaction, release: ReleaseSpec) -> Result<Step, Step> {
    match view.if_fresh(&view.observed.link) {
        None => enforce_deadline(view, tx, Wait::on(WaitReason::Unknown("the link"), POLL_INTERVAL)),
        Some(linked_release) if *linked_release == Some(release.id) => Ok(commit(view, tx, release)),
        Some(_) => enforce_deadline(view, tx, Step::Do(Effect::SwitchSymlink(release.id))),
    }
}

/// Resolves a switch that timed out. Only a new observation shows whether it took effect anyway.
pub(super) fn advance_aborting(view: &View<'_>, tx: &Transaction, release: ReleaseSpec) -> Result<Step, Step> {
    match view.if_fresh(&view.observed.link) {
        None => Ok(Wait::on(WaitReason::Unknown("the link"), POLL_INTERVAL)),
        Some(linked_release) if *linked_release == Some(release.id) => Ok(commit(view, tx, release)),
        Some(_) => Ok(view.write_transaction(tx, |_, tx| tx.enter_phase(Phase::Complete, view.now))),
    }
}

/// Completes the transaction successfully and records `release` as the current release. Redeploying the current release
/// keeps the existing previous release for a rollback.
fn commit(view: &View<'_>, tx: &Transaction, release: ReleaseSpec) -> Step {
    view.write_transaction(tx, |state, tx| {
        tx.enter_phase(Phase::Complete, view.now);
        tx.outcome = Some(Outcome::Succeeded);
        let replaced = state.site.filter(|site| site.current.id != release.id);
        let previous = replaced.map(|replaced| replaced.current).or(state.site.and_then(|site| site.previous));
        state.site = Some(Site { current: release, previous, since: view.now });
        // If a long-running service was deployed under this name before, retire that service.
        state.current = None;
        state.down_since = None;
        take_over_target(view, state, tx);
    })
}
