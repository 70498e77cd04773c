//! The spec and the status of a ComputeContract. The controller runs it as an Infra with one contract and no record.
//!
//! The doc comments of the fields become the descriptions in the API's schema.

use crate::declaration::{ContractSpec, Declaration, EndWhen, State, VmSettings};
use crate::secrets::{ContractSecrets, SecretsRef};
use crate::status::{Address, Attempt, ContractPhase, ContractStatus, EndReason, Status};
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The VM to rent. Its settings are published in the request for bids.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ComputeContractSpec {
    #[serde(flatten)]
    vm: VmSettings,
    /// Releases the VM and deletes its disk. Setting it to false again rents a new VM.
    release: Option<bool>,
    /// The time from creation until the VM is released. At least 60.
    ttl_seconds: Option<u32>,
    /// The source of the VM's secret files. It is not published.
    pub(crate) secrets_ref: Option<SecretsRef>,
}

impl ComputeContractSpec {
    /// Returns the declaration whose only contract is called `name`.
    pub(crate) fn declaration(&self, name: &str) -> Declaration {
        let state = if self.release == Some(true) { State::Released } else { State::Requested };
        Declaration {
            contracts: vec![ContractSpec { name: name.into(), state, release_requested_at: None, vm: self.vm.clone() }],
            ttl_seconds: self.ttl_seconds,
            end_when: Some(EndWhen::Deadline),
            ..Declaration::default()
        }
    }

    /// Returns the reason that no VM with these settings can be rented. A release is always possible.
    pub(crate) fn settings_error(&self) -> Option<String> {
        if self.release == Some(true) {
            return None;
        }
        // The settings depend only on whether there is a time limit.
        let expires_at = self.ttl_seconds.map(|_| Timestamp::MAX);
        crate::request::build(&self.vm, expires_at).err()
    }

    pub(crate) fn secrets(&self, name: &str) -> Vec<ContractSecrets> {
        Vec::from_iter(
            self.secrets_ref.clone().map(|secrets_ref| ContractSecrets { contract: name.into(), secrets_ref }),
        )
    }
}

#[derive(Clone, Copy, Serialize, Deserialize, JsonSchema)]
enum ComputeContractPhase {
    Pending,
    Requesting,
    Held,
    Releasing,
    Released,
    Failed,
}

/// The observed state.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct ComputeContractStatus {
    /// The generation of the spec that this status describes.
    #[serde(skip_serializing_if = "Option::is_none")]
    observed_generation: Option<i64>,
    /// The phase. In Held, the VM is ready.
    phase: ComputeContractPhase,
    /// An explanation of the phase.
    #[serde(skip_serializing_if = "Option::is_none")]
    message: Option<String>,
    /// The name of the VM in the vm commands.
    #[serde(skip_serializing_if = "Option::is_none")]
    rental: Option<String>,
    /// The DID of the winning bidder.
    #[serde(skip_serializing_if = "Option::is_none")]
    winner: Option<String>,
    /// The AT URI of the winner's receipt.
    #[serde(skip_serializing_if = "Option::is_none")]
    receipt: Option<String>,
    /// The version of the secret that the VM has last confirmed. For a Secret, it is the resourceVersion.
    #[serde(skip_serializing_if = "Option::is_none")]
    secrets_version: Option<String>,
    /// The addresses of the VM's SSH server and tunnels.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    addresses: Vec<Address>,
    /// The current attempt to rent the VM.
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<Attempt>,
    /// The time at which the VM and its disk are deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    expires_at: Option<Timestamp>,
    /// Set once the object has reached its time limit or has been deleted.
    #[serde(skip_serializing_if = "Option::is_none")]
    end_reason: Option<EndReason>,
    /// Ready, and SecretsApplied if the VM has secrets.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    conditions: Vec<Condition>,
}

impl ComputeContractStatus {
    pub(crate) fn of(status: &Status) -> Self {
        let contract = status.contracts.first().cloned().unwrap_or_default();
        let phase = match contract.phase {
            ContractPhase::Staged => ComputeContractPhase::Pending,
            ContractPhase::Requesting => ComputeContractPhase::Requesting,
            ContractPhase::Deployed => ComputeContractPhase::Held,
            ContractPhase::Releasing => ComputeContractPhase::Releasing,
            ContractPhase::Released => ComputeContractPhase::Released,
            ContractPhase::Failed => ComputeContractPhase::Failed,
        };
        Self {
            observed_generation: status.observed_generation,
            phase,
            message: contract.message.or_else(|| status.message.clone()),
            rental: contract.rental,
            winner: contract.winner,
            receipt: contract.receipt,
            secrets_version: contract.secrets_version,
            addresses: contract.addresses,
            attempt: contract.attempt,
            expires_at: contract.expires_at,
            end_reason: status.end_reason,
            conditions: status.conditions.clone(),
        }
    }

    /// Restores the fields from which the next plan for the contract `name` is computed.
    pub(crate) fn into_status(self, name: &str) -> Status {
        let phase = match self.phase {
            ComputeContractPhase::Pending => ContractPhase::Staged,
            ComputeContractPhase::Requesting => ContractPhase::Requesting,
            ComputeContractPhase::Held => ContractPhase::Deployed,
            ComputeContractPhase::Releasing => ContractPhase::Releasing,
            ComputeContractPhase::Released => ContractPhase::Released,
            ComputeContractPhase::Failed => ContractPhase::Failed,
        };
        let contract = ContractStatus {
            name: name.into(),
            phase,
            message: self.message,
            rental: self.rental,
            winner: self.winner,
            receipt: self.receipt,
            secrets_version: self.secrets_version,
            attempt: self.attempt,
            ..ContractStatus::default()
        };
        Status {
            contracts: vec![contract],
            end_reason: self.end_reason,
            conditions: self.conditions,
            ..Status::default()
        }
    }
}
