//! Compares a service's stored state with observations of the host (both in a `View`) and returns the step that
//! corrects a difference. It covers the running processes, the write lease (the exclusive right to write the service's
//! data), the route (the proxy's backend) and the service discovery registry.
//!
//! A transaction is a deployment or restart in progress. It starts a candidate process to replace the current one, and
//! controls the lease and the route once it has taken over.

use super::view::{POLL_INTERVAL, View};
use super::{
    Backend, Effect, Operation, Outcome, Phase, RegistryEntry, Rollout, Step, TargetState, Wait, WaitReason, WriteLease,
};
use idunn_runtime::Digest;

/// Returns whether a process may run: it is in service, is a candidate, or was just replaced and is draining.
pub(super) fn may_run(state: &TargetState, instance: Digest) -> bool {
    let is_serving = || {
        state.current.is_some_and(|current| current.backend.instance == instance) && !current_process_must_stop(state)
    };
    let is_used_by_transaction = || {
        state.transactions().any(|tx| match &tx.outcome {
            None => tx.instance == instance,
            Some(Outcome::Succeeded) => tx.replaced.is_some_and(|old| old.instance == instance),
            Some(_) => false,
        })
    };
    is_serving() || is_used_by_transaction()
}

/// Returns whether the current process must stop, because of an operator or a transaction that has taken over.
fn current_process_must_stop(state: &TargetState) -> bool {
    if state.is_down() && state.transactions().all(|tx| tx.phase != Phase::Draining) {
        return true;
    }
    let Some((tx, current)) = state.controlling_transaction().zip(state.current) else { return false };
    let rollout = tx.release.map(|release| release.policy.strategy);
    match rollout {
        _ if tx.kind == Operation::Restart => true,
        Some(Rollout::Overlap) => false,
        // This strategy only has to stop the old process's writes. If it uses a lease, revoking that is enough.
        Some(Rollout::Fenced) => !current.release.policy.needs_lease,
        Some(Rollout::StopFirst) | None => true,
    }
}

/// Stops processes that may not run, and cleans up after those that have exited.
pub(super) fn clean_up_processes(view: &View<'_>) -> Option<Step> {
    let processes = view.if_fresh(&view.observed.processes)?;
    let current = view.state.current.map(|current| current.backend.instance);
    // The daemon needs a process's records on disk to find the route to it, so keep them until the route points
    // elsewhere.
    let routed = view.if_fresh(&view.observed.route).copied().flatten().map(|backend| backend.instance);
    let must_keep_records = |instance: Digest| Some(instance) == current || Some(instance) == routed;
    let cleanup_effect = |process: &super::Process| match process.is_running {
        true => Effect::Stop(process.instance),
        false => Effect::Remove(process.instance),
    };
    // The current process's records show why it exited, so keep them until it is replaced.
    let unwanted = processes
        .iter()
        .filter(|process| {
            !may_run(view.state, process.instance) && (process.is_running || !must_keep_records(process.instance))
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

/// Returns whether the service needs a write lease or has ever had one. The lease's `epoch` counts the grants.
pub(super) fn has_lease(state: &TargetState) -> bool {
    let mut releases =
        state.transactions().filter_map(|tx| tx.release).chain(state.current.map(|current| current.release));
    state.lease.epoch > 0 || releases.any(|release| release.policy.needs_lease)
}

/// Grants or revokes the write lease to match the durable state.
pub(super) fn sync_lease(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    if !has_lease(state) {
        return None;
    }
    match (*view.if_fresh(&view.observed.lease)?, state.lease.grant()) {
        (WriteLease::Granted(observed), recorded) if recorded != Some(observed) => Some(Step::Do(Effect::RevokeLease)),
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
    let release = state.current.map(|current| current.release).or_else(|| state.controlling_transaction()?.release);
    let timeout = release.map_or(POLL_INTERVAL, |release| release.policy.deadlines.lease_release);
    let remaining = timeout.saturating_sub(view.now.since(&state.lease.since));
    if !remaining.is_zero() {
        return Wait::on(WaitReason::LeaseStillLocked, remaining);
    }
    // A current candidate cannot hold the lock: if it had the lease, it would still be the recorded holder.
    let is_candidate = |instance| state.transactions().any(|tx| tx.phase.is_advancing() && tx.instance == instance);
    let holders = view.if_fresh(&view.observed.processes).into_iter().flatten();
    let stop_effects = holders
        .filter(|process| process.is_running && !is_candidate(process.instance))
        .map(|process| Effect::Stop(process.instance));
    first_runnable(view, stop_effects).unwrap_or_else(|| Wait::on(WaitReason::LeaseStillLocked, POLL_INTERVAL))
}

/// Returns the lease to the current process after an aborted transaction revoked it.
pub(super) fn return_lease_to_current_process(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let current = state.current.filter(|current| current.release.policy.needs_lease)?;
    let instance = current.backend.instance;
    if state.controlling_transaction().is_some()
        || state.lease.holder == Some(instance)
        || !may_run(state, instance)
        || !view.is_running(instance)
    {
        return None;
    }
    if state.lease.holder.is_some() {
        return Some(view.write_state(|state| state.clear_lease_holder(view.now)));
    }
    let is_free = *view.if_fresh(&view.observed.lease)? == WriteLease::Free;
    is_free.then(|| view.write_state(|state| state.set_lease_holder(instance, view.now)))
}

/// Points the proxy at the process that should receive traffic.
pub(super) fn sync_route(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let current = state.serving().filter(|current| current.release.policy.has_route);
    let current = current.map(|current| current.backend);
    let promoting = state.controlling_transaction().filter(|tx| matches!(tx.phase, Phase::Routing | Phase::Committing));
    let desired = match promoting {
        Some(tx) => tx.candidate_backend().filter(|_| tx.release.is_some_and(|release| release.policy.has_route)),
        None => current.filter(|backend| view.is_running(backend.instance) && may_run(state, backend.instance)),
    };
    match (*view.if_fresh(&view.observed.route)?, desired) {
        (observed, Some(backend)) => (observed != Some(backend)).then_some(Step::Do(Effect::Route(backend))),
        // If the current process has exited, keep its route until the replacement is ready. Its port stays reserved.
        (Some(observed), None) => (Some(observed) != current).then_some(Step::Do(Effect::RemoveRoute)),
        (None, None) => None,
    }
}

/// Returns the index of a private port that has no listener and is not the route's backend.
///
/// # Errors
/// Returns the step to take first if no address is available.
pub(super) fn find_free_port(view: &View<'_>, port_count: u8) -> Result<u8, Step> {
    let unknown = |subject| Wait::on(WaitReason::Unknown(subject), POLL_INTERVAL);
    // A stray process could be listening on any address.
    if view.has_stray_process().ok_or_else(|| unknown("processes"))? {
        return Err(Wait::on(WaitReason::ProcessStopping, POLL_INTERVAL));
    }
    let routed = *view.if_fresh(&view.observed.route).ok_or_else(|| unknown("the route"))?;
    let state = view.state;
    let is_in_use = |port_index| {
        let listens_on_port = |backend: Backend| backend.port_index == port_index && view.is_running(backend.instance);
        state.current.is_some_and(|current| listens_on_port(current.backend))
            || state
                .transactions()
                .any(|tx| tx.replaced.is_some_and(listens_on_port) || tx.port_index == Some(port_index))
    };
    let is_routed = |port_index| routed.is_some_and(|backend| backend.port_index == port_index);
    match (0..port_count).find(|&port_index| !is_in_use(port_index) && !is_routed(port_index)) {
        Some(port_index) => Ok(port_index),
        None if routed.is_some_and(|backend| !is_in_use(backend.port_index)) => Err(Step::Do(Effect::RemoveRoute)),
        None => Err(Wait::on(WaitReason::NoFreePort, POLL_INTERVAL)),
    }
}

/// Returns the entries that the service discovery registry should have for this service.
pub fn registry_entries(state: &TargetState) -> Vec<RegistryEntry> {
    desired_entries(state).collect()
}

fn desired_entries(state: &TargetState) -> impl Iterator<Item = RegistryEntry> {
    let entry_for = |release, instance, has_started| {
        let epoch = state.lease.grant().filter(|grant| grant.instance == instance).map(|grant| grant.epoch);
        RegistryEntry { release, instance, has_started, epoch }
    };
    let current = state.serving();
    let current = current.map(|current| entry_for(current.release.id, current.backend.instance, true));
    let candidates = state
        .transactions()
        .filter(|tx| tx.phase.is_advancing() && tx.phase >= Phase::Starting && tx.port_index.is_some())
        .filter_map(|tx| tx.release.map(|release_spec| (tx, release_spec)))
        .filter(|(_, release_spec)| release_spec.is_service())
        .map(move |(tx, release_spec)| entry_for(release_spec.id, tx.instance, tx.phase > Phase::Starting));
    current.into_iter().chain(candidates)
}

/// Returns whether the published registry is up to date, or `None` if that is unknown.
pub(super) fn is_published(view: &View<'_>) -> Option<bool> {
    Some(view.if_fresh(&view.observed.registry)?.iter().copied().eq(desired_entries(view.state)))
}

/// Publishes the registry if it is out of date.
pub(super) fn publish_registry(view: &View<'_>) -> Option<Step> {
    (!is_published(view)?).then(|| Step::Do(Effect::Publish(registry_entries(view.state))))
}
