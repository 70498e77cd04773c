//! The requester's transitions after the accept: the receipt, the bidder's events and the release.
//!
//! Messages can be lost, so the requester also polls for these records, at the keys that [`rkey`] computes.

use super::{Candidate, Context, Contract, Outcome, Step, Winner};
use crate::attestation::{read_payload, verify, verify_receipt_binding};
use crate::error::ensure;
use crate::outbox::Action;
use crate::records::{Accept, Delete, Event, HostKeys, OnNetwork, Receipt, Terminated};
use crate::rkey::{self, EventKeys};
use crate::{ErrorKind, Facts, Record, RecordUri, Result, StrongRef, expiry, guest_events};
use jiff::Timestamp;
use serde_json::json;

const MAX_ADDRESSES: usize = 32;

impl Contract {
    /// Reads the records that the winner is expected to publish next. The next poll retries after an error.
    pub(super) fn poll_winner(&mut self, context: &Context<'_>) {
        if self.step() == Step::Released {
            return;
        }
        let Some(winner) = &self.winner else { return };
        let bidder = winner.bid.bidder().clone();
        let Some(receipt) = &winner.receipt else {
            let uri = RecordUri::new::<Receipt>(&bidder, rkey::receipt(&winner.accept.reference()));
            if let Ok(Some(record)) = context.facts.record(&uri) {
                let _ = self.receive_receipt(context, &record);
            }
            return;
        };
        for keys in self.expected_events(winner, &receipt.uri) {
            if let Ok(Some(record)) = context.facts.record(&RecordUri::new::<Event>(&bidder, keys.event)) {
                let _ = self.receive_event(context, &record);
            }
        }
    }

    /// Returns the keys of the reports that the winner has not delivered yet.
    fn expected_events(&self, winner: &Winner, receipt: &RecordUri) -> Vec<EventKeys> {
        let mut keys: Vec<_> = self.missing_address_tags().map(|tag| rkey::on_network(receipt, Some(tag))).collect();
        let awaits_network = self.step() == Step::Receipt && self.spec.wait_for_network;
        // A node's contract is held without an address, but the gateway recognizes the node by it.
        if (awaits_network || self.step() == Step::Held) && winner.address().is_none() {
            keys.push(rkey::on_network(receipt, None));
        }
        if awaits_network && winner.host_keys.is_empty() {
            keys.push(rkey::host_keys(receipt));
        }
        keys.push(rkey::terminated(receipt));
        keys
    }

    /// Returns the winner if it is the author of `record`.
    fn winner_if_author(&mut self, record: &Record) -> Result<&mut Winner> {
        let author = &record.uri.repo;
        let winner = self.winner.as_mut().filter(|winner| winner.bid.bidder() == author);
        winner.ok_or_else(|| ErrorKind::Forbidden.error(format!("{author} is not the winner of this contract")))
    }

    pub(super) fn receive_receipt(&mut self, context: &Context<'_>, record: &Record) -> Result<()> {
        let is_expected = matches!(self.step(), Step::WinnerSelected | Step::Accepted);
        let winner = self.winner_if_author(record)?;
        if !is_expected {
            return Ok(());
        }
        let result = winner.store_receipt(context.facts, record);
        match &result {
            Ok(()) => {
                self.outbox.cancel(Action::is_call);
                self.enter(Step::Receipt, context.now);
            }
            Err(error) if error.is_retryable() => {}
            Err(error) => self.end(context, Outcome::ReceiptInvalid, error.to_string()),
        }
        result
    }

    pub(super) fn receive_event(&mut self, context: &Context<'_>, record: &Record) -> Result<()> {
        let facts = context.facts;
        let bidder = &record.uri.repo;
        let is_released = self.step() == Step::Released;
        let winner = self.winner_if_author(record)?;
        if is_released {
            return Ok(());
        }
        let Event { receipt, payload } = verify(facts, record)?;
        // An event can arrive before its receipt.
        if winner.receipt.is_none() {
            self.receive_receipt(context, &facts.resolve(&receipt)?)?;
        }
        let winner = self.winner_if_author(record)?;
        ensure!(winner.receipt.as_ref() == Some(&receipt), InvalidRequest, "the event is for another contract");
        if payload.uri.is::<OnNetwork>() {
            winner.add_address(read_payload(facts, bidder, &payload)?)?;
        } else if payload.uri.is::<HostKeys>() && winner.host_keys.is_empty() {
            winner.host_keys = read_payload::<HostKeys>(facts, bidder, &payload)?.keys;
        } else if payload.uri.is::<Terminated>() {
            let termination: Terminated = read_payload(facts, bidder, &payload)?;
            let reason = termination.reason;
            winner.termination = Some(termination);
            if self.outcome.is_none() {
                self.outcome = Some(Outcome::Terminated);
                self.message = format!("the VM stopped with the reason {}", json!(reason));
            }
            self.clean_up(context.now);
        } else if guest_events::is_payload(&payload.uri) {
            self.receive_guest_event(context, &record.uri, &receipt, &payload)?;
        }
        Ok(())
    }

    /// Checks that a bid lasts for as long as the VM is needed.
    pub(super) fn check_lifetime(&self, bid: &Candidate, now: Timestamp) -> Result<()> {
        let Some(offered) = bid.expires_at else { return Ok(()) };
        let needed = self.spec.needed_until.map_or(now, expiry::truncate);
        ensure!(
            offered >= needed,
            Unservable,
            "the bidder would end the VM at {offered:.0}, but it is needed until {needed:.0}; choose an earlier expiry"
        );
        Ok(())
    }

    pub(super) fn is_guest_ready(&self) -> bool {
        !self.spec.wait_for_network
            || self.winner.as_ref().is_some_and(|winner| winner.address().is_some() && !winner.host_keys.is_empty())
    }

    /// Sets the outcome and starts the release, unless the contract is already ending.
    pub(super) fn end(&mut self, context: &Context<'_>, outcome: Outcome, message: String) {
        if self.outcome.is_some() {
            return;
        }
        self.outcome = Some(outcome);
        self.message = message;
        let Some(winner) = self.winner.clone() else { return self.clean_up(context.now) };
        let Some(receipt) = &winner.receipt else {
            self.watch_withdrawn_accept(&winner, context.now);
            return self.clean_up(context.now);
        };
        let Ok(records) = sign_delete_event(context, receipt) else { return self.clean_up(context.now) };
        self.queue_event(&winner.bid, records);
        self.enter(Step::Releasing, context.now);
    }

    /// Deletes the contract's records. A bidder that missed the release destroys the VM once the accept is absent.
    pub(super) fn clean_up(&mut self, now: Timestamp) {
        self.delete_records(|_| true);
        self.enter(Step::Released, now);
    }
}

/// Returns the payload and the envelope of the event that releases the VM of a receipt.
pub(super) fn sign_delete_event(context: &Context<'_>, receipt: &StrongRef) -> Result<[Record; 2]> {
    let delete = Delete { reason: "released".into() };
    context.signer.sign_event(rkey::delete(&receipt.uri), receipt, &delete, context.now)
}

impl Winner {
    /// Stores an address, unless one with its tag is known.
    fn add_address(&mut self, address: OnNetwork) -> Result<()> {
        if self.addresses.iter().all(|known| known.tag != address.tag) {
            let count = self.addresses.len();
            ensure!(count < MAX_ADDRESSES, InvalidRequest, "a guest can have at most {MAX_ADDRESSES} addresses");
            self.addresses.push(address);
        }
        Ok(())
    }

    /// Verifies that `record` is the receipt for the accept, and stores its reference.
    fn store_receipt(&mut self, facts: &dyn Facts, record: &Record) -> Result<()> {
        let receipt: Receipt = verify(facts, record)?;
        let accept: Accept = self.accept.parse()?;
        let is_match =
            receipt.accept == self.accept.reference() && receipt.rfp == accept.rfp && receipt.bid == accept.bid;
        ensure!(is_match, InvalidRequest, "the receipt is for another contract");
        verify_receipt_binding(record, &self.accept)?;
        // `submit_event` is a callback. Current bidders copy the requester's from the accept. Older ones write their
        // own, to which the release must then be sent.
        if receipt.submit_event.is_some() && receipt.submit_event != accept.submit_event {
            self.bid.callback = receipt.submit_event;
        }
        self.receipt = Some(record.reference());
        Ok(())
    }
}
