//! Crash recovery ("continuity"): restarts the admitted release (the one in service) when its process exits or fails
//! its liveness probes. An operator can block these restarts with the lifecycle brake.
//!
//! A restart is a `Transaction` that goes through the same phases as a deployment. The functions here perform no I/O:
//! they read a `View` (the stored state, observations of the host and the time) and return the daemon's next `Step`. A
//! *challenge* is a liveness probe, and a `Membership` is a process with its private address.

use super::view::{POLL_INTERVAL, Status, View};
use super::{
    Condition, Effect, Incident, Kind, Membership, Outcome, Phase, Restarts, Step, Time, Transaction, Via, Wait,
    WaitReason,
};
pub use crate::deprecated::continuity::*;
use std::time::Duration;

/// Number of restarts within an hour that opens an incident. Restarts continue regardless.
pub const CRASH_LOOP_THRESHOLD: usize = 6;

const INITIAL_RESTART_BACKOFF: Duration = Duration::from_secs(5);
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(300);

/// Uptime after which the restart backoff is reset.
pub(super) const STABLE_UPTIME: Duration = Duration::from_secs(600);

/// Minimum interval between successful liveness probes. No timer is set for it: the next probe runs when the target is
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
    let admitted = state.admitted?;
    if state.owner().is_some() || state.restart.is_some() || state.down.is_some() {
        return None;
    }
    let still_running = view.status(admitted.member.instance)? == Status::Running;
    if still_running && let Err(step) = check_unresponsive(view, admitted.member) {
        return step;
    }
    // Skip the backoff after a reboot or an aborted deployment, since the service did not crash.
    let was_aborted = |tx: &Transaction| matches!(tx.outcome, Some(Outcome::FailedAfterFencing(_)));
    let skip_backoff = admitted.since.boot != view.now.boot || state.deployment.as_ref().is_some_and(was_aborted);
    Some(view.write_state(|state| {
        // Revisions are never reused, so this ID is unique within the target.
        let id = format!("restart-{}", state.revision).parse().expect("`restart-<number>` is a valid name");
        if view.now.since(&admitted.since) >= STABLE_UPTIME {
            state.restarts.streak = 0;
        }
        if still_running && !state.incidents.iter().any(|incident| incident.condition == Condition::Unresponsive) {
            state.incidents.push(Incident { condition: Condition::Unresponsive, opened: view.now });
        }
        state.clear_lease_holder(view.now);
        state.restart = Some(Transaction {
            instance: Transaction::next_instance(state, &id),
            id,
            kind: Kind::Restart,
            by: String::new(),
            phase: Phase::Starting,
            since: view.now,
            sealed: Some(admitted.sealed),
            attempt: 1,
            slot: None,
            pause: if skip_backoff { Duration::ZERO } else { record_restart(&mut state.restarts, view.now) },
            taken: Some(view.now),
            leased: false,
            replaced: None,
            outcome: None,
        });
    }))
}

/// Returns `Ok` if a running process has failed enough probes and the lifecycle brake allows a restart. Otherwise `Err`
/// carries the step to take, if any. Probes use the private address, so that a proxy failure cannot cause a restart.
fn check_unresponsive(view: &View<'_>, member: Membership) -> Result<(), Option<Step>> {
    let challenge = || Some(Step::Do(Effect::Challenge { member, via: Via::Private }));
    let mut probes = view.observed.answers.iter().map(|last_probe| &last_probe.fact);
    let last_probe = probes.find(|last_probe| last_probe.instance == member.instance && last_probe.via == Via::Private);
    let Some(last_probe) = last_probe else { return Err(challenge()) };
    let age = view.now.since(&last_probe.asked);
    let consecutive_failures = last_probe.in_vain;
    let period = if consecutive_failures == 0 { PROBE_PERIOD } else { PROBE_RETRY_PERIOD };
    let remaining = period.saturating_sub(age);
    match consecutive_failures {
        PROBE_FAILURE_THRESHOLD.. if age < PROBE_PERIOD => check_brake(view).map_err(Some),
        _ if remaining.is_zero() => Err(challenge()),
        0 => Err(None),
        _ => Err(Some(Wait::on(WaitReason::Silent, remaining))),
    }
}

/// Records a restart and returns its backoff delay.
pub(super) fn record_restart(restarts: &mut Restarts, now: Time) -> Duration {
    let backoff = INITIAL_RESTART_BACKOFF.saturating_mul(1 << restarts.streak.min(10)).min(MAX_RESTART_BACKOFF);
    restarts.streak = restarts.streak.saturating_add(1);
    // `charged` holds the times of the latest restarts.
    if restarts.charged.len() >= CRASH_LOOP_THRESHOLD {
        restarts.charged.remove(0);
    }
    restarts.charged.push(now);
    backoff
}

/// Blocks a restart while the lifecycle brake is engaged or unreadable.
pub(super) fn check_brake(view: &View<'_>) -> Result<(), Step> {
    match view.fresh(&view.observed.lifecycle) {
        None => Err(Wait::on(WaitReason::Unknown("the lifecycle brake"), POLL_INTERVAL)),
        Some(brake) if !brake.is_clear() => Err(Wait::on(WaitReason::Braked(brake.clone()), POLL_INTERVAL)),
        Some(_) => Ok(()),
    }
}
