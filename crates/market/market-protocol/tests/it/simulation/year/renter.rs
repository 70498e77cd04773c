//! A renter of the simulated year. While it is awake, it keeps one VM, which it replaces before the contract ends.

use super::account::{Account, Internet};
use super::host::Host;
use super::plan::Role;
use super::{Rule, SLOW_INTERVAL, Violation, days};
use crate::support::*;
use atproto::oauth::schedule::ClientKind;
use jiff::{SignedDuration, Timestamp};
use market_protocol::Message;
use market_protocol::outbox::Action;
use market_protocol::requester::{Context, Contract, Options, Spec, Step};

/// The time within which a renter must get a VM. It exceeds the hourly window of the PDS.
const RENT_TIMEOUT: SignedDuration = SignedDuration::from_mins(80);
const RETRY_INTERVAL: SignedDuration = SignedDuration::from_mins(5);
const REPLACEMENT_AGE: SignedDuration = days(29);

pub(super) struct Renter {
    pub(super) account: Account,
    /// The times at which the renter got a VM.
    pub(super) rentals: Vec<Timestamp>,
    /// The longest time for which it has needed one before that.
    pub(super) longest_wait: SignedDuration,
    role: Role,
    options: Options,
    /// The contracts, with the next time at which each has work.
    contracts: Vec<(Contract, Timestamp)>,
    /// The contract of the VM in use.
    current: Option<String>,
    /// The time from which the renter needs a new VM.
    needs_vm_at: Option<Timestamp>,
    next_request: Timestamp,
}

impl Renter {
    pub(super) fn new(internet: &mut Internet, role: Role, disabled: Option<Rule>) -> Self {
        let account = Account::new(internet, &role.name(), ClientKind::Confidential, disabled);
        internet.network.vouch(&role.did(), &did("bidder"));
        internet.network.vouch(&did("bidder"), &role.did());
        let mut options = Options { held_poll_interval: SLOW_INTERVAL, ..Options::default() };
        if disabled == Some(Rule::Expiry) {
            options.lifetime = days(1000);
        }
        Self {
            account,
            rentals: Vec::new(),
            longest_wait: SignedDuration::ZERO,
            role,
            options,
            contracts: Vec::new(),
            current: None,
            needs_vm_at: None,
            next_request: START,
        }
    }

    pub(super) fn wake(&mut self, now: Timestamp) {
        self.needs_vm_at = Some(now);
    }

    pub(super) fn sleep(&mut self, now: Timestamp) {
        (self.current, self.needs_vm_at) = (None, None);
        self.poll(now);
    }

    pub(super) fn poll(&mut self, now: Timestamp) {
        self.contracts.iter_mut().for_each(|(_, due)| *due = now);
    }

    pub(super) fn lose_state(&mut self) {
        (self.contracts, self.current, self.needs_vm_at) = Default::default();
    }

    fn is_requesting(&self) -> bool {
        self.contracts.iter().any(|(contract, _)| contract.outcome.is_none() && contract.step() != Step::Held)
    }

    pub(super) fn next_due(&self) -> Timestamp {
        let request = self.needs_vm_at.map_or(Timestamp::MAX, |time| time.max(self.next_request));
        self.contracts.iter().map(|(_, due)| *due).fold(request, Timestamp::min)
    }

    fn context<'a>(&'a self, internet: &'a Internet, now: Timestamp) -> Context<'a> {
        Context { facts: internet, signer: &self.account.signer, options: &self.options, discovered_bidders: &[], now }
    }

    fn new_contract(&self, internet: &Internet, now: Timestamp) -> Contract {
        let mut spec = Spec::new(format!("vm-{}", now.as_second()), vm());
        spec.bidder_dids = vec![did("bidder")];
        Contract::new(&self.context(internet, now), spec).unwrap()
    }

    /// Publishes an RFP that this renter then abandons.
    pub(super) fn publish_rfp(&self, internet: &mut Internet, now: Timestamp) -> Message {
        let contract = self.new_contract(internet, now);
        for entry in contract.outbox.entries() {
            if let Action::CreateRecord(record) = &entry.action {
                internet.network.put(record.clone());
            }
        }
        Message::from_stream(contract.rfp.unwrap()).unwrap()
    }

    pub(super) fn run(&mut self, internet: &mut Internet, host: &mut Host, now: Timestamp) -> Result<(), Violation> {
        if let Some(since) = self.needs_vm_at.filter(|time| now >= self.next_request && now >= *time) {
            if now > since + RENT_TIMEOUT {
                return Err(Violation::CannotRent(self.role));
            }
            self.next_request = now + RETRY_INTERVAL;
            if !self.is_requesting() && self.account.check_access(now).is_ok() {
                self.contracts.push((self.new_contract(internet, now), now));
            }
        }
        while let Some(index) = self.contracts.iter().position(|(_, due)| *due <= now) {
            let (mut contract, _) = self.contracts.remove(index);
            let due = self.run_contract(internet, host, &mut contract, now);
            if contract.outcome.is_some() && self.current.as_ref() == Some(&contract.spec.name) {
                return Err(Violation::LostVm(self.role));
            }
            if !contract.is_finished() {
                self.contracts.push((contract, due.max(now + seconds(1))));
            }
        }
        Ok(())
    }

    /// Advances a contract until it waits, and returns the time at which it has work again.
    fn run_contract(
        &mut self,
        internet: &mut Internet,
        host: &mut Host,
        contract: &mut Contract,
        now: Timestamp,
    ) -> Timestamp {
        if contract.step() == Step::Held && self.current.as_ref() != Some(&contract.spec.name) {
            host.expect_release(&contract.winner.as_ref().unwrap().receipt.as_ref().unwrap().uri, now);
            contract.release(&self.context(internet, now));
        }
        loop {
            let step = contract.step();
            let next_time = contract.reconcile(&self.context(internet, now));
            if step != Step::Held && contract.step() == Step::Held {
                self.longest_wait = self.longest_wait.max(now.duration_since(self.needs_vm_at.unwrap_or(now)));
                // This makes the previous contract release its VM.
                self.sleep(now);
                self.current = Some(contract.spec.name.clone());
                self.needs_vm_at = Some(now + REPLACEMENT_AGE);
                self.rentals.push(now);
            }
            let Some(entry) = contract.outbox.ready(now).next().cloned() else {
                if step != contract.step() {
                    continue;
                }
                return next_time.into_iter().chain(contract.outbox.next_due()).min().unwrap_or(Timestamp::MAX);
            };
            let result = match &entry.action {
                Action::Call(call) => host.receive(internet, &call.message, now),
                write => self.account.perform(internet, write, now).map(drop),
            };
            contract.complete(&self.context(internet, now), entry.id, &result);
        }
    }
}
