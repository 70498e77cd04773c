//! The spec of a root of any kind.

use crate::Kind;
use crate::roots::{GatewaySpec, MarketBidderSpec, MarketNetworkSpec, MarketRequesterSpec, SshGatewaySpec};
use serde::Deserialize;
use serde_json::{Value, json};

/// The spec of a root of any kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Root {
    /// The development environment of `dev up`.
    Network(MarketNetworkSpec),
    /// The cluster server of `serve`.
    Gateway(GatewaySpec),
    /// The part of `serve` that rents nodes.
    Requester(MarketRequesterSpec),
    /// The server of `bidder run`.
    Bidder(MarketBidderSpec),
    /// The part of `serve` that rents a VM for each SSH session.
    Ssh(SshGatewaySpec),
}

impl Root {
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
            Kind::Gateway => GatewaySpec::deserialize(spec).map(Self::Gateway),
            Kind::MarketRequester => MarketRequesterSpec::deserialize(spec).map(Self::Requester),
            Kind::MarketBidder => MarketBidderSpec::deserialize(spec).map(Self::Bidder),
            Kind::SshGateway => SshGatewaySpec::deserialize(spec).map(Self::Ssh),
            _ => Err(serde::de::Error::custom(format!("{kind} is not a root"))),
        }
    }

    pub(crate) fn suspend(&self) -> bool {
        match self {
            Self::Network(spec) => spec.suspend,
            Self::Gateway(spec) => spec.suspend,
            Self::Requester(spec) => spec.suspend,
            Self::Bidder(spec) => spec.suspend,
            Self::Ssh(spec) => spec.suspend,
        }
    }

    pub(crate) fn disabled_links(&self) -> &[String] {
        match self {
            Self::Network(_) => &[],
            Self::Gateway(spec) => &spec.disabled_links,
            Self::Requester(spec) => &spec.disabled_links,
            Self::Bidder(spec) => &spec.disabled_links,
            Self::Ssh(spec) => &spec.disabled_links,
        }
    }
}
