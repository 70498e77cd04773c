//! Crash recovery: restarts a service when its process exits or fails its liveness probes. An operator can pause these
//! restarts with a switch, the lifecycle brake.
//!
//! A restart is a `Transaction` that goes through the same phases as a deployment. The functions here perform no I/O:
//! they read a `View` (the stored state, observations of the host and the time) and return the daemon's next `Step`.

use super::view::{POLL_INTERVAL, Status, View};
use super::{
    Backend, Condition, Effect, Failure, Incident, Operation, Outcome, Phase, Restarts, Step, Time, Transaction, Via,
    Wait, WaitReason,
};
use std::time::Duration;

/// Number of restarts within an hour that opens an incident (an alert for the operator). Restarts continue regardless.
pub(crate) const CRASH_LOOP_THRESHOLD: usize = 6;

const INITIAL_RESTART_BACKOFF: Duration = Duration::from_secs(5);
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(300);

/// Uptime after which the restart backoff is reset.
pub(super) const STABLE_UPTIME: Duration = Duration::from_secs(600);

/// Minimum interval between successful liveness probes. No timer is set for it: the next probe runs when the service is
/// next reconciled.
const PROBE_PERIOD: Duration = Duration::from_secs(50);

/// Delay before the next probe after a failed one.
const PROBE_RETRY_PERIOD: Duration = Duration::from_secs(30);

/// Consecutive failed probes before a restart. They span at least two minutes, so a brief stall is tolerated.
const PROBE_FAILURE_THRESHOLD: u32 = 5;

/// Begins a restart if the process in service has exited or is unresponsive. Does nothing if that process is already
/// being replaced, or if an operator took the service down.
pub(super) fn begin_restart(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let current = state.current?;
    if state.controlling_transaction().is_some() || state.restart.is_some() || state.is_down() {
        return None;
    }
    let still_running = view.status(current.backend.instance)? == Status::Running;
    if still_running {
        match check_liveness(view, current.backend) {
            Liveness::Healthy => return None,
            Liveness::Undecided(step) => return Some(step),
            Liveness::Failed => {
                if let Err(wait) = check_brake(view) {
                    return Some(wait);
                }
            }
        }
    }
    // Skip the backoff after a reboot or an aborted deployment, since the service did not crash. `FailedAfterFencing`
    // marks a deployment that was aborted after it began to displace this process.
    let was_aborted = |tx: &Transaction| matches!(tx.outcome, Some(Outcome::FailedAfterFencing(_)));
    let skip_backoff =
        current.serving_since.boot != view.now.boot || state.deployment.as_ref().is_some_and(was_aborted);
    Some(view.write_state(|state| {
        // Revisions are never reused, so this ID is unique within the service.
        let id = format!("restart-{}", state.revision).parse().expect("`restart-<number>` is a valid name");
        if view.now.since(&current.serving_since) >= STABLE_UPTIME {
            state.restarts.streak = 0;
        }
        if still_running && !state.incidents.iter().any(|incident| incident.condition == Condition::Unresponsive) {
            state.incidents.push(Incident { condition: Condition::Unresponsive, opened: view.now });
        }
        // Revoke the old process's exclusive right to write the service's data.
        state.clear_lease_holder(view.now);
        let mut tx = Transaction::new(state, id, Operation::Restart, String::new(), view.now);
        tx.phase = Phase::Starting;
        tx.release = Some(current.release);
        tx.took_over_at = Some(view.now);
        if !skip_backoff {
            tx.start_delay = record_restart(&mut state.restarts, view.now);
        }
        state.restart = Some(tx);
    }))
}

/// Returns whether the candidate of a restart or a backup may try a change of the configuration. The attempt after a
/// failed change has no backoff, so it must use the admitted configuration, even if the files have changed again.
pub fn may_try_change(tx: &Transaction) -> bool {
    tx.attempt == 1 || !tx.start_delay.is_zero()
}

/// Returns whether a transaction gives up its candidate, between two consecutive states, because that did not become
/// healthy. A reboot, a cancellation or a failed snapshot says nothing about the candidate's configuration.
pub fn has_candidate_failed(before: &Transaction, after: &Transaction) -> bool {
    if before.instance != after.instance {
        return before.phase_started_at.boot == after.phase_started_at.boot;
    }
    let Some(Outcome::FailedBeforeFencing(failure) | Outcome::FailedAfterFencing(failure)) = &after.outcome else {
        return false;
    };
    let is_unhealthy = matches!(
        failure,
        Failure::Exited(_) | Failure::Unhealthy | Failure::Unproven(..) | Failure::Deadline(Phase::AwaitingReady)
    );
    before.outcome.is_none() && is_unhealthy
}

enum Liveness {
    /// The last probe succeeded, and the next one is not due yet.
    Healthy,
    /// Another probe is needed. The step sends it or waits until it is due.
    Undecided(Step),
    /// Enough consecutive probes have failed to justify a restart.
    Failed,
}

/// Evaluates the liveness probes of a running process. They use the process's own address, so that a proxy failure
/// cannot cause a restart.
fn check_liveness(view: &View<'_>, backend: Backend) -> Liveness {
    let send_probe = Liveness::Undecided(Step::Do(Effect::Probe { backend, via: Via::Private }));
    let mut probes = view.observed.probe_results.iter().map(|probe| &probe.value);
    let last_probe = probes.find(|probe| probe.instance == backend.instance && probe.via == Via::Private);
    let Some(last_probe) = last_probe else { return send_probe };
    let age = view.now.since(&last_probe.sent_at);
    let failures = last_probe.consecutive_failures;
    let period = if failures == 0 { PROBE_PERIOD } else { PROBE_RETRY_PERIOD };
    if failures >= PROBE_FAILURE_THRESHOLD && age < PROBE_PERIOD {
        Liveness::Failed
    } else if age >= period {
        send_probe
    } else if failures == 0 {
        Liveness::Healthy
    } else {
        Liveness::Undecided(Wait::on(WaitReason::LivenessProbeFailed, period - age))
    }
}

/// Records a restart and returns its backoff delay.
pub(super) fn record_restart(restarts: &mut Restarts, now: Time) -> Duration {
    let backoff = INITIAL_RESTART_BACKOFF.saturating_mul(1 << restarts.streak.min(10)).min(MAX_RESTART_BACKOFF);
    restarts.streak = restarts.streak.saturating_add(1);
    if restarts.recent_times.len() >= CRASH_LOOP_THRESHOLD {
        restarts.recent_times.remove(0);
    }
    restarts.recent_times.push(now);
    backoff
}

/// Blocks a restart while the lifecycle brake is engaged or unreadable.
pub(super) fn check_brake(view: &View<'_>) -> Result<(), Step> {
    match view.if_fresh(&view.observed.lifecycle_brake) {
        None => Err(Wait::on(WaitReason::Unknown("the lifecycle brake"), POLL_INTERVAL)),
        Some(brake) if !brake.is_clear() => Err(Wait::on(WaitReason::Braked(brake.clone()), POLL_INTERVAL)),
        Some(_) => Ok(()),
    }
}
