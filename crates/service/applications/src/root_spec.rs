//! The complete spec of each root kind, as it is stored.
//!
//! [`Root`] and the structs in it are exhaustive, so they cannot gain a kind or a field. The types here extend them.

use crate::roots::{GatewaySpec, MarketBidderSpec, MarketNetworkSpec, MarketRequesterSpec};
use crate::settings::{AccountLimits, MarketSources, Scaling, SignIn, SshSessions};
use crate::{Kind, Root};
use api::market::NodeSource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The spec of a root of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RootSpec {
    /// The development environment of `dev up`.
    Network(MarketNetworkSpec),
    /// The cluster server of `serve`.
    Gateway(GatewayRoot),
    /// The part of `serve` that rents nodes.
    Requester(RequesterRoot),
    /// The server of `bidder run`.
    Bidder(MarketBidderSpec),
    /// The part of `serve` that rents a VM for each SSH session.
    Ssh(SshGatewayRoot),
}

impl From<Root> for RootSpec {
    fn from(root: Root) -> Self {
        match root {
            Root::Network(spec) => Self::Network(spec),
            Root::Gateway(base) => Self::Gateway(GatewayRoot { base, ..GatewayRoot::default() }),
            Root::Requester(base) => Self::Requester(RequesterRoot { base, ..RequesterRoot::default() }),
            Root::Bidder(spec) => Self::Bidder(spec),
        }
    }
}

impl RootSpec {
    /// Returns the root's kind.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Network(_) => Kind::MarketNetwork,
            Self::Gateway(_) => Kind::Gateway,
            Self::Requester(_) => Kind::MarketRequester,
            Self::Bidder(_) => Kind::MarketBidder,
            Self::Ssh(_) => Kind::SshGateway,
        }
    }

    pub(crate) fn to_json(&self) -> Value {
        match self {
            Self::Network(spec) => json!(spec),
            Self::Gateway(spec) => json!(spec),
            Self::Requester(spec) => json!(spec),
            Self::Bidder(spec) => json!(spec),
            Self::Ssh(spec) => json!(spec),
        }
    }

    pub(crate) fn from_json(kind: Kind, spec: &Value) -> serde_json::Result<Self> {
        match kind {
            Kind::MarketNetwork => MarketNetworkSpec::deserialize(spec).map(Self::Network),
            Kind::Gateway => GatewayRoot::deserialize(spec).map(Self::Gateway),
            Kind::MarketRequester => RequesterRoot::deserialize(spec).map(Self::Requester),
            Kind::MarketBidder => MarketBidderSpec::deserialize(spec).map(Self::Bidder),
            Kind::SshGateway => SshGatewayRoot::deserialize(spec).map(Self::Ssh),
            _ => Err(serde::de::Error::custom(format!("{kind} is not a root"))),
        }
    }

    pub(crate) fn suspend(&self) -> bool {
        match self {
            Self::Network(spec) => spec.suspend,
            Self::Gateway(spec) => spec.base.suspend,
            Self::Requester(spec) => spec.base.suspend,
            Self::Bidder(spec) => spec.suspend,
            Self::Ssh(spec) => spec.suspend,
        }
    }

    pub(crate) fn disabled_links(&self) -> &[String] {
        match self {
            Self::Network(_) => &[],
            Self::Gateway(spec) => &spec.base.disabled_links,
            Self::Requester(spec) => &spec.base.disabled_links,
            Self::Bidder(spec) => &spec.disabled_links,
            Self::Ssh(spec) => &spec.disabled_links,
        }
    }
}

/// The desired state of the cluster server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GatewayRoot {
    /// The suspension, the disabled links and the profile.
    #[serde(flatten)]
    pub base: GatewaySpec,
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

/// The desired state of the part of the server that rents nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RequesterRoot {
    /// The suspension, the disabled links, the timeouts and the profile.
    #[serde(flatten)]
    pub base: MarketRequesterSpec,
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

/// The desired state of the part of the server that rents a VM for each SSH session.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SshGatewayRoot {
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
