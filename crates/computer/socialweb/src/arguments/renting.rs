//! The flags with which a cluster rents nodes from other hosts (bidders).

use super::units;
use api::market::{MarketSettings, NodeSource};
use atproto::AtIdentifier;
use clap::Args;

/// The flags of `cluster create` and `cluster update`.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Compute market")]
pub(crate) struct ClusterMarketFlags {
    /// Where new nodes run: local, market, local-first or cloud [default: `serve --default-node-provider`]
    #[arg(long, value_name = "PROVIDER")]
    pub(crate) node_provider: Option<NodeProvider>,
    /// The policy that bids must satisfy: a built-in name or a workflow file [default: requester-tangled-vouch]
    #[arg(long, value_name = "NAME|FILE", value_parser = parse_policy)]
    market_policy: Option<String>,
    /// Rent only from these bidders, given as handles or DIDs
    #[arg(long = "bidder", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input)]
    pub(crate) bidders: Vec<AtIdentifier>,
    /// Never rent from these bidders
    #[arg(long = "deny-bidder", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input)]
    pub(crate) denied_bidders: Vec<AtIdentifier>,
}

/// A value of `--node-provider`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NodeProvider {
    Source(NodeSource),
    Cloud,
}

impl NodeProvider {
    /// The value of `spec.nodes.provider`. That of a cloud cluster is `local`, so that its owner needs no sign-in for
    /// renting.
    pub(crate) fn source(self) -> NodeSource {
        match self {
            Self::Source(source) => source,
            Self::Cloud => NodeSource::Local,
        }
    }
}

impl std::str::FromStr for NodeProvider {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == api::cloud::PROVIDER {
            return Ok(Self::Cloud);
        }
        text.parse().map(Self::Source).map_err(|_| "must be local, market, local-first or cloud")
    }
}

impl ClusterMarketFlags {
    pub(crate) fn settings(&self) -> MarketSettings {
        MarketSettings {
            policy: self.market_policy.clone(),
            bidders: self.bidders.iter().map(ToString::to_string).collect(),
            denied_bidders: self.denied_bidders.iter().map(ToString::to_string).collect(),
        }
    }
}

pub fn parse_stun_server(text: &str) -> Result<String, String> {
    let server = text.strip_prefix("stun:").unwrap_or(text);
    let is_host = |host: &str| {
        (1..=253).contains(&host.len())
            && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte))
    };
    match server.split_once(':') {
        Some((host, port)) if is_host(host) && port.parse::<std::num::NonZeroU16>().is_ok() => Ok(server.to_owned()),
        _ => Err("must be a DNS name or IPv4 address and a port, as in stun.example.com:3478".to_owned()),
    }
}

pub fn parse_timeout(text: &str) -> Result<u32, String> {
    let seconds = Some(units::seconds(text)?).filter(|seconds| (1..=86_400).contains(seconds));
    seconds.ok_or_else(|| "must be from 1s to 24h".to_owned())
}

/// Returns the name of a built-in policy, or the content of a valid workflow file.
pub(crate) fn parse_policy(argument: &str) -> Result<String, String> {
    let policy = market_protocol::policy::load(argument).map_err(|error| error.message)?;
    let is_built_in = market_protocol::records::Policy::named(argument).is_ok();
    Ok(if is_built_in { argument } else { policy.workflow.as_str().unwrap_or_default() }.to_owned())
}
