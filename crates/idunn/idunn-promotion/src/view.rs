//! State, observations and time together, and the questions that every part of the decision asks of them.

use super::{Effect, Fact, Note, Observed, State, Step, Time, Transaction, Tried, Wait, standing};
use idunn_runtime::Digest;
use std::time::Duration;

/// How long to wait for something that no event announces.
pub(super) const LOOK_AGAIN: Duration = Duration::from_secs(5);

/// A client that was led to a process is connected to it within this.
const MOMENT: Duration = Duration::from_secs(1);

/// What was done in vain is tried again after this, then after twice as long each time.
const REST: Duration = Duration::from_millis(500);
const LONGEST_REST: Duration = Duration::from_secs(60);

/// What a decision is made from.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) state: &'a State,
    pub(super) observed: &'a Observed,
    pub(super) now: Time,
}

/// What is known of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Absent,
    Runs,
    Ended,
}

impl<'a> View<'a> {
    /// The fact, if it was seen since the state last changed.
    pub(super) fn fresh<T>(&self, fact: &'a Fact<T>) -> Option<&'a T> {
        fact.as_ref().filter(|seen| seen.revision == self.state.revision).map(|seen| &seen.fact)
    }

    /// What is known of a process, if anything is.
    pub(super) fn status(&self, instance: Digest) -> Option<Status> {
        let processes = self.fresh(&self.observed.processes)?;
        Some(match processes.iter().find(|process| process.instance == instance) {
            None => Status::Absent,
            Some(process) if process.runs => Status::Runs,
            Some(_) => Status::Ended,
        })
    }

    /// Whether a process is known to run.
    pub(super) fn runs(&self, instance: Digest) -> bool {
        self.status(instance) == Some(Status::Runs)
    }

    /// A process that runs and must not; an error if that is not known.
    pub(super) fn intruder(&self) -> Option<Option<Digest>> {
        let processes = self.fresh(&self.observed.processes)?;
        let intruder =
            processes.iter().find(|process| process.runs && !standing::may_run(self.state, process.instance));
        Some(intruder.map(|process| process.instance))
    }

    /// When to look again at a process that finishes what it has begun; nothing once its time is over. It needs none when
    /// all clients have left it, and none can have been on the way to it.
    pub(super) fn drain(&self, tx: &Transaction, instance: Digest) -> Option<Duration> {
        let passed = self.now.since(&tx.since);
        let rest = tx.sealed?.terms.drain.saturating_sub(passed);
        let way = MOMENT.saturating_sub(passed);
        let left = self.fresh(&self.observed.left) == Some(&instance) && way.is_zero();
        (!left && !rest.is_zero()).then_some(rest.min(if way.is_zero() { LOOK_AGAIN } else { way }))
    }

    /// A change of the state.
    pub(super) fn write(&self, change: impl FnOnce(&mut State)) -> Step {
        let mut state = self.state.clone();
        change(&mut state);
        state.revision += 1;
        Step::Write(Box::new(state))
    }

    /// A change of a transaction, and of the state around it.
    pub(super) fn change(&self, tx: &Transaction, change: impl FnOnce(&mut State, &mut Transaction)) -> Step {
        self.write(|state| {
            let mut changed = state.slot(tx.kind).take().expect("the transaction is one of the state's");
            change(state, &mut changed);
            *state.slot(tx.kind) = Some(changed);
        })
    }

    /// How an effect was tried since the state last changed, if it was.
    pub(super) fn tried(&self, effect: &Effect) -> Option<&'a Tried> {
        let tried = self.observed.tried.iter().filter(|tried| tried.revision == self.state.revision);
        tried.map(|tried| &tried.fact).find(|tried| tried.effect == *effect)
    }

    /// How long an effect has to rest that was done in vain. A question may be asked again.
    pub(super) fn rest(&self, effect: &Effect) -> Option<Wait> {
        let tried = self.tried(effect)?;
        if tried.error.is_none() && matches!(effect, Effect::Challenge { .. }) {
            return None;
        }
        let pause = REST.saturating_mul(1 << tried.times.saturating_sub(1).min(10)).min(LONGEST_REST);
        let rest = pause.saturating_sub(self.now.since(&tried.last));
        // Nobody waits for tidiness, unless it fails.
        let tidies = matches!(effect, Effect::Prune(_) | Effect::RemoveWorkspace(_));
        let note = (!tidies || tried.error.is_some()).then(|| Note::Tried(effect.clone(), tried.error.clone()));
        (!rest.is_zero()).then(|| Wait { wake: Some(rest), on: note.into_iter().collect() })
    }
}
