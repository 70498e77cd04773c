//! What the durable state entitles processes to, and the effects that make it so: run, write, take traffic, be shown.

use super::view::{LOOK_AGAIN, View};
use super::{Effect, Kind, Membership, Note, Outcome, Phase, Projected, Rollout, State, Step, Wait, WriteLease};
use idunn_runtime::Digest;

/// Whether a process may run.
pub(super) fn may_run(state: &State, instance: Digest) -> bool {
    let stays =
        || state.admitted.is_some_and(|admitted| admitted.member.instance == instance) && !incumbent_goes(state);
    let needed = || {
        state.transactions().any(|tx| match &tx.outcome {
            None => tx.instance == instance,
            Some(Outcome::Admitted) => tx.replaced.is_some_and(|old| old.instance == instance),
            Some(_) => false,
        })
    };
    stays() || needed()
}

/// Whether an operator, or the transaction that has taken the target, wants the admitted process gone.
fn incumbent_goes(state: &State) -> bool {
    if state.down.is_some() && state.transactions().all(|tx| tx.phase != Phase::Draining) {
        return true;
    }
    let Some((owner, admitted)) = state.owner().zip(state.admitted) else { return false };
    let rollout = owner.sealed.map(|sealed| sealed.terms.rollout);
    match rollout {
        _ if owner.kind == Kind::Restart => true,
        Some(Rollout::Overlap) => false,
        Some(Rollout::Fenced) => !admitted.sealed.terms.leased,
        Some(Rollout::StopFirst) | None => true,
    }
}

/// Ends processes that may not run, and removes what they leave.
pub(super) fn sweep(view: &View<'_>) -> Option<Step> {
    let processes = view.fresh(&view.observed.processes)?;
    let admitted = view.state.admitted.map(|admitted| admitted.member.instance);
    // What a process left tells where its route is, so it stays until that leads elsewhere.
    let routed = view.fresh(&view.observed.route).copied().flatten().map(|member| member.instance);
    let needed = |instance: Digest| Some(instance) == admitted || Some(instance) == routed;
    let effect = |process: &super::Process| match process.runs {
        true => Effect::Stop(process.instance),
        false => Effect::Remove(process.instance),
    };
    // What the admitted process left tells why it ended, so it stays until there is another.
    let unwanted = processes
        .iter()
        .filter(|process| !may_run(view.state, process.instance) && (process.runs || !needed(process.instance)))
        .map(effect);
    first_that_may_be_tried(view, unwanted)
}

/// The first effect that does not have to rest, so that one that cannot be done holds up no other.
pub(super) fn first_that_may_be_tried(view: &View<'_>, effects: impl Iterator<Item = Effect>) -> Option<Step> {
    let mut resting = None;
    for effect in effects {
        if view.rest(&effect).is_none() {
            return Some(Step::Do(effect));
        }
        resting = Some(effect);
    }
    resting.map(Step::Do)
}

/// Whether this target has a write lease at all.
pub(super) fn has_lease(state: &State) -> bool {
    let sealed = state.transactions().filter_map(|tx| tx.sealed).chain(state.admitted.map(|admitted| admitted.sealed));
    state.lease.epoch > 0 || sealed.into_iter().any(|sealed| sealed.terms.leased)
}

/// Makes the write lease in the world the one that is recorded.
pub(super) fn lease(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    if !has_lease(state) {
        return None;
    }
    match (*view.fresh(&view.observed.lease)?, state.lease.grant()) {
        (WriteLease::Granted(seen), recorded) if recorded != Some(seen) => Some(Step::Do(Effect::Revoke)),
        // Nobody could write when this holder was recorded, and nobody else was named since.
        (WriteLease::Free | WriteLease::Locked, Some(grant)) if view.runs(grant.instance) => {
            Some(Step::Do(Effect::Grant(grant)))
        }
        (WriteLease::Locked, None) => Some(release_lock(view)),
        _ => None,
    }
}

/// A lease was revoked, and somebody still holds its lock: who does not let go in time is stopped.
fn release_lock(view: &View<'_>) -> Step {
    let state = view.state;
    let sealed = state.admitted.map(|admitted| admitted.sealed).or_else(|| state.owner()?.sealed);
    let patience = sealed.map_or(LOOK_AGAIN, |sealed| sealed.terms.deadlines.letting_go);
    if let Some(rest) = patience.checked_sub(view.now.since(&state.lease.since)).filter(|rest| !rest.is_zero()) {
        return Wait::on(Note::Locked, rest);
    }
    // A candidate that is under way has not had the lease yet: while it has, it is recorded.
    let innocent = |instance| state.transactions().any(|tx| tx.phase.is_forward() && tx.instance == instance);
    let holders = view.fresh(&view.observed.processes).into_iter().flatten();
    let stops = holders
        .filter(|process| process.runs && !innocent(process.instance))
        .map(|process| Effect::Stop(process.instance));
    first_that_may_be_tried(view, stops).unwrap_or_else(|| Wait::on(Note::Locked, LOOK_AGAIN))
}

/// Gives the lease back to an admitted process from which a transaction took it.
pub(super) fn reinstate(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let admitted = state.admitted.filter(|admitted| admitted.sealed.terms.leased)?;
    let instance = admitted.member.instance;
    if state.owner().is_some()
        || state.lease.holder == Some(instance)
        || !may_run(state, instance)
        || !view.runs(instance)
    {
        return None;
    }
    if state.lease.holder.is_some() {
        return Some(view.write(|state| state.fence(view.now)));
    }
    let free = *view.fresh(&view.observed.lease)? == WriteLease::Free;
    free.then(|| view.write(|state| state.lease_to(instance, view.now)))
}

/// Leads the stable endpoint to the process that is entitled to it.
pub(super) fn route(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let admitted = state.serving().filter(|admitted| admitted.sealed.terms.routed);
    let admitted = admitted.map(|admitted| admitted.member);
    let proved = state.owner().filter(|tx| matches!(tx.phase, Phase::Routing | Phase::Committing));
    let entitled = match proved {
        Some(tx) => tx.membership().filter(|_| tx.sealed.is_some_and(|sealed| sealed.terms.routed)),
        None => admitted.filter(|member| view.runs(member.instance) && may_run(state, member.instance)),
    };
    match (*view.fresh(&view.observed.route)?, entitled) {
        (seen, Some(member)) => (seen != Some(member)).then_some(Step::Do(Effect::Route(member))),
        // Where the admitted process was, the next is expected soon. Nobody else listens there meanwhile.
        (Some(seen), None) => (Some(seen) != admitted).then_some(Step::Do(Effect::Withdraw)),
        (None, None) => None,
    }
}

/// A private address at which nobody listens and to which the stable endpoint does not lead.
///
/// # Errors
/// The step to take before there is one.
pub(super) fn free_slot(view: &View<'_>, slots: u8) -> Result<u8, Step> {
    let unknown = |what| Wait::on(Note::Unknown(what), LOOK_AGAIN);
    // Where an intruder listens is not known.
    if view.intruder().ok_or_else(|| unknown("processes"))?.is_some() {
        return Err(Wait::on(Note::Ending, LOOK_AGAIN));
    }
    let routed = *view.fresh(&view.observed.route).ok_or_else(|| unknown("the route"))?;
    let state = view.state;
    let taken = |slot| {
        let listens = |member: Membership| member.slot == slot && view.runs(member.instance);
        state.admitted.is_some_and(|admitted| listens(admitted.member))
            || state.transactions().any(|tx| tx.replaced.is_some_and(listens) || tx.slot == Some(slot))
    };
    match (0..slots).find(|slot| !taken(*slot) && routed.is_none_or(|member| member.slot != *slot)) {
        Some(slot) => Ok(slot),
        None if routed.is_some_and(|member| !taken(member.slot)) => Err(Step::Do(Effect::Withdraw)),
        None => Err(Wait::on(Note::Addresses, LOOK_AGAIN)),
    }
}

/// What Odin has to be shown.
#[must_use]
pub fn projection(state: &State) -> Vec<Projected> {
    projected(state).collect()
}

fn projected(state: &State) -> impl Iterator<Item = Projected> {
    let project = |release, instance, activated| {
        let epoch = state.lease.grant().filter(|grant| grant.instance == instance).map(|grant| grant.epoch);
        Projected { release, instance, activated, epoch }
    };
    let admitted = state.serving();
    let admitted = admitted.map(|admitted| project(admitted.sealed.release, admitted.member.instance, true));
    let candidates = state
        .transactions()
        .filter(|tx| tx.phase.is_forward() && tx.phase >= Phase::Starting && tx.slot.is_some())
        .filter_map(|tx| tx.sealed.map(|sealed| (tx, sealed)))
        .filter(|(_, sealed)| sealed.terms.product == super::Product::Service)
        .map(move |(tx, sealed)| project(sealed.release, tx.instance, tx.phase > Phase::Starting));
    admitted.into_iter().chain(candidates)
}

/// Whether Odin is shown what it has to be, if that is known.
pub(super) fn is_published(view: &View<'_>) -> Option<bool> {
    Some(view.fresh(&view.observed.projection)?.iter().copied().eq(projected(view.state)))
}

/// Shows Odin what it has to be shown.
pub(super) fn publish(view: &View<'_>) -> Option<Step> {
    (!is_published(view)?).then(|| Step::Do(Effect::Publish(projection(view.state))))
}
