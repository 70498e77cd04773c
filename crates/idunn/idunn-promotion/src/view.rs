//! The inputs from which the deployment state machine decides its next step for one service: the stored state,
//! observations of the host, and the time. This module has the queries that all reconcilers share.
//!
//! An `Effect` is an action on the host, such as starting a process, and a `Transaction` is a deployment or other
//! command in progress.

use super::handover::Handover;
use super::{
    Attempts, Effect, Observation, Observed, Step, TargetState, Time, Transaction, Wait, WaitReason, reconcile,
};
use idunn_runtime::Digest;
use std::time::Duration;

/// Polling interval for conditions that produce no event.
pub(super) const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Time allowed for a connection that was already routed to reach its backend.
const CONNECT_GRACE_PERIOD: Duration = Duration::from_secs(1);

/// Delay before the first retry of an effect. It doubles with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(60);

/// The inputs of one decision.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) state: &'a TargetState,
    pub(super) observed: &'a Observed,
    /// The observations of snapshots and work in flight, or `None` if they are unknown.
    pub(super) handover: Option<&'a Handover>,
    pub(super) now: Time,
}

/// The observed status of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Status {
    Absent,
    Running,
    Exited,
}

impl<'a> View<'a> {
    /// Returns the observation if it was made at the current state revision.
    pub(super) fn if_fresh<T>(&self, observation: &'a Observation<T>) -> Option<&'a T> {
        let observation = observation.as_ref()?;
        (observation.revision == self.state.revision).then_some(&observation.value)
    }

    /// Returns the status of a process, or `None` if processes could not be observed.
    pub(super) fn status(&self, instance: Digest) -> Option<Status> {
        let processes = self.if_fresh(&self.observed.processes)?;
        Some(match processes.iter().find(|process| process.instance == instance) {
            None => Status::Absent,
            Some(process) if process.is_running => Status::Running,
            Some(_) => Status::Exited,
        })
    }

    /// Whether a process is known to run.
    pub(super) fn is_running(&self, instance: Digest) -> bool {
        self.status(instance) == Some(Status::Running)
    }

    /// Returns whether a process is running that is not allowed to run, or `None` if processes could not be observed.
    pub(super) fn has_stray_process(&self) -> Option<bool> {
        let processes = self.if_fresh(&self.observed.processes)?;
        Some(processes.iter().any(|process| process.is_running && !reconcile::may_run(self.state, process.instance)))
    }

    /// Returns the delay before checking a draining process again, or `None` if draining is finished: it has timed out,
    /// or all clients have disconnected and no new connection can be in flight.
    pub(super) fn drain_poll_delay(&self, tx: &Transaction, instance: Digest) -> Option<Duration> {
        let elapsed = self.now.since(&tx.phase_started_at);
        let remaining = tx.release?.policy.drain_timeout.saturating_sub(elapsed);
        let grace = CONNECT_GRACE_PERIOD.saturating_sub(elapsed);
        let drained = self.if_fresh(&self.observed.drained_instance) == Some(&instance) && grace.is_zero();
        if drained || remaining.is_zero() {
            return None;
        }
        let next_check = if grace.is_zero() { POLL_INTERVAL } else { grace };
        Some(remaining.min(next_check))
    }

    /// Returns a step that writes the modified state at the next revision.
    pub(super) fn write_state(&self, change: impl FnOnce(&mut TargetState)) -> Step {
        let mut state = self.state.clone();
        change(&mut state);
        state.revision += 1;
        Step::Write(Box::new(state))
    }

    /// Like `write_state`, but also gives mutable access to the transaction.
    pub(super) fn write_transaction(
        &self,
        tx: &Transaction,
        change: impl FnOnce(&mut TargetState, &mut Transaction),
    ) -> Step {
        self.write_state(|state| {
            let mut changed = state.transaction_mut(tx.kind).take().expect("the transaction belongs to this state");
            change(state, &mut changed);
            *state.transaction_mut(tx.kind) = Some(changed);
        })
    }

    /// Returns the attempts at `effect` since the last state change.
    pub(super) fn attempts(&self, effect: &Effect) -> Option<&'a Attempts> {
        let attempts = self.observed.attempts.iter().filter(|attempts| attempts.revision == self.state.revision);
        attempts.map(|attempts| &attempts.value).find(|attempts| attempts.effect == *effect)
    }

    /// Returns the remaining backoff of an effect that was already attempted. A health probe that ran
    /// without an error may be repeated immediately.
    pub(super) fn backoff(&self, effect: &Effect) -> Option<Wait> {
        let attempts = self.attempts(effect)?;
        if attempts.error.is_none() && matches!(effect, Effect::Probe { .. }) {
            return None;
        }
        let backoff = INITIAL_BACKOFF.saturating_mul(1 << attempts.count.saturating_sub(1).min(10)).min(MAX_BACKOFF);
        let remaining = backoff.saturating_sub(self.now.since(&attempts.last_attempt_at));
        // Report cleanup in the status only if it fails.
        let is_cleanup = matches!(effect, Effect::Prune(_) | Effect::RemoveWorkspace(_));
        let reason = (!is_cleanup || attempts.error.is_some())
            .then(|| WaitReason::Tried(effect.clone(), attempts.error.clone()));
        (!remaining.is_zero()).then(|| Wait::new(remaining, reason.into_iter().collect()))
    }
}
