//! Submits, cancels and expires operator commands for one target (a service or static site). Each operation returns a
//! new state to store by compare-and-swap, or an error with a suggested fix.
//!
//! A command is a `Request` while queued and a `Transaction` while running. A deployment starts a candidate process,
//! which later takes over from the current one. Before the takeover, `cancel` aborts it without affecting the service.
//! Afterwards only `expire` aborts it, which restores the old process.
//!
//! In error messages, "admitted" means deployed, the "write lease" is the exclusive right to write the service's data,
//! and the "lifecycle brake" is the operator's switch that pauses automatic restarts.

use super::transaction::abort;
use super::{Failure, Operation, Outcome, Phase, Request, TargetState, Time, Transaction};
use idunn_runtime::Name;

/// The reason that a command is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandRejected {
    /// There is no such command.
    #[error("{0} is neither queued nor in progress: see `idunn status`")]
    Unknown(Name),
    /// The id was used already.
    #[error("{0} was already submitted")]
    Repeated(Name),
    /// The command queue is full.
    #[error("{0} commands are already queued: cancel one, or let them finish")]
    Full(usize),
    /// Nothing is deployed that could be rolled back.
    #[error("{0} has no release to roll back: deploy the earlier revision instead")]
    NotStatic(Name),
    /// A static target's symlink switch or rollback cannot be cancelled.
    #[error("{0} is switching a symlink and cannot be cancelled: let it finish, then roll back")]
    Flipping(Name),
    /// The deployment has already taken over from the old process and can only be expired.
    #[error("{0} has taken the target over: `idunn expire {0}` aborts it and restores the old process")]
    Taken(Name),
    /// The deployment has not taken over yet and should be cancelled instead.
    #[error("{0} has changed nothing yet: `idunn cancel {0}` cancels it")]
    NotTaken(Name),
    /// The candidate may have written data.
    #[error(
        "the candidate of {0} has held the write lease. The old release may not understand what it wrote, and does not even \
         have it if the state was migrated: `idunn expire {0} --accept-writes` rolls back anyway"
    )]
    MayHaveWritten(Name),
    /// The transaction is already aborting.
    #[error("{0} is already aborting; if it is stuck, `idunn expire {0}` completes it without waiting")]
    Ending(Name),
    /// The transaction has completed.
    #[error("{0} has completed; the old process may still be draining")]
    Over(Name),
    /// No service is deployed.
    #[error("no service of {0} is admitted, so there is nothing to take down or restart")]
    NothingRuns(Name),
    /// The service is down, and no deployment is pending.
    #[error("{0} is down already: `idunn apply {0}` starts the same commit again, and `idunn up {0}` the newest")]
    Down(Name),
    /// The target must be down and idle before it can be removed.
    #[error("{0} is in use: run `idunn down {0}` and wait for pending commands before removing it")]
    Up(Name),
    /// Automatic restarts cannot be cancelled.
    #[error("{0} restarts the admitted release: engage the lifecycle brake to hold it, or deploy another release")]
    Restart(Name),
}

/// Whether to roll back a deployment whose candidate may have written data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// Roll back only if the candidate cannot have written.
    Refuse,
    /// Roll back even though the old release may see the candidate's writes.
    Accept,
}

impl TargetState {
    /// Queues a command.
    ///
    /// # Errors
    /// If the ID is in use, `max_queued` commands are already queued, or the command is invalid in the current state.
    pub fn submit(&self, request: Request, max_queued: usize) -> Result<Self, CommandRejected> {
        if self.has_command(&request.id) {
            return Err(CommandRejected::Repeated(request.id));
        }
        if self.queue.len() >= max_queued {
            return Err(CommandRejected::Full(self.queue.len()));
        }
        let target = || self.target.clone();
        // Pending commands may change the state, so some checks apply only when there are none.
        let is_idle = self.is_idle();
        match request.kind {
            Operation::Remove => self.check_removal()?,
            Operation::Rollback if self.site.is_none() && self.current.is_none() => {
                return Err(CommandRejected::NotStatic(target()));
            }
            Operation::Down | Operation::Restart if is_idle && self.current.is_none() => {
                return Err(CommandRejected::NothingRuns(target()));
            }
            Operation::Down | Operation::Restart if is_idle && self.is_down() => {
                return Err(CommandRejected::Down(target()));
            }
            _ => {}
        }
        Ok(self.next_revision_with(|state| state.queue.push(request)))
    }

    /// Returns whether the command is queued or in progress.
    pub fn has_command(&self, id: &Name) -> bool {
        let in_progress = self.transactions().map(|tx| &tx.id);
        in_progress.chain(self.queue.iter().map(|queued| &queued.id)).any(|known| known == id)
    }

    /// Checks that the target can be removed.
    ///
    /// # Errors
    /// If its service is not down or a command is pending.
    pub fn check_removal(&self) -> Result<(), CommandRejected> {
        let is_serving = self.current.is_some() && !self.is_down();
        if self.is_idle() && !is_serving { Ok(()) } else { Err(CommandRejected::Up(self.target.clone())) }
    }

    /// Returns whether no command is queued or in progress.
    fn is_idle(&self) -> bool {
        self.deployment.as_ref().is_none_or(|tx| tx.phase == Phase::Complete) && self.queue.is_empty()
    }

    /// Cancels a queued command, or a transaction that has not yet affected the current process.
    ///
    /// # Errors
    /// If the command is unknown or can no longer be cancelled.
    pub fn cancel(&self, id: &Name, operator: &str, now: Time) -> Result<Self, CommandRejected> {
        if let Some(index) = self.queue.iter().position(|request| request.id == *id) {
            return Ok(self.next_revision_with(|state| drop(state.queue.remove(index))));
        }
        let tx = self.find_abortable(id)?;
        if tx.kind == Operation::Remove {
            // Some resources may not be deleted yet. A target that is down and has no release counts as removed, so
            // clear `down`.
            return Ok(Self { down_since: None, ..self.force_complete(operator, now) });
        }
        if tx.has_taken_over() && tx.kind != Operation::Down {
            return Err(CommandRejected::Taken(id.clone()));
        }
        let is_static_site = tx.release.is_some_and(|release| release.is_site());
        if is_static_site && (tx.kind == Operation::Rollback || tx.phase > Phase::Preparing) {
            return Err(CommandRejected::Flipping(id.clone()));
        }
        Ok(self.abort_deployment(operator, now))
    }

    /// Aborts a deployment that has taken over, as if it had timed out, and restores the old process. A transaction
    /// that is already aborting, stopping or removing completes immediately, even if resources remain.
    ///
    /// # Errors
    /// If the transaction is unknown, has not taken over, or may have written data and `writes` forbids that.
    pub fn expire(&self, id: &Name, operator: &str, writes: Writes, now: Time) -> Result<Self, CommandRejected> {
        if self.deployment.as_ref().is_some_and(|tx| tx.id == *id && tx.phase == Phase::Aborting) {
            return Ok(self.force_complete(operator, now));
        }
        let tx = self.find_abortable(id)?;
        if matches!(tx.phase, Phase::Stopping | Phase::Removing) {
            return Ok(self.force_complete(operator, now));
        }
        if !tx.has_taken_over() {
            return Err(CommandRejected::NotTaken(id.clone()));
        }
        if tx.may_have_written && writes == Writes::Refuse {
            return Err(CommandRejected::MayHaveWritten(id.clone()));
        }
        Ok(self.abort_deployment(operator, now))
    }

    /// Returns the transaction with this ID, or the reason that an operator cannot abort it.
    fn find_abortable(&self, id: &Name) -> Result<&Transaction, CommandRejected> {
        match self.transactions().find(|tx| tx.id == *id) {
            None => Err(CommandRejected::Unknown(id.clone())),
            Some(tx) if tx.phase == Phase::Complete => Err(CommandRejected::Over(id.clone())),
            Some(tx) if tx.phase == Phase::Aborting => Err(CommandRejected::Ending(id.clone())),
            Some(tx) if tx.kind == Operation::Restart => Err(CommandRejected::Restart(id.clone())),
            Some(tx) => Ok(tx),
        }
    }

    fn abort_deployment(&self, operator: &str, now: Time) -> Self {
        self.next_revision_with(|state| {
            if let Some(mut tx) = state.deployment.take() {
                abort(state, &mut tx, Failure::Cancelled(operator.to_owned()), now);
                state.deployment = Some(tx);
            }
        })
    }

    /// Completes the transaction without waiting for cleanup. Reconciliation stops any leftover process once it is
    /// observed.
    fn force_complete(&self, operator: &str, now: Time) -> Self {
        self.next_revision_with(|state| {
            if let Some(tx) = &mut state.deployment {
                tx.outcome.get_or_insert_with(|| Outcome::FailedAfterFencing(Failure::Cancelled(operator.to_owned())));
                tx.enter_phase(Phase::Complete, now);
            }
        })
    }

    fn next_revision_with(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut state = self.clone();
        change(&mut state);
        state.revision += 1;
        state
    }
}
