//! The `NodeProvider` trait, which provisions machines that join a cluster as nodes. A provider can be backed by local
//! microVMs or by VMs that are rented from other hosts.
//!
//! The control plane's node autoscaler (the scaler) creates a `NodeClaim` object for each node that a cluster needs,
//! and a provider supplies the machine for that claim.

mod bandwidth;
pub mod changes;
pub mod conformance;
mod disk;
pub mod disk_conformance;
pub mod image_keeper;
mod node_service;
pub mod pricing;
pub mod vm;
pub mod vm_conformance;
pub mod vm_image;

pub use bandwidth::{BandwidthLimits, Throttle};
pub use disk::{DiskAccess, DiskAttacher, DiskError, PAUSE_BELOW_FREE_MIB, RESUME_FROM_FREE_MIB};
pub use node_api::Architecture;
pub use node_service::{CallingNode, NodeService};
pub use vm::{VmEndReason, VmProvider, VmRequest, VmState};

use async_trait::async_trait;
use serde::{Deserialize, Serialize};

/// The stable identifier of a machine: the uid of its `NodeClaim`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MachineId(pub String);

impl std::fmt::Display for MachineId {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// A secret that must never reach an argument list, a log or an object. Its `Debug` hides it.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

impl Secret {
    /// Wraps a secret.
    pub fn new(value: impl Into<String>) -> Self {
        Self(value.into())
    }

    /// Returns the plaintext. Callers must not log it.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl std::fmt::Debug for Secret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Secret(..)")
    }
}

/// The size of a machine, and the configuration that it needs to join a cluster.
#[derive(Clone, Debug)]
pub struct NodeRequest {
    /// The idempotency key: requests with the same id refer to the same machine.
    pub id: MachineId,
    /// The internal ID of the cluster that the node joins.
    pub cluster: String,
    /// The Node object's name, chosen by the cluster, never by the machine.
    pub node_name: String,
    /// Virtual CPUs.
    pub cpus: u32,
    /// Memory, in MiB.
    pub memory_mib: u32,
    /// Boot configuration: a serialised `node_api::BootConfig`, not secret.
    pub boot_config: String,
    /// Single-use join credential (`node_api::JoinSecret`). It must not appear in logs or listings.
    pub join_secret: Secret,
}

/// Optional properties of a machine, in addition to its [`NodeRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProvisionOptions {
    /// Size of the node's disk, in MiB. `None` selects the provider's default.
    pub disk_mib: Option<u32>,
    /// The name of the `Cluster` object, whose settings can select a provider.
    pub cluster_name: Option<String>,
    /// The machine's architecture. `None` selects the first of [`NodeProvider::architectures`].
    pub architecture: Option<Architecture>,
    /// Whether the machine must be a VM in the operator's cloud account.
    pub is_for_cloud: bool,
    /// Limits the CPUs and the memory of a provider that may choose a larger machine than requested.
    pub size_limit: Option<node_api::size::NodeSize>,
    /// Whether the server is too busy for the link of a further remote node. The caller repeats a declined request.
    pub is_server_overloaded: bool,
}

impl ProvisionOptions {
    /// Checks that a provider may add a remote machine now.
    ///
    /// # Errors
    /// [`ProvisionError::Declined`] if the server is overloaded.
    pub fn check_server_load(&self) -> Result<(), ProvisionError> {
        if self.is_server_overloaded {
            let reason = "the server is overloaded, and adds no node until it has recovered";
            return Err(ProvisionError::Declined(reason.to_owned()));
        }
        Ok(())
    }

    /// Returns the requested architecture, or the first of a provider's `offered` architectures.
    ///
    /// # Errors
    /// [`ProvisionError::Declined`] if the requested architecture is not offered.
    pub fn select_architecture(&self, offered: &[Architecture]) -> Result<Architecture, ProvisionError> {
        let requested = self.architecture.or(offered.first().copied()).unwrap_or_default();
        if offered.contains(&requested) {
            return Ok(requested);
        }
        let offered: Vec<_> = offered.iter().map(|architecture| architecture.as_str()).collect();
        Err(ProvisionError::Declined(format!(
            "the node must be {requested}, but this provider has only {} machines; change the Pod's node selector, or \
             the cluster's node provider (CLI: `cluster update --node-provider`)",
            offered.join(" and ")
        )))
    }
}

/// When the provider reclaims a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeExpiry {
    /// The machine does not expire.
    Unlimited,
    /// The machine expires at this Unix time, in seconds.
    At(i64),
}

/// The response to an accepted request.
#[derive(Clone, Debug)]
pub struct Accepted {
    /// `None` if the provider does not know. A provider must not guess.
    pub expiry: Option<NodeExpiry>,
}

/// The state of a machine. Callers retry on `Unknown` and never treat it as `Lost`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum MachineState {
    /// Accepted; the machine is not up yet.
    Starting,
    /// The machine is running. Its node may not have joined yet.
    Running,
    /// The machine is confirmed to be gone.
    Lost {
        /// The cause, taken from the machine's own output if available.
        reason: String,
    },
    /// The state could not be determined.
    Unknown {
        /// The cause.
        reason: String,
    },
}

/// The error of a provisioning request.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProvisionError {
    /// The provider declined, for example for lack of capacity, bids or permission. The scaler backs off.
    #[error("the provider declined: {0}")]
    Declined(String),
    /// The provider tried and failed.
    #[error("the machine could not be started: {0}")]
    Failed(String),
}

/// A provider of machines.
///
/// All operations are idempotent by [`MachineId`]. Dropping a provider, or the process that holds
/// it, destroys no machine; only [`NodeProvider::release`] does. A new provider over the same state
/// adopts the running machines.
#[async_trait]
pub trait NodeProvider: Send + Sync + 'static {
    /// Requests a machine and returns without waiting for it to start.
    async fn provision(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError>;

    /// Returns the architectures of this provider's machines, the default first. The list is not empty and does not
    /// change. [`provision`](Self::provision) declines a request for another architecture.
    fn architectures(&self) -> Vec<Architecture>;

    /// Returns the current state of a machine.
    async fn observe(&self, id: &MachineId) -> MachineState;

    /// Returns whether the machine is rented from another host. The provider of such a machine applies its own
    /// timeouts, and reports it as lost if its node does not join or becomes unreachable.
    fn is_rented(&self, id: &MachineId) -> bool;

    /// Returns the types of cloud VMs that a request can get, the cheapest first. `None` if the provider has no cloud,
    /// or cannot read its types; it then declines such a request with the reason.
    async fn cloud_offerings(&self) -> Option<Vec<pricing::Offering>>;

    /// Returns what a cloud VM is billed for.
    fn bill(&self, id: &MachineId) -> Option<pricing::Bill>;

    /// Notifies the provider that the node has joined, so that it can discard the join data.
    async fn joined(&self, id: &MachineId);

    /// Destroys a machine and all its resources. Succeeds if the id is unknown.
    ///
    /// # Errors
    /// If any resource may remain. The caller retries.
    async fn release(&self, id: &MachineId) -> Result<(), String>;

    /// Lists all machines, including lost ones that have not been released.
    ///
    /// # Errors
    /// If the list cannot be read. A provider must not return an empty list in that case.
    async fn list(&self) -> Result<Vec<MachineId>, String>;
}
