//! The part of the deployment state machine that opens and closes incidents: entries in a service's stored state that
//! alert the operator. It reads a `View` (that state, observations of the host and the time) and returns the daemon's
//! next `Step`.
//!
//! `CrashLoop` and `Unresponsive` close once the service has run stably again. `OperatorRequired` reports a stuck
//! transaction (a deployment or other command in progress), and closes when that transaction completes.

use super::transaction::is_overdue;
use super::view::View;
use super::{Condition, Incident, Operation, Phase, Step, Transaction, Wait, recovery};
use std::time::Duration;

const CRASH_LOOP_WINDOW: Duration = Duration::from_secs(3600);

/// Restarts of a new release that open an incident. It is reported early, while a rollback is still the likely fix.
const NEW_RELEASE_CRASH_LOOP_THRESHOLD: usize = 2;

/// Returns a step that closes one resolved incident or opens one new incident, or else waits for one to resolve.
pub(super) fn reconcile(view: &View<'_>) -> Option<Step> {
    let is_open = |condition: &Condition| view.state.incidents.iter().any(|incident| incident.condition == *condition);
    let resolved_index = view.state.incidents.iter().position(|incident| is_resolved(view, &incident.condition));
    if let Some(resolved_index) = resolved_index {
        return Some(view.write_state(|state| {
            if state.incidents.remove(resolved_index).condition == Condition::CrashLoop {
                state.restarts.recent_times.clear();
            }
        }));
    }
    let stuck = view.state.transactions().filter(|tx| needs_operator(view, tx));
    let stuck = stuck.map(|tx| Condition::OperatorRequired(tx.id.clone()));
    let crash_loop = is_crash_looping(view).then_some(Condition::CrashLoop);
    match crash_loop.into_iter().chain(stuck).find(|condition| !is_open(condition)) {
        Some(condition) => {
            Some(view.write_state(|state| state.incidents.push(Incident { condition, opened: view.now })))
        }
        None => schedule_wakeup(view),
    }
}

fn is_crash_looping(view: &View<'_>) -> bool {
    let restart_times = &view.state.restarts.recent_times;
    let is_new_release = view.state.restart.is_some() && view.handover.is_some_and(|handover| handover.is_new_release);
    let threshold = if is_new_release { NEW_RELEASE_CRASH_LOOP_THRESHOLD } else { recovery::CRASH_LOOP_THRESHOLD };
    restart_times.len() >= threshold && view.now.since(&restart_times[0]) < CRASH_LOOP_WINDOW
}

/// Returns whether a transaction is stuck and cannot be aborted automatically: it is past its deadlines, or its new
/// process crashed after it may have written data.
///
/// A transaction that has not yet taken over from the old process aborts itself on timeout, so it counts as stuck only
/// if that abort is overdue.
fn needs_operator(view: &View<'_>, tx: &Transaction) -> bool {
    let (Some(taken_over_at), Some(release)) = (tx.took_over_at, tx.release) else {
        return tx.phase == Phase::Aborting && is_overdue(view, tx);
    };
    let timeouts = release.policy.deadlines;
    let total_timeout = timeouts.starting + timeouts.warming + timeouts.fencing + timeouts.ready + timeouts.routing;
    match tx.phase {
        Phase::Aborting | Phase::Stopping | Phase::Removing => is_overdue(view, tx),
        Phase::Complete => false,
        _ if tx.crashed_with_lease() => true,
        _ => !tx.is_reversible() && (is_overdue(view, tx) || view.now.since(&taken_over_at) >= total_timeout),
    }
}

fn is_resolved(view: &View<'_>, condition: &Condition) -> bool {
    match condition {
        Condition::OperatorRequired(id) => {
            let awaits_restore = view.handover.is_some_and(|handover| handover.restore_point.as_ref() == Some(id));
            !awaits_restore && !view.state.transactions().any(|tx| tx.id == *id && tx.phase != Phase::Complete)
        }
        &Condition::CrashLoop | Condition::Unresponsive => {
            stable_uptime(view).is_none_or(|uptime| uptime >= recovery::STABLE_UPTIME)
        }
    }
}

/// Returns how long the service has run without a restart, or `None` if no service should be running.
fn stable_uptime(view: &View<'_>) -> Option<Duration> {
    let is_restarting = |tx: &Transaction| tx.phase.is_advancing() && (tx.kind == Operation::Restart || tx.attempt > 1);
    if view.state.transactions().any(is_restarting) {
        return Some(Duration::ZERO);
    }
    Some(view.now.since(&view.state.serving()?.serving_since))
}

/// Schedules a wakeup for when an incident will close automatically.
fn schedule_wakeup(view: &View<'_>) -> Option<Step> {
    let closes_automatically = |incident: &Incident| !matches!(incident.condition, Condition::OperatorRequired(_));
    let remaining = recovery::STABLE_UPTIME.saturating_sub(stable_uptime(view)?);
    view.state.incidents.iter().any(closes_automatically).then_some(Step::Wait(Wait::new(remaining, Vec::new())))
}
