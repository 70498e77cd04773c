//! The interface through which the sleep controller saves and restores machines.

use api::NodeClaim;
use async_trait::async_trait;
use compute_api::MachineId;
use controller_runtime::BoxError;
use scheduling::meta::uid;

/// A node and its machine.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClaimedNode {
    /// The name of the Node.
    pub name: String,
    /// The machine that runs it.
    pub machine: MachineId,
    /// Whether its NodeClaim says that the machine is saved on disk.
    pub is_saved: bool,
}

impl ClaimedNode {
    pub(crate) fn of(claim: &NodeClaim) -> Self {
        let machine = MachineId(uid(&claim.metadata).to_owned());
        Self { name: claim.spec.node_name.clone(), machine, is_saved: claim.is_suspended() }
    }
}

/// The disk space of a cluster's suspended nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SavedNodes {
    /// The saved memory.
    pub memory_bytes: u64,
    /// All files that count toward the account's storage.
    pub total_bytes: u64,
}

/// A node that can never run again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiscardedNode {
    /// The name of the Node.
    pub name: String,
    /// The cause.
    pub reason: String,
}

impl DiscardedNode {
    /// Creates the entry for a node.
    pub fn new(node: &ClaimedNode, reason: &str) -> Self {
        Self { name: node.name.clone(), reason: reason.to_owned() }
    }
}

/// Suspends and resumes the nodes of logical clusters.
///
/// Both operations accept nodes in any state that an interrupted call of either has left, and dropping a future cancels
/// it. All members see the messages, so these must name neither paths nor hosts.
#[async_trait]
pub trait NodeSuspender: Send + Sync + 'static {
    /// Explains why a machine on a host of this server can never be suspended.
    async fn obstacle(&self, machine: &MachineId) -> Option<String>;

    /// Whether a machine is saved and has no process.
    fn is_suspended(&self, machine: &MachineId) -> bool;

    /// Freezes the Pods of all nodes, saves the machines, and charges their files to the account.
    ///
    /// # Errors
    /// The cause. The caller must then resume the nodes.
    async fn suspend(&self, cluster: &str, nodes: &[ClaimedNode]) -> Result<SavedNodes, String>;

    /// Lets the Pods of the nodes run again. Returns the nodes that the caller must release instead.
    ///
    /// # Errors
    /// Why a node cannot be resumed now. Nothing is lost, and the caller retries.
    async fn resume(&self, cluster: &str, nodes: &[ClaimedNode]) -> Result<Vec<DiscardedNode>, String>;

    /// Ends the charge for the files of a machine that has been released.
    async fn forget(&self, cluster: &str, machine: &MachineId) -> Result<(), BoxError>;
}
