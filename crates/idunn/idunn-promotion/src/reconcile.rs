//! Compares a service's stored state with observations of the host (both in a `View`) and returns the step that
//! corrects a difference. It covers the running processes, the *write lease* (the exclusive right to write the
//! service's data), the *route* (the proxy's backend) and the *projection* (the list of expected processes published
//! for Odin, the discovery service).
//!
//! The *admitted* process, or *incumbent*, is the one in service, and a *candidate* is one started to replace it. The
//! *owner* is the deployment or restart that has taken control from the incumbent. `sealed.terms` are a release's
//! rollout settings.

use super::view::{POLL_INTERVAL, View};
use super::{Effect, Kind, Membership, Outcome, Phase, Projected, Rollout, State, Step, Wait, WaitReason, WriteLease};
use idunn_runtime::Digest;

/// Returns whether a process may run: it is in service, is a candidate, or was just replaced and is draining.
pub(super) fn may_run(state: &State, instance: Digest) -> bool {
    let is_serving =
        || state.admitted.is_some_and(|admitted| admitted.member.instance == instance) && !incumbent_must_stop(state);
    let is_used_by_transaction = || {
        state.transactions().any(|tx| match &tx.outcome {
            None => tx.instance == instance,
            Some(Outcome::Admitted) => tx.replaced.is_some_and(|old| old.instance == instance),
            Some(_) => false,
        })
    };
    is_serving() || is_used_by_transaction()
}

/// Returns whether the admitted process must stop, because of an operator or the transaction that owns the target.
fn incumbent_must_stop(state: &State) -> bool {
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

/// Stops processes that may not run, and cleans up after those that have exited.
pub(super) fn clean_up_processes(view: &View<'_>) -> Option<Step> {
    let processes = view.fresh(&view.observed.processes)?;
    let admitted = view.state.admitted.map(|admitted| admitted.member.instance);
    // The daemon needs a process's files to find the route to it, so keep them until the route points elsewhere.
    let routed = view.fresh(&view.observed.route).copied().flatten().map(|member| member.instance);
    let must_keep_records = |instance: Digest| Some(instance) == admitted || Some(instance) == routed;
    let cleanup_effect = |process: &super::Process| match process.runs {
        true => Effect::Stop(process.instance),
        false => Effect::Remove(process.instance),
    };
    // The admitted process's records show why it exited, so keep them until it is replaced.
    let unwanted = processes
        .iter()
        .filter(|process| {
            !may_run(view.state, process.instance) && (process.runs || !must_keep_records(process.instance))
        })
        .map(cleanup_effect);
    first_runnable(view, unwanted)
}

/// Prefers the first effect that is not in backoff, so that a failing effect does not block the others.
pub(super) fn first_runnable(view: &View<'_>, effects: impl Iterator<Item = Effect>) -> Option<Step> {
    let mut in_backoff = None;
    for effect in effects {
        if view.backoff(&effect).is_none() {
            return Some(Step::Do(effect));
        }
        in_backoff = Some(effect);
    }
    in_backoff.map(Step::Do)
}

/// Whether this target has a write lease at all.
pub(super) fn has_lease(state: &State) -> bool {
    let sealed = state.transactions().filter_map(|tx| tx.sealed).chain(state.admitted.map(|admitted| admitted.sealed));
    state.lease.epoch > 0 || sealed.into_iter().any(|sealed| sealed.terms.leased)
}

/// Grants or revokes the write lease to match the durable state.
pub(super) fn sync_lease(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    if !has_lease(state) {
        return None;
    }
    match (*view.fresh(&view.observed.lease)?, state.lease.grant()) {
        (WriteLease::Granted(observed), recorded) if recorded != Some(observed) => Some(Step::Do(Effect::Revoke)),
        // This is safe: the lease was free when this holder was recorded, and the holder has not changed since.
        (WriteLease::Free | WriteLease::Locked, Some(grant)) if view.is_running(grant.instance) => {
            Some(Step::Do(Effect::Grant(grant)))
        }
        (WriteLease::Locked, None) => Some(await_lock_release(view)),
        _ => None,
    }
}

/// Waits for the lock of a revoked lease to be released, and stops its possible holders after a timeout.
fn await_lock_release(view: &View<'_>) -> Step {
    let state = view.state;
    let sealed = state.admitted.map(|admitted| admitted.sealed).or_else(|| state.owner()?.sealed);
    // `letting_go` is the time that a process gets to release a revoked lease.
    let timeout = sealed.map_or(POLL_INTERVAL, |sealed| sealed.terms.deadlines.letting_go);
    if let Some(remaining) =
        timeout.checked_sub(view.now.since(&state.lease.since)).filter(|remaining| !remaining.is_zero())
    {
        return Wait::on(WaitReason::Locked, remaining);
    }
    // A current candidate cannot hold the lock: if it had the lease, it would still be the recorded holder.
    let is_candidate = |instance| state.transactions().any(|tx| tx.phase.is_advancing() && tx.instance == instance);
    let holders = view.fresh(&view.observed.processes).into_iter().flatten();
    let stop_effects = holders
        .filter(|process| process.runs && !is_candidate(process.instance))
        .map(|process| Effect::Stop(process.instance));
    first_runnable(view, stop_effects).unwrap_or_else(|| Wait::on(WaitReason::Locked, POLL_INTERVAL))
}

/// Returns the lease to the admitted process after an aborted transaction revoked it.
pub(super) fn restore_incumbent_lease(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let admitted = state.admitted.filter(|admitted| admitted.sealed.terms.leased)?;
    let instance = admitted.member.instance;
    if state.owner().is_some()
        || state.lease.holder == Some(instance)
        || !may_run(state, instance)
        || !view.is_running(instance)
    {
        return None;
    }
    if state.lease.holder.is_some() {
        return Some(view.write_state(|state| state.clear_lease_holder(view.now)));
    }
    let is_free = *view.fresh(&view.observed.lease)? == WriteLease::Free;
    is_free.then(|| view.write_state(|state| state.set_lease_holder(instance, view.now)))
}

/// Points the stable endpoint at the process that should receive traffic.
pub(super) fn sync_route(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let admitted = state.serving().filter(|admitted| admitted.sealed.terms.routed);
    let admitted = admitted.map(|admitted| admitted.member);
    let promoting = state.owner().filter(|tx| matches!(tx.phase, Phase::Routing | Phase::Committing));
    let desired = match promoting {
        Some(tx) => tx.membership().filter(|_| tx.sealed.is_some_and(|sealed| sealed.terms.routed)),
        None => admitted.filter(|member| view.is_running(member.instance) && may_run(state, member.instance)),
    };
    match (*view.fresh(&view.observed.route)?, desired) {
        (observed, Some(member)) => (observed != Some(member)).then_some(Step::Do(Effect::Route(member))),
        // Keep the route to an exited admitted process until its replacement is ready. Its address stays reserved.
        (Some(observed), None) => (Some(observed) != admitted).then_some(Step::Do(Effect::Withdraw)),
        (None, None) => None,
    }
}

/// Returns the index (slot) of a private address that has no listener and is not the route's backend.
///
/// # Errors
/// Returns the step to take first if no address is available.
pub(super) fn find_free_slot(view: &View<'_>, slot_count: u8) -> Result<u8, Step> {
    let unknown = |subject| Wait::on(WaitReason::Unknown(subject), POLL_INTERVAL);
    // A stray process could be listening on any address.
    if view.stray_process().ok_or_else(|| unknown("processes"))?.is_some() {
        return Err(Wait::on(WaitReason::Ending, POLL_INTERVAL));
    }
    let routed = *view.fresh(&view.observed.route).ok_or_else(|| unknown("the route"))?;
    let state = view.state;
    let is_in_use = |slot| {
        let listens_on_slot = |member: Membership| member.slot == slot && view.is_running(member.instance);
        state.admitted.is_some_and(|admitted| listens_on_slot(admitted.member))
            || state.transactions().any(|tx| tx.replaced.is_some_and(listens_on_slot) || tx.slot == Some(slot))
    };
    match (0..slot_count).find(|slot| !is_in_use(*slot) && routed.is_none_or(|member| member.slot != *slot)) {
        Some(slot) => Ok(slot),
        None if routed.is_some_and(|member| !is_in_use(member.slot)) => Err(Step::Do(Effect::Withdraw)),
        None => Err(Wait::on(WaitReason::Addresses, POLL_INTERVAL)),
    }
}

/// Returns the projection to publish for Odin.
#[must_use]
pub fn projection(state: &State) -> Vec<Projected> {
    projection_entries(state).collect()
}

fn projection_entries(state: &State) -> impl Iterator<Item = Projected> {
    let project = |release, instance, activated| {
        let epoch = state.lease.grant().filter(|grant| grant.instance == instance).map(|grant| grant.epoch);
        Projected { release, instance, activated, epoch }
    };
    let admitted = state.serving();
    let admitted = admitted.map(|admitted| project(admitted.sealed.release, admitted.member.instance, true));
    let candidates = state
        .transactions()
        .filter(|tx| tx.phase.is_advancing() && tx.phase >= Phase::Starting && tx.slot.is_some())
        .filter_map(|tx| tx.sealed.map(|sealed| (tx, sealed)))
        .filter(|(_, sealed)| sealed.terms.product == super::Product::Service)
        .map(move |(tx, sealed)| project(sealed.release, tx.instance, tx.phase > Phase::Starting));
    admitted.into_iter().chain(candidates)
}

/// Returns whether the published projection is up to date, or `None` if that is unknown.
pub(super) fn is_published(view: &View<'_>) -> Option<bool> {
    Some(view.fresh(&view.observed.projection)?.iter().copied().eq(projection_entries(view.state)))
}

/// Publishes the projection if it is out of date.
pub(super) fn publish_projection(view: &View<'_>) -> Option<Step> {
    (!is_published(view)?).then(|| Step::Do(Effect::Publish(projection(view.state))))
}
