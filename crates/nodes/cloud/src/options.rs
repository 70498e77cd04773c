//! The settings of the provider, and what it needs from its server.

use async_trait::async_trait;
use compute_api::{Architecture, MachineId};
use runtime::BoxError;
use std::time::Duration;

/// The maximum number of VMs. The ledger is one value of the store.
pub const MAX_NODES: u32 = 500;
/// The link-local, private and shared ranges, which hold metadata services and the operator's other machines.
const BLOCKED_RANGES: [&str; 5] = ["169.254.0.0/16", "10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10"];

/// The caps on the VMs of all clusters together.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The number of VMs.
    pub nodes: u32,
    /// The sum of the hourly prices of all VMs that are being paid for, in millionths.
    pub micros_per_hour: Option<u64>,
}

impl Limits {
    /// Returns `None` unless at least one cap is given.
    pub fn new(nodes: Option<u32>, micros_per_hour: Option<u64>) -> Option<Self> {
        let has_cap = nodes.is_some() || micros_per_hour.is_some();
        has_cap.then_some(Self { nodes: nodes.unwrap_or(MAX_NODES).min(MAX_NODES), micros_per_hour })
    }
}

/// A node agent that VMs download.
#[derive(Clone, Debug)]
pub struct Agent {
    pub(crate) architecture: Architecture,
    pub(crate) url: String,
    pub(crate) sha256: String,
}

impl Agent {
    /// Describes an agent. `sha256` is in lower-case hexadecimal.
    pub fn new(architecture: Architecture, url: String, sha256: String) -> Self {
        Self { architecture, url, sha256 }
    }
}

/// The configuration of [`CloudNodes`](crate::CloudNodes).
#[derive(Clone, Debug)]
pub struct Options {
    /// The caps.
    pub limits: Limits,
    /// The names of the types that nodes may have. Empty allows all.
    pub types: Vec<String>,
    /// The ticket at which VMs connect to this server.
    pub ticket: String,
    /// The CA certificates of the ticket's relays, if they are not publicly trusted.
    pub relay_ca_pem: Option<String>,
    /// One agent for each architecture that nodes may have, the default first.
    pub agents: Vec<Agent>,
    /// The IPv4 ranges that Pods must not reach.
    pub blocked_ranges: Vec<String>,
    /// How long a VM may take to join its cluster.
    pub join_timeout: Duration,
    /// How long a node may be unreachable without being replaced.
    pub grace_period: Duration,
    /// The time between two lists while VMs exist. The provider's other periods are multiples of it.
    pub poll_interval: Duration,
}

impl Options {
    /// Returns the defaults. The server must add its ticket and its agents.
    pub fn new(limits: Limits) -> Self {
        Self {
            limits,
            types: Vec::new(),
            ticket: String::new(),
            relay_ca_pem: None,
            agents: Vec::new(),
            blocked_ranges: BLOCKED_RANGES.map(str::to_owned).into(),
            join_timeout: Duration::from_secs(600),
            grace_period: Duration::from_secs(120),
            poll_interval: Duration::from_secs(15),
        }
    }

    /// How long lists may lack a VM that exists. A type that is sold out is avoided for as long. Three minutes by default.
    pub(crate) fn settle_time(&self) -> Duration {
        self.poll_interval * 12
    }

    /// The time between two sweeps. Five minutes by default.
    pub(crate) fn sweep_interval(&self) -> Duration {
        self.poll_interval * 20
    }
}

/// Whether a cluster may get a VM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Permission {
    /// Its account may not use the cloud.
    Denied,
    /// It may.
    Allowed,
    /// It is that of `cloud check`, and gets one even after repeated failures.
    Check,
}

/// The server in which the provider runs. `cluster` is always the name of a logical cluster.
#[async_trait]
pub trait Environment: Send + Sync + 'static {
    /// Decides on the Cluster object with this `name`.
    async fn permission(&self, cluster: &str, name: &str) -> Result<Permission, BoxError>;

    /// Whether the NodeClaim of a machine exists.
    async fn has_claim(&self, cluster: &str, node: &str, id: &MachineId) -> Result<bool, BoxError>;

    /// Detaches a machine's disks, and refuses new attachments.
    async fn revoke_disks(&self, id: &MachineId) -> Result<(), BoxError>;

    /// Fails if another replica may have taken over this one's clusters.
    async fn confirm_lease(&self) -> Result<(), BoxError>;

    /// Fails if a restored server is known to have replaced this one. The provider then creates and deletes no VM.
    async fn check_not_replaced(&self) -> Result<(), BoxError>;

    /// Like [`Self::check_not_replaced`], and also fails if that cannot be determined now. It precedes the deletion of VMs
    /// without a record, which may be those of a restored server.
    async fn confirm_not_replaced(&self) -> Result<(), BoxError>;

    /// Whether this replica reconciles the cluster.
    fn owns(&self, cluster: &str) -> bool;

    /// Whether this replica runs the sweep.
    fn is_leader(&self) -> bool;

    /// Whether nodes can reach this replica through the link relay.
    fn is_reachable(&self) -> bool;
}
