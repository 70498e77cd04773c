//! Describes the rented nodes of a cluster as the contracts of an Infra. Nothing here performs I/O.
//!
//! An Infra with `spec.clusterRef` only publishes these nodes. The cluster still rents and releases them.

use crate::declaration::{ContractSpec, Declaration, MAX_CONTRACTS, State, VmSettings};
use crate::status::{ContractPhase, ContractStatus, Phase, Status};
use crate::{hash, lifecycle};
use api::{NodeClaim, NodeClaimPhase};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The cluster whose rented nodes the record lists. The object then has no contracts, and sync acts as Publish.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub(crate) struct ClusterRef {
    /// The name of a Cluster in this workspace.
    pub(crate) name: String,
}

/// The public facts about one node.
#[derive(Debug, PartialEq)]
pub(crate) struct Node {
    spec: ContractSpec,
    pub(crate) status: ContractStatus,
}

impl Node {
    /// Returns `None` until a bidder has won, so that failed auctions cause no write of the record.
    pub(crate) fn of(claim: &NodeClaim) -> Option<Self> {
        let rental = claim.status.rental.as_ref()?;
        let winner = rental.winner.clone()?;
        // The node's own name would reveal the cluster's.
        let name = format!("node-{}", hash(&rental.contract, 12));
        let phase = match claim.status.phase {
            _ if claim.metadata.deletion_timestamp.is_some() => ContractPhase::Releasing,
            NodeClaimPhase::Pending | NodeClaimPhase::Provisioning => ContractPhase::Requesting,
            NodeClaimPhase::Joined => ContractPhase::Deployed,
            NodeClaimPhase::Failed => ContractPhase::Failed,
            NodeClaimPhase::Releasing => ContractPhase::Releasing,
        };
        let vm = VmSettings {
            cpus: claim.spec.cpus.try_into().ok(),
            mem: Some(format!("{}M", claim.spec.memory_mi_b)),
            ..VmSettings::default()
        };
        Some(Self {
            spec: ContractSpec { name: name.clone(), state: State::Requested, release_requested_at: None, vm },
            status: ContractStatus { name, phase, winner: Some(winner), ..ContractStatus::default() },
        })
    }
}

/// The nodes that a record lists.
pub(crate) struct Nodes {
    listed: Vec<Node>,
    /// The reason that the list is not that of the whole cluster.
    problem: Option<String>,
}

impl Nodes {
    pub(crate) fn new(mut listed: Vec<Node>) -> Self {
        let mut problem = None;
        if listed.len() > MAX_CONTRACTS {
            problem = Some(format!("the record lists only {MAX_CONTRACTS} of the cluster's {} nodes", listed.len()));
            listed.truncate(MAX_CONTRACTS);
        }
        Self { listed, problem }
    }

    pub(crate) fn of_missing_cluster(name: &str) -> Self {
        let problem = format!("this workspace has no Cluster {name}; create it, or delete this object");
        Self { listed: Vec::new(), problem: Some(problem) }
    }

    pub(crate) fn contracts(&self) -> Vec<ContractSpec> {
        self.listed.iter().map(|node| node.spec.clone()).collect()
    }

    /// Returns the next status of the object. Its deletion releases no node.
    pub(crate) fn status(&self, input: lifecycle::Input<'_>) -> Status {
        let mut status = lifecycle::plan(lifecycle::Input { declaration: &Declaration::default(), ..input }).status;
        if status.end_reason.is_some() || status.phase == Phase::Pending {
            return status;
        }
        status.contracts = self.listed.iter().map(|node| node.status.clone()).collect();
        let deployed = status.contracts.iter().filter(|node| node.phase == ContractPhase::Deployed).count();
        status.ready_contracts = Some(format!("{deployed}/{}", self.listed.len()));
        status.phase = if self.problem.is_some() { Phase::Degraded } else { lifecycle::summarize(&status.contracts) };
        status.message.clone_from(&self.problem);
        status
    }
}
