//! The state of a rental, as its owner sees it.

use atproto::Did;
use jiff::Timestamp;
use market_protocol::records::{HostKey, OnNetwork, TerminationReason};
use market_protocol::requester::{Contract, Outcome, Transition};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A rented VM, or a request for one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Rental {
    /// The name of the rental's contract. Unlike `name`, it is never reused.
    pub id: String,
    /// The account that rents the VM.
    pub owner: Did,
    /// The name from the request.
    pub name: String,
    /// The phase.
    pub phase: Phase,
    /// The number of CPUs.
    pub cpus: u32,
    /// The memory size in MiB.
    pub memory_mib: u32,
    /// The disk size in MiB.
    pub disk_mib: u32,
    /// The time of the request.
    pub created_at: Timestamp,
    /// The time at which the requester releases the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// Whether the VM serves a terminal to the owner's browser.
    #[serde(default)]
    pub terminal: bool,
    /// The VM's WebRTC tunnels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub webrtc_tunnels: Vec<crate::WebRtcTunnel>,
    /// The services that the owner can start in the VM.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<crate::GuestService, crate::ServiceStatus>,
    /// The steps of the contract so far, oldest first.
    pub steps: Vec<Transition>,
    /// The bidder whose bid was accepted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bidder: Option<Did>,
    /// The AT URI of the bidder's receipt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub receipt: Option<String>,
    /// The addresses that the VM has reported. The one without a tag reaches its SSH server over a link.
    pub addresses: Vec<OnNetwork>,
    /// The VM's SSH host keys.
    pub host_keys: Vec<HostKey>,
    /// The reason that the rental has ended or is ending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub end: Option<End>,
    /// The labels from the request.
    pub labels: BTreeMap<String, String>,
}

/// The phase of a [`Rental`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The requester is collecting bids, or waiting for the winner to confirm.
    Requesting,
    /// The VM is booting.
    Starting,
    /// The VM has reported its address and host keys, and has received its secrets.
    Ready,
    /// The requester is waiting for the bidder to acknowledge the release.
    Releasing,
    /// The rental is over. [`Rental::end`] has the reason.
    Ended,
}

/// The reason that a rental ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct End {
    /// The outcome of the contract. It is `Complete` if the requester released the VM.
    pub outcome: Outcome,
    /// Whether the requester released the VM because it had expired.
    pub expired: bool,
    /// The reason that the bidder reported for stopping the VM.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub termination: Option<TerminationReason>,
    /// An explanation for the user.
    pub message: String,
}

impl Rental {
    /// Returns a rental with the state of its contract. The caller adds the settings that the contract lacks.
    pub fn from_contract(id: &str, owner: &Did, name: &str, phase: Phase, contract: &Contract) -> Self {
        let winner = contract.winner.as_ref();
        let size = contract.spec.vm.resources().unwrap_or_default();
        Self {
            id: id.to_owned(),
            owner: owner.clone(),
            name: name.to_owned(),
            phase,
            cpus: size.cpus,
            memory_mib: size.memory_mib,
            disk_mib: size.disk_mib,
            created_at: contract.history.first().map(|transition| transition.time).unwrap_or_default(),
            expires_at: contract.expires_at(),
            terminal: false,
            webrtc_tunnels: Vec::new(),
            services: BTreeMap::new(),
            steps: contract.history.clone(),
            bidder: winner.map(|winner| winner.bid.bidder().clone()),
            receipt: winner.and_then(|winner| Some(winner.receipt.as_ref()?.uri.to_string())),
            addresses: winner.map(|winner| winner.addresses.clone()).unwrap_or_default(),
            host_keys: winner.map(|winner| winner.host_keys.clone()).unwrap_or_default(),
            end: contract.outcome.map(|outcome| End {
                outcome,
                expired: contract.has_expired(),
                termination: winner.and_then(|winner| Some(winner.termination.as_ref()?.reason)),
                message: String::new(),
            }),
            labels: BTreeMap::new(),
        }
    }

    /// Returns whether the rental has neither ended nor begun to end.
    pub fn is_active(&self) -> bool {
        self.phase <= Phase::Ready
    }

    /// Returns the address with this tag. `None` selects the ticket of the SSH server.
    pub fn address(&self, tag: Option<&str>) -> Option<&str> {
        self.addresses.iter().find(|report| report.tag.as_deref() == tag).map(|report| report.address.as_str())
    }
}
