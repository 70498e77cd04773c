//! The status of a bidder and of its VMs, as the operator sees them with kubectl.

use atproto::{Did, Handle, Url};
use market_protocol::bidder::{self, Bid};
use market_protocol::outbox::Action;
use market_protocol::records::{Resources, Vm};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The name of the MarketIdentity object that holds the bidder's [`Status`].
pub const IDENTITY_NAME: &str = "bidder";
/// The annotation of a ComputeVM with the verified handle of its requester.
pub const REQUESTER_HANDLE: &str = "market.socialweb.computer/requester-handle";

/// Whether a bidder is available for new contracts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// The bidder has not advertised itself yet.
    Starting,
    /// The bidder is bidding.
    Ready,
    /// The operator has stopped the bidding. VMs keep running.
    Suspended,
    /// The account's PDS rejects the bidder's credentials.
    SignInRequired,
    /// The bidder cannot reach its link relay or its account's PDS, or that PDS accepts no writes from the account.
    Unavailable,
}

/// The status of the bidder's MarketIdentity object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Status {
    /// The bidder's account.
    pub did: Did,
    /// The account's handle.
    pub handle: Option<Handle>,
    /// Always `bidder`.
    pub role: String,
    /// The current phase.
    pub phase: Phase,
    /// The cause of a failure, or a warning that the sign-in ends soon or write points are low. Otherwise empty.
    pub message: String,
    /// The operator's setting, which persists across restarts.
    pub suspended: bool,
    /// The total resources of all VMs.
    pub capacity: Resources,
    /// The name of the policy that decides which accounts may rent VMs.
    pub policy: String,
    /// The accounts that have confirmed that this bidder acts for them.
    pub operators: BTreeSet<Did>,
    /// The ticket at which requesters call the bidder.
    pub ticket: String,
    /// The page at which the operator signs the bidder in, if it uses OAuth.
    pub sign_in_url: Option<Url>,
}

/// The way in which a bidder runs a VM.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum VmKind {
    /// A node of a cluster, which boots the bidder's node image.
    #[default]
    Node,
    /// A plain VM, which boots the guest image with the requester's cloud-config.
    General,
}

impl VmKind {
    pub(crate) fn of(vm: &Vm) -> Self {
        if crate::vms::node_settings(vm).is_some() { Self::Node } else { Self::General }
    }
}

/// The status of a ComputeVM object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct VmStatus {
    /// The name of the object and of the VM's directory.
    pub name: String,
    /// The name of the VM's Bid object.
    pub bid: String,
    /// Whether the VM is a node.
    #[serde(default)]
    pub kind: VmKind,
    /// `Starting`, `Running` or `Terminating`.
    pub phase: String,
    /// The account that rents the VM.
    pub requester: Did,
    /// The VM's size.
    #[serde(flatten)]
    pub resources: Resources,
}

impl VmStatus {
    /// Describes the VM of an accepted bid, until that VM has been destroyed.
    pub fn of(bid: &Bid) -> Option<Self> {
        let is_starting = || bid.outbox.entries().iter().any(|entry| matches!(entry.action, Action::StartVm(_)));
        let phase = match bid.phase {
            bidder::Phase::Open | bidder::Phase::Closed | bidder::Phase::Terminated => return None,
            bidder::Phase::Running if !is_starting() => "Running",
            bidder::Phase::Accepted | bidder::Phase::Running => "Starting",
            bidder::Phase::Terminating => "Terminating",
        };
        Some(Self {
            // A VM is named after the record key of its receipt.
            name: bid.contract.as_ref()?.receipt.uri.rkey.to_string(),
            bid: bid.reference.uri.rkey.to_string(),
            kind: VmKind::of(&bid.vm),
            phase: phase.into(),
            requester: bid.rfp.uri.repo.clone(),
            resources: bid.resources,
        })
    }

    pub(crate) fn is_running(&self) -> bool {
        self.phase == "Running"
    }

    pub(crate) fn is_terminating(&self) -> bool {
        self.phase == "Terminating"
    }
}
