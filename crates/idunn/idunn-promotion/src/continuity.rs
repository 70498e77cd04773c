//! Continuity: the admitted release, and nothing else, is started again when its process has ended or no longer answers.

use super::view::{LOOK_AGAIN, Status, View};
use super::{
    Condition, Effect, Incident, Kind, Membership, Note, Outcome, Phase, Restarts, Step, Time, Transaction, Via, Wait,
};
use std::time::Duration;

/// So many restarts within an hour are an incident. They still go on.
pub const MANY: usize = 6;

const SHORTEST_PAUSE: Duration = Duration::from_secs(5);
const LONGEST_PAUSE: Duration = Duration::from_secs(300);

/// A process that ran this long was well.
pub(super) const HEALTHY: Duration = Duration::from_secs(600);

/// An answer of a process that is well holds for so long. Nobody wakes for the next question: it is asked when somebody
/// looks at the target anyway.
const WELL: Duration = Duration::from_secs(50);

/// A process that was asked in vain is asked again after this.
const DOUBT: Duration = Duration::from_secs(30);

/// So many questions in vain, one after the other, are no slow moment: two minutes at least.
const HOPELESS: u32 = 5;

/// Begins a restart when the admitted process has ended, or runs but is beyond hope, no transaction has taken the target
/// and it shall not be down.
pub(super) fn begin(view: &View<'_>) -> Option<Step> {
    let state = view.state;
    let admitted = state.admitted?;
    if state.owner().is_some() || state.restart.is_some() || state.down.is_some() {
        return None;
    }
    let hangs = view.status(admitted.member.instance)? == Status::Runs;
    if hangs && let Err(step) = check_hopeless(view, admitted.member) {
        return step;
    }
    // Neither a reboot nor a deployment that was given up is the service's fault.
    let given_up = |tx: &Transaction| matches!(tx.outcome, Some(Outcome::FailedAfterFencing(_)));
    let free = admitted.since.boot != view.now.boot || state.deployment.as_ref().is_some_and(given_up);
    Some(view.write(|state| {
        // The revision never comes again, so no other restart of this target has this name.
        let id = format!("restart-{}", state.revision).parse().expect("a word and a number are a name");
        if view.now.since(&admitted.since) >= HEALTHY {
            state.restarts.streak = 0;
        }
        if hangs && !state.incidents.iter().any(|incident| incident.condition == Condition::Unresponsive) {
            state.incidents.push(Incident { condition: Condition::Unresponsive, opened: view.now });
        }
        state.fence(view.now);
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
            pause: if free { Duration::ZERO } else { charge(&mut state.restarts, view.now) },
            taken: Some(view.now),
            leased: false,
            replaced: None,
            outcome: None,
        });
    }))
}

/// Finds out whether a process that runs does its work. It is asked at its private address, so no proxy is to blame, and
/// it is stopped only when it may be started again.
fn check_hopeless(view: &View<'_>, member: Membership) -> Result<(), Option<Step>> {
    let challenge = || Some(Step::Do(Effect::Challenge { member, via: Via::Private }));
    let mut answers = view.observed.answers.iter().map(|answer| &answer.fact);
    let answer = answers.find(|answer| answer.instance == member.instance && answer.via == Via::Private);
    let Some(answer) = answer else { return Err(challenge()) };
    let age = view.now.since(&answer.asked);
    let again = if answer.in_vain == 0 { WELL } else { DOUBT };
    let rest = again.saturating_sub(age);
    match answer.in_vain {
        HOPELESS.. if age < WELL => check_brake(view).map_err(Some),
        _ if rest.is_zero() => Err(challenge()),
        0 => Err(None),
        _ => Err(Some(Wait::on(Note::Silent, rest))),
    }
}

/// Counts a restart, and says how long to wait before it.
pub(super) fn charge(restarts: &mut Restarts, now: Time) -> Duration {
    let pause = SHORTEST_PAUSE.saturating_mul(1 << restarts.streak.min(10)).min(LONGEST_PAUSE);
    restarts.streak = restarts.streak.saturating_add(1);
    if restarts.charged.len() >= MANY {
        restarts.charged.remove(0);
    }
    restarts.charged.push(now);
    pause
}

/// Holds a restart while the lifecycle brake does not admit it.
pub(super) fn check_brake(view: &View<'_>) -> Result<(), Step> {
    match view.fresh(&view.observed.lifecycle) {
        None => Err(Wait::on(Note::Unknown("the lifecycle brake"), LOOK_AGAIN)),
        Some(stop) if !stop.admits() => Err(Wait::on(Note::Braked(stop.clone()), LOOK_AGAIN)),
        Some(_) => Ok(()),
    }
}
