//! The requester's transitions up to the accept: inviting bidders, verifying bids and selecting a winner.

use super::{Candidate, Context, Contract, Outcome, Step, Winner};
use crate::attestation::{read_payload, verify};
use crate::error::{ensure, invalid};
use crate::expiry::{self, Expiring};
use crate::guest_features::{self, BidConfig};
use crate::outbox::Action;
use crate::policy::{Perspective, Request, Terms};
use crate::records::{Accept, Bid, FreeBid, Grant, Heartbeat, Offering, PaidBid, Policy, Resources, Rfp, Vm};
use crate::{Error, ErrorKind, Message, MessageKind, Record, RecordType, RecordUri, Result, StrongRef, rkey};
use atproto::Did;
use jiff::SignedDuration;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The limit on invitations, allowed bids and listed denials. Each has its own, so denials cannot displace bids.
pub(super) const MAX_BIDDERS: usize = 32;
const MAX_REASONS_IN_MESSAGE: usize = 4;
/// The time that is left for bidders that were not invited, and have seen the RFP in an event stream.
const MIN_BID_WINDOW: SignedDuration = SignedDuration::from_secs(3);

impl Contract {
    /// Starts a round of bidding: replaces the records of any earlier round with a new RFP, and queues the invitations.
    pub(super) fn open_rfp(&mut self, context: &Context<'_>) -> Result<()> {
        let Context { signer, now, .. } = *context;
        let key = rkey::from_timestamp(now, &format!("{}/{}", self.spec.name, self.replaced.len()));
        let resources = self.spec.vm.resources()?;
        let vm = Expiring::new(self.spec.vm.clone(), self.requested_expiry);
        let vm = Record::new(&signer.did, key.clone(), &vm, now)?;
        let policy = Record::new(&signer.did, key.clone(), &self.spec.policy, now)?;
        let fields = Rfp {
            payload: vm.reference(),
            policies: vec![policy.reference()],
            policy: None,
            domain: Some("compute".into()),
            submit_bid: context.options.callback.clone(),
        };
        let rfp = signer.sign(key, &fields, now)?;
        let message = Message::new(MessageKind::Rfp, &rfp);

        let is_restricted = !self.spec.bidder_dids.is_empty();
        let bidders = if is_restricted { &self.spec.bidder_dids } else { context.discovered_bidders };
        let mut seen = BTreeSet::new();
        let candidates = bidders
            .iter()
            .chain(&self.invitations.standby)
            .filter(|bidder| seen.insert(*bidder) && self.is_eligible(bidder))
            .filter(|bidder| is_restricted || is_available(context, bidder, resources))
            .cloned()
            .collect();
        self.rfp = Some(rfp.reference());
        self.declined.clear();
        self.denied.clear();
        self.delete_records(|_| true);
        for record in [vm, policy, rfp] {
            self.create_record(record);
        }
        self.invite(candidates, &message);
        self.enter(Step::Requested, now);
        Ok(())
    }

    fn is_eligible(&self, bidder: &Did) -> bool {
        (self.spec.bidder_dids.is_empty() || self.spec.bidder_dids.contains(bidder))
            && !self.spec.deny_bidder_dids.contains(bidder)
            && !self.replaced.contains_key(bidder)
    }

    fn current_rfp(&self) -> Result<&StrongRef> {
        self.rfp.as_ref().ok_or_else(|| invalid("the contract has no RFP"))
    }

    pub(super) fn poll_bids(&mut self, context: &Context<'_>) {
        // A free bid wins immediately, so it must not wait for reads from the other bidders.
        if self.step() != Step::RfpSubmitted || self.bids.iter().any(|bid| bid.cost == 0) {
            return;
        }
        let Some(rfp) = self.rfp.clone() else { return };
        let is_last_poll = self.time_in_step(context.now) >= context.options.bid_window;
        for bidder in self.take_due_polls(context) {
            match context.facts.record(&RecordUri::new::<Bid>(&bidder, rkey::bid(&bidder, &rfp))) {
                // Errors are listed in `denied`.
                Ok(Some(record)) => drop(self.receive_bid(context, &record)),
                Err(error) if is_last_poll => {
                    self.declined.entry(bidder).or_insert(error.kind.error(format!("its PDS failed: {error}")));
                }
                _ => {}
            }
        }
    }

    pub(super) fn receive_bid(&mut self, context: &Context<'_>, record: &Record) -> Result<()> {
        let bidder = &record.uri.repo;
        let mut known = self.bids.iter().chain(self.winner.as_ref().map(|winner| &winner.bid));
        if self.outcome.is_some() || known.any(|bid| bid.bidder() == bidder) {
            return Ok(());
        }
        let is_avoided = self.spec.avoided_bidder_dids.contains(bidder) && !self.invited.contains(bidder);
        ensure!(self.is_eligible(bidder) && !is_avoided, Forbidden, "{bidder} is excluded from this RFP");
        ensure!(self.bids.len() < MAX_BIDDERS, RfpClosed, "the RFP already has {MAX_BIDDERS} bids");
        ensure!(record.parse::<Bid>()?.rfp == *self.current_rfp()?, InvalidRequest, "the bid is for another RFP");
        if let Some(error) = self.denied.get(bidder).filter(|error| !error.is_retryable()) {
            return Err(error.clone());
        }
        let bid = self.verify_bid(context, record).inspect_err(|error| self.deny(bidder, error))?;
        self.denied.remove(bidder);
        self.bids.push(bid);
        Ok(())
    }

    fn deny(&mut self, bidder: &Did, error: &Error) {
        if self.denied.len() < MAX_BIDDERS {
            self.denied.insert(bidder.clone(), error.clone());
        }
    }

    fn verify_bid(&self, context: &Context<'_>, record: &Record) -> Result<Candidate> {
        let facts = context.facts;
        let bidder = &record.uri.repo;
        let Bid { payload, config, submit_accept, .. } = verify(facts, record)?;
        let cost = if payload.uri.is::<PaidBid>() {
            check_price(&self.spec.policy, &read_payload(facts, bidder, &payload)?)?
        } else {
            read_payload::<FreeBid>(facts, bidder, &payload).map(|_| 0)?
        };
        let config: Option<BidConfig> = config.map(|config| read_payload(facts, bidder, &config)).transpose()?;
        guest_features::check(config.as_ref(), &self.spec.guest_features)?;
        let identity = config.map(|config| config.identity);
        let bid = Candidate {
            reference: record.reference(),
            payload_type: payload.uri.collection,
            cost,
            identity,
            callback: submit_accept,
            expires_at: expiry::read(record)?,
        };
        self.check_lifetime(&bid, context.now)?;
        self.check_policy(context, &bid)?;
        Ok(bid)
    }

    fn check_policy(&self, context: &Context<'_>, bid: &Candidate) -> Result<()> {
        let cpus = self.spec.vm.resources()?.cpus;
        let terms = Terms {
            rfp: self.current_rfp()?,
            bid: Some(&bid.reference),
            accept: None,
            cpus,
            bid_payload: &bid.payload_type,
        };
        let request = Request {
            perspective: Perspective::Requester,
            requester: &context.signer.did,
            bidder: bid.bidder(),
            terms: Some(terms),
            now: context.now,
        };
        self.spec.policy.evaluate(context.facts, &request)
    }

    /// Accepts the first free bid immediately, or the cheapest bid when the window closes.
    pub(super) fn select_winner(&mut self, context: &Context<'_>, elapsed: SignedDuration) {
        // Replacing a winner restarts the step and its timeout, but not the RFP's bid window.
        let has_timed_out = elapsed >= context.options.bid_window;
        let submitted = self.history.iter().rev().take_while(|transition| transition.step != Step::Requested).last();
        let is_window_open = submitted.is_some_and(|start| context.now < start.time + context.options.bid_window);
        while let Some((index, bid)) = self.bids.iter().enumerate().min_by_key(|(_, bid)| bid.cost) {
            if bid.cost > 0 && is_window_open {
                return;
            }
            let bid = self.bids.remove(index);
            match self.accept(context, &bid) {
                Ok(()) => return,
                Err(error) if error.is_retryable() && !has_timed_out => return self.bids.insert(index, bid),
                Err(error) => self.deny(bid.bidder(), &error),
            }
        }
        if self.is_refused_by_all() || elapsed >= context.options.bid_window / 2 {
            self.invite_standby();
        }
        if has_timed_out || (self.spec.end_when_refused && self.is_refused_by_all() && elapsed >= MIN_BID_WINDOW) {
            self.end_without_winner(context);
        }
    }

    /// Makes `bid` the winner. If the VM needs workload tokens, also publishes a `Grant` that lets the bidder issue
    /// them.
    fn accept(&mut self, context: &Context<'_>, bid: &Candidate) -> Result<()> {
        let Context { signer, now, .. } = *context;
        // Check again, because the trust records that the policy reads may have changed since the bid arrived.
        self.check_policy(context, bid)?;
        let fields = Accept {
            rfp: self.current_rfp()?.clone(),
            bid: bid.reference.clone(),
            submit_event: context.options.callback.clone(),
        };
        let accept = signer.sign(rkey::accept(&self.spec.name, &fields.rfp, &fields.bid), &fields, now)?;
        if !self.spec.token_audiences.is_empty() {
            let identity = bid.identity.as_ref().ok_or_else(|| invalid("the bidder does not issue workload tokens"))?;
            let subject = identity.subject_for(&signer.did, &self.spec.vm.role);
            let grant = Grant::new(&identity.issuer_uri, &subject, &self.spec.token_audiences);
            let key = rkey::grant(&accept.uri).expect("generated accept keys are short");
            self.create_record(Record::new(&signer.did, key, &grant, now)?);
        }
        self.outbox.cancel(Action::is_call);
        self.create_record(accept.clone());
        self.outbox.push_call(bid.bidder(), bid.callback.clone(), Message::new(MessageKind::Accept, &accept));
        self.winner = Some(Winner {
            bid: bid.clone(),
            accept,
            receipt: None,
            addresses: Vec::new(),
            host_keys: Vec::new(),
            termination: None,
        });
        self.enter(Step::WinnerSelected, now);
        Ok(())
    }

    /// Withdraws the accept and continues with the remaining bids or a new RFP.
    pub(super) fn replace_winner(&mut self, context: &Context<'_>, cause: Error) {
        let mut call_errors = self.outbox.entries().iter().filter_map(|entry| entry.last_error.as_ref());
        if let Some(error) = call_errors.find(|error| error.is_unsent()) {
            // The winner is not at fault, and the next one could not be called either.
            let message = format!("the accept was {error}");
            return self.end(context, Outcome::WriteFailed, message);
        }
        let Some(winner) = self.winner.take() else { return };
        self.watch_replaced_winner(&winner, &cause, context.now);
        self.replaced.insert(winner.bid.bidder().clone(), cause);
        self.delete_records(|uri| uri.is::<Accept>() || uri.is::<Grant>());
        if self.replaced.len() > context.options.max_replacements {
            self.end_without_winner(context);
        } else if !self.bids.is_empty() {
            self.enter(Step::RfpSubmitted, context.now);
        } else if let Err(error) = self.open_rfp(context) {
            self.end(context, Outcome::WriteFailed, error.message);
        }
    }

    fn end_without_winner(&mut self, context: &Context<'_>) {
        for entry in self.outbox.entries() {
            if let (Action::Call(call), Some(error)) = (&entry.action, &entry.last_error)
                && !(error.is_unsent() && self.invitations.acknowledged.contains(&call.peer))
            {
                self.declined.insert(call.peer.clone(), error.clone());
            }
        }
        let unsent_error = |bidder| self.declined.get(bidder).filter(|error| error.is_unsent());
        let unsent_errors: Option<Vec<_>> = self.invited.iter().map(unsent_error).collect();
        let (outcome, message) = if !self.replaced.is_empty() {
            (Outcome::NoReceipt, explain("no winner issued a receipt", &self.replaced))
        } else if !self.denied.is_empty() {
            (Outcome::BidsDenied, explain("every bid was denied", &self.denied))
        } else if let Some(error) = unsent_errors.unwrap_or_default().first() {
            (Outcome::WriteFailed, format!("the invitations were {error}"))
        } else if self.invited.is_empty() {
            (Outcome::NoBids, "no online bidder offers a VM of this size".into())
        } else {
            (Outcome::NoBids, explain("no bid arrived", &self.declined))
        };
        self.end(context, outcome, message);
    }
}

/// Returns the cost of a bid. The requester never pays, so a price is allowed only if the policy names its record type.
fn check_price(policy: &Policy, price: &PaidBid) -> Result<u64> {
    let policy_text = json!(policy).to_string();
    if price.cost == 0 || (policy_text.contains("allowedPayloadNsids") && policy_text.contains(PaidBid::NSID)) {
        return Ok(price.cost);
    }
    Err(ErrorKind::Forbidden.error(format!(
        "the bid has a price ({} {:.16}), and this requester does not pay; to allow such bids, list {} in the policy's \
         allowedPayloadNsids",
        price.cost,
        price.currency,
        PaidBid::NSID
    )))
}

fn explain(summary: &str, reasons: &BTreeMap<Did, Error>) -> String {
    reasons
        .iter()
        .take(MAX_REASONS_IN_MESSAGE)
        .fold(summary.into(), |text, (bidder, error)| format!("{text}; {bidder}: {error}"))
}

/// Returns whether a bidder has a recent heartbeat and offers VMs of this size.
fn is_available(context: &Context<'_>, bidder: &Did, resources: Resources) -> bool {
    let heartbeat = context.facts.record(&RecordUri::new::<Heartbeat>(bidder, rkey::singleton()));
    let offering = context.facts.find::<Offering>(bidder, rkey::singleton());
    let (Ok(Some(heartbeat)), Ok(Some(offering))) = (heartbeat, offering) else { return false };
    let max_memory_mib = offering.max_mem.and_then(|size| Resources::parse_mib(&size).ok());
    heartbeat.created_at().is_some_and(|time| context.now.duration_since(time).abs() <= Heartbeat::MAX_AGE)
        && offering.applies_to.iter().any(|nsid| nsid == Vm::NSID)
        && offering.max_cpus.is_none_or(|limit| resources.cpus <= limit)
        && max_memory_mib.is_none_or(|limit| resources.memory_mib <= limit)
}
