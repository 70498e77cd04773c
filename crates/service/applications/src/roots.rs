//! The specs of the root kinds. A root describes one role of a process.
//!
//! `profile` holds the settings that are fixed when the process starts. Every other field takes effect when it is
//! edited.

use crate::settings::{AccountLimits, MarketSources, SignIn, SshSessions};
use api::market::NodeSource;
use api::scaling::Scaling;
use market_protocol::records::{Policy, Resources};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The maximum of a bidder's `capacity.cpus`.
pub const MAX_BIDDER_CPUS: u32 = 4096;

/// The desired state of the cluster server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GatewaySpec {
    /// Stops the server from starting or renting nodes. Existing nodes keep running, and are released as usual.
    #[serde(default)]
    pub suspend: bool,
    /// The names of ComponentLinks to omit, such as gateway-to-vault.
    #[serde(default)]
    pub disabled_links: Vec<String>,
    /// The settings that only the flags can change.
    pub profile: GatewayProfile,
    /// The accounts that may use the web console, the gateway's API and SSH. Removing it restores the flags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sign_in: Option<SignIn>,
    /// The default limits of an account. Lowering one removes nothing. Removing the field restores the flags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub account_limits: Option<AccountLimits>,
    /// The defaults and limits for the nodes of all clusters. Removing it restores the flags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scaling: Option<Scaling>,
}

/// Selects the components of a Gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GatewayProfile {
    /// The address of the Kubernetes API (--listen). By default, the server chooses a port.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<String>,
    /// The address of the public API and web console (--gateway-listen).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gateway_listen: Option<String>,
    /// The addresses of the Ingress proxy (--ingress-listen).
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ingress_listen: Vec<String>,
    /// Whether other hosts can reach the Kubernetes API over iroh (--link-relay).
    #[serde(default)]
    pub link: bool,
}

/// The desired state of the part of the server that rents nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MarketRequesterSpec {
    /// Stops new requests for VMs. Rented nodes keep running, and are released as usual.
    #[serde(default)]
    pub suspend: bool,
    /// The names of ComponentLinks to omit, such as requester-to-repository.
    #[serde(default)]
    pub disabled_links: Vec<String>,
    /// The timeouts for rented nodes.
    #[serde(flatten)]
    pub settings: RequesterSettings,
    /// The settings that only the flags can change.
    pub profile: RequesterProfile,
    /// The servers and accounts through which new auctions find bidders. Removing it restores the flags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sources: Option<MarketSources>,
    /// The provider for accounts' clusters that choose none: local, market or local-first (--default-node-provider).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub default_node_provider: Option<NodeSource>,
    /// The maximum number of plain VMs that one account rents at a time (--account-max-vms).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_vms_per_account: Option<u32>,
}

/// The settings of a requester that can change while it runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RequesterSettings {
    /// How long a rented node may be unreachable before it is replaced (--market-grace-period).
    pub grace_period_seconds: u32,
    /// How long a cluster excludes a bidder whose node was lost (--market-bidder-cooldown).
    pub bidder_cooldown_seconds: u32,
}

/// The timeouts that determine the lifetime of join tokens, which is fixed when the server starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RequesterProfile {
    /// How long to wait for bids (--market-bid-window).
    pub bid_window_seconds: u32,
    /// How long a rented VM may take to join its cluster (--market-join-timeout).
    pub join_timeout_seconds: u32,
}

/// The desired state of the part of the server that rents a VM for each SSH session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SshGatewaySpec {
    /// Rejects the sessions that need a new VM. Running sessions continue, and named VMs stay reachable.
    #[serde(default)]
    pub suspend: bool,
    /// The names of ComponentLinks to omit, such as ssh-to-gateway.
    #[serde(default)]
    pub disabled_links: Vec<String>,
    /// The size and lifetime of the VMs of new sessions. Removing it restores the flags.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sessions: Option<SshSessions>,
    /// The settings that only the flags can change.
    pub profile: SshProfile,
}

/// Selects the listener of an SSH gateway.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SshProfile {
    /// The address of the SSH server (--ssh-listen).
    pub listen: String,
}

/// The desired state of a server that rents out this host's VMs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MarketBidderSpec {
    /// Stops the bidding and withdraws the offering. VMs keep running.
    #[serde(default)]
    pub suspend: bool,
    /// The names of ComponentLinks to omit, such as bidder-to-repository.
    #[serde(default)]
    pub disabled_links: Vec<String>,
    /// The capacity and the policy.
    #[serde(flatten)]
    pub settings: BidderSettings,
    /// The settings that only the flags can change.
    pub profile: BidderProfile,
}

/// The settings of a bidder that can change while it runs. They apply to new bids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BidderSettings {
    /// The total resources of all VMs. Lowering them stops no VM.
    pub capacity: Capacity,
    /// Decides which accounts may rent VMs (--policy).
    pub policy: PolicySource,
}

/// The total resources of a bidder's VMs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Capacity {
    /// Virtual CPUs (--cpus).
    pub cpus: u32,
    /// Memory in MiB (--memory).
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u32,
    /// Disk space in MiB (--disk).
    #[serde(rename = "diskMiB")]
    pub disk_mib: u32,
}

impl From<Resources> for Capacity {
    fn from(Resources { cpus, memory_mib, disk_mib }: Resources) -> Self {
        Self { cpus, memory_mib, disk_mib }
    }
}

impl From<Capacity> for Resources {
    fn from(Capacity { cpus, memory_mib, disk_mib }: Capacity) -> Self {
        Self { cpus, memory_mib, disk_mib }
    }
}

/// A built-in policy or a custom one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct PolicySource {
    /// The name of a built-in policy, or the name under which the workflow appears in denials.
    pub name: String,
    /// The YAML text of a custom policy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workflow: Option<String>,
}

impl PolicySource {
    /// Parses and checks the policy.
    ///
    /// # Errors
    /// If the name is unknown, or the workflow is invalid or too large.
    pub fn load(&self) -> market::Result<Policy> {
        match &self.workflow {
            Some(workflow) => market::policy::from_workflow(&self.name, workflow),
            None => Policy::named(&self.name).and_then(|policy| policy.lint().map(|()| policy)),
        }
    }
}

impl From<&Policy> for PolicySource {
    fn from(policy: &Policy) -> Self {
        let is_built_in = Policy::named(&policy.name).is_ok_and(|built_in| built_in == *policy);
        let workflow = || policy.workflow.as_str().map_or_else(|| policy.workflow.to_string(), str::to_owned);
        Self { name: policy.name.clone(), workflow: (!is_built_in).then(workflow) }
    }
}

/// Selects the listeners of a MarketBidder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BidderProfile {
    /// How the bidder accesses its account.
    pub identity: BidderIdentity,
    /// The address of the sign-in page (--sign-in-port) or of the repository (--local-repository).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listen: Option<String>,
}

/// How a bidder accesses its AT Protocol account.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum BidderIdentity {
    /// The operator signs in with a browser.
    OAuth,
    /// The bidder reads a password file.
    Password,
    /// The bidder hosts the account itself.
    LocalRepository,
}

/// The desired state of a local market with its own AT Protocol servers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MarketNetworkSpec {
    /// Suspends the network's Gateway, MarketRequester and MarketBidders.
    #[serde(default)]
    pub suspend: bool,
    /// The settings that are fixed when the network starts.
    pub profile: NetworkProfile,
}

/// Selects the members of a MarketNetwork.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NetworkProfile {
    /// The handles of the bidders. Each has its own API server, which holds its MarketBidder.
    pub bidders: Vec<String>,
}
