//! The pure core of Idunn: from what is durable about a target, what was seen of it and the time, to the next step.
//!
//! The service asks [`next`], does that one step, observes again and asks again. Nothing else is needed to resume after
//! a crash, because:
//! - what a process may do follows from the durable state alone (`standing`), and effects only make the world so;
//! - under one revision of the state every effect leads one way and may be done twice, and what was seen under an
//!   earlier revision is not believed. So no late, repeated or lost observation can undo anything.
//!
//! Two processes never write: the holder of the write lease is struck out of the state before its lease is revoked, and
//! the next is named only when the lease was seen to be gone and its lock free.

pub mod continuity;
mod ending;
mod incidents;
mod keeping;
mod observed;
mod odin;
mod orders;
mod site;
mod standing;
mod state;
mod step;
mod stops;
mod time;
mod transaction;
mod view;

#[cfg(test)]
mod tests;

pub use observed::{
    Answer, Build, Fact, Health, Migration, Missing, Observed, Preflight, Presence, Process, Progress, Seen, Tried,
    Verdict, Via, WriteLease,
};
pub use orders::{Refused, Writes};
pub use standing::projection;
pub use state::{
    Condition, Deadlines, Failure, Generation, Grant, Incident, Kind, Lease, Membership, Outcome, Phase, Product,
    Request, Restarts, Rollout, Sealed, Site, State, Terms, Transaction,
};
pub use step::{Effect, Note, Projected, Step, Wait};
pub use stops::{Owner, Reading, Stop};
pub use time::Time;

use view::View;

/// A part of the decision. What serves people now comes before what will, and both before tidiness.
type Concern = fn(&View<'_>) -> Option<Step>;

const CONCERNS: [Concern; 11] = [
    standing::lease,
    standing::route,
    standing::reinstate,
    continuity::begin,
    |view| view.state.restart.as_ref().map(|tx| transaction::advance(view, tx)),
    standing::sweep,
    |view| view.state.deployment.as_ref().map(|tx| transaction::advance(view, tx)),
    transaction::begin,
    standing::publish,
    incidents::next,
    keeping::next,
];

/// Decides the next step for a target.
///
/// A concern that has to wait, or whose effect was done in vain a moment ago, does not hold up those after it.
#[must_use]
pub fn next(state: &State, observed: &Observed, now: Time) -> Step {
    let view = View { state, observed, now };
    let mut waits = Wait::default();
    for concern in CONCERNS {
        match concern(&view) {
            None => {}
            Some(Step::Wait(wait)) => waits.add(wait),
            Some(Step::Do(effect)) => match view.rest(&effect) {
                Some(rest) => waits.add(rest),
                None => return Step::Do(effect),
            },
            Some(write) => return write,
        }
    }
    Step::Wait(waits)
}
