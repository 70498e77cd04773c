//! The types of the `socialweb.computer` API group, and the Workspaces that represent accounts.
//!
//! One API server hosts many *logical clusters*, which are isolated sets of API objects, as in kcp. Each `Cluster` has
//! one. The `Cluster` object itself and its `NodeClaim`s are stored in the owner's *workspace*, which is another
//! logical cluster. A *provider* supplies the machines (VMs) for nodes. A *denied* account is one whose access is
//! blocked.

pub mod access;
pub mod account;
pub mod certificate_events;
pub mod cloud;
pub mod cluster_link;
mod definitions;
pub mod expiry;
pub mod host_process;
pub mod ingress;
pub mod kcp;
pub mod market;
pub mod outbound;
pub mod requests;
mod resource;
mod rules;
pub mod scaling;
pub mod short_names;
pub mod site;
pub mod sleep;
pub mod stored_messages;
pub mod suspension;
pub mod takedown;
pub mod volumes;
mod workspace;

pub use definitions::{KUBECONFIG, USAGE, VAULT, definitions};
pub use workspace::{TENANCY_GROUP, WORKSPACE_FINALIZER, Workspace, WorkspaceSpec, WorkspaceStatus};

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, ObjectMeta};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// API group.
pub const GROUP: &str = "socialweb.computer";
/// API version.
pub const VERSION: &str = "v1alpha1";
/// `group/version`.
pub const API_VERSION: &str = "socialweb.computer/v1alpha1";
/// Finalizer that blocks the deletion of a `Cluster` until it is drained.
pub const CLUSTER_FINALIZER: &str = "socialweb.computer/cluster";
/// Finalizer that blocks the deletion of a `NodeClaim` until its machine is destroyed.
pub const NODE_CLAIM_FINALIZER: &str = "socialweb.computer/node-claim";

/// The reason of the `Ready` condition of a `Cluster` whose `spec.running` is false.
pub const STOPPED: &str = "Stopped";
/// The reason of the `Ready` condition of a `Cluster` whose account is denied.
pub const SUSPENDED: &str = "Suspended";
/// The reason of the `Ready` condition of a `Cluster` that the operator has taken offline.
pub const OFFLINE: &str = "Offline";
/// The type of the condition that is true while the continuous backup saves a `Cluster` that is being deleted.
pub const SAVING_CONDITION: &str = "Saving";
/// The reason of that condition if the deletion continues although the backup lacks the last writes.
pub const NOT_SAVED: &str = "NotSaved";

/// Minimum memory of a node, MiB.
pub const MIN_NODE_MEMORY_MIB: u32 = 128;
/// Minimum disk size of a node, MiB.
pub const MIN_NODE_DISK_MIB: u32 = 256;

/// A virtual Kubernetes cluster whose nodes are provisioned on demand.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase", expecting = "a Cluster")]
pub struct Cluster {
    /// `socialweb.computer/v1alpha1`.
    pub api_version: String,
    /// `Cluster`.
    pub kind: String,
    /// Standard object's metadata.
    pub metadata: ObjectMeta,
    /// Desired state.
    #[serde(default)]
    pub spec: ClusterSpec,
    /// Observed state.
    #[serde(default)]
    pub status: ClusterStatus,
}

impl Cluster {
    /// The value of `spec.running`, which defaults to true.
    pub fn is_running(&self) -> bool {
        self.spec.running != Some(false)
    }

    /// The value of `spec.nodes.cloud`, which defaults to false.
    pub fn uses_cloud(&self) -> bool {
        self.spec.nodes.cloud == Some(true)
    }

    /// The phase to show to users: `Stopped`, `Suspended` while the account is denied or has no node-hours left,
    /// `Offline`, a sleep phase, or else `status.phase`.
    pub fn display_phase(&self) -> &'static str {
        match self.status.phase {
            ClusterPhase::Draining => "Draining",
            _ if !self.is_running() => STOPPED,
            _ if self.status.conditions.iter().any(|condition| condition.reason == SUSPENDED) => SUSPENDED,
            _ if self.is_offline() => OFFLINE,
            ClusterPhase::Initializing => "Initializing",
            ClusterPhase::Ready => match self.sleep_phase() {
                None => "Ready",
                Some(sleep::SleepPhase::Asleep) => "Asleep",
                Some(sleep::SleepPhase::Waking) => "Waking",
                Some(sleep::SleepPhase::WakeFailed) => "WakeFailed",
            },
        }
    }
}

/// The desired state of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterSpec {
    /// Set to false to stop the cluster. It then has no nodes and refuses API requests, but keeps its objects and
    /// volumes. Default true.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub running: Option<bool>,
    /// Node scaling settings.
    #[serde(default)]
    pub nodes: NodeScaling,
    /// Stops or suspends the Pods of the cluster while it has no traffic.
    #[serde(default, skip_serializing_if = "sleep::SleepSpec::is_unset")]
    pub sleep: sleep::SleepSpec,
    /// Limits on its persistent volumes.
    #[serde(default, skip_serializing_if = "ClusterStorage::is_unset")]
    pub storage: ClusterStorage,
    /// Selects the hosts that nodes are rented from.
    #[serde(default, skip_serializing_if = "market::MarketSettings::is_unset")]
    pub market: market::MarketSettings,
}

/// Limits on the persistent volumes of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterStorage {
    /// Maximum total size of the provisioned volumes, MiB. The server's limit is the default and the maximum.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit_mi_b: Option<i32>,
}

impl ClusterStorage {
    fn is_unset(&self) -> bool {
        *self == Self::default()
    }
}

/// How the nodes of a cluster scale. Absent fields take the server's defaults.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NodeScaling {
    /// Where new nodes run: `local`, `market` or `local-first`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub provider: Option<market::NodeSource>,
    /// Maximum number of nodes, at least 1. Default 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max: Option<i32>,
    /// Target number of Pods per node. Default 8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pods_per_node: Option<i32>,
    /// Seconds that a cluster or node must be idle before nodes are released. Default 120.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold_seconds: Option<i32>,
    /// Virtual CPUs of a node. Default 1, or more if a Pod needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cpus: Option<i32>,
    /// Memory of a node, MiB. Default 512, or more if a Pod needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory_mi_b: Option<i32>,
    /// Disk of a node, MiB; at least 256, and capped by the server's limit. Default 20480, or more if a Pod needs it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub disk_mi_b: Option<i32>,
    /// Set to true to run new nodes in the operator's cloud account. `provider` must then be absent or `local`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cloud: Option<bool>,
}

/// The lifecycle phase of a cluster. A cluster that is scaled to zero nodes is still Ready.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub enum ClusterPhase {
    /// The cluster's API is not confirmed to be available yet.
    #[default]
    Initializing,
    /// The cluster's API is available.
    Ready,
    /// Being deleted: nodes are released, then everything in it is removed.
    Draining,
}

/// The observed state of a cluster. The API server sets `logicalCluster` at creation, and controllers set the rest.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct ClusterStatus {
    /// Phase.
    #[serde(default)]
    pub phase: ClusterPhase,
    /// Name of the logical cluster, unique on the server: its path is `/clusters/<name>`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logical_cluster: Option<String>,
    /// The URL for clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub url: Option<String>,
    /// The URL of the cluster's subdomain, if the server serves Ingresses.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ingress_url: Option<String>,
    /// The public ports of the cluster's LoadBalancer Services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub load_balancers: Vec<ingress::LoadBalancerPort>,
    /// The size and the use of each volume.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<volumes::VolumeStatus>,
    /// The most recent outside destinations to which the cluster's nodes have blocked a connection, as `host:port`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub blocked_destinations: Vec<String>,
    /// Present while the cluster is asleep or waking.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sleep: Option<sleep::SleepStatus>,
    /// Number of nodes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nodes: Option<i32>,
    /// Unix time at which the provider reclaims the nodes, or 0 for never. If absent, the expiry is unknown and
    /// teardown is blocked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_expiry: Option<i64>,
    /// The current and the most recent attempts to rent a node from the compute market, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rentals: Vec<market::Rental>,
    /// Conditions: `Ready`, `Scaling`, `Asleep`, `WaitingForWebhooks`, `DiskLimited`, `CloudCost`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

/// A request for a machine that joins a cluster as a node. It is stored in the same workspace as the `Cluster`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NodeClaim {
    /// `socialweb.computer/v1alpha1`.
    pub api_version: String,
    /// `NodeClaim`.
    pub kind: String,
    /// Standard object's metadata. Its uid is the machine's id.
    pub metadata: ObjectMeta,
    /// The requested machine.
    pub spec: NodeClaimSpec,
    /// Observed state.
    #[serde(default)]
    pub status: NodeClaimStatus,
}

/// The requested machine. Immutable.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NodeClaimSpec {
    /// Name of the `Cluster` in the same workspace.
    pub cluster_name: String,
    /// Logical cluster that the node joins.
    pub logical_cluster: String,
    /// Name of the Node object.
    pub node_name: String,
    /// The node's Pod CIDR.
    pub pod_cidr: String,
    /// Virtual CPUs.
    pub cpus: i32,
    /// Memory, MiB.
    pub memory_mi_b: i32,
    /// Disk, MiB. The provider chooses if this is absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk_mi_b: Option<i32>,
}

/// The lifecycle phase of a claim.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq, Eq)]
pub enum NodeClaimPhase {
    /// No provider has accepted the claim yet.
    #[default]
    Pending,
    /// A provider accepted the claim, and the machine is starting.
    Provisioning,
    /// The cluster reports the node Ready.
    Joined,
    /// The provider declined it or the machine failed.
    Failed,
    /// Being deleted: the machine is being destroyed.
    Releasing,
}

/// The observed state of a claim. The node-claim controller writes it, and the requester adds `rental` and corrects
/// `nodeExpiry`.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema, PartialEq)]
#[serde(rename_all = "camelCase")]
pub struct NodeClaimStatus {
    /// Phase.
    #[serde(default)]
    pub phase: NodeClaimPhase,
    /// The provider that accepted the claim.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub provider: Option<String>,
    /// Whether the claim failed because the provider declined it. The scaler then backs off.
    #[serde(default)]
    pub declined: bool,
    /// Human-readable reason for the phase.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// Unix time at which the provider reclaims the machine, or 0 for never. Absent if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_expiry: Option<i64>,
    /// The bids and progress, if the machine is rented from the compute market.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rental: Option<market::Rental>,
    /// Conditions: `Accepted`, `Joined`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}
