//! The input of the legacy scaling algorithm. The server's scaler uses only [`Claim`] and [`ClaimState`].
//!
//! These types reduce API objects to the fields that node autoscaling needs. A *claim* is a NodeClaim object, which
//! asks a VM provider for one machine that joins the cluster as a node.

use crate::scale::resources::Resources;
use compute_api::NodeExpiry;

/// The state of a cluster at one store revision.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Observation {
    /// The cluster's Nodes.
    pub nodes: Vec<Node>,
    /// The cluster's NodeClaims.
    pub claims: Vec<Claim>,
    /// The cluster's workloads.
    pub workloads: Vec<Workload>,
    /// The cluster's Pods.
    pub pods: Vec<Pod>,
}

/// A Node object.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Node {
    /// Name.
    pub name: String,
    /// Whether its Ready condition is True.
    pub ready: bool,
    /// Creation, seconds since the epoch.
    pub created: i64,
    /// The Unix time at which it stopped being Ready.
    pub not_ready_since: Option<i64>,
    /// Whether it is unschedulable.
    pub closed: bool,
    /// Its allocatable resources, or zero if it has not reported them.
    pub offers: Resources,
}

/// The state of a claim, simplified for scaling decisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClaimState {
    /// Pending or provisioning.
    Coming,
    /// Its node has joined.
    Joined,
    /// The provider declined it, or its node never joined. Retries need a backoff.
    Declined,
    /// Its machine was lost after it had joined.
    Failed,
    /// Being deleted.
    Releasing,
}

/// A `NodeClaim`.
#[derive(Clone, Debug, PartialEq)]
pub struct Claim {
    /// Its name.
    pub name: String,
    /// The node that it is for.
    pub node: String,
    /// The index of its /24 in the cluster's Pod CIDR.
    pub pod_range: Option<u8>,
    /// Its state.
    pub state: ClaimState,
    /// A human-readable reason for the state.
    pub message: String,
    /// When the provider reclaims its machine, if known.
    pub expiry: Option<NodeExpiry>,
}

/// The kinds of workload that are read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WorkloadKind {
    /// apps/v1 Deployment.
    Deployment,
    /// apps/v1 ReplicaSet that no Deployment controls.
    ReplicaSet,
    /// apps/v1 StatefulSet.
    StatefulSet,
    /// apps/v1 DaemonSet. It never causes a node to be provisioned.
    DaemonSet,
    /// batch/v1 Job.
    Job,
}

/// Identity of a workload.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkloadKey {
    /// Kind.
    pub kind: WorkloadKind,
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
}

/// An object that manages Pods.
#[derive(Clone, Debug, PartialEq)]
pub struct Workload {
    /// Identity.
    pub key: WorkloadKey,
    /// The desired number of Pods.
    pub wants: u32,
    /// The requests of each Pod.
    pub each: Resources,
    /// The existing nodes that its Pods are restricted to, or `None` if they could also run on a new node.
    pub only_on: Option<Vec<String>>,
    /// SHA-256 of its stored spec, which reveals whether the tenant has changed a built-in workload.
    pub spec_hash: [u8; 32],
}

/// A Pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pod {
    /// Namespace.
    pub namespace: String,
    /// Name.
    pub name: String,
    /// Uid.
    pub uid: String,
    /// Whether the scheduler marked it unschedulable.
    pub refused: bool,
    /// Its top-level controller, if that is an observed workload.
    pub workload: Option<WorkloadKey>,
    /// Whether it is a DaemonSet Pod or the mirror of a static Pod.
    pub follows_node: bool,
    /// Whether it has finished.
    pub terminal: bool,
    /// Whether it is being deleted.
    pub going: bool,
    /// The node that it is bound to.
    pub node: Option<String>,
    /// The node that an unbound Pod targets by nomination, selector or affinity.
    pub names_node: Option<String>,
    /// Creation, seconds since the epoch.
    pub created: Option<i64>,
    /// Its resource requests.
    pub requests: Resources,
    /// The existing nodes that it is restricted to, or `None` if it could also run on a new node.
    pub only_on: Option<Vec<String>>,
}
