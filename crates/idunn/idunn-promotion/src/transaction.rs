//! The phases of a *transaction*, which is a deployment, restart or other command in progress. Each `advance_*`
//! function reads a `View` (the stored state and observations of the host) and returns the daemon's next step in one
//! phase.
//!
//! A deployment builds a release of a *target* (a service or static site) and starts a new process, the *candidate*. It
//! then *takes over* from the current process: first the write lease (the exclusive right to write the service's data)
//! moves to the candidate, and then the proxy's route. Odin is the discovery service, which may have to confirm the
//! candidate.

use super::reconcile::{self, find_free_port};
use super::view::{POLL_INTERVAL, Status, View};
use super::{
    BuildProgress, DeployedInstance, Effect, Failure, Health, Migration, Operation, Outcome, Phase, ReleaseSpec,
    ReportedStatus, Rollout, RolloutPolicy, Step, TargetState, Transaction, UnmetDependency, Via, Wait, WaitReason,
    WriteLease, handover, odin, recovery, site, teardown,
};
use idunn_runtime::Digest;
use std::time::Duration;

/// Interval between readiness probes. The longer interval below applies after the deadline.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const OVERDUE_PROBE_INTERVAL: Duration = Duration::from_secs(30);

/// Maximum length of an error message in the durable state.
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
        let mut tx = Transaction::new(state, request.id, request.kind, request.requested_by, view.now);
        match tx.kind {
            Operation::Rollback if state.current.is_none() => site::begin_rollback(state, &mut tx),
            Operation::Restart => {
                // An operator's restart runs as a deployment of the current release.
                tx.kind = Operation::Redeploy;
                tx.release = state.serving().map(|current| current.release);
                if tx.release.is_none() {
                    tx.phase = Phase::Complete;
                    tx.outcome = Some(Outcome::FailedBeforeFencing(Failure::NotDeployed));
                }
            }
            Operation::Down => teardown::begin_down(view, state, &mut tx),
            Operation::Remove => teardown::begin_removal(view, state, &mut tx),
            // Deploying to a removed target re-creates it.
            _ if state.current.is_none() => state.down_since = None,
            _ => {}
        }
        state.deployment = Some(tx);
    }))
}

/// The next step of a transaction.
pub(super) fn advance(view: &View<'_>, tx: &Transaction) -> Step {
    // An older daemon may have started an operator's restart request without converting it to `Redeploy`.
    if tx.kind == Operation::Restart && view.state.deployment.as_ref().is_some_and(|deployment| deployment.id == tx.id)
    {
        return view.write_state(|state| {
            let mut converted = Transaction { kind: Operation::Redeploy, ..tx.clone() };
            converted.release = state.current.map(|current| current.release);
            state.deployment = Some(converted);
        });
    }
    let step = match (tx.phase, tx.release) {
        (Phase::Aborting, _) => advance_aborting(view, tx),
        (Phase::Complete, _) => advance_complete(view, tx),
        (Phase::Draining, _) => Ok(teardown::advance_draining(view, tx)),
        (Phase::Stopping, _) => Ok(teardown::advance_stopping(view, tx)),
        (Phase::Removing, _) => Ok(teardown::advance_removing(view, tx)),
        (_, None) => advance_build(view, tx),
        (Phase::Preparing, Some(release)) => advance_preparing(view, tx, release),
        (_, Some(release)) if release.is_site() => site::switch_symlink(view, tx, release),
        (Phase::Starting, Some(release)) => advance_starting(view, tx, release),
        (phase, Some(release)) => match view.status(tx.instance) {
            None => wait_for_observation(view, tx, "processes"),
            Some(Status::Absent | Status::Exited) => Err(on_candidate_exit(view, tx)),
            Some(Status::Running) => match phase {
                Phase::Warming => advance_warming(view, tx, release.policy),
                Phase::Fencing => advance_fencing(view, tx, release.policy),
                Phase::Leasing => advance_leasing(view, tx, release.policy),
                Phase::AwaitingReady => advance_awaiting_ready(view, tx, release.policy),
                Phase::Routing => advance_routing(view, tx, release.policy),
                _ => advance_committing(view, tx, release),
            },
        },
    };
    let mut step = step.unwrap_or_else(|step| step);
    if let Step::Wait(wait) = &mut step
        && tx.crashed_with_lease()
        && !wait.reasons.iter().any(|wait_reason| matches!(wait_reason, WaitReason::Operator(_)))
    {
        wait.reasons.push(WaitReason::Operator(tx.id.clone()));
    }
    step
}

/// Both variants carry the next step. `Err` exists so that an unmet precondition can return early with `?`.
type PhaseResult = Result<Step, Step>;

/// Starts the build and waits until it yields a finished (`Sealed`) release.
fn advance_build(view: &View<'_>, tx: &Transaction) -> PhaseResult {
    let build = view.if_fresh(&view.observed.build).filter(|build| build.transaction == tx.id);
    Ok(match build.map(|build| &build.progress) {
        None => Step::Do(Effect::Build(tx.id.clone())),
        Some(BuildProgress::Running) => Wait::on(WaitReason::Building, POLL_INTERVAL),
        Some(BuildProgress::Failed(reason)) => abort_step(view, tx, Failure::Build(truncate_message(reason))),
        Some(BuildProgress::Built(release)) => view.write_transaction(tx, |state, tx| {
            tx.release = Some(*release);
            tx.phase_started_at = view.now;
            if tx.kind == Operation::Deploy && is_deployed(state, release.id) {
                tx.phase = Phase::Complete;
                tx.outcome = Some(Outcome::Unchanged);
            }
        }),
    })
}

/// Returns whether `release` is currently deployed. A service that is down does not count.
fn is_deployed(state: &TargetState, release: Digest) -> bool {
    let current = state.serving().map(|current| current.release);
    current.or(state.site.map(|site| site.current)).is_some_and(|release_spec| release_spec.id == release)
}

/// Installs the built release and waits until nothing blocks its start.
fn advance_preparing(view: &View<'_>, tx: &Transaction, release: ReleaseSpec) -> PhaseResult {
    let Some(releases) = view.if_fresh(&view.observed.releases) else {
        return wait_for_observation(view, tx, "releases");
    };
    if tx.kind == Operation::Rollback && release.is_site() {
        site::check_rollback(view, tx, release, releases)?;
    } else if !releases.contains(&release.id) {
        return enforce_deadline(view, tx, Step::Do(Effect::Install(release.id)));
    }
    let stop_first = release.policy.strategy == Rollout::StopFirst && release.is_service();
    check_blockers(view, tx, |unmet| stop_first || unmet.before_start)?;
    odin::check_verdict(view, tx)?;
    if stop_first {
        check_no_committing_restart(view)?;
    }
    Ok(view.write_transaction(tx, |state, tx| {
        tx.enter_phase(Phase::Starting, view.now);
        if stop_first {
            take_over_target(view, state, tx);
        }
    }))
}

/// Waits out any restart backoff, chooses a private address and starts the candidate.
fn advance_starting(view: &View<'_>, tx: &Transaction, release: ReleaseSpec) -> PhaseResult {
    match view.status(tx.instance) {
        None => return wait_for_observation(view, tx, "processes"),
        Some(Status::Running) => {
            return Ok(view.write_transaction(tx, |_, tx| tx.enter_phase(Phase::Warming, view.now)));
        }
        Some(Status::Exited) => return Ok(on_candidate_exit(view, tx)),
        Some(Status::Absent) => {}
    }
    let remaining = tx.start_delay.saturating_sub(view.now.since(&tx.phase_started_at));
    if !remaining.is_zero() {
        return Ok(Wait::on(WaitReason::Pause(tx.start_delay), remaining));
    }
    if tx.kind == Operation::Restart {
        recovery::check_brake(view)?;
    }
    if !tx.has_taken_over() {
        check_dependencies(view, |unmet| unmet.before_start).map_err(|blocked| extend_deadline(view, tx, blocked))?;
    }
    if release.policy.strategy == Rollout::StopFirst && view.has_stray_process() != Some(false) {
        return enforce_deadline(view, tx, Wait::on(WaitReason::ProcessStopping, POLL_INTERVAL));
    }
    let Some(backend) = tx.candidate_backend() else {
        let port_index = match find_free_port(view, release.policy.port_count) {
            Ok(port_index) => port_index,
            Err(step) => return enforce_deadline(view, tx, step),
        };
        return Ok(view.write_transaction(tx, |_, tx| tx.port_index = Some(port_index)));
    };
    // The list of processes published for Odin includes their addresses, so wait for it only after choosing one.
    if tx.kind != Operation::Restart && reconcile::is_published(view) != Some(true) {
        return enforce_deadline(view, tx, Wait::on(WaitReason::NotRegistered, POLL_INTERVAL));
    }
    if is_overdue(view, tx) && can_fall_back(view, tx) {
        return Ok(next_attempt(view, tx, Backoff::Skip));
    }
    enforce_deadline(view, tx, Step::Do(Effect::Start { backend, release: release.id }))
}

/// Waits for the candidate to answer a probe, then takes over from the current process.
fn advance_warming(view: &View<'_>, tx: &Transaction, policy: RolloutPolicy) -> PhaseResult {
    if !tx.has_taken_over() {
        check_blockers(view, tx, |_| true)?;
    }
    if policy.has_route {
        check_route(view, tx)?;
    }
    handover::check_snapshot(view, tx)?;
    probe(view, tx, Via::Private, |report| is_warm(policy, report))?;
    odin::check_verdict(view, tx)?;
    if !tx.has_taken_over() {
        handover::check_quiet(view, tx, policy)?;
        check_no_committing_restart(view)?;
    }
    Ok(view.write_transaction(tx, |state, tx| {
        tx.enter_phase(Phase::Fencing, view.now);
        if !tx.has_taken_over() {
            take_over_target(view, state, tx);
        }
    }))
}

/// Waits until no other process can write, migrates the data if needed, and assigns the lease to the candidate.
fn advance_fencing(view: &View<'_>, tx: &Transaction, policy: RolloutPolicy) -> PhaseResult {
    match view.has_stray_process() {
        None => return wait_for_observation(view, tx, "processes"),
        Some(true) => return enforce_deadline(view, tx, Wait::on(WaitReason::ProcessStopping, POLL_INTERVAL)),
        Some(false) => {}
    }
    if reconcile::has_lease(view.state) && view.if_fresh(&view.observed.lease) != Some(&WriteLease::Free) {
        return enforce_deadline(view, tx, Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL));
    }
    if policy.needs_lease && tx.is_reversible() {
        check_migration(view, tx)?;
        handover::check_snapshot(view, tx)?;
    }
    probe(view, tx, Via::Private, |report| is_warm(policy, report))?;
    odin::check_verdict(view, tx)?;
    Ok(view.write_transaction(tx, |state, tx| {
        tx.enter_phase(Phase::Leasing, view.now);
        if policy.needs_lease {
            state.set_lease_holder(tx.instance, view.now);
            tx.may_have_written = true;
        }
    }))
}

/// Ensures that the candidate's data is migrated. The current process's data is not modified, so this is reversible.
fn check_migration(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    match view.if_fresh(&view.observed.migration) {
        None => Err(wait_for_observation(view, tx, "the state")?),
        Some(Migration::Done) => Ok(()),
        Some(&Migration::Pending) => {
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
fn advance_leasing(view: &View<'_>, tx: &Transaction, policy: RolloutPolicy) -> PhaseResult {
    let granted = view.state.lease.grant().map(WriteLease::Granted);
    if policy.needs_lease && view.if_fresh(&view.observed.lease).copied() != granted {
        return enforce_deadline(view, tx, Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL));
    }
    Ok(view.write_transaction(tx, |_, tx| tx.enter_phase(Phase::AwaitingReady, view.now)))
}

fn advance_awaiting_ready(view: &View<'_>, tx: &Transaction, policy: RolloutPolicy) -> PhaseResult {
    probe(view, tx, Via::Private, |report| is_ready(view, policy, report))?;
    odin::check_verdict(view, tx)?;
    Ok(view.write_transaction(tx, |_, tx| tx.enter_phase(Phase::Routing, view.now)))
}

fn advance_routing(view: &View<'_>, tx: &Transaction, policy: RolloutPolicy) -> PhaseResult {
    check_serving(view, tx, policy)?;
    Ok(view.write_transaction(tx, |_, tx| tx.enter_phase(Phase::Committing, view.now)))
}

/// Checks the candidate once more and records it as the process in service.
fn advance_committing(view: &View<'_>, tx: &Transaction, release: ReleaseSpec) -> PhaseResult {
    check_serving(view, tx, release.policy)?;
    let Some(backend) = tx.candidate_backend() else { return Ok(on_candidate_exit(view, tx)) };
    Ok(view.write_transaction(tx, |state, tx| {
        tx.enter_phase(Phase::Complete, view.now);
        tx.outcome = Some(Outcome::Succeeded);
        tx.replaced = state.current.map(|old| old.backend);
        state.current = Some(DeployedInstance { backend, release, serving_since: view.now });
        state.site = None;
        // A restart must not undo a concurrent `idunn down`.
        if tx.kind != Operation::Restart {
            state.down_since = None;
            state.reset_crash_history();
        }
    }))
}

fn advance_aborting(view: &View<'_>, tx: &Transaction) -> PhaseResult {
    if let Some(release) = tx.release.filter(|release| release.is_site()) {
        return site::advance_aborting(view, tx, release);
    }
    // A candidate without an address was never started. One that is still unobservable at the deadline may be running;
    // it is then stopped as a stray process once observed, before any other process starts.
    let stop_waiting = tx.port_index.is_none() || is_overdue(view, tx);
    Ok(match view.status(tx.instance) {
        None if !stop_waiting => Wait::on(WaitReason::Unknown("processes"), POLL_INTERVAL),
        Some(Status::Running) => Wait::on(WaitReason::ProcessStopping, POLL_INTERVAL),
        _ if handover::has_restore_point(view, tx) => Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL),
        _ => view.write_transaction(tx, |_, tx| tx.enter_phase(Phase::Complete, view.now)),
    })
}

/// Waits for the replaced process to drain, then removes the transaction from the state.
fn advance_complete(view: &View<'_>, tx: &Transaction) -> PhaseResult {
    let old = tx.replaced.filter(|_| tx.outcome == Some(Outcome::Succeeded)).map(|old| old.instance);
    let old = old.filter(|old| matches!(view.status(*old), None | Some(Status::Running)));
    if let Some(remaining) = old.and_then(|old| view.drain_poll_delay(tx, old)) {
        return Ok(Wait::on(WaitReason::Draining, remaining));
    }
    Ok(view.write_state(|state| *state.transaction_mut(tx.kind) = None))
}

/// Truncates an error message for storage.
pub(super) fn truncate_message(text: &str) -> String {
    text.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// Gives the transaction control of the target's processes, lease and route. Supersedes any restart in progress.
pub(super) fn take_over_target(view: &View<'_>, state: &mut TargetState, tx: &mut Transaction) {
    tx.took_over_at = Some(view.now);
    state.clear_lease_holder(view.now);
    if let Some(restart) = &mut state.restart
        && restart.outcome.is_none()
    {
        restart.enter_phase(Phase::Complete, view.now);
        restart.outcome = Some(Outcome::FailedAfterFencing(Failure::Superseded));
    }
}

/// Waits for a restart that is about to commit. A restart in any other phase is superseded.
fn check_no_committing_restart(view: &View<'_>) -> Result<(), Step> {
    match &view.state.restart {
        Some(restart) if restart.phase == Phase::Committing && !is_overdue(view, restart) => {
            Err(Wait::on(WaitReason::RestartCommitting, POLL_INTERVAL))
        }
        _ => Ok(()),
    }
}

/// Waits while a brake (an operator's pause switch) is engaged, or a dependency selected by `is_required` is unmet.
fn check_blockers(
    view: &View<'_>,
    tx: &Transaction,
    is_required: impl Fn(&UnmetDependency) -> bool,
) -> Result<(), Step> {
    let blocked = check_deployment_brakes(view).and_then(|()| check_dependencies(view, is_required));
    blocked.map_err(|blocked| extend_deadline(view, tx, blocked))
}

fn check_deployment_brakes(view: &View<'_>) -> Result<(), Step> {
    let Some(brakes) = view.if_fresh(&view.observed.deployment_brakes) else {
        return Err(Wait::on(WaitReason::Unknown("the deployment stop"), POLL_INTERVAL));
    };
    block_on_any(brakes.iter().filter(|brake| !brake.is_clear()).cloned().map(WaitReason::Stopped))
}

fn check_dependencies(view: &View<'_>, is_required: impl Fn(&UnmetDependency) -> bool) -> Result<(), Step> {
    let Some(unmet) = view.if_fresh(&view.observed.unmet_dependencies) else {
        return Err(Wait::on(WaitReason::Unknown("the providers of required capabilities"), POLL_INTERVAL));
    };
    block_on_any(unmet.iter().filter(|unmet| is_required(unmet)).cloned().map(WaitReason::Missing))
}

/// Keeps a blocked transaction from timing out, by resetting the phase's timer when half of its timeout has elapsed.
pub(super) fn extend_deadline(view: &View<'_>, tx: &Transaction, blocked: Step) -> Step {
    let half_timeout = phase_timeout(tx).unwrap_or(POLL_INTERVAL) / 2;
    match blocked {
        Step::Wait(_) if view.now.since(&tx.phase_started_at) >= half_timeout => {
            view.write_transaction(tx, |_, tx| tx.phase_started_at = view.now)
        }
        Step::Wait(wait) => {
            Step::Wait(Wait { requeue_after: wait.requeue_after.map(|wake| wake.min(half_timeout)), ..wait })
        }
        step => step,
    }
}

fn block_on_any(blockers: impl Iterator<Item = WaitReason>) -> Result<(), Step> {
    let reasons: Vec<_> = blockers.collect();
    if reasons.is_empty() { Ok(()) } else { Err(Step::Wait(Wait::new(POLL_INTERVAL, reasons))) }
}

/// Checks with a dry run that the proxy would accept the candidate as its backend.
fn check_route(view: &View<'_>, tx: &Transaction) -> Result<(), Step> {
    let Some(backend) = tx.candidate_backend() else { return Err(on_candidate_exit(view, tx)) };
    let preflights = view.observed.preflights.iter().filter(|preflight| preflight.revision == view.state.revision);
    match preflights.map(|preflight| &preflight.value).find(|preflight| preflight.backend == backend) {
        None => Err(enforce_deadline(view, tx, Step::Do(Effect::Preflight(backend)))?),
        Some(preflight) => match &preflight.rejection {
            Some(reason) if tx.is_reversible() => Err(abort_step(view, tx, Failure::Route(truncate_message(reason)))),
            // If the transaction cannot be aborted, the routing phase keeps retrying the route.
            _ => Ok(()),
        },
    }
}

/// Checks that the candidate is ready, through the proxy if the service has a route.
fn check_serving(view: &View<'_>, tx: &Transaction, policy: RolloutPolicy) -> Result<(), Step> {
    if policy.has_route && view.if_fresh(&view.observed.route) != Some(&tx.candidate_backend()) {
        return Err(enforce_deadline(view, tx, Wait::on(WaitReason::Phase(tx.kind, tx.phase), POLL_INTERVAL))?);
    }
    let via = if policy.has_route { Via::Route } else { Via::Private };
    probe(view, tx, via, |report| is_ready(view, policy, report))
}

/// Returns whether the candidate has started up and does not claim a write lease.
fn is_warm(policy: RolloutPolicy, report: ReportedStatus) -> bool {
    report.lease_epoch.is_none()
        && (report.health == Health::Warming || (!policy.needs_lease && report.health == Health::Active))
}

/// Returns whether the candidate is serving and, if it needs the write lease, holds the latest grant (`epoch`).
fn is_ready(view: &View<'_>, policy: RolloutPolicy, report: ReportedStatus) -> bool {
    report.health == Health::Active && report.lease_epoch == policy.needs_lease.then_some(view.state.lease.epoch)
}

/// Probes the candidate until a recent response satisfies `accept`.
fn probe(view: &View<'_>, tx: &Transaction, via: Via, accept: impl Fn(ReportedStatus) -> bool) -> Result<(), Step> {
    let Some(backend) = tx.candidate_backend() else { return Err(on_candidate_exit(view, tx)) };
    let send_probe = Step::Do(Effect::Probe { backend, via });
    let probes = view.observed.probe_results.iter().filter(|probe| probe.revision == view.state.revision);
    let last_probe = probes.map(|probe| &probe.value).find(|probe| probe.instance == tx.instance && probe.via == via);
    let Some(last_probe) = last_probe else { return Err(send_probe) };
    let age = view.now.since(&last_probe.sent_at);
    let reports_failure = last_probe.response.as_ref().is_ok_and(|report| report.health == Health::Failed);
    let wait_reason = match &last_probe.response {
        Ok(report) if age <= PROBE_RESULT_TTL && accept(*report) => return Ok(()),
        _ if can_fall_back(view, tx) && (reports_failure || is_overdue(view, tx)) => {
            return Err(next_attempt(view, tx, Backoff::Skip));
        }
        Ok(report) if can_abort_safely(view, tx) && report.health == Health::Failed => {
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
    let step = if remaining.is_zero() { send_probe } else { Wait::on(wait_reason, remaining) };
    Err(enforce_deadline(view, tx, step)?)
}

/// Returns whether an automatic abort cannot lose client data: the candidate has not written, or it has not received
/// traffic and its writes went to its own copy or will be undone.
pub(super) fn can_abort_safely(view: &View<'_>, tx: &Transaction) -> bool {
    // On a retry, an earlier attempt may already have received traffic.
    let never_routed = tx.attempt == 1
        && matches!(tx.phase, Phase::Leasing | Phase::AwaitingReady)
        && tx.release.is_some_and(|release| release.policy.has_route);
    let writes_to_copy = view.if_fresh(&view.observed.writes_to_copy) == Some(&true);
    tx.is_reversible()
        || handover::can_undo(view, tx)
        || (never_routed && tx.kind != Operation::Restart && writes_to_copy)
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
        Step::Wait(mut wait) if tx.kind != Operation::Restart => {
            wait.reasons.push(WaitReason::Operator(tx.id.clone()));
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
    phase_timeout(tx).is_some_and(|timeout| view.now.since(&tx.phase_started_at) >= timeout)
}

/// Returns the current phase's timeout, or `None` until the release is built.
fn phase_timeout(tx: &Transaction) -> Option<Duration> {
    let deadlines = tx.release?.policy.deadlines;
    Some(match tx.phase {
        Phase::Preparing => deadlines.installing,
        Phase::Starting => tx.start_delay + deadlines.starting,
        Phase::Warming => deadlines.warming,
        Phase::Fencing | Phase::Leasing => deadlines.fencing,
        Phase::AwaitingReady => deadlines.ready,
        Phase::Routing | Phase::Committing => deadlines.routing,
        Phase::Draining => tx.release?.policy.drain_timeout + deadlines.routing,
        Phase::Stopping => deadlines.fencing,
        Phase::Aborting | Phase::Removing | Phase::Complete => deadlines.aborting,
    })
}

/// Handles the candidate's exit. Aborts if that is safe and the cause was not a reboot; otherwise starts a new attempt.
fn on_candidate_exit(view: &View<'_>, tx: &Transaction) -> Step {
    let rebooted = tx.phase_started_at.boot != view.now.boot;
    if rebooted || can_fall_back(view, tx) {
        next_attempt(view, tx, Backoff::Skip)
    } else if can_abort_safely(view, tx) {
        abort_step(view, tx, Failure::Exited(tx.phase))
    } else {
        next_attempt(view, tx, Backoff::Apply)
    }
}

/// Returns whether the candidate tries a change, and an attempt with the admitted configuration follows if it fails.
///
/// A backup that has reached the lease already has its snapshot. It aborts if it can, which also undoes the writes.
fn can_fall_back(view: &View<'_>, tx: &Transaction) -> bool {
    let tries_change = view.handover.is_some_and(|handover| handover.trying_changes.contains(&tx.instance));
    tries_change && (tx.is_reversible() || !can_abort_safely(view, tx))
}

enum Backoff {
    Apply,
    Skip,
}

/// Replaces the candidate. If that still runs, it is now a stray process, which must exit before the next one starts.
fn next_attempt(view: &View<'_>, tx: &Transaction, backoff: Backoff) -> Step {
    view.write_transaction(tx, |state, tx| {
        if state.lease.holder == Some(tx.instance) {
            state.clear_lease_holder(view.now);
        }
        tx.attempt += 1;
        tx.instance = Transaction::next_instance(state, &tx.id);
        tx.port_index = None;
        tx.start_delay = match backoff {
            Backoff::Apply => recovery::record_restart(&mut state.restarts, view.now),
            Backoff::Skip => Duration::ZERO,
        };
        tx.enter_phase(Phase::Starting, view.now);
    })
}

/// Aborts the transaction, which returns the lease and the route to the current process.
pub(super) fn abort_step(view: &View<'_>, tx: &Transaction, failure: Failure) -> Step {
    view.write_transaction(tx, |state, tx| abort(state, tx, failure, view.now))
}

/// Applies the state change of [`abort_step`] in place.
pub(super) fn abort(state: &mut TargetState, tx: &mut Transaction, failure: Failure, now: super::Time) {
    if state.lease.holder == Some(tx.instance) {
        state.clear_lease_holder(now);
    }
    if tx.crashed_with_lease() {
        state.reset_crash_history();
    }
    if tx.kind == Operation::Down {
        // Aborting `Down` brings the service back up.
        state.down_since = None;
    }
    tx.outcome = Some(match tx.took_over_at {
        None => Outcome::FailedBeforeFencing(failure),
        Some(_) => Outcome::FailedAfterFencing(failure),
    });
    tx.enter_phase(Phase::Aborting, now);
}
