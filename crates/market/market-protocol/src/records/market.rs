//! The records that advertise a bidder and form a contract.

use crate::error::ensure;
use crate::{RecordType, RecordUri, Result, StrongRef};
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

const MAX_POLICIES: usize = 8;

/// A bidder's advertisement.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Offering {
    /// The NSIDs of the RFP payloads that the bidder serves. Empty after withdrawal.
    pub applies_to: Vec<String>,
    /// The addresses of the bidder's XRPC server.
    pub endpoints: Vec<Endpoint>,
    /// The single HTTPS endpoint of an older bidder.
    pub endpoint_url: Option<String>,
    /// The maximum number of CPUs of one VM.
    pub max_cpus: Option<u32>,
    /// The maximum memory of one VM, such as `16G`.
    pub max_mem: Option<String>,
    /// The time of the last update.
    #[serde(default, deserialize_with = "atproto::datetime::deserialize_option")]
    pub refreshed_at: Option<Timestamp>,
    /// The time at which the bidder stopped bidding.
    #[serde(default, deserialize_with = "atproto::datetime::deserialize_option")]
    pub withdrawn_at: Option<Timestamp>,
}

impl RecordType for Offering {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.offering";
}

impl Offering {
    /// Returns the endpoints of known kinds in order of preference.
    pub fn preferred_endpoints(&self) -> Vec<Endpoint> {
        let legacy = self.endpoint_url.clone().map(|address| Endpoint { kind: "https".into(), address });
        let of_kind = |kind: &'static str| self.endpoints.iter().filter(move |endpoint| endpoint.kind == kind);
        ["iroh", "webrtc", "https"].into_iter().flat_map(of_kind).cloned().chain(legacy).collect()
    }
}

/// An address of a bidder's XRPC server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// `iroh`, `webrtc` or `https`.
    pub kind: String,
    /// A ticket, a WebRTC listener or an origin, depending on the kind.
    pub address: String,
}

/// A record that a running bidder rewrites periodically.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Heartbeat {
    /// The bidder's offering.
    pub offering: RecordUri,
}

impl Heartbeat {
    /// The time between writes.
    pub const INTERVAL: SignedDuration = SignedDuration::from_secs(60);
    /// The age after which requesters consider the bidder offline.
    pub const MAX_AGE: SignedDuration = SignedDuration::from_secs(300);
}

impl RecordType for Heartbeat {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.heartbeat";
}

/// The AT Protocol relays that a party uses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relays {
    /// The relay URLs.
    pub relays: Vec<String>,
}

impl RecordType for Relays {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.relays";
}

/// A request for proposals.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rfp {
    /// The requested [`Vm`](super::Vm).
    pub payload: StrongRef,
    /// The policies that a bidder must evaluate.
    #[serde(default)]
    pub policies: Vec<StrongRef>,
    /// The single policy of an older requester.
    pub policy: Option<StrongRef>,
    /// The market segment, `compute`.
    pub domain: Option<String>,
    /// The callback for bids: `DID#service` or a URL.
    pub submit_bid: Option<String>,
}

impl RecordType for Rfp {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.rfp";

    fn validate(&self) -> Result<()> {
        ensure!(self.policies.len() <= MAX_POLICIES, InvalidRequest, "an RFP can have at most {MAX_POLICIES} policies");
        Ok(())
    }
}

/// An offer to serve an RFP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Bid {
    /// The RFP.
    pub rfp: StrongRef,
    /// The price: a [`FreeBid`] or a [`PaidBid`].
    pub payload: StrongRef,
    /// The bidder's [`WorkloadIdentity`](super::WorkloadIdentity).
    #[serde(alias = "bidConfig")]
    pub config: Option<StrongRef>,
    /// An older bidder's callback for the accept.
    pub submit_accept: Option<String>,
}

impl RecordType for Bid {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.bid";
}

/// The payload of a bid that requires no payment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FreeBid {
    /// The reason, normally `free`.
    #[serde(default)]
    pub reason: String,
}

impl RecordType for FreeBid {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.bids.free";
}

/// The payload of a bid that requests payment with x402, a protocol for payments over HTTP.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PaidBid {
    /// The price per billing period.
    pub cost: u64,
    /// The currency of the price.
    pub currency: String,
    /// The billing period.
    pub frequency: String,
    /// Whether payment is due in advance.
    pub prepay: bool,
    /// The payment endpoint.
    pub url: String,
}

impl RecordType for PaidBid {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.bids.x402";
}

/// The requester's acceptance of a bid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Accept {
    /// The RFP.
    pub rfp: StrongRef,
    /// The winning bid.
    pub bid: StrongRef,
    /// The requester's callback for events.
    pub submit_event: Option<String>,
}

impl RecordType for Accept {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.accept";
}

/// The bidder's confirmation of an accept. [`Signer::sign_receipt`](crate::Signer::sign_receipt) adds the `cid` field.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Receipt {
    /// The RFP.
    pub rfp: StrongRef,
    /// The winning bid.
    pub bid: StrongRef,
    /// The accept.
    pub accept: StrongRef,
    /// The requested VM.
    pub payload: Option<StrongRef>,
    /// A copy of the accept's callback. Older bidders write their own callback instead.
    pub submit_event: Option<String>,
}

impl RecordType for Receipt {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.receipt";
}

/// An envelope that attaches a payload to a contract.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The contract's receipt.
    pub receipt: StrongRef,
    /// The payload, in the same repository as the event.
    pub payload: StrongRef,
}

impl RecordType for Event {
    const NSID: &'static str = "com.publicdomainrelay.temp.market.event";
}
