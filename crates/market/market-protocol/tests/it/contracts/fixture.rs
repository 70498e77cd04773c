//! One requester and one bidder that a test advances step by step.
//!
//! The fixture applies their queued writes to `Network`. The two accounts vouch for each other, as the default policy
//! requires.

use crate::support::*;
use jiff::Timestamp;
use market_protocol::outbox::Action;
use market_protocol::records::{Accept, Heartbeat, Rfp};
use market_protocol::requester::{self, Contract, Spec};
use market_protocol::{ErrorKind, Message, Record, RecordType, Result, Signer, bidder, rkey};

pub(crate) struct Environment {
    pub(crate) network: Network,
    pub(crate) now: Timestamp,
    pub(crate) requester: Signer,
    pub(crate) bidder: Signer,
    pub(crate) bidder_options: bidder::Options,
    pub(crate) usage: bidder::Usage,
    pub(crate) is_host_full: bool,
    requester_options: requester::Options,
}

impl Environment {
    pub(crate) fn requester(&self) -> requester::Context<'_> {
        requester::Context {
            facts: &self.network,
            signer: &self.requester,
            options: &self.requester_options,
            discovered_bidders: std::slice::from_ref(&self.bidder.did),
            now: self.now,
        }
    }

    pub(crate) fn bidder(&self) -> bidder::Context<'_> {
        bidder::Context {
            facts: &self.network,
            signer: &self.bidder,
            options: &self.bidder_options,
            usage: self.usage,
            check_vm: if self.is_host_full {
                &|_| Err(market_protocol::bidder::HostRefusal::Declined("too little free memory".into()))
            } else {
                &|vm| {
                    if vm.image.is_some() {
                        Err(market_protocol::bidder::HostRefusal::Declined("no custom images".into()))
                    } else {
                        Ok(())
                    }
                }
            },
            now: self.now,
        }
    }
}

pub(crate) struct Fixture {
    pub(crate) env: Environment,
    pub(crate) contract: Contract,
    pub(crate) bid: Option<bidder::Bid>,
    /// Every action that was performed. Calls succeed without being delivered.
    pub(crate) actions: Vec<Action>,
    /// The record types that the accounts have no permission to write.
    pub(crate) refused_collections: Vec<&'static str>,
}

impl Fixture {
    /// Returns a fixture with a published RFP.
    pub(crate) fn requested() -> Self {
        let mut network = Network::default();
        let (requester, bidder) = (network.add_account("requester"), network.add_account("bidder"));
        network.vouch(&requester.did, &bidder.did);
        network.vouch(&bidder.did, &requester.did);
        let offering = bidder_options().offering(Vec::new(), START);
        let offering = network.put(Record::new(&bidder.did, rkey::singleton(), &offering, START).unwrap()).uri;
        network.put(Record::new(&bidder.did, rkey::singleton(), &Heartbeat { offering }, START).unwrap());
        let requester_options =
            requester::Options { callback: Some("https://requester.test".into()), ..requester::Options::default() };
        let env = Environment {
            network,
            now: START,
            requester,
            bidder,
            bidder_options: bidder_options(),
            usage: bidder::Usage::default(),
            is_host_full: false,
            requester_options,
        };
        let mut spec = Spec::new("contract".into(), vm());
        spec.token_audiences.push("api://node".into());
        let contract = Contract::new(&env.requester(), spec).unwrap();
        let mut fixture = Self { env, contract, bid: None, actions: Vec::new(), refused_collections: Vec::new() };
        fixture.advance(0);
        fixture
    }

    /// Returns a fixture with an accept that the bidder has not received.
    pub(crate) fn accepted() -> Self {
        let mut fixture = Self::requested();
        fixture.deliver::<Rfp>().unwrap();
        fixture.advance(1);
        fixture
    }

    /// Returns a fixture with a started VM.
    pub(crate) fn running() -> Self {
        let mut fixture = Self::accepted();
        fixture.deliver::<Accept>().unwrap();
        fixture.advance(1);
        fixture
    }

    /// Returns a fixture whose guest has reported its address and host keys.
    pub(crate) fn held() -> Self {
        let mut fixture = Self::running();
        let bid = fixture.bid.as_mut().unwrap();
        bid.report_address(&fixture.env.bidder(), &address()).unwrap();
        bid.report_host_keys(&fixture.env.bidder(), &host_keys()).unwrap();
        fixture.advance(1);
        fixture
    }

    /// Notifies the bidder of the published record of type `T`.
    pub(crate) fn deliver<T: RecordType>(&mut self) -> Result<()> {
        self.send_to_bidder(self.env.network.first::<T>())
    }

    pub(crate) fn send_to_bidder(&mut self, record: Record) -> Result<()> {
        let message = Message::from_stream(self.env.network.put(record).reference()).unwrap();
        bidder::receive(&self.env.bidder(), &mut self.bid, &message)
    }

    pub(crate) fn send_to_requester(&mut self, record: Record) -> Result<()> {
        let message = Message::from_stream(self.env.network.put(record).reference()).unwrap();
        self.contract.receive(&self.env.requester(), &message)
    }

    pub(crate) fn bid_phase(&self) -> bidder::Phase {
        self.bid.as_ref().unwrap().phase
    }

    /// Advances the clock, then runs both parties until neither changes.
    pub(crate) fn advance(&mut self, elapsed_seconds: i64) {
        self.env.now += seconds(elapsed_seconds);
        loop {
            let before = (self.contract.clone(), self.bid.clone());
            for entry in before.0.outbox.ready(self.env.now) {
                let result = self.perform(&entry.action);
                self.contract.complete(&self.env.requester(), entry.id, &result);
            }
            self.contract.reconcile(&self.env.requester());
            if let Some(mut bid) = self.bid.take() {
                for entry in bid.outbox.clone().ready(self.env.now) {
                    let result = self.perform(&entry.action);
                    bid.complete(&self.env.bidder(), entry.id, &result).unwrap();
                }
                bid.reconcile(&self.env.bidder());
                self.bid = Some(bid);
            }
            if before.0 == self.contract && before.1 == self.bid {
                return;
            }
        }
    }

    fn perform(&mut self, action: &Action) -> Result<()> {
        if let Action::CreateRecord(Record { uri, .. }) | Action::DeleteRecord(uri) = action
            && self.refused_collections.contains(&uri.collection.as_str())
        {
            return Err(ErrorKind::Forbidden.error("the session lacks a permission"));
        }
        let network = &mut self.env.network;
        if let Action::CreateRecord(record) = action {
            network.check_online(&record.uri.repo)?;
            network.put(record.clone());
        } else if let Action::DeleteRecord(uri) = action {
            network.check_online(&uri.repo)?;
            network.records.remove(uri);
        }
        self.actions.push(action.clone());
        Ok(())
    }
}
