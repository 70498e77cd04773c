//! The status of the objects. It is also the controller's only durable state.
//!
//! The doc comments of the fields become the descriptions in the API's schema.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Messages can quote a record or a peer, and are published.
const MAX_MESSAGE_CHARS: usize = 512;

/// The observed state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Status {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) observed_generation: Option<i64>,
    /// A summary of the contracts.
    pub(crate) phase: Phase,
    /// The first problem, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    /// The number of deployed contracts, and of requested ones, such as 1/2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) ready_contracts: Option<String>,
    /// The contracts of the spec, and removed ones whose VM is still being released.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) contracts: Vec<ContractStatus>,
    /// The creation time of the record, or of the object if that is earlier. The time limit counts from it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(crate) started_at: Option<Timestamp>,
    /// The time at which an EphemeralInfra ends.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(crate) expires_at: Option<Timestamp>,
    /// The reason that the object has ended or is ending.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) end_reason: Option<EndReason>,
    /// The time at which the last VM was released after the end.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(crate) ended_at: Option<Timestamp>,
    /// The record in the owner's repository.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) record: Option<Binding>,
    /// Ready, Synced, and SecretsApplied if a VM has secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) conditions: Vec<Condition>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Phase {
    #[default]
    Pending,
    Staged,
    Deploying,
    Deployed,
    Releasing,
    Released,
    Degraded,
    Ending,
    Deleting,
    Ended,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum EndReason {
    Deleted,
    Complete,
    Deadline,
}

/// The link between an object and its record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Binding {
    /// The AT URI of the record.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) uri: String,
    /// The hash of the spec when the object and the record were last equal.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) synced_hash: Option<String>,
    /// The hash of the spec in a write of the record that has failed, and may have been applied.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pending_hash: Option<String>,
    /// Whether the owner's index names this gateway as the record's writer. The gateway rents only while it does.
    pub(crate) claimed: bool,
    /// The time at which the gateway last wrote the record's status.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(crate) written_at: Option<Timestamp>,
    /// Whether the gateway has finished with the record, and no longer reads it.
    pub(crate) closed: bool,
}

/// The observed state of one contract.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ContractStatus {
    /// The name of the contract.
    pub(crate) name: String,
    /// The phase.
    pub(crate) phase: ContractPhase,
    /// An explanation of the phase.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    /// The name of the VM in the `vm` commands.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) rental: Option<String>,
    /// The DID of the bidder that has won.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) winner: Option<String>,
    /// The AT URI of the bidder's receipt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) receipt: Option<String>,
    /// The version of the secret that the VM has last confirmed. For a Secret, it is the resourceVersion.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) secrets_version: Option<String>,
    /// The addresses that the VM has reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) addresses: Vec<Address>,
    /// The time at which the VM and its disk are deleted: the object's deadline, or the end of the contract with the
    /// bidder if that is earlier.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(crate) expires_at: Option<Timestamp>,
    /// The current attempt to rent the VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) attempt: Option<Attempt>,
    /// The value of the spec's field when the release was last sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) release_requested_at: Option<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum ContractPhase {
    #[default]
    Staged,
    Requesting,
    Deployed,
    Releasing,
    Released,
    Failed,
}

/// An address of a VM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct Address {
    /// The tag of a tunnel. The address of the SSH server has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) tag: Option<String>,
    /// An iroh ticket or a URL.
    pub(crate) address: String,
}

/// One request for a contract's VM.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Attempt {
    /// The start of the attempt. The rental has it as a label.
    #[schemars(with = "String")]
    pub(crate) started_at: Timestamp,
    /// The hash of the VM's settings at the start.
    pub(crate) settings_hash: String,
    /// The number of earlier attempts that found no bidder.
    pub(crate) failures: u32,
    /// Whether the attempt is over.
    pub(crate) finished: bool,
    /// The time of the next attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub(crate) retry_at: Option<Timestamp>,
}

/// The observed state of an InfraCollection.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(crate) struct CollectionStatus {
    /// The name of this gateway in the owner's index record.
    pub(crate) writer: String,
    /// The reason that records cannot be imported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) message: Option<String>,
    /// Ready.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) conditions: Vec<Condition>,
}

/// The reason and the message of a condition that is false.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) reason: &'static str,
    pub(crate) message: String,
}

impl Problem {
    pub(crate) fn new(reason: &'static str, message: impl AsRef<str>) -> Self {
        Self { reason, message: truncate(message.as_ref()) }
    }
}

pub(crate) fn truncate(message: &str) -> String {
    message.chars().take(MAX_MESSAGE_CHARS).collect()
}

/// Sets a condition, which is true unless there is a `problem`.
pub(crate) fn set_condition(conditions: &mut Vec<Condition>, type_: &str, problem: Option<&Problem>, now: Timestamp) {
    let status = conditions::status(problem.is_none());
    let (reason, message) = problem.map_or((type_, ""), |problem| (problem.reason, &problem.message));
    let mut condition = conditions::new(type_, status, reason, message, whole_seconds(now));
    let unchanged = conditions::find_with_status(conditions, type_, status);
    condition.observed_generation = unchanged.and_then(|existing| existing.observed_generation);
    conditions::set(conditions, condition);
}

pub(crate) fn whole_seconds(time: Timestamp) -> Timestamp {
    Timestamp::from_second(time.as_second()).unwrap_or(time)
}
