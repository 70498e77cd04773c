//! Static targets: a link is moved to a release, or back to the one before.

use super::transaction::{enter, give_up, in_time, take_target};
use super::view::{LOOK_AGAIN, View};
use super::{Effect, Failure, Note, Outcome, Phase, Sealed, Site, State, Step, Transaction, Wait};
use idunn_runtime::Digest;

/// Begins to go back to the release that was shown before.
pub(super) fn begin_rollback(state: &State, tx: &mut Transaction) {
    tx.sealed = state.site.and_then(|site| site.before);
    if tx.sealed.is_none() {
        let why = "no earlier release of a static target is known".to_owned();
        tx.phase = Phase::Complete;
        tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::Rollback(why)));
    }
}

/// Refuses a rollback when things are not as the last flip left them.
pub(super) fn check_rollback(
    view: &View<'_>,
    tx: &Transaction,
    sealed: Sealed,
    releases: &[Digest],
) -> Result<(), Step> {
    let refuse = |why: &str| Err(give_up(view, tx, Failure::Rollback(why.to_owned())));
    if !releases.contains(&sealed.release) {
        return refuse("the earlier release is gone, or no longer what was sealed");
    }
    let Some(link) = view.fresh(&view.observed.link) else {
        return Err(in_time(view, tx, Wait::on(Note::Unknown("the link"), LOOK_AGAIN))?);
    };
    if *link != view.state.site.map(|site| site.shown.release) {
        return refuse("the link does not name the release that was shown last");
    }
    Ok(())
}

/// Moves the link until it is seen to name the release.
pub(super) fn flip(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Result<Step, Step> {
    match view.fresh(&view.observed.link) {
        None => in_time(view, tx, Wait::on(Note::Unknown("the link"), LOOK_AGAIN)),
        Some(link) if *link == Some(sealed.release) => Ok(show(view, tx, sealed)),
        Some(_) => in_time(view, tx, Step::Do(Effect::Flip(sealed.release))),
    }
}

/// The time for moving the link ran out. Only a link that was seen since then tells whether it was moved after all.
pub(super) fn aborting(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Result<Step, Step> {
    match view.fresh(&view.observed.link) {
        None => Ok(Wait::on(Note::Unknown("the link"), LOOK_AGAIN)),
        Some(link) if *link == Some(sealed.release) => Ok(show(view, tx, sealed)),
        Some(_) => Ok(view.change(tx, |_, tx| enter(view, tx, Phase::Complete))),
    }
}

fn show(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> Step {
    view.change(tx, |state, tx| {
        enter(view, tx, Phase::Complete);
        tx.outcome = Some(Outcome::Admitted);
        let old = state.site.filter(|site| site.shown.release != sealed.release);
        let before = old.map(|old| old.shown).or(state.site.and_then(|site| site.before));
        state.site = Some(Site { shown: sealed, before, since: view.now });
        // If the target was a service before, that is over.
        (state.admitted, state.down) = (None, None);
        take_target(view, state, tx);
    })
}
