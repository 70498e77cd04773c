//! The requester's configuration and the specification of a contract.

use crate::guest_events::Topic;
use crate::guest_features::GuestFeature;
use crate::policy::Perspective;
use crate::records::{Policy, Vm};
use crate::{Facts, Signer};
use atproto::Did;
use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

/// The requester's configuration.
#[derive(Clone, Debug)]
pub struct Options {
    /// The requester's HTTP server for notifications from bidders, as `DID#service` or a URL. Without one, the
    /// requester relies on event streams and polling.
    pub callback: Option<String>,
    /// The timeout for writing an RFP or an accept.
    pub write_timeout: SignedDuration,
    /// The time to wait for a free bid.
    pub bid_window: SignedDuration,
    /// The time to wait for the winner's receipt.
    pub receipt_timeout: SignedDuration,
    /// The time to wait for the guest's address and host keys.
    pub network_timeout: SignedDuration,
    /// The time to wait for the bidder to report the end of a released VM, and for the receipt of a withdrawn accept.
    pub release_timeout: SignedDuration,
    /// The lifetime that a new contract requests, unless [`Spec::needed_until`] is later.
    pub lifetime: SignedDuration,
    /// The interval between polls while the requester waits for a bidder.
    pub poll_interval: SignedDuration,
    /// The interval between polls for the termination of a held VM.
    pub held_poll_interval: SignedDuration,
    /// The number of times that a winner without a receipt is replaced.
    pub max_replacements: usize,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            callback: None,
            write_timeout: SignedDuration::from_mins(2),
            bid_window: SignedDuration::from_secs(30),
            receipt_timeout: SignedDuration::from_mins(5),
            network_timeout: SignedDuration::from_mins(4),
            release_timeout: SignedDuration::from_mins(10),
            lifetime: SignedDuration::from_hours(30 * 24),
            poll_interval: SignedDuration::from_secs(2),
            held_poll_interval: SignedDuration::from_secs(30),
            max_replacements: 3,
        }
    }
}

/// The VM to rent and the acceptable bidders.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Spec {
    /// A name that is unique among the account's contracts, such as an object's uid.
    pub name: String,
    /// The VM.
    pub vm: Vm,
    /// The policy that bids must satisfy. It is also attached to the RFP.
    pub policy: Policy,
    /// If not empty, only these bidders can win.
    pub bidder_dids: Vec<Did>,
    /// Bidders that cannot win.
    pub deny_bidder_dids: Vec<Did>,
    /// Bidders that are invited only if there is no other, if all others refuse, or after half of the bid window.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub avoided_bidder_dids: Vec<Did>,
    /// The audiences for which the guest may obtain workload tokens from the bidder.
    pub token_audiences: Vec<String>,
    /// Whether the guest must report an address and host keys. A guest that only dials out needs neither.
    pub wait_for_network: bool,
    /// Whether the VM is held only after the guest has reported that it has written its secrets. `guest_topics` should
    /// then include the topic of that report.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wait_for_secrets: bool,
    /// The tags of the additional addresses that the guest will report. The requester polls for them, but the VM can
    /// be held before they arrive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub address_tags: Vec<String>,
    /// The topics on which the guest will publish events without being asked. The requester polls them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guest_topics: Vec<Topic>,
    /// The features that the winner's guest agent must have.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guest_features: Vec<GuestFeature>,
    /// Whether the auction ends before its bid window if every invited bidder has refused.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub end_when_refused: bool,
    /// Replaces [`Options::network_timeout`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_timeout_seconds: Option<u32>,
    /// The time until which the contract must last. A bid that ends earlier is denied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_until: Option<Timestamp>,
}

impl Spec {
    /// Returns a specification with the default policy.
    pub fn new(name: String, vm: Vm) -> Self {
        Self {
            name,
            vm,
            policy: Policy::default_for(Perspective::Requester),
            bidder_dids: Vec::new(),
            deny_bidder_dids: Vec::new(),
            avoided_bidder_dids: Vec::new(),
            token_audiences: Vec::new(),
            wait_for_network: true,
            wait_for_secrets: false,
            address_tags: Vec::new(),
            guest_topics: Vec::new(),
            guest_features: Vec::new(),
            end_when_refused: false,
            network_timeout_seconds: None,
            needed_until: None,
        }
    }
}

/// The inputs of a requester's state transition.
#[derive(Clone, Copy)]
pub struct Context<'a> {
    /// Read access to the records and DID documents that accounts have published.
    pub facts: &'a dyn Facts,
    /// The requester's identity.
    pub signer: &'a Signer,
    /// The configuration.
    pub options: &'a Options,
    /// The bidders that the AT Protocol relays list.
    pub discovered_bidders: &'a [Did],
    /// The current time.
    pub now: Timestamp,
}
