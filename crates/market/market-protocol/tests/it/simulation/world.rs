//! The simulated clock, network, repositories and hosts, with fault injection and the invariant checks.
//!
//! `durable_steps` counts state writes and side effects, and `crash_at` selects the one before which a party crashes.

use crate::support::*;
use atproto::RecordKey;
use jiff::Timestamp;
use market_protocol::outbox::{Action, Call};
use market_protocol::records::{self, KeyBinding, Vouch};
use market_protocol::requester::{self, Contract, Spec};
use market_protocol::{ErrorKind, Message, MessageKind, Record, RecordUri, Result, Signer, bidder};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, BTreeSet};

/// The requester's index in [`World::parties`]. The other parties are bidders.
pub(super) const REQUESTER: usize = 0;
/// Faults stop after this time, so that every run must converge.
const FAULT_SECONDS: i64 = 900;
const MAX_RUN_SECONDS: i64 = 4000;

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Scenario {
    pub(super) seed: u64,
    pub(super) contracts: usize,
    pub(super) fault_rate: f64,
    pub(super) crash_at: Option<usize>,
    pub(super) defect: Option<Defect>,
}

/// A deliberate bug in the simulated runtime.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Defect {
    StartIsNotIdempotent,
    SkipsPollingOfRunningVms,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Violation {
    TwoBidsOnOneRfp,
    TwoVmsForOneAccept,
    ConflictingWrite,
    CapacityExceeded,
    DestroyedVmInUse,
    LeakedVm,
    LeakedState,
    DuplicateGuestEvent,
}

/// Aborts a party's turn and discards its uncommitted state.
pub(super) struct Crash;

/// The state of a party that survives a crash.
pub(super) struct Party {
    pub(super) signer: Signer,
    /// Messages by ID, with the result once they are processed.
    pub(super) inbox: BTreeMap<String, (Message, Option<Result<()>>)>,
    pub(super) bids: BTreeMap<RecordKey, bidder::Bid>,
    /// Whether each VM is still running.
    pub(super) vms: BTreeMap<String, bool>,
    down_until: Timestamp,
}

pub(super) struct World {
    pub(super) scenario: Scenario,
    pub(super) now: Timestamp,
    pub(super) network: Network,
    pub(super) parties: [Party; 3],
    pub(super) contracts: Vec<Contract>,
    pub(super) requester_options: requester::Options,
    pub(super) bidder_options: bidder::Options,
    pub(super) durable_steps: usize,
    pub(super) crashes: usize,
    pub(super) started_accepts: BTreeSet<RecordUri>,
    /// The number of events that each guest has answered, by its receipt.
    pub(super) replies: BTreeMap<RecordUri, u64>,
    /// Delayed messages with their arrival time and recipient.
    in_flight: Vec<(Timestamp, usize, Message)>,
    rng: StdRng,
    violation: Option<Violation>,
}

impl World {
    fn new(scenario: Scenario) -> Self {
        let mut network = Network::default();
        let parties = ["requester", "first", "second"].map(|name| Party {
            signer: network.add_account(name),
            inbox: BTreeMap::new(),
            bids: BTreeMap::new(),
            vms: BTreeMap::new(),
            down_until: START,
        });
        let bidders = [did("first"), did("second")];
        for bidder in &bidders {
            network.vouch(bidder, &did("requester"));
            network.vouch(&did("requester"), bidder);
        }
        // With every fourth seed, the bidders cannot call the requester, which then depends on polling.
        let callback = (scenario.seed % 4 != 3).then(|| "https://requester.test".into());
        let requester_options = requester::Options { callback, ..requester::Options::default() };
        let mut world = Self {
            scenario,
            now: START,
            network,
            parties,
            contracts: Vec::new(),
            requester_options,
            bidder_options: bidder_options(),
            durable_steps: 0,
            crashes: 0,
            started_accepts: BTreeSet::new(),
            replies: BTreeMap::new(),
            in_flight: Vec::new(),
            rng: StdRng::seed_from_u64(scenario.seed),
            violation: None,
        };
        for index in 0..scenario.contracts {
            let mut spec = Spec::new(format!("contract-{index}"), vm());
            spec.bidder_dids = bidders.to_vec();
            world.contracts.push(Contract::new(&world.requester_context(), spec).unwrap());
        }
        world
    }

    /// Runs until all contracts and bids are finished and no message is in flight.
    pub(super) fn run(scenario: Scenario) -> Result<Self, Violation> {
        let mut world = Self::new(scenario);
        let mut tick_seconds = 1;
        while !world.is_finished() && world.now < START + seconds(MAX_RUN_SECONDS) {
            let steps_before = world.durable_steps;
            (0..world.parties.len()).for_each(|party| world.tick(party));
            if let Some(violation) = world.violation {
                return Err(violation);
            }
            // Idle periods pass in growing ticks to keep the run short.
            tick_seconds = if world.durable_steps == steps_before { (tick_seconds * 2).min(60) } else { 1 };
            world.now += seconds(tick_seconds);
        }
        // Only the requester's trust and signing key records may outlive its rentals.
        let is_leaked = |uri: &RecordUri| uri.repo == did("requester") && !uri.is::<Vouch>() && !uri.is::<KeyBinding>();
        let mut received = world.contracts.iter().map(|contract| contract.guest_events().last_seq());
        if world.replies.values().any(|count| *count > 1) || received.any(|count| count > 1) {
            Err(Violation::DuplicateGuestEvent)
        } else if world.parties.iter().any(|party| !party.vms.is_empty()) {
            Err(Violation::LeakedVm)
        } else if !world.is_finished() || world.network.records.keys().any(is_leaked) {
            Err(Violation::LeakedState)
        } else {
            Ok(world)
        }
    }

    fn is_finished(&self) -> bool {
        self.in_flight.is_empty()
            && self.contracts.iter().all(Contract::is_finished)
            && self.parties.iter().all(|party| party.bids.is_empty())
    }

    fn tick(&mut self, party: usize) {
        let account = self.parties[party].signer.did.clone();
        self.network.offline.remove(&account);
        if self.fault(0.3) {
            self.network.offline.insert(account);
        }
        if self.fault(0.02) {
            self.parties[party].vms.values_mut().for_each(|is_running| *is_running = false);
        }
        // Evicting the inbox lets duplicates reach the state machines.
        if self.fault(0.5) {
            self.parties[party].inbox.retain(|_, (_, result)| result.is_none());
        }
        if self.now < self.parties[party].down_until {
            return;
        }
        for (_, _, message) in self.in_flight.extract_if(.., |(time, to, _)| *to == party && *time <= self.now) {
            self.parties[party].inbox.entry(message.id()).or_insert((message, None));
        }
        let _ = self.run_party(party);
    }

    /// Returns true with a probability of `weight` times the scenario's fault rate.
    pub(super) fn fault(&mut self, weight: f64) -> bool {
        self.now < START + seconds(FAULT_SECONDS) && self.rng.random_bool(self.scenario.fault_rate * weight)
    }

    /// Returns a time that is usually close, and occasionally beyond the protocol's timeouts.
    fn random_delay(&mut self) -> Timestamp {
        let limit = if self.fault(0.5) { 800 } else { 4 };
        self.now + seconds(self.rng.random_range(1..limit))
    }

    /// Precedes every commit and side effect, and may crash the party.
    pub(super) fn crash_point(&mut self, party: usize) -> Result<(), Crash> {
        let is_scheduled = self.scenario.crash_at == Some(self.durable_steps);
        self.durable_steps += 1;
        if is_scheduled || self.fault(0.3) {
            self.crashes += 1;
            self.parties[party].down_until = self.random_delay();
            return Err(Crash);
        }
        Ok(())
    }

    fn check(&mut self, invariant: bool, violation: Violation) {
        if !invariant {
            self.violation.get_or_insert(violation);
        }
    }

    /// Performs an action. Either the request or the response can be lost.
    pub(super) fn perform(&mut self, party: usize, action: &Action) -> Result<()> {
        self.maybe_time_out()?;
        match action {
            Action::CreateRecord(record) => self.create_record(party, record)?,
            Action::DeleteRecord(uri) => {
                self.network.check_online(&uri.repo)?;
                self.network.records.remove(uri);
            }
            Action::Call(call) => self.call(party, call)?,
            Action::StartVm(id) => self.start_vm(party, id)?,
            Action::DestroyVm(id) => {
                let was_running = self.parties[party].vms.remove(id) == Some(true);
                let active = self.contracts.iter().filter(|contract| contract.outcome.is_none());
                let is_in_use = active
                    .filter_map(|contract| contract.winner.as_ref()?.receipt.as_ref())
                    .any(|receipt| receipt.uri.rkey.as_str() == id);
                self.check(!(was_running && is_in_use), Violation::DestroyedVmInUse);
            }
        }
        self.maybe_time_out()
    }

    fn maybe_time_out(&mut self) -> Result<()> {
        if self.fault(0.5) { Err(ErrorKind::Unavailable.error("timeout")) } else { Ok(()) }
    }

    fn create_record(&mut self, party: usize, record: &Record) -> Result<()> {
        self.network.check_online(&record.uri.repo)?;
        if record.uri.is::<records::Bid>() {
            let mut own_bids = self
                .network
                .records
                .values()
                .filter(|bid| bid.uri.is::<records::Bid>() && bid.uri.repo == record.uri.repo);
            let is_unique = own_bids.all(|bid| bid.value["rfp"] != record.value["rfp"] || bid == record);
            self.check(is_unique, Violation::TwoBidsOnOneRfp);
        }
        let previous = self.network.records.insert(record.uri.clone(), record.clone());
        self.check(previous.is_none_or(|previous| previous == *record), Violation::ConflictingWrite);
        if let Some(message) = Message::from_stream(record.reference()) {
            let recipients = if party == REQUESTER { 1..self.parties.len() } else { 0..1 };
            recipients.for_each(|recipient| self.send_delayed_copies(recipient, &message));
        }
        Ok(())
    }

    fn send_delayed_copies(&mut self, recipient: usize, message: &Message) {
        while self.fault(1.5) {
            let time = self.random_delay();
            self.in_flight.push((time, recipient, message.clone()));
        }
    }

    fn call(&mut self, caller: usize, call: &Call) -> Result<()> {
        let peer = self.parties.iter().position(|party| party.signer.did == call.peer).unwrap();
        let body = call.message.body().to_string();
        let message = Message::from_call(call.message.kind, &self.parties[caller].signer.did, body.as_bytes()).unwrap();
        self.send_delayed_copies(peer, &message);
        if self.now < self.parties[peer].down_until || self.crash_point(peer).is_err() {
            return Err(ErrorKind::Unavailable.error("connection refused"));
        }
        // A peer can acknowledge an event and then lose it.
        if message.kind == MessageKind::Event && self.fault(1.0) {
            return Ok(());
        }
        let (message, result) = self.parties[peer].inbox.entry(message.id()).or_insert((message, None));
        let (status, body) = message.response(result.as_ref().and_then(|result| result.as_ref().err()));
        Message::parse_response(status, &body)
    }

    fn start_vm(&mut self, party: usize, id: &str) -> Result<()> {
        if self.parties[party].vms.contains_key(id) && self.scenario.defect != Some(Defect::StartIsNotIdempotent) {
            return Ok(());
        }
        if self.fault(0.3) {
            return Err(ErrorKind::Unservable.error("the VMM failed to start"));
        }
        let receipt = self.network.records.values().find(|record| record.uri.rkey.as_str() == id);
        let receipt: records::Receipt = receipt.expect("the receipt precedes the VM").parse().unwrap();
        let is_first = self.started_accepts.insert(receipt.accept.uri);
        self.check(is_first, Violation::TwoVmsForOneAccept);
        self.parties[party].vms.insert(id.into(), true);
        self.check(self.parties[party].vms.len() == 1, Violation::CapacityExceeded);
        Ok(())
    }
}
