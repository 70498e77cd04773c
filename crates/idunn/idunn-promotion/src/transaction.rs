//! The phases of a *transaction*, which is a deployment, restart or other command in progress. Each `advance_*`
//! function reads a `View` (the stored state and observations of the host) and returns the daemon's next step in one
//! phase.
//!
//! A deployment builds an immutable (*sealed*) release and starts a new process, the *candidate*. It then *takes over*
//! (`tx.taken`) from the process in service, called the *incumbent* or the *admitted* process. The *write lease*, the
//! exclusive right to write the service's data, moves to the candidate, and then so does the proxy's route. `Terms` are
//! the release's rollout settings. Odin is the discovery service, which may have to confirm the candidate.

use super::reconcile::{self, find_free_slot};
use super::view::{POLL_INTERVAL, Status, View};
use super::{
    Effect, Failure, Generation, Health, Kind, Migration, Missing, Outcome, Phase, Presence, Product, Progress,
    Rollout, Sealed, State, Step, Terms, Transaction, Via, Wait, WaitReason, WriteLease, continuity, odin, site,
    teardown,
};
use idunn_runtime::Digest;
use std::time::Duration;

/// Interval between readiness probes. The longer interval below applies after the deadline.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const OVERDUE_PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum length of a driver's error message in the durable state.
const MAX_MESSAGE_CHARS: usize = 2048;

/// How long a probe result is valid.
const PROBE_RESULT_TTL: Duration = Duration::from_secs(30);

/// Starts the oldest queued command, if no other is in progress.
pub(super) fn begin(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    if state.deployment.is_some() {
        return None;
    }
    let request = state.queue.first()?.clone();
    Some(view.write_state(|state| {
        state.queue.remove(0);
        let mut tx = Transaction {
            instance: Transaction::next_instance(state, &request.id),
            id: request.id,
            kind: request.kind,
            by: request.by,
            phase: Phase::Sealing,
            since: view.now,
            sealed: None,
            attempt: 1,
            slot: None,
            pause: Duration::ZERO,
            taken: None,
            leased: false,
            replaced: None,
            outcome: None,
        };
        match tx.kind {
            Kind::Rollback if state.admitted.is_none() => site::begin_rollback(state, &mut tx),
            Kind::Restart => {
                (tx.kind, tx.sealed) = (Kind::Redeploy, state.serving().map(|admitted| admitted.sealed));
                if tx.sealed.is_none() {
                    tx.phase = Phase::Complete;
                    tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::NothingRuns));
                }
            }
            Kind::Down => teardown::begin_down(view, state, &mut tx),
            Kind::Remove => teardown::begin_removal(view, state, &mut tx),
            // Deploying to a removed target re-creates it.
            _ if state.admitted.is_none() => state.down = None,
            _ => {}
        }
        state.deployment = Some(tx);
    }))
}

/// The next step of a transaction.
pub(super) fn advance(view: &View<'_>, tx: &Transaction) -> Step {
    // An older daemon may have started an operator's restart request without converting it to `Redeploy`.
    if tx.kind == Kind::Restart && view.state.deployment.as_ref().is_some_and(|deployment| deployment.id == tx.id) {
        return view.write_state(|state| {
            state.deployment = Some(Transaction {
                kind: Kind::Redeploy,
                sealed: state.admitted.map(|admitted| admitted.sealed),
                ..tx.clone()
            })
        });
    }
    let step = match (tx.phase, tx.sealed) {
        (Phase::Aborting, _) => advance_aborting(view, tx),
        (Phase::Complete, _) => advance_complete(view, tx),
        (Phase::Draining, _) => Ok(teardown::advance_draining(view, tx)),
        (Phase::Ending, _) => Ok(teardown::advance_stopping(view, tx)),
        (Phase::Removing, _) => Ok(teardown::advance_removing(view, tx)),
        (_, None) => advance_build(view, tx),
        (Phase::Sealing, Some(sealed)) => advance_sealing(view, tx, sealed),
        (_, Some(sealed)) if sealed.terms.product == Product::Site => site::switch_symlink(view, tx, sealed),
        (Phase::Starting, Some(sealed)) => advance_starting(view, tx, sealed),
        (phase, Some(sealed)) => match view.status(tx.instance) {
            None => wait_for_observation(view, tx, "processes"),
            Some(Status::Absent | Status::Exited) => Err(on_candidate_exit(view, tx)),
            Some(Status::Running) => match phase {
                Phase::Warming => advance_warming(view, tx, sealed.terms),
                Phase::Fencing => advance_fencing(view, tx, sealed.terms),
                Phase::Leasing => advance_leasing(view, tx, sealed.terms),
                Phase::AwaitingReady => advance_awaiting_ready(view, tx, sealed.terms),
                Phase::Routing => advance_routing(view, tx, sealed.terms),
                _ => advance_committing(view, tx, sealed),
            },
        },
    };
    let mut step = step.unwrap_or_else(|step| step);
    if let Step::Wait(wait) = &mut step
        && tx.crashed_with_lease()
        && !wait.on.iter().any(|wait_reason| matches!(wait_reason, WaitReason::Operator(_)))
    {
        wait.on.push(WaitReason::Operator(tx.id.clone()));
    }
    step
}

/// Both variants carry the next step. `Err` exists so that an unmet precondition can return early with `?`.
type PhaseResult = Result<Step, Step>;

fn advance_build(view: &View<'_>, tx: &Transaction) -> PhaseResult {
    let build = view.fresh(&view.observed.build).filter(|build| build.transaction == tx.id);
    Ok(match build.map(|build| &build.progress) {
        None => Step::Do(Effect::Build(tx.id.clone())),
        Some(Progress::Running) => Wait::on(WaitReason::Building, POLL_INTERVAL),
        Some(Progress::Failed(reason)) => abort_step(view, tx, Failure::Build(truncate_message(reason))),
        Some(Progress::Sealed(sealed)) => view.write_transaction(tx, |state, tx| {
            tx.sealed = Some(*sealed);
            tx.since = view.now;
            if tx.kind == Kind::Deploy && is_deployed(state, sealed.release) {
                tx.phase = Phase::Complete;
                tx.outcome = Some(Outcome::Unchanged);
            }
        }),
    })
}

/// Returns whether `release` is currently deployed. A service that is down does not count.
fn is_deployed(state: &State, release: Digest) -> bool {
    let admitted = state.admitted.filter(|_| state.down.is_none()).map(|admitted| admitted.sealed);
    admitted.or(state.site.map(|site| site.shown)).is_some_and(|sealed| sealed.release == release)
}

/// Installs the built release and waits until nothing blocks its start.
fn advance_sealing(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> PhaseResult {
    let Some(releases) = view.fresh(&view.observed.releases) else { return wait_for_observation(view, tx, "releases") };
    if tx.kind == Kind::Rollback && sealed.terms.product == Product::Site {
        site::check_rollback(view, tx, sealed, releases)?;
    } else if !releases.contains(&sealed.release) {
        return enforce_deadline(view, tx, Step::Do(Effect::Install(sealed.release)));
    }
    let stop_first = sealed.terms.rollout == Rollout::StopFirst && sealed.terms.product == Product::Service;
    check_blockers(view, tx, |missing| stop_first || missing.before_start)?;
    odin::check_verdict(view, tx)?;
    if stop_first {
        check_no_committing_restart(view)?;
    }
    Ok(view.write_transaction(tx, |state, tx| {
        enter_phase(view, tx, Phase::Starting);
        if stop_first {
            take_over_target(view, state, tx);
        }
    }))
}

/// Waits out any restart backoff, chooses a private address and starts the candidate.
fn advance_starting(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> PhaseResult {
    match view.status(tx.instance) {
        None => return wait_for_observation(view, tx, "processes"),
        Some(Status::Running) => return Ok(view.write_transaction(tx, |_, tx| enter_phase(view, tx, Phase::Warming))),
        Some(Status::Exited) => return Ok(on_candidate_exit(view, tx)),
        Some(Status::Absent) => {}
    }
    if let Some(remaining) = tx.pause.checked_sub(view.now.since(&tx.since)).filter(|remaining| !remaining.is_zero()) {
        return Ok(Wait::on(WaitReason::Pause(tx.pause), remaining));
    }
    if tx.kind == Kind::Restart {
        continuity::check_brake(view)?;
    }
    if tx.taken.is_none() {
        check_capabilities(view, |missing| missing.before_start)
            .map_err(|blocked| extend_deadline(view, tx, blocked))?;
    }
    if sealed.terms.rollout == Rollout::StopFirst && view.stray_process() != Some(None) {
        return enforce_deadline(view, tx, Wait::on(WaitReason::Ending, POLL_INTERVAL));
    }
    let Some(member) = tx.membership() else {
        let slot = match find_free_slot(view, sealed.terms.slots) {
            Ok(slot) => slot,
            Err(step) => return enforce_deadline(view, tx, step),
        };
        return Ok(view.write_transaction(tx, |_, tx| tx.slot = Some(slot)));
    };
    // The list of processes published for Odin includes their addresses, so wait for it only after choosing one.
    if tx.kind != Kind::Restart && reconcile::is_published(view) != Some(true) {
        return enforce_deadline(view, tx, Wait::on(WaitReason::Projection, POLL_INTERVAL));
    }
    enforce_deadline(view, tx, Step::Do(Effect::Start { member, release: sealed.release }))
}

/// Waits for the candidate to answer a probe, then takes over from the incumbent.
fn advance_warming(view: &View<'_>, tx: &Transaction, terms: Terms) -> PhaseResult {
    if tx.taken.is_none() {
        check_blockers(view, tx, |_| true)?;
    }
    if terms.routed {
        check_route(view, tx)?;
    }
    probe(view, tx, Via::Private, |presence| is_warm(terms, presence))?;
    odin::check_verdict(view, tx)?;
    if tx.taken.is_none() {
        check_no_committing_restart(view)?;
    }
    Ok(view.write_transaction(tx, |state, tx| {
        enter_phase(view, tx, Phase::Fencing);
        if tx.taken.is_none() {
            take_over_target(view, state, tx);
        }
    }))
}

/// Waits until no other process can write, migrates the data if needed, and assigns the lease to the candidate.
fn advance_fencing(view: &View<'_>, tx: &Transaction, terms: Terms) -> PhaseResult {
    match view.stray_process() {
        None => return wait_for_observation(view, tx, "processes"),
        Some(Some(_)) => return enforce_deadline(view, tx, Wait::on(WaitReason::Ending, POLL_INTERVAL)),
        Some(None) => {}
    }
    if reconcile::has_lease(view.state) && view.fresh(&view.observed.lease) != Some(&WriteLease::Free) {
        return enforce_deadline(view, tx, Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL));
    }
    if terms.leased && tx.is_reversible() {
        check_migration(view, tx)?;
    }
    probe(view, tx, Via::Private, |presence| is_warm(terms, presence))?;
    odin::check_verdict(view, tx)?;
    Ok(view.write_transaction(tx, |state, tx| {
        enter_phase(view, tx, Phase::Leasing);
        if terms.leased {
            state.set_lease_holder(tx.instance, view.now);
            tx.leased = true;
        }
    }))
}

/// Ensures that the candidate's data is migrated. The incumbent's data is not modified, so this is reversible.
fn check_migration(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    match view.fresh(&view.observed.migration) {
        None => Err(wait_for_observation(view, tx, "the state")?),
        Some(Migration::Done) => Ok(()),
        Some(Migration::Wanted) => {
            let effect = Effect::Migrate(tx.instance);
            Err(match view.attempts(&effect).map(|attempts| attempts.error.as_deref()) {
                // Host errors are retried until the phase's deadline.
                Some(Some(reason)) if is_overdue(view, tx) => {
                    abort_step(view, tx, Failure::Migration(truncate_message(reason)))
                }
                // A running migration has its own timeout.
                Some(None) => match view.backoff(&effect) {
                    Some(remaining) => extend_deadline(view, tx, Step::Wait(remaining)),
                    None => Step::Do(effect),
                },
                _ => Step::Do(effect),
            })
        }
        Some(Migration::Failed(reason)) => Err(abort_step(view, tx, Failure::Migration(truncate_message(reason)))),
    }
}

/// Waits until the lease on disk names the candidate.
fn advance_leasing(view: &View<'_>, tx: &Transaction, terms: Terms) -> PhaseResult {
    let granted = view.state.lease.grant().map(WriteLease::Granted);
    if terms.leased && view.fresh(&view.observed.lease).copied() != granted {
        return enforce_deadline(view, tx, Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL));
    }
    Ok(view.write_transaction(tx, |_, tx| enter_phase(view, tx, Phase::AwaitingReady)))
}

fn advance_awaiting_ready(view: &View<'_>, tx: &Transaction, terms: Terms) -> PhaseResult {
    probe(view, tx, Via::Private, |presence| is_ready(view, terms, presence))?;
    odin::check_verdict(view, tx)?;
    Ok(view.write_transaction(tx, |_, tx| enter_phase(view, tx, Phase::Routing)))
}

fn advance_routing(view: &View<'_>, tx: &Transaction, terms: Terms) -> PhaseResult {
    check_serving(view, tx, terms)?;
    Ok(view.write_transaction(tx, |_, tx| enter_phase(view, tx, Phase::Committing)))
}

/// Checks the candidate once more and records it as the process in service.
fn advance_committing(view: &View<'_>, tx: &Transaction, sealed: Sealed) -> PhaseResult {
    check_serving(view, tx, sealed.terms)?;
    let Some(member) = tx.membership() else { return Ok(on_candidate_exit(view, tx)) };
    Ok(view.write_transaction(tx, |state, tx| {
        enter_phase(view, tx, Phase::Complete);
        tx.outcome = Some(Outcome::Admitted);
        tx.replaced = state.admitted.map(|old| old.member);
        state.admitted = Some(Generation { member, sealed, since: view.now });
        state.site = None;
        // A restart must not undo a concurrent `idunn down`.
        if tx.kind != Kind::Restart {
            state.down = None;
            state.reset_crash_history();
        }
    }))
}

fn advance_aborting(view: &View<'_>, tx: &Transaction) -> PhaseResult {
    if let Some(sealed) = tx.sealed.filter(|sealed| sealed.terms.product == Product::Site) {
        return site::advance_aborting(view, tx, sealed);
    }
    // A candidate without an address was never started. One that is still unobservable at the deadline may be running;
    // it is then stopped as a stray process once observed, before any other process starts.
    let stop_waiting = tx.slot.is_none() || is_overdue(view, tx);
    Ok(match view.status(tx.instance) {
        None if !stop_waiting => Wait::on(WaitReason::Unknown("processes"), POLL_INTERVAL),
        Some(Status::Running) => Wait::on(WaitReason::Ending, POLL_INTERVAL),
        _ => view.write_transaction(tx, |_, tx| enter_phase(view, tx, Phase::Complete)),
    })
}

/// Waits for the replaced process to drain, then removes the transaction from the state.
fn advance_complete(view: &View<'_>, tx: &Transaction) -> PhaseResult {
    let old = tx.replaced.filter(|_| tx.outcome == Some(Outcome::Admitted)).map(|old| old.instance);
    let old = old.filter(|old| matches!(view.status(*old), None | Some(Status::Running)));
    if let Some(remaining) = old.and_then(|old| view.drain_poll_delay(tx, old)) {
        return Ok(Wait::on(WaitReason::Draining, remaining));
    }
    Ok(view.write_state(|state| *state.transaction_mut(tx.kind) = None))
}

/// Truncates a driver's error message for storage.
pub(super) fn truncate_message(text: &str) -> String {
    text.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// Moves a transaction to a phase.
pub(super) fn enter_phase(view: &View<'_>, tx: &mut Transaction, phase: Phase) {
    tx.phase = phase;
    tx.since = view.now;
}

/// Makes the transaction the owner of the target's processes, lease and route. Supersedes any restart in progress.
pub(super) fn take_over_target(view: &View<'_>, state: &mut State, tx: &mut Transaction) {
    tx.taken = Some(view.now);
    state.clear_lease_holder(view.now);
    if let Some(restart) = &mut state.restart
        && restart.outcome.is_none()
    {
        enter_phase(view, restart, Phase::Complete);
        restart.outcome = Some(Outcome::FailedAfterFencing(Failure::Yielded));
    }
}

/// Waits for a restart that is about to commit. A restart in any other phase is superseded.
fn check_no_committing_restart(view: &View<'_>) -> Result<(), Step> {
    match &view.state.restart {
        Some(restart) if restart.phase == Phase::Committing && !is_overdue(view, restart) => {
            Err(Wait::on(WaitReason::Restart, POLL_INTERVAL))
        }
        _ => Ok(()),
    }
}

/// Waits while a person has blocked deployments with a stop, or a dependency selected by `is_required` is unmet.
fn check_blockers(view: &View<'_>, tx: &Transaction, is_required: impl Fn(&Missing) -> bool) -> Result<(), Step> {
    let blocked = check_stops(view).and_then(|()| check_capabilities(view, is_required));
    blocked.map_err(|blocked| extend_deadline(view, tx, blocked))
}

fn check_stops(view: &View<'_>) -> Result<(), Step> {
    let Some(stops) = view.fresh(&view.observed.stops) else {
        return Err(Wait::on(WaitReason::Unknown("the deployment stop"), POLL_INTERVAL));
    };
    block_on_any(stops.iter().filter(|stop| !stop.is_clear()).cloned().map(WaitReason::Stopped))
}

fn check_capabilities(view: &View<'_>, is_required: impl Fn(&Missing) -> bool) -> Result<(), Step> {
    let Some(missing) = view.fresh(&view.observed.missing) else {
        return Err(Wait::on(WaitReason::Unknown("the providers of required capabilities"), POLL_INTERVAL));
    };
    block_on_any(missing.iter().filter(|missing| is_required(missing)).cloned().map(WaitReason::Missing))
}

/// Keeps a blocked transaction from timing out, by resetting the phase's timer when half of its timeout has elapsed.
pub(super) fn extend_deadline(view: &View<'_>, tx: &Transaction, blocked: Step) -> Step {
    let half_timeout = phase_timeout(tx).unwrap_or(POLL_INTERVAL) / 2;
    match blocked {
        Step::Wait(_) if view.now.since(&tx.since) >= half_timeout => {
            view.write_transaction(tx, |_, tx| tx.since = view.now)
        }
        Step::Wait(wait) => Step::Wait(Wait { wake: wait.wake.map(|wake| wake.min(half_timeout)), ..wait }),
        step => step,
    }
}

fn block_on_any(blockers: impl Iterator<Item = WaitReason>) -> Result<(), Step> {
    let reasons: Vec<_> = blockers.collect();
    if reasons.is_empty() { Ok(()) } else { Err(Step::Wait(Wait { wake: Some(POLL_INTERVAL), on: reasons })) }
}

/// Checks with a dry run that the proxy would accept the candidate as its backend.
fn check_route(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    let Some(member) = tx.membership() else { return Err(on_candidate_exit(view, tx)) };
    let preflights = view.observed.preflights.iter().filter(|preflight| preflight.revision == view.state.revision);
    match preflights.map(|preflight| &preflight.fact).find(|preflight| preflight.member == member) {
        None => Err(enforce_deadline(view, tx, Step::Do(Effect::Preflight(member)))?),
        Some(preflight) => match &preflight.refused {
            Some(reason) if tx.is_reversible() => Err(abort_step(view, tx, Failure::Route(truncate_message(reason)))),
            // If the transaction cannot be aborted, the routing phase keeps retrying the route.
            _ => Ok(()),
        },
    }
}

/// Checks that the candidate is ready, through the stable endpoint if it has one.
fn check_serving(view: &View<'_>, tx: &Transaction, terms: Terms) -> Result<(), Step> {
    if terms.routed && view.fresh(&view.observed.route) != Some(&tx.membership()) {
        return Err(enforce_deadline(view, tx, Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL))?);
    }
    let via = if terms.routed { Via::Route } else { Via::Private };
    probe(view, tx, via, |presence| is_ready(view, terms, presence))
}

/// Returns whether the candidate has started up and does not claim a write lease.
fn is_warm(terms: Terms, presence: Presence) -> bool {
    presence.epoch.is_none()
        && (presence.health == Health::Warming || !terms.leased && presence.health == Health::Active)
}

fn is_ready(view: &View<'_>, terms: Terms, presence: Presence) -> bool {
    presence.health == Health::Active && presence.epoch == terms.leased.then_some(view.state.lease.epoch)
}

/// Challenges the candidate until a recent response satisfies `accept`.
fn probe(view: &View<'_>, tx: &Transaction, via: Via, accept: impl Fn(Presence) -> bool) -> Result<(), Step> {
    let Some(member) = tx.membership() else { return Err(on_candidate_exit(view, tx)) };
    let challenge = Step::Do(Effect::Challenge { member, via });
    let probes = view.observed.answers.iter().filter(|last_probe| last_probe.revision == view.state.revision);
    let last_probe = probes
        .map(|last_probe| &last_probe.fact)
        .find(|last_probe| last_probe.instance == tx.instance && last_probe.via == via);
    let Some(last_probe) = last_probe else { return Err(challenge) };
    let age = view.now.since(&last_probe.asked);
    // `said` is the verified response, or the reason that there was none.
    let wait_reason = match &last_probe.said {
        Ok(presence) if age <= PROBE_RESULT_TTL && accept(*presence) => return Ok(()),
        Ok(presence) if can_abort_safely(view, tx) && presence.health == Health::Failed => {
            return Err(abort_step(view, tx, Failure::Unhealthy));
        }
        Ok(_) => WaitReason::Phase(tx.kind, tx.phase),
        Err(reason) if can_abort_safely(view, tx) && is_overdue(view, tx) => {
            return Err(abort_step(view, tx, Failure::Unproven(tx.phase, truncate_message(reason))));
        }
        Err(reason) => WaitReason::Unproven(tx.kind, tx.phase, reason.clone()),
    };
    let interval = if is_overdue(view, tx) { OVERDUE_PROBE_INTERVAL } else { PROBE_INTERVAL };
    let remaining = interval.saturating_sub(age);
    let step = if remaining.is_zero() { challenge } else { Wait::on(wait_reason, remaining) };
    Err(enforce_deadline(view, tx, step)?)
}

/// Returns whether an automatic abort cannot lose client data: the candidate has not written, or has written only to
/// its own copy and has not received traffic.
pub(super) fn can_abort_safely(view: &View<'_>, tx: &Transaction) -> bool {
    // On a retry, an earlier attempt may already have received traffic.
    let never_routed = tx.attempt == 1
        && matches!(tx.phase, Phase::Leasing | Phase::AwaitingReady)
        && tx.sealed.is_some_and(|sealed| sealed.terms.routed);
    let writes_to_copy = view.fresh(&view.observed.apart) == Some(&true);
    tx.is_reversible() || never_routed && tx.kind != Kind::Restart && writes_to_copy
}

/// Returns `step`, or aborts the transaction if it is past its deadline and can be aborted safely.
pub(super) fn enforce_deadline(view: &View<'_>, tx: &Transaction, step: Step) -> PhaseResult {
    if !is_overdue(view, tx) {
        return Ok(step);
    }
    if can_abort_safely(view, tx) {
        return Err(abort_step(view, tx, Failure::Deadline(tx.phase)));
    }
    Ok(match step {
        Step::Wait(mut wait) if tx.kind != Kind::Restart => {
            wait.on.push(WaitReason::Operator(tx.id.clone()));
            Step::Wait(wait)
        }
        step => step,
    })
}

fn wait_for_observation(view: &View<'_>, tx: &Transaction, subject: &'static str) -> PhaseResult {
    enforce_deadline(view, tx, Wait::on(WaitReason::Unknown(subject), POLL_INTERVAL))
}

/// Returns whether the current phase has exceeded its timeout.
pub(super) fn is_overdue(view: &View<'_>, tx: &Transaction) -> bool {
    phase_timeout(tx).is_some_and(|timeout| view.now.since(&tx.since) >= timeout)
}

/// Returns the current phase's timeout, or `None` before the release is sealed.
fn phase_timeout(tx: &Transaction) -> Option<Duration> {
    let deadlines = tx.sealed?.terms.deadlines;
    Some(match tx.phase {
        Phase::Sealing => deadlines.installing,
        Phase::Starting => tx.pause + deadlines.starting,
        Phase::Warming => deadlines.warming,
        Phase::Fencing | Phase::Leasing => deadlines.fencing,
        Phase::AwaitingReady => deadlines.ready,
        Phase::Routing | Phase::Committing => deadlines.routing,
        Phase::Draining => tx.sealed?.terms.drain + deadlines.routing,
        Phase::Ending => deadlines.fencing,
        Phase::Aborting | Phase::Removing | Phase::Complete => deadlines.aborting,
    })
}

/// Handles the candidate's exit. Aborts if that is safe and the cause was not a reboot; otherwise starts a new attempt.
fn on_candidate_exit(view: &View<'_>, tx: &Transaction) -> Step {
    let rebooted = tx.since.boot != view.now.boot;
    if can_abort_safely(view, tx) && !rebooted {
        return abort_step(view, tx, Failure::Exited(tx.phase));
    }
    view.write_transaction(tx, |state, tx| {
        if state.lease.holder == Some(tx.instance) {
            state.clear_lease_holder(view.now);
        }
        tx.attempt += 1;
        tx.instance = Transaction::next_instance(state, &tx.id);
        tx.slot = None;
        tx.pause = if rebooted { Duration::ZERO } else { continuity::record_restart(&mut state.restarts, view.now) };
        enter_phase(view, tx, Phase::Starting);
    })
}

/// Aborts the transaction, which returns the lease and the route to the admitted generation.
pub(super) fn abort_step(view: &View<'_>, tx: &Transaction, failure: Failure) -> Step {
    view.write_transaction(tx, |state, tx| abort(state, tx, failure, view.now))
}

/// Applies the state change of [`abort_step`] in place.
pub(super) fn abort(state: &mut State, tx: &mut Transaction, failure: Failure, now: super::Time) {
    if state.lease.holder == Some(tx.instance) {
        state.clear_lease_holder(now);
    }
    if tx.crashed_with_lease() {
        state.reset_crash_history();
    }
    if tx.kind == Kind::Down {
        // Aborting `Down` brings the service back up.
        state.down = None;
    }
    tx.outcome = Some(match tx.taken {
        None => Outcome::FailedBeforeFencing(failure),
        Some(_) => Outcome::FailedAfterFencing(failure),
    });
    tx.phase = Phase::Aborting;
    tx.since = now;
}
