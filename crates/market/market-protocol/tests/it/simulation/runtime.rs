//! A minimal driver for both parties: it processes the inbox, reconciles, commits and drains the outbox.
//!
//! `party` is an index into the parties. `crash_point` may end a party's turn before a write or side effect, and
//! `fault` returns true at random.

use super::world::{Crash, Defect, REQUESTER, World};
use crate::support::*;
use atproto::RecordKey;
use market_protocol::bidder::{self, Bid, Phase};
use market_protocol::outbox::{Entry, Outbox};
use market_protocol::records::TerminationReason;
use market_protocol::records::guest::{R2Release, R2Released};
use market_protocol::requester::{self, Contract, Step};
use market_protocol::{Message, RecordType, Result, rkey};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

/// The time after which the simulated user releases a VM. It exceeds the bidder's grace period for destroying a VM
/// whose rental record is missing.
const HOLD_SECONDS: i64 = 200;

fn json_round_trip<T: Serialize + DeserializeOwned>(state: &T) -> T {
    serde_json::from_str(&serde_json::to_string(state).unwrap()).unwrap()
}

impl World {
    pub(super) fn requester_context(&self) -> requester::Context<'_> {
        requester::Context {
            facts: &self.network,
            signer: &self.parties[REQUESTER].signer,
            options: &self.requester_options,
            discovered_bidders: &[],
            now: self.now,
        }
    }

    fn bidder_context(&self, party: usize) -> bidder::Context<'_> {
        bidder::Context {
            facts: &self.network,
            signer: &self.parties[party].signer,
            options: &self.bidder_options,
            usage: bidder::Usage::of(self.parties[party].bids.values()),
            check_vm: &|_| Ok(()),
            now: self.now,
        }
    }

    pub(super) fn run_party(&mut self, party: usize) -> Result<(), Crash> {
        let pending = self.parties[party].inbox.values().filter(|(_, result)| result.is_none());
        for message in pending.map(|(message, _)| message.clone()).collect::<Vec<_>>() {
            let result = self.dispatch(party, &message)?;
            if !result.as_ref().is_err_and(|error| error.is_retryable()) {
                self.crash_point(party)?;
                self.parties[party].inbox.insert(message.id(), (message, Some(result)));
            }
        }
        if party == REQUESTER {
            return (0..self.contracts.len()).try_for_each(|index| self.run_contract(index));
        }
        let names: Vec<_> = self.parties[party].bids.keys().cloned().collect();
        names.iter().try_for_each(|name| self.run_bid(party, name))
    }

    /// Passes a message to the state machine for its RFP. The inner result is that machine's answer.
    fn dispatch(&mut self, party: usize, message: &Message) -> Result<Result<()>, Crash> {
        let rfp = match message.rfp(&self.network) {
            Ok(rfp) => rfp,
            Err(error) => return Ok(Err(error)),
        };
        if party == REQUESTER {
            let Some(index) = self.contracts.iter().position(|contract| contract.rfp.as_ref() == Some(&rfp)) else {
                return Ok(Ok(()));
            };
            return self.update_contract(index, |contract, context| contract.receive(context, message));
        }
        let name = rkey::bid(&self.parties[party].signer.did, &rfp);
        let mut bid = self.parties[party].bids.get(&name).cloned();
        let result = bidder::receive(&self.bidder_context(party), &mut bid, message);
        if let Some(bid) = bid {
            self.commit_bid(party, &bid)?;
        }
        Ok(result)
    }

    fn run_contract(&mut self, index: usize) -> Result<(), Crash> {
        let is_cancelled = self.fault(0.1);
        self.update_contract(index, |contract, context| {
            let step_start = contract.history.last().unwrap().time;
            if is_cancelled || (contract.step() == Step::Held && context.now >= step_start + seconds(HOLD_SECONDS)) {
                contract.release(context);
            }
            // The simulated user sends one event to each guest, which has the ID 0.
            if contract.step() == Step::Held && contract.delivery(0).is_none() {
                contract.send_guest_event(context, &R2Release {}).unwrap();
            }
            contract.reconcile(context);
        })?;
        while let Some(entry) = self.next_entry(&self.contracts[index].outbox) {
            self.crash_point(REQUESTER)?;
            let result = self.perform(REQUESTER, &entry.action);
            self.update_contract(index, |contract, context| contract.complete(context, entry.id, &result))?;
        }
        Ok(())
    }

    /// Reports the VM's state (`true` while it runs) to one bid, reconciles the bid, and performs its queued actions.
    fn run_bid(&mut self, party: usize, name: &RecordKey) -> Result<(), Crash> {
        let mut bid = self.parties[party].bids[name].clone();
        let (context, mut replied_to) = (self.bidder_context(party), None);
        match bid.contract.as_ref().and_then(|contract| self.parties[party].vms.get(contract.receipt.uri.rkey.as_str()))
        {
            Some(true) if bid.phase == Phase::Running => {
                bid.report_address(&context, &address()).unwrap();
                bid.report_host_keys(&context, &host_keys()).unwrap();
                // The guest replies to each event that it has not seen.
                let receipt = bid.contract.as_ref().unwrap().receipt.uri.clone();
                if bid.requester_events().unwrap().last_seq() > self.replies.get(&receipt).copied().unwrap_or(0) {
                    bid.publish_guest_event(&context, &json!({"$type": R2Released::NSID, "ok": true})).unwrap();
                    replied_to = Some(receipt);
                }
            }
            Some(false) => bid.terminate(TerminationReason::GuestPoweroff, None, self.now),
            _ => {}
        }
        if bid.phase != Phase::Running || self.scenario.defect != Some(Defect::SkipsPollingOfRunningVms) {
            bid.reconcile(&context);
        }
        self.commit_bid(party, &bid)?;
        if let Some(receipt) = replied_to {
            *self.replies.entry(receipt).or_default() += 1;
        }
        while let Some(entry) = self.next_entry(&bid.outbox) {
            self.crash_point(party)?;
            let result = self.perform(party, &entry.action);
            bid.complete(&self.bidder_context(party), entry.id, &result).unwrap();
            self.commit_bid(party, &bid)?;
        }
        if bid.is_finished(self.now) {
            self.crash_point(party)?;
            self.parties[party].bids.remove(name);
        }
        Ok(())
    }

    /// Odd seeds run independent entries in reverse order.
    fn next_entry(&self, outbox: &Outbox) -> Option<Entry> {
        let mut ready = outbox.ready(self.now);
        if self.scenario.seed % 2 == 1 { ready.last().cloned() } else { ready.next().cloned() }
    }

    fn update_contract<T>(
        &mut self,
        index: usize,
        update: impl FnOnce(&mut Contract, &requester::Context<'_>) -> T,
    ) -> Result<T, Crash> {
        let mut contract = self.contracts[index].clone();
        let output = update(&mut contract, &self.requester_context());
        if contract != self.contracts[index] {
            self.crash_point(REQUESTER)?;
            self.contracts[index] = json_round_trip(&contract);
        }
        Ok(output)
    }

    fn commit_bid(&mut self, party: usize, bid: &Bid) -> Result<(), Crash> {
        let name = &bid.reference.uri.rkey;
        if self.parties[party].bids.get(name) != Some(bid) {
            self.crash_point(party)?;
            self.parties[party].bids.insert(name.clone(), json_round_trip(bid));
        }
        Ok(())
    }
}
