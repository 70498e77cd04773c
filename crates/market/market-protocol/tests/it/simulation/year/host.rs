//! The bidder of the simulated year: its heartbeats, bids, VMs, guests and sweeps.

use super::account::{Account, Internet};
use super::plan::Role;
use super::{Rule, SLOW_INTERVAL, Violation, days};
use crate::support::*;
use atproto::RecordKey;
use atproto::rate_limit::UPDATE_POINTS;
use jiff::{SignedDuration, Timestamp};
use market_protocol::bidder::{self, Bid, Commitments, Context, Retention, Usage, WriteBudget, WriteLimits};
use market_protocol::outbox::Action;
use market_protocol::records::guest::Image;
use market_protocol::records::{Heartbeat, Resources};
use market_protocol::{ErrorKind, Message, MessageKind, RecordType, RecordUri, Result, rkey};
use serde_json::json;
use std::collections::BTreeMap;

const DELETIONS_PER_COMMIT: usize = 40;
/// The time within which a released VM must end. The renter may have to wait for the hourly window of its PDS.
const RELEASE_TIMEOUT: SignedDuration = SignedDuration::from_mins(80);

#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) heartbeats: i64,
    pub(super) bids: u32,
    pub(super) declined_bids: u32,
    pub(super) guest_events: u32,
    pub(super) refused_guest_events: u32,
}

struct RunningVm {
    renter: Role,
    bid: RecordKey,
    /// The time after which no contract can justify the VM.
    deadline: Timestamp,
}

pub(super) struct Host {
    pub(super) account: Account,
    pub(super) totals: Totals,
    pub(super) next_heartbeat: Timestamp,
    stale_at: Timestamp,
    options: bidder::Options,
    /// The time until which the bidder polls at the product's interval.
    polls_often_until: Timestamp,
    limits: WriteLimits,
    budget: WriteBudget,
    bids: BTreeMap<RecordKey, Bid>,
    /// The next time at which each bid has work.
    due: BTreeMap<RecordKey, Timestamp>,
    vms: BTreeMap<String, RunningVm>,
    /// The records that the current sweep has yet to delete, and the time of its next attempt.
    expired: Vec<RecordUri>,
    next_deletion: Timestamp,
}

impl Host {
    pub(super) fn new(account: Account, disabled: Option<Rule>) -> Self {
        let mut options = bidder_options();
        options.capacity = Resources { cpus: 32, memory_mib: 1 << 20, disk_mib: 1 << 20 };
        match disabled {
            Some(Rule::Expiry) => options.max_lifetime = None,
            Some(Rule::InactiveAccounts) => options.inactive_grace_period = days(1000),
            Some(Rule::InactiveGracePeriod) => options.inactive_grace_period = SignedDuration::ZERO,
            _ => {}
        }
        let limits = if disabled == Some(Rule::WriteBudget) { WriteLimits::UNLIMITED } else { WriteLimits::REFERENCE };
        Self {
            account,
            totals: Totals::default(),
            next_heartbeat: START,
            stale_at: START + Heartbeat::MAX_AGE,
            options,
            polls_often_until: START,
            limits,
            budget: WriteBudget::new(limits),
            bids: BTreeMap::new(),
            due: BTreeMap::new(),
            vms: BTreeMap::new(),
            expired: Vec::new(),
            next_deletion: START,
        }
    }

    pub(super) fn next_due(&self) -> Timestamp {
        let sweep = if self.expired.is_empty() { Timestamp::MAX } else { self.next_deletion };
        self.due.values().copied().fold(sweep, Timestamp::min)
    }

    pub(super) fn send_heartbeat(&mut self, now: Timestamp) -> Result<(), Violation> {
        if now < self.next_heartbeat {
            return Ok(());
        }
        if now > self.stale_at {
            return Err(Violation::HeartbeatStopped);
        }
        self.next_heartbeat = now + Heartbeat::INTERVAL;
        if self.account.write(UPDATE_POINTS, now).is_ok() {
            self.budget.spend(UPDATE_POINTS, now);
            self.stale_at = now + Heartbeat::MAX_AGE;
            self.totals.heartbeats += 1;
        }
        Ok(())
    }

    /// Keeps only the part of the budget that the product stores.
    pub(super) fn restart(&mut self, now: Timestamp) {
        self.budget = WriteBudget::resume(self.limits, self.budget.full_at(), now);
    }

    fn context<'a>(&'a self, internet: &'a Internet, now: Timestamp) -> Context<'a> {
        let (signer, usage) = (&self.account.signer, Usage::of(self.bids.values()));
        Context { facts: internet, signer, options: &self.options, usage, check_vm: &|_| Ok(()), now }
    }

    pub(super) fn check_budget(&mut self, now: Timestamp) -> Result<()> {
        let result = self.budget.check_bid(Commitments::of(self.bids.values(), now), now);
        result.inspect_err(|_| self.totals.declined_bids += 1)
    }

    pub(super) fn receive(&mut self, internet: &Internet, message: &Message, now: Timestamp) -> Result<()> {
        let name = rkey::bid(&self.account.signer.did, &message.rfp(internet)?);
        let mut bid = self.bids.get(&name).cloned();
        if bid.is_none() && message.kind == MessageKind::Rfp {
            self.check_budget(now)?;
            self.totals.bids += 1;
        }
        let result = bidder::receive(&self.context(internet, now), &mut bid, message);
        if let Some(bid) = bid {
            self.store(bid, now);
        }
        result
    }

    fn store(&mut self, bid: Bid, due: Timestamp) {
        self.due.insert(bid.reference.uri.rkey.clone(), due);
        self.bids.insert(bid.reference.uri.rkey.clone(), bid);
    }

    pub(super) fn publish_guest_event(&mut self, internet: &Internet, renter: Role, now: Timestamp) -> Result<()> {
        let vm = self.vms.values().find(|vm| vm.renter == renter).ok_or_else(|| ErrorKind::RfpClosed.error("no VM"))?;
        let (name, commitments) = (vm.bid.clone(), Commitments::of(self.bids.values(), now));
        let (signer, options) = (&self.account.signer, &self.options);
        let context = Context { facts: internet, signer, options, usage: Usage::default(), check_vm: &|_| Ok(()), now };
        let publish = |bid: &mut Bid| bid.publish_guest_event(&context, &json!({"$type": Image::NSID, "marker": "a"}));
        let result = self.budget.publish_for_guest(&context, commitments, self.bids.get_mut(&name).unwrap(), publish);
        if result.is_ok() {
            self.totals.guest_events += 1;
            self.due.insert(name, now);
        } else {
            self.totals.refused_guest_events += 1;
        }
        result
    }

    pub(super) fn poll_often(&mut self, now: Timestamp, until: Timestamp) {
        self.options.poll_interval = bidder_options().poll_interval;
        self.polls_often_until = until;
        self.due.values_mut().for_each(|due| *due = now);
    }

    pub(super) fn run(&mut self, internet: &mut Internet, now: Timestamp) {
        if now >= self.polls_often_until {
            self.options.poll_interval = SLOW_INTERVAL;
        }
        let due: Vec<_> = self.due.extract_if(.., |_, time| *time <= now).map(|(name, _)| name).collect();
        for name in due {
            let mut bid = self.bids.remove(&name).unwrap();
            let next_time = loop {
                self.drain_outbox(internet, &mut bid, now);
                let next_time = bid.reconcile(&self.context(internet, now));
                if bid.outbox.ready(now).next().is_none() {
                    break next_time;
                }
            };
            if !bid.is_finished(now) {
                let due = next_time.into_iter().chain(bid.outbox.next_due()).min();
                self.store(bid, due.unwrap_or(Timestamp::MAX));
            }
        }
        self.continue_sweep(internet, now);
    }

    fn drain_outbox(&mut self, internet: &mut Internet, bid: &mut Bid, now: Timestamp) {
        let next_entry = |bid: &Bid| bid.outbox.ready(now).next().cloned();
        while let Some(entry) = next_entry(bid) {
            let mut result = Ok(());
            match &entry.action {
                Action::StartVm(id) => self.start_vm(internet, bid, id, now),
                Action::DestroyVm(id) => drop(self.vms.remove(id)),
                write => result = self.write(internet, write, now),
            }
            bid.complete(&self.context(internet, now), entry.id, &result).unwrap();
        }
    }

    fn write(&mut self, internet: &mut Internet, action: &Action, now: Timestamp) -> Result<()> {
        self.account.perform(internet, action, now).map(|points| self.budget.spend(points, now))
    }

    fn start_vm(&mut self, internet: &Internet, bid: &mut Bid, id: &str, now: Timestamp) {
        let renter = Role::ALL.into_iter().find(|role| role.did() == bid.rfp.uri.repo).unwrap();
        let deadline = now + days(30) + seconds(600);
        self.vms.insert(id.into(), RunningVm { renter, bid: bid.reference.uri.rkey.clone(), deadline });
        bid.report_address(&self.context(internet, now), &address()).unwrap();
        bid.report_host_keys(&self.context(internet, now), &host_keys()).unwrap();
    }

    pub(super) fn expect_end_of_vms(&mut self, renter: Role, deadline: Timestamp) {
        self.vms.values_mut().filter(|vm| vm.renter == renter).for_each(|vm| vm.deadline = vm.deadline.min(deadline));
    }

    /// Notes that a renter has released the VM of a receipt.
    pub(super) fn expect_release(&mut self, receipt: &RecordUri, now: Timestamp) {
        if let Some(vm) = self.vms.get_mut(receipt.rkey.as_str()) {
            vm.deadline = vm.deadline.min(now + RELEASE_TIMEOUT);
        }
    }

    pub(super) fn renters_with_vms(&self) -> Vec<Role> {
        self.vms.values().map(|vm| vm.renter).collect()
    }

    pub(super) fn check_vms(&self, now: Timestamp) -> Result<(), Violation> {
        let orphan = self.vms.values().find(|vm| now > vm.deadline || !self.bids.contains_key(&vm.bid));
        orphan.map_or(Ok(()), |vm| Err(Violation::VmWithoutContract(vm.renter)))
    }

    pub(super) fn start_sweep(&mut self, internet: &Internet, now: Timestamp) {
        if self.expired.is_empty() {
            let retention = Retention::new(self.bids.values(), now);
            let own = internet.records_of(&self.account.signer.did);
            let listed = own.filter(|record| Retention::COLLECTIONS.contains(&record.uri.collection.as_str()));
            self.expired = listed.flat_map(|record| retention.expired(internet, record)).collect();
        }
    }

    fn continue_sweep(&mut self, internet: &mut Internet, now: Timestamp) {
        while !self.expired.is_empty() && now >= self.next_deletion {
            let count = self.expired.len().min(DELETIONS_PER_COMMIT);
            if !self.budget.admit_deletions(count as u32, Commitments::of(self.bids.values(), now), now) {
                self.next_deletion = now + seconds(60);
                return;
            }
            let batch: Vec<_> = self.expired.drain(..count).map(Action::DeleteRecord).collect();
            if batch.iter().try_for_each(|action| self.write(internet, action, now)).is_err() {
                self.expired.clear();
            }
        }
    }
}
