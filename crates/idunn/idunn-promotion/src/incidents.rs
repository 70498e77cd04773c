//! When an operator is called, and when that is over.

use super::transaction::is_late;
use super::view::View;
use super::{Condition, Incident, Kind, Phase, Step, Transaction, Wait, continuity};
use std::time::Duration;

const AN_HOUR: Duration = Duration::from_secs(3600);

/// Opens and closes incidents.
pub(super) fn next(view: &View<'_>) -> Option<Step> {
    let open = |condition: &Condition| view.state.incidents.iter().any(|incident| incident.condition == *condition);
    let over = view.state.incidents.iter().position(|incident| is_over(view, &incident.condition));
    if let Some(over) = over {
        return Some(view.write(|state| {
            if state.incidents.remove(over).condition == Condition::ContinuityExhausted {
                state.restarts.charged.clear();
            }
        }));
    }
    let stuck = view.state.transactions().filter(|tx| needs_operator(view, tx));
    let stuck = stuck.map(|tx| Condition::OperatorRequired(tx.id.clone()));
    let exhausted = is_exhausted(view).then_some(Condition::ContinuityExhausted);
    match exhausted.into_iter().chain(stuck).find(|condition| !open(condition)) {
        Some(condition) => Some(view.write(|state| state.incidents.push(Incident { condition, opened: view.now }))),
        None => wake(view),
    }
}

fn is_exhausted(view: &View<'_>) -> bool {
    let charged = &view.state.restarts.charged;
    charged.len() >= continuity::MANY && view.now.since(&charged[0]) < AN_HOUR
}

/// A transaction that no deadline ends: it has held the target for longer than all its phases may take together,
/// or its candidate crashed after it may have written.
fn needs_operator(view: &View<'_>, tx: &Transaction) -> bool {
    let (Some(taken), Some(sealed)) = (tx.taken, tx.sealed) else {
        return tx.phase == Phase::Aborting && is_late(view, tx);
    };
    let times = sealed.terms.deadlines;
    let all = times.starting + times.warming + times.fencing + times.ready + times.routing;
    match tx.phase {
        Phase::Aborting | Phase::Ending | Phase::Removing => is_late(view, tx),
        Phase::Complete => false,
        _ if tx.crashed_with_lease() => true,
        _ => !tx.is_reversible() && (is_late(view, tx) || view.now.since(&taken) >= all),
    }
}

fn is_over(view: &View<'_>, condition: &Condition) -> bool {
    match condition {
        Condition::OperatorRequired(id) => {
            !view.state.transactions().any(|tx| tx.id == *id && tx.phase != Phase::Complete)
        }
        Condition::ContinuityExhausted | Condition::Unresponsive => {
            well_since(view).is_none_or(|since| since >= continuity::HEALTHY)
        }
    }
}

/// How long the service has run without a process that had to be started again; nothing if there is none to run.
fn well_since(view: &View<'_>) -> Option<Duration> {
    let is_again = |tx: &Transaction| tx.phase.is_forward() && (tx.kind == Kind::Restart || tx.attempt > 1);
    if view.state.transactions().any(is_again) {
        return Some(Duration::ZERO);
    }
    Some(view.now.since(&view.state.serving()?.since))
}

/// When an incident closes though nothing else happens.
fn wake(view: &View<'_>) -> Option<Step> {
    let ends_by_itself = |incident: &Incident| !matches!(incident.condition, Condition::OperatorRequired(_));
    let rest = continuity::HEALTHY.saturating_sub(well_since(view)?);
    view.state.incidents.iter().any(ends_by_itself).then_some(Step::Wait(Wait { wake: Some(rest), on: Vec::new() }))
}
