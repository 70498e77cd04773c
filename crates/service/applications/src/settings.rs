//! The groups of fields in a root that take effect while the server runs. Each field has a flag.

use api::account::Resources;
use atproto::{AtIdentifier, Url};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The accounts that may use the web console, the gateway's API and SSH.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SignIn {
    /// Admits every account (--allow-anyone).
    #[serde(default)]
    pub anyone: bool,
    /// The handles or DIDs of the admitted accounts (--allow-account).
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub accounts: Vec<AtIdentifier>,
    /// Admits these accounts and those that they vouch for (--allow-vouched-by).
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub vouched_by: Vec<AtIdentifier>,
    /// Admits these accounts, and lets them manage all others (--operator-account).
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub operators: Vec<AtIdentifier>,
    /// The maximum number of accounts (--max-accounts).
    pub max_accounts: u64,
}

impl SignIn {
    /// Whether any account besides the server's own operator account can sign in.
    pub fn admits_accounts(&self) -> bool {
        self.has_policy() || !self.operators.is_empty()
    }

    /// Whether accounts other than `operators` can sign in.
    pub fn has_policy(&self) -> bool {
        self.anyone || !self.accounts.is_empty() || !self.vouched_by.is_empty()
    }
}

/// The default limits of an account. The annotations of its Workspace override them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountLimits {
    /// Clusters (--account-max-clusters).
    pub clusters: u64,
    /// Nodes in all clusters (--account-max-nodes).
    pub nodes: u64,
    /// The capacity of volumes and pushed images in MiB (--account-max-volume-size).
    #[serde(rename = "volumeMiB")]
    pub volume_mib: u32,
    /// The size of stored objects in MiB (--account-max-stored-size).
    #[serde(rename = "storedMiB")]
    pub stored_mib: u32,
    /// The memory that the server holds for the account in MiB (--account-max-memory).
    #[serde(rename = "memoryMiB")]
    pub memory_mib: u32,
}

impl AccountLimits {
    /// Returns the limits other than that on memory.
    pub fn resources(self) -> Resources {
        Resources {
            clusters: self.clusters,
            nodes: self.nodes,
            volume_bytes: u64::from(self.volume_mib) << 20,
            stored_bytes: u64::from(self.stored_mib) << 20,
        }
    }
}

/// The servers and accounts through which a requester finds bidders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MarketSources {
    /// The URLs of the AT Protocol relays that list bidders and stream their records (--market-relay).
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub relays: Vec<Url>,
    /// The URLs of Jetstream servers to stream records from, instead of the relays (--market-jetstream).
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub jetstreams: Vec<Url>,
    /// The handles or DIDs of bidders to invite even if no relay lists them (--market-bidder).
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub bidders: Vec<AtIdentifier>,
}

/// The size and lifetime of the VMs of new SSH sessions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SshSessions {
    /// The virtual CPUs of each VM (--ssh-vm-cpus). The default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub vm_cpus: Option<u32>,
    /// The memory of each VM in MiB (--ssh-vm-memory). The default is 1024.
    #[serde(rename = "vmMemoryMiB", default, skip_serializing_if = "Option::is_none")]
    pub vm_memory_mib: Option<u32>,
    /// The maximum duration of a session (--ssh-session-limit).
    pub limit_seconds: u32,
    /// How long a named VM is kept without a session (--ssh-idle-timeout).
    pub idle_timeout_seconds: u32,
    /// How long a VM is kept after a session that asks for that (--ssh-keep-limit).
    pub keep_limit_seconds: u32,
}

impl SshSessions {
    /// Checks the size of the VMs against the limits of the market.
    pub fn check_vm_size(&self) -> market::Result<()> {
        let mut request = rental::Request::new("ssh");
        request.cpus = self.vm_cpus;
        request.memory = self.vm_memory_mib.map(|mib| format!("{mib}M"));
        request.validate()
    }
}
