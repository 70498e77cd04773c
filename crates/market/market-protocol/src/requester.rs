//! The requester's state machine. There is one [`Contract`] per rented VM.

mod auction;
mod context;
mod guest_events;
mod invitations;
mod lifecycle;
mod state;
mod withdrawal;

pub use context::{Context, Options, Spec};
pub use guest_events::Delivery;
pub use state::{Candidate, Contract, Outcome, Step, Transition, Winner};

use crate::error::{ensure, invalid};
use crate::outbox::{Action, Outbox};
use crate::{ErrorKind, Message, MessageKind, Record, RecordUri, Result, expiry};
use jiff::{SignedDuration, Timestamp};
use std::collections::BTreeMap;

/// Most bidders report the end of a VM soon after its release, so polling starts at this interval and slows down.
const MIN_RELEASE_POLL_INTERVAL: SignedDuration = SignedDuration::from_millis(200);

impl Contract {
    /// Validates `spec` and queues the RFP.
    pub fn new(context: &Context<'_>, spec: Spec) -> Result<Self> {
        // Other bidder implementations silently drop an RFP with any other user data.
        ensure!(
            spec.vm.user_data.starts_with("#cloud-config"),
            InvalidRequest,
            "user_data must start with #cloud-config"
        );
        spec.policy.check()?;
        let usual_expiry = context.now.checked_add(context.options.lifetime).map_err(invalid)?;
        let requested_expiry = expiry::truncate(usual_expiry.max(spec.needed_until.unwrap_or(usual_expiry)));
        let mut contract = Self {
            spec,
            history: Vec::new(),
            rfp: None,
            invited: Vec::new(),
            bids: Vec::new(),
            declined: BTreeMap::new(),
            denied: BTreeMap::new(),
            replaced: BTreeMap::new(),
            winner: None,
            outcome: None,
            message: String::new(),
            outbox: Outbox::default(),
            owned_records: Vec::new(),
            invitations: invitations::Invitations::default(),
            guest: guest_events::GuestChannel::default(),
            requested_expiry: Some(requested_expiry),
            withdrawals: Vec::new(),
        };
        contract.open_rfp(context)?;
        Ok(contract)
    }

    /// Returns the current step.
    pub fn step(&self) -> Step {
        self.history.last().map_or(Step::Requested, |transition| transition.step)
    }

    /// Returns the time at which the contract ends, if it is limited. The winner's bid can make it earlier.
    pub fn expires_at(&self) -> Option<Timestamp> {
        let offered = self.winner.as_ref().and_then(|winner| winner.bid.expires_at);
        self.requested_expiry.into_iter().chain(offered).min()
    }

    /// Returns whether the contract has ended because its lifetime has passed.
    pub fn has_expired(&self) -> bool {
        let is_ending = |transition: &&Transition| matches!(transition.step, Step::Releasing | Step::Released);
        let ended_at = self.history.iter().find(is_ending).map(|transition| transition.time);
        self.outcome == Some(Outcome::Terminated) && self.expires_at().is_some_and(|time| ended_at >= Some(time))
    }

    /// Returns whether the driver may delete this state. Deleting it earlier can leak a VM.
    pub fn is_finished(&self) -> bool {
        self.step() == Step::Released && self.outbox.entries().is_empty() && self.withdrawals.is_empty()
    }

    /// Handles a message. The caller must store the state even after an error, because it lists denied bids.
    pub fn receive(&mut self, context: &Context<'_>, message: &Message) -> Result<()> {
        let record = message.record(context.facts)?;
        match message.kind {
            MessageKind::Bid => self.receive_bid(context, &record),
            MessageKind::Receipt if self.receive_late_receipt(context, &record) => Ok(()),
            MessageKind::Receipt => self.receive_receipt(context, &record),
            MessageKind::Event => self.receive_event(context, &record),
            MessageKind::Rfp | MessageKind::Accept => Err(invalid("a requester does not accept RFPs or accepts")),
        }
    }

    /// Polls the bidders' repositories, selects a winner and applies timeouts.
    ///
    /// The driver calls this after every change to the state, and at the returned time.
    pub fn reconcile(&mut self, context: &Context<'_>) -> Option<Timestamp> {
        let Context { options, now, .. } = *context;
        // Polling precedes the timeouts, so that records published during a restart still count.
        self.poll_bids(context);
        self.poll_guest(context);
        self.poll_winner(context);
        let elapsed = self.time_in_step(now);
        let network_timeout = self.network_timeout(options);
        let expires_at = self.expires_at().unwrap_or(Timestamp::MAX);
        match (self.step(), self.outbox.pending_write()) {
            // An older bidder does not end the VM by itself.
            (Step::Receipt | Step::Held, _) if now >= expires_at => {
                self.end(context, Outcome::Terminated, format!("the contract expired at {expires_at:.0}"));
            }
            (Step::Requested, None) => self.enter(Step::RfpSubmitted, now),
            (Step::WinnerSelected, None) => self.enter(Step::Accepted, now),
            (Step::Requested | Step::WinnerSelected, Some(write))
                if elapsed >= options.write_timeout
                    || write.is_deferred_past(now - elapsed + options.write_timeout) =>
            {
                if let Some(error) = &write.last_error {
                    self.end(context, Outcome::WriteFailed, format!("cannot write to the repository: {error}"));
                }
            }
            (Step::RfpSubmitted, _) => self.select_winner(context, elapsed),
            (Step::Accepted, _) if elapsed >= options.receipt_timeout => {
                let error = ErrorKind::Unavailable.error(format!("no receipt within {:#}", options.receipt_timeout));
                self.replace_winner(context, error);
            }
            (Step::Receipt, _) if self.is_guest_ready() && !self.is_waiting_for_secrets() => {
                self.enter(Step::Held, now)
            }
            (Step::Receipt, _) if elapsed >= network_timeout => {
                let missing = if self.is_waiting_for_secrets() {
                    "that it has written its secrets"
                } else {
                    "its address and host keys"
                };
                let message = format!("the guest did not report {missing} within {network_timeout:#}");
                self.end(context, Outcome::NetworkTimeout, message);
            }
            (Step::Releasing, _) if elapsed >= options.release_timeout => self.clean_up(now),
            _ => {}
        }
        let withdrawal_poll = self.reconcile_withdrawals(context);
        let next_time = match self.step() {
            Step::Released => None,
            Step::Releasing => Some(now + (elapsed / 2).max(MIN_RELEASE_POLL_INTERVAL).min(options.poll_interval)),
            Step::Receipt => Some(now + self.guest_poll_interval(context).unwrap_or(options.poll_interval)),
            Step::Held => Some(now + self.guest_poll_interval(context).unwrap_or(options.held_poll_interval)),
            _ => Some(now + options.poll_interval),
        };
        let expiry = matches!(self.step(), Step::Receipt | Step::Held).then_some(expires_at);
        [next_time, withdrawal_poll, expiry].into_iter().flatten().min()
    }

    /// Records the result of an outbox entry. Unknown IDs are ignored.
    pub fn complete(&mut self, context: &Context<'_>, id: u64, result: &Result<()>) {
        if self.complete_guest_action(id, result, context.now) {
            return;
        }
        let Some(Action::Call(call)) = self.outbox.complete(id, result, context.now) else { return };
        match (call.message.kind, result) {
            (MessageKind::Rfp, _) => self.complete_invitation(context, call, result),
            (MessageKind::Accept, Err(error)) if !error.is_retryable() => self.replace_winner(context, error.clone()),
            // Success only means that the bidder queued the message. Repeating the call reveals a later rejection.
            (MessageKind::Accept, _) => {
                self.outbox.push_at(Action::Call(call), context.now + context.options.poll_interval);
            }
            // The bidder may read the event later, so its records remain until the bidder reports the termination.
            (MessageKind::Event, _) => self.complete_withdrawal_call(&call.message),
            _ => {}
        }
    }

    /// Releases the VM, or withdraws the request if there is no receipt yet. Repeated calls have no effect.
    pub fn release(&mut self, context: &Context<'_>) {
        self.end(context, Outcome::Complete, "released by the requester".into());
    }

    fn network_timeout(&self, options: &Options) -> SignedDuration {
        let seconds = self.spec.network_timeout_seconds;
        seconds.map_or(options.network_timeout, |seconds| SignedDuration::from_secs(seconds.into()))
    }

    fn enter(&mut self, step: Step, time: Timestamp) {
        self.history.push(Transition { step, time });
    }

    fn create_record(&mut self, record: Record) {
        self.owned_records.push(record.uri.clone());
        self.outbox.push(Action::CreateRecord(record));
    }

    /// Queues the records of a signed event, and a message to the bidder of `bid`.
    fn queue_event(&mut self, bid: &Candidate, [payload, envelope]: [Record; 2]) {
        let message = Message::new(MessageKind::Event, &envelope);
        self.create_record(payload);
        self.create_record(envelope);
        self.outbox.push_call(bid.bidder(), bid.callback.clone(), message);
    }

    /// Deletes the matching records, newest first, and cancels all pending creates and calls.
    fn delete_records(&mut self, predicate: fn(&RecordUri) -> bool) {
        // A pending create may already have taken effect, so its record is deleted too.
        self.outbox.cancel(|action| !matches!(action, Action::DeleteRecord(_)));
        for uri in self.owned_records.iter().rev().filter(|uri| predicate(uri)) {
            self.outbox.push(Action::DeleteRecord(uri.clone()));
        }
        self.owned_records.retain(|uri| !predicate(uri));
    }
}
