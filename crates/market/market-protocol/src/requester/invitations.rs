//! Decides which bidders are invited to an auction, and when each is called and polled again.
//!
//! Every call and every poll is a request to a PDS, which limits the requests per address. All accounts of a gateway
//! share that limit, so an auction with many bidders repeats them less often.

use super::auction::MAX_BIDDERS;
use super::{Context, Contract};
use crate::outbox::{Action, Call};
use crate::wire_messages::is_temporary_refusal;
use crate::{Message, Result};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// An auction with at most this many bidders reads their bids at every reconcile.
const MAX_EAGERLY_POLLED_BIDDERS: usize = 2;
/// The number of bidders that an auction polls, on average, in one poll interval.
const POLLS_PER_INTERVAL: usize = 4;
const MAX_STANDBY_BIDDERS: usize = 8;

/// The progress of the current RFP's invitations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Invitations {
    /// The online bidders that are invited only if the others do not bid.
    pub(super) standby: Vec<Did>,
    /// The bidders that have acknowledged their invitation.
    pub(super) acknowledged: BTreeSet<Did>,
    /// The time at which each bidder's bid is read again.
    next_polls: BTreeMap<Did, Timestamp>,
}

impl Invitations {
    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

impl Contract {
    /// Queues the first invitations to a new RFP. Avoided bidders are held back, unless they are the only `candidates`.
    pub(super) fn invite(&mut self, candidates: Vec<Did>, rfp: &Message) {
        let (mut standby, mut invited): (Vec<_>, Vec<_>) =
            candidates.into_iter().partition(|bidder| self.spec.avoided_bidder_dids.contains(bidder));
        if invited.is_empty() {
            invited = std::mem::take(&mut standby);
        }
        standby.truncate(MAX_STANDBY_BIDDERS);
        invited.truncate(MAX_BIDDERS - standby.len());
        for bidder in &invited {
            self.outbox.push_call(bidder, None, rfp.clone());
        }
        self.invited = invited;
        self.invitations = Invitations { standby, ..Invitations::default() };
    }

    /// Invites the bidders that were held back.
    pub(super) fn invite_standby(&mut self) {
        let Some(rfp) = self.rfp.clone().and_then(Message::from_stream) else { return };
        for bidder in std::mem::take(&mut self.invitations.standby) {
            self.outbox.push_call(&bidder, None, rfp.clone());
            self.invited.push(bidder);
        }
    }

    /// Records a bidder's response to its invitation.
    pub(super) fn complete_invitation(&mut self, context: &Context<'_>, call: Call, result: &Result<()>) {
        let bidder = &call.peer;
        if let Err(error) = result {
            self.declined.insert(bidder.clone(), error.clone());
            if !is_temporary_refusal(error) {
                return;
            }
        } else {
            self.declined.retain(|other, error| other != bidder || !is_temporary_refusal(error));
            // Most bidders publish their bid before they reply.
            if self.invitations.acknowledged.insert(bidder.clone()) {
                self.invitations.next_polls.insert(bidder.clone(), context.now);
            }
        }
        // Success only means that the bidder queued the message. Repeating the call reveals a later rejection.
        self.outbox.push_at(Action::Call(call), context.now + self.repeat_delay(context));
    }

    /// Returns whether every invited bidder has finally refused, or has made a bid that was denied.
    pub(super) fn is_refused_by_all(&self) -> bool {
        let has_refused = |bidder| {
            self.denied.contains_key(bidder)
                || self.declined.get(bidder).is_some_and(|error| !is_temporary_refusal(error))
        };
        !self.invited.is_empty() && self.invited.iter().all(has_refused)
    }

    /// Returns the invited bidders whose bids must be read now, and schedules their next reads.
    pub(super) fn take_due_polls(&mut self, context: &Context<'_>) -> Vec<Did> {
        let elapsed = self.time_in_step(context.now);
        if self.invited.len() <= MAX_EAGERLY_POLLED_BIDDERS || elapsed >= context.options.bid_window {
            return self.invited.clone();
        }
        let is_due = |bidder: &&Did| match self.invitations.next_polls.get(*bidder) {
            Some(time) => *time <= context.now,
            None => elapsed >= context.options.poll_interval,
        };
        let due: Vec<Did> = self.invited.iter().filter(is_due).cloned().collect();
        let next_poll = context.now + self.repeat_delay(context);
        self.invitations.next_polls.extend(due.iter().map(|bidder| (bidder.clone(), next_poll)));
        due
    }

    pub(super) fn time_in_step(&self, now: Timestamp) -> SignedDuration {
        now.duration_since(self.history.last().map_or(now, |transition| transition.time))
    }

    /// The first repetition comes early, because some bidders reply before they have published their bid.
    fn repeat_delay(&self, context: &Context<'_>) -> SignedDuration {
        let interval = context.options.poll_interval;
        if self.time_in_step(context.now) < interval {
            return interval;
        }
        interval * i32::try_from(self.invited.len().div_ceil(POLLS_PER_INTERVAL)).unwrap_or(1).max(1)
    }
}
