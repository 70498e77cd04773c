//! The bidder's state machine. There is one [`Bid`] per RFP, stored under the name [`rkey::bid`].

mod budget;
mod context;
pub mod guest;
mod guest_events;
mod lifecycle;
mod lifetime;
mod retention;

pub use budget::{Commitments, WriteBudget, WriteLimits};
pub use context::{Context, HostRefusal, Options, Usage};
pub use retention::Retention;

use crate::association::{self, ContractLink};
use crate::attestation::{read_payload, verify};
use crate::error::{ensure, invalid};
use crate::expiry::Expiring;
use crate::guest_features::{BidConfig, GuestFeature};
use crate::outbox::{Action, Outbox};
use crate::policy::{Perspective, Request, Terms};
use crate::records::{self, Accept, FreeBid, Policy, Receipt, Resources, Rfp, Terminated, Vm, WorkloadIdentity};
use crate::{Error, ErrorKind, Message, MessageKind, Record, RecordType, RecordUri, Result, StrongRef, rkey};
use atproto::{Did, RecordKey};
use jiff::{SignedDuration, Timestamp};
use lifetime::Lifetime;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The time for which an RFP accepts bids, and for which a bid can be accepted.
const VALIDITY_PERIOD: SignedDuration = SignedDuration::from_mins(10);
const MAX_CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(5);

/// The phase of a [`Bid`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The bid can be accepted.
    Open,
    /// The bid expired, its RFP was deleted, or the bidder rejected its accept.
    Closed,
    /// Capacity is reserved and the receipt is being written.
    Accepted,
    /// The VM is starting or running.
    Running,
    /// The VM is being destroyed.
    Terminating,
    /// The VM no longer exists.
    Terminated,
}

/// A bid and the resulting contract. It holds copies of the requester's records, which can be deleted at any time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Bid {
    /// The current phase.
    pub phase: Phase,
    /// The RFP.
    pub rfp: StrongRef,
    /// The bid record.
    pub reference: StrongRef,
    /// The bid's [`WorkloadIdentity`] record.
    pub config: Record,
    /// The requested VM.
    pub vm: Vm,
    /// The record of the requested VM.
    pub vm_reference: StrongRef,
    /// The size of the VM.
    pub resources: Resources,
    /// The deadline for an accept.
    pub expires_at: Timestamp,
    /// The reason that the bidder rejected the accept.
    pub rejection: Option<Error>,
    /// The contract, once the bid is accepted.
    pub contract: Option<Contract>,
    /// The pending side effects.
    pub outbox: Outbox,
    /// The requester's policies, kept to be checked again at the accept.
    attached_policies: Vec<Policy>,
    /// The content of the VM's record. Its `user_data` is emptied, because `vm` holds that large field.
    #[serde(default)]
    vm_value: Value,
    /// The end of the contract. Without one, the VM runs until it is released.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    lifetime: Option<Lifetime>,
}

/// The bidder's state of an accepted bid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Contract {
    /// The accept.
    pub accept: StrongRef,
    /// The receipt. Its record key is the ID of the VM.
    pub receipt: StrongRef,
    /// The cause of the termination, once it has begun.
    pub termination: Option<Terminated>,
    /// The requester's callback for events.
    callback: Option<String>,
    /// The events to and from the guest.
    #[serde(default, skip_serializing_if = "guest_events::GuestChannel::is_unused")]
    guest: guest_events::GuestChannel,
    published_events: BTreeSet<RecordKey>,
    /// When polling first found that the requester had deleted its accept.
    accept_missing_since: Option<Timestamp>,
    /// When polling first found that the requester's account was deactivated, taken down or deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    requester_inactive_since: Option<Timestamp>,
    /// The associations with which the VM ends, if the requester is itself a rented VM.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    requester_links: Vec<ContractLink>,
}

/// Handles a message. `bid` is the stored state for [`Message::rfp`], if any.
///
/// The caller must store `bid` even after an error, because a rejected accept closes it.
pub fn receive(context: &Context<'_>, bid: &mut Option<Bid>, message: &Message) -> Result<()> {
    match (message.kind, bid.as_mut()) {
        (MessageKind::Rfp, None) => {
            *bid = Some(Bid::new(context, &message.reference)?);
            Ok(())
        }
        (MessageKind::Rfp, Some(bid)) => bid.check_open(context.now),
        (MessageKind::Accept, Some(bid)) => bid.receive_accept(context, message),
        (MessageKind::Accept, None) => Err(ErrorKind::RfpClosed.error("this bidder has no open bid on the RFP")),
        (MessageKind::Event, Some(bid)) => bid.receive_event(context, &message.record(context.facts)?),
        // A request to delete the VM can arrive after the finished bid was removed.
        (MessageKind::Event, None) => Ok(()),
        (MessageKind::Bid | MessageKind::Receipt, _) => Err(invalid("a bidder does not accept bids or receipts")),
    }
}

impl Bid {
    /// Verifies the referenced RFP, checks the policies and the capacity, and queues the records of a free bid.
    fn new(context: &Context<'_>, reference: &StrongRef) -> Result<Self> {
        let Context { facts, signer, options, now, .. } = *context;
        let requester = &reference.uri.repo;
        let bidder = &signer.did;
        ensure!(!options.suspended, Suspended, "the bidder is suspended");
        // Checking the parties first avoids reading the records of untrusted requesters.
        check_policies(context, requester, &[], None)?;

        let record = facts.resolve(reference)?;
        let rfp: Rfp = verify(facts, &record)?;
        let created_at = record.created_at().ok_or_else(|| invalid("the RFP has no valid createdAt"))?;
        ensure!(
            created_at <= now + MAX_CLOCK_SKEW,
            InvalidRequest,
            "the RFP is dated {created_at}, in the future; check the clock"
        );
        ensure!(now < created_at + VALIDITY_PERIOD, RfpClosed, "the RFP is older than {VALIDITY_PERIOD:#}");
        // The repository prevents a second bid even if the stored state was lost.
        let uri = RecordUri::new::<records::Bid>(bidder, rkey::bid(bidder, reference));
        ensure!(facts.record(&uri)?.is_none(), RfpClosed, "this bidder has already bid on the RFP");

        ensure!(rfp.payload.uri.is::<Vm>(), Unservable, "this bidder serves only {}", Vm::NSID);
        let vm: Vm = read_payload(facts, requester, &rfp.payload)?;
        let resources = context.admit(&vm)?;
        let vm_record = facts.resolve(&rfp.payload)?;
        let lifetime = Lifetime::offer(context, &vm_record)?;
        let mut vm_value = vm_record.value;
        if let Some(Value::String(user_data)) = vm_value.get_mut("user_data") {
            *user_data = String::new();
        }
        let mut attached_policies = Vec::new();
        for policy in rfp.policies.iter().chain(&rfp.policy) {
            ensure!(
                policy.uri.is::<Policy>(),
                Forbidden,
                "policies of type {} are not supported",
                policy.uri.collection
            );
            attached_policies.push(facts.resolve(policy)?.parse()?);
        }
        let terms = Terms { rfp: reference, bid: None, accept: None, cpus: resources.cpus, bid_payload: FreeBid::NSID };
        check_policies(context, requester, &attached_policies, Some(terms))?;

        let identity = WorkloadIdentity::new(bidder, &options.guest_control_plane_url);
        let config = BidConfig { identity, guest_features: Some(GuestFeature::SERVED.into()) };
        let config = Record::new(bidder, rkey::bid_config(bidder, reference), &config, now)?;
        let price = signer.sign(rkey::bid_payload(bidder, reference), &FreeBid { reason: "free".into() }, now)?;
        let fields = records::Bid {
            rfp: reference.clone(),
            payload: price.reference(),
            config: Some(config.reference()),
            submit_accept: None,
        };
        let offered_expiry = lifetime.map(|lifetime| lifetime.expires_at);
        let bid = signer.sign(uri.rkey, &Expiring::new(fields.clone(), offered_expiry), now)?;
        let mut outbox = Outbox::default();
        for record in [config.clone(), price, bid.clone()] {
            outbox.push(Action::CreateRecord(record));
        }
        if rfp.submit_bid.is_some() {
            outbox.push_call(requester, rfp.submit_bid, Message::new(MessageKind::Bid, &bid));
        }
        Ok(Self {
            phase: Phase::Open,
            rfp: fields.rfp,
            reference: bid.reference(),
            config,
            vm,
            vm_reference: rfp.payload,
            resources,
            expires_at: created_at.max(now) + VALIDITY_PERIOD,
            rejection: None,
            contract: None,
            outbox,
            attached_policies,
            vm_value,
            lifetime,
        })
    }

    /// Returns the time at which the contract ends, if it is limited. The VM is destroyed after a grace period.
    pub fn contract_expires_at(&self) -> Option<Timestamp> {
        self.lifetime.map(|lifetime| lifetime.expires_at)
    }

    /// Returns the record of the requested VM, as the requester published it.
    pub fn vm_record(&self) -> Record {
        let mut value = if self.vm_value.is_object() { self.vm_value.clone() } else { json!(self.vm) };
        if let Some(Value::String(user_data)) = value.get_mut("user_data") {
            user_data.clone_from(&self.vm.user_data);
        }
        Record { uri: self.vm_reference.uri.clone(), cid: self.vm_reference.cid.clone(), value }
    }

    fn check_open(&self, now: Timestamp) -> Result<()> {
        ensure!(self.contract.is_none(), RfpClosed, "the bid on this RFP has already been accepted");
        ensure!(self.phase == Phase::Open && now < self.expires_at, RfpClosed, "the bid on this RFP is no longer open");
        Ok(())
    }

    /// Verifies an accept, checks the policies and the capacity again, and queues the receipt.
    fn receive_accept(&mut self, context: &Context<'_>, message: &Message) -> Result<()> {
        let reference = &message.reference;
        ensure!(reference.uri.repo == self.rfp.uri.repo, Forbidden, "only the author of the RFP can accept a bid");
        if self.contract.as_ref().is_some_and(|contract| contract.accept == *reference) {
            return Ok(());
        }
        if let Some(rejection) = &self.rejection {
            return Err(rejection.clone());
        }
        self.check_open(context.now)?;
        let has_time_left = self.contract_expires_at().is_none_or(|time| context.now < time);
        ensure!(has_time_left, RfpClosed, "the lifetime of the VM has already passed");
        let record = message.record(context.facts)?;
        let accept: Accept = verify(context.facts, &record)?;
        ensure!(
            accept.rfp == self.rfp && accept.bid == self.reference,
            InvalidRequest,
            "the accept is for another bid"
        );

        let terms = Terms {
            rfp: &self.rfp,
            bid: Some(&self.reference),
            accept: Some(reference),
            cpus: self.resources.cpus,
            bid_payload: FreeBid::NSID,
        };
        let admission = check_policies(context, &reference.uri.repo, &self.attached_policies, Some(terms))
            .and_then(|()| context.check_capacity(self.resources))
            // Other contracts may have taken the host's memory or filled the image cache since the bid.
            .and_then(|()| context.check_host(&self.vm, ErrorKind::CapacityExceeded));
        if let Err(error) = admission {
            // The requester will choose another bidder, so a duplicate of this accept must not succeed later.
            if !error.is_retryable() {
                self.phase = Phase::Closed;
                self.rejection = Some(error.clone());
            }
            return Err(error);
        }

        let fields = Receipt {
            rfp: accept.rfp,
            bid: accept.bid,
            accept: reference.clone(),
            payload: Some(self.vm_reference.clone()),
            submit_event: accept.submit_event,
        };
        // A policy that depends on the chain has already failed if it cannot be read.
        let chain = association::resolve(context.facts, &reference.uri.repo, context.now);
        let receipt = context.signer.sign_receipt(&fields, &record, context.now)?;
        self.contract = Some(Contract {
            accept: fields.accept,
            receipt: receipt.reference(),
            termination: None,
            callback: fields.submit_event,
            guest: guest_events::GuestChannel::default(),
            published_events: BTreeSet::new(),
            accept_missing_since: None,
            requester_inactive_since: None,
            requester_links: chain.map(|chain| chain.contract_links).unwrap_or_default(),
        });
        self.phase = Phase::Accepted;
        self.attached_policies.clear();
        self.outbox.cancel(Action::is_call);
        self.outbox.push(Action::CreateRecord(receipt));
        Ok(())
    }

    /// Queues the records of a signed event, and a message to the requester if it has a callback.
    fn queue_event(&mut self, [payload, envelope]: [Record; 2]) {
        let message = Message::new(MessageKind::Event, &envelope);
        self.outbox.push(Action::CreateRecord(payload));
        self.outbox.push(Action::CreateRecord(envelope));
        if let Some(Contract { callback: Some(callback), .. }) = &self.contract {
            self.outbox.push_call(&self.rfp.uri.repo, Some(callback.clone()), message);
        }
    }
}

/// Evaluates the bidder's own policy and the policies attached to the RFP.
fn check_policies(context: &Context<'_>, requester: &Did, attached: &[Policy], terms: Option<Terms<'_>>) -> Result<()> {
    let request =
        Request { perspective: Perspective::Bidder, requester, bidder: &context.signer.did, terms, now: context.now };
    std::iter::once(&context.options.policy)
        .chain(attached)
        .try_for_each(|policy| policy.evaluate(context.facts, &request))
}
