//! The requester's stored state of a contract.

use super::Spec;
use super::guest_events::GuestChannel;
use super::invitations::Invitations;
use super::withdrawal::Withdrawal;
use crate::outbox::Outbox;
use crate::records::{HostKey, OnNetwork, Terminated, WorkloadIdentity};
use crate::{Error, Record, RecordUri, StrongRef};
use atproto::Did;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The requester's state for one rented VM.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Contract {
    /// The specification. It must not change.
    pub spec: Spec,
    /// The steps so far, oldest first.
    pub history: Vec<Transition>,
    /// The current RFP. Incoming messages are matched to this contract by their RFP.
    pub rfp: Option<StrongRef>,
    /// The bidders that the current RFP was sent to.
    pub invited: Vec<Did>,
    /// The allowed bids on the current RFP that have not been selected, in order of arrival.
    pub bids: Vec<Candidate>,
    /// The bidders that declined the current RFP or could not be reached.
    pub declined: BTreeMap<Did, Error>,
    /// The bidders whose bid on the current RFP was invalid or denied by the policy.
    pub denied: BTreeMap<Did, Error>,
    /// Earlier winners that issued no receipt.
    pub replaced: BTreeMap<Did, Error>,
    /// The accepted bid.
    pub winner: Option<Winner>,
    /// The reason that the contract ended or is ending.
    pub outcome: Option<Outcome>,
    /// An explanation of the outcome for the user.
    pub message: String,
    /// The pending side effects.
    pub outbox: Outbox,
    /// The records to delete when the contract ends, in order of creation.
    pub(super) owned_records: Vec<RecordUri>,
    /// The progress of the invitations to the current RFP.
    #[serde(default, skip_serializing_if = "Invitations::is_unused")]
    pub(super) invitations: Invitations,
    /// The events to and from the guest.
    #[serde(default, skip_serializing_if = "GuestChannel::is_unused")]
    pub(super) guest: GuestChannel,
    /// The `expiresAt` of the VM's record. Without one, the contract lasts until it is released.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) requested_expiry: Option<Timestamp>,
    /// The withdrawn accepts whose bidders may still start a VM.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) withdrawals: Vec<Withdrawal>,
}

/// A step of a [`Contract`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// The RFP is being written.
    Requested,
    /// The requester is waiting for bids.
    RfpSubmitted,
    /// The accept is being written.
    WinnerSelected,
    /// The requester is waiting for the receipt.
    Accepted,
    /// The receipt is verified and the VM is starting.
    Receipt,
    /// The VM is ready for use.
    Held,
    /// The requester is waiting for the bidder to report that it has destroyed the VM.
    Releasing,
    /// The contract has ended. The outbox may still be deleting its records.
    Released,
}

/// The start of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// The step.
    pub step: Step,
    /// The start time.
    pub time: Timestamp,
}

/// The reason that a contract ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Outcome {
    /// The requester released the contract.
    Complete,
    /// A record could not be written, for example because the sign-in expired.
    WriteFailed,
    /// No bid arrived.
    NoBids,
    /// Every bid was invalid or denied by the policy.
    BidsDenied,
    /// Every winner rejected the accept or timed out.
    NoReceipt,
    /// The winner's receipt did not verify.
    ReceiptInvalid,
    /// The guest did not report its address and host keys in time.
    NetworkTimeout,
    /// The VM stopped or the contract expired before the requester released it.
    Terminated,
}

/// A verified bid.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Candidate {
    /// The bid record, in the bidder's repository.
    pub reference: StrongRef,
    /// The type name of the bid's price record, which is either free or paid.
    pub payload_type: String,
    /// The price. Zero for a free bid.
    pub cost: u64,
    /// The issuer and subject of the guest's workload tokens.
    pub identity: Option<WorkloadIdentity>,
    /// The address at which an older bidder wants to be called. `None` selects its advertised addresses.
    pub(super) callback: Option<String>,
    /// The time until which the bidder will run the VM, if the bid states one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) expires_at: Option<Timestamp>,
}

impl Candidate {
    /// Returns the bid's author.
    pub fn bidder(&self) -> &Did {
        &self.reference.uri.repo
    }
}

/// The accepted bid and its bidder's reports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Winner {
    /// The bid.
    pub bid: Candidate,
    /// The accept.
    pub accept: Record,
    /// The verified receipt.
    pub receipt: Option<StrongRef>,
    /// The guest's addresses, one per tag.
    pub addresses: Vec<OnNetwork>,
    /// The guest's SSH host keys.
    pub host_keys: Vec<HostKey>,
    /// The bidder's termination report.
    pub termination: Option<Terminated>,
}

impl Winner {
    /// Returns the guest's main address, which is a ticket. Additional addresses have tags.
    pub fn address(&self) -> Option<&str> {
        self.addresses.iter().find(|report| report.tag.is_none()).map(|report| report.address.as_str())
    }
}
