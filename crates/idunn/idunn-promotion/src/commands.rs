//! What operators may order: each a change of the state, for one compare-and-swap, or a refusal that says what helps.

use super::transaction::abort;
use super::{Failure, Kind, Outcome, Phase, Request, State, Time, Transaction};
use idunn_runtime::Name;

/// Why an order is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refused {
    /// There is no such command.
    #[error("{0} is neither waiting nor under way: `idunn status` lists what is")]
    Unknown(Name),
    /// The id was used already.
    #[error("{0} was asked for already")]
    Repeated(Name),
    /// Too much waits.
    #[error("{0} commands wait already: cancel one, or let them finish")]
    Full(usize),
    /// Nothing is deployed that could be rolled back.
    #[error("{0} has no release to roll back: deploy the earlier revision instead")]
    NotStatic(Name),
    /// A rollback and a moved link cannot be called off.
    #[error("{0} moves a link, which cannot be called off: it ends by itself, and can be rolled back")]
    Flipping(Name),
    /// It has taken the target.
    #[error("{0} has taken the target over: `idunn expire {0}` gives it up and restores the old process")]
    Taken(Name),
    /// It is still private, and is cancelled instead.
    #[error("{0} has changed nothing yet: `idunn cancel {0}` calls it off")]
    NotTaken(Name),
    /// Its candidate may have written.
    #[error(
        "the candidate of {0} has held the write lease. The old release may not understand what it wrote, and does not even \
         have it if the state was brought forward: `idunn expire {0} --accept-writes` goes back all the same"
    )]
    MayHaveWritten(Name),
    /// It is being given up.
    #[error("{0} is being given up already; if that does not end, `idunn expire {0}` ends it unseen")]
    Ending(Name),
    /// It is over.
    #[error("{0} is over; at most an old process still finishes what it had begun")]
    Over(Name),
    /// Nothing runs that could be taken down.
    #[error("no service of {0} is admitted, so there is nothing to take down or restart")]
    NothingRuns(Name),
    /// It is down, and nothing is asked for that would bring it up.
    #[error("{0} is down already: `idunn up {0}` brings it up again")]
    Down(Name),
    /// Only what is down is removed.
    #[error("{0} is in use: when `idunn down {0}` has taken it down and nothing is under way, it can be removed")]
    Up(Name),
    /// Restarts are not for operators to give up.
    #[error("{0} restarts the admitted release: engage the lifecycle brake to hold it, or deploy another release")]
    Restart(Name),
}

/// What an operator says of writes that a candidate may have made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// Go back only if there can be none.
    Refuse,
    /// Go back though the old release will find them.
    Accept,
}

impl State {
    /// Asks for something; `most` may wait.
    ///
    /// # Errors
    /// The id was used, too much waits, or it makes no sense as things are.
    pub fn submit(&self, request: Request, most: usize) -> Result<Self, Refused> {
        if self.knows(&request.id) {
            return Err(Refused::Repeated(request.id));
        }
        if self.queue.len() >= most {
            return Err(Refused::Full(self.queue.len()));
        }
        let target = || self.target.clone();
        // What else was asked for may change what is so now.
        let rests = self.rests();
        match request.kind {
            Kind::Remove => self.check_removal()?,
            Kind::Rollback if self.site.is_none() && self.admitted.is_none() => {
                return Err(Refused::NotStatic(target()));
            }
            Kind::Down | Kind::Restart if rests && self.admitted.is_none() => {
                return Err(Refused::NothingRuns(target()));
            }
            Kind::Down | Kind::Restart if rests && self.down.is_some() => return Err(Refused::Down(target())),
            _ => {}
        }
        Ok(self.changed(|state| state.queue.push(request)))
    }

    /// Whether a command waits or is under way.
    #[must_use]
    pub fn knows(&self, id: &Name) -> bool {
        let under_way = self.transactions().map(|tx| &tx.id);
        under_way.chain(self.queue.iter().map(|waiting| &waiting.id)).any(|known| known == id)
    }

    /// Whether what is left of the target may be removed now.
    ///
    /// # Errors
    /// Its service is not down, or something is under way.
    pub fn check_removal(&self) -> Result<(), Refused> {
        let serves = self.admitted.is_some() && self.down.is_none();
        if self.rests() && !serves { Ok(()) } else { Err(Refused::Up(self.target.clone())) }
    }

    /// Whether nothing is asked for that is not over.
    fn rests(&self) -> bool {
        self.deployment.as_ref().is_none_or(|tx| tx.phase == Phase::Complete) && self.queue.is_empty()
    }

    /// Calls off what waits, or has taken nothing from the admitted generation.
    ///
    /// # Errors
    /// It is unknown, or too late.
    pub fn cancel(&self, id: &Name, by: &str, now: Time) -> Result<Self, Refused> {
        if let Some(waiting) = self.queue.iter().position(|request| request.id == *id) {
            return Ok(self.changed(|state| drop(state.queue.remove(waiting))));
        }
        let tx = self.under_way(id)?;
        if tx.kind == Kind::Remove {
            // Something may still be there, so it does not count as removed. Who insists on that has it expire.
            return Ok(Self { down: None, ..self.ended(by, now) });
        }
        if tx.taken.is_some() && tx.kind != Kind::Down {
            return Err(Refused::Taken(id.clone()));
        }
        let site = tx.sealed.is_some_and(|sealed| sealed.terms.product == super::Product::Site);
        if site && (tx.kind == Kind::Rollback || tx.phase > Phase::Sealing) {
            return Err(Refused::Flipping(id.clone()));
        }
        Ok(self.without(by, now))
    }

    /// Ends a deployment that has taken the target as if its time had run out, and goes back to the old process. What is
    /// being given up or ended already is over at once, although something of it may still be there.
    ///
    /// # Errors
    /// It is unknown, has not taken the target, or may have written and that is not accepted.
    pub fn expire(&self, id: &Name, by: &str, writes: Writes, now: Time) -> Result<Self, Refused> {
        if self.deployment.as_ref().is_some_and(|tx| tx.id == *id && tx.phase == Phase::Aborting) {
            return Ok(self.ended(by, now));
        }
        let tx = self.under_way(id)?;
        if matches!(tx.phase, Phase::Ending | Phase::Removing) {
            return Ok(self.ended(by, now));
        }
        if tx.taken.is_none() {
            return Err(Refused::NotTaken(id.clone()));
        }
        if tx.leased && writes == Writes::Refuse {
            return Err(Refused::MayHaveWritten(id.clone()));
        }
        Ok(self.without(by, now))
    }

    fn under_way(&self, id: &Name) -> Result<&Transaction, Refused> {
        match self.transactions().find(|tx| tx.id == *id) {
            None => Err(Refused::Unknown(id.clone())),
            Some(tx) if tx.phase == Phase::Complete => Err(Refused::Over(id.clone())),
            Some(tx) if tx.phase == Phase::Aborting => Err(Refused::Ending(id.clone())),
            Some(tx) if tx.kind == Kind::Restart => Err(Refused::Restart(id.clone())),
            Some(tx) => Ok(tx),
        }
    }

    fn without(&self, by: &str, now: Time) -> Self {
        self.changed(|state| {
            if let Some(mut tx) = state.deployment.take() {
                abort(state, &mut tx, Failure::Cancelled(by.to_owned()), now);
                state.deployment = Some(tx);
            }
        })
    }

    /// Nobody waits any longer for what the transaction started or wants to end. The rest of the state still says what
    /// may be there, and what may not is ended when it is seen.
    fn ended(&self, by: &str, now: Time) -> Self {
        self.changed(|state| {
            if let Some(tx) = &mut state.deployment {
                tx.outcome.get_or_insert_with(|| Outcome::FailedAfterFencing(Failure::Cancelled(by.to_owned())));
                (tx.phase, tx.since) = (Phase::Complete, now);
            }
        })
    }

    fn changed(&self, change: impl FnOnce(&mut Self)) -> Self {
        let mut state = self.clone();
        change(&mut state);
        state.revision += 1;
        state
    }
}
