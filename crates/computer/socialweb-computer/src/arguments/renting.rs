//! The flags of `serve` for renting nodes from other hosts (bidders).
//!
//! Bidders are identified by DID, the permanent ID of an AT Protocol (atproto) account.

pub(super) use socialweb::arguments::renting::{parse_stun_server, parse_timeout};

use super::preset::MarketPreset;
use super::units;
use api::market::NodeSource;
use atproto::{AtIdentifier, Url};
use clap::Args;

/// A shorter contract may end before its VM is of any use.
const SHORT_LIFETIME_SECONDS: u32 = 300;

/// The flags of `serve`.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Compute market")]
pub(crate) struct RentingFlags {
    /// Use the relays, streams and discovery of this market, unless a flag sets them. Enables renting
    #[arg(long, value_name = "NAME")]
    pub(crate) market_preset: Option<MarketPreset>,
    /// An AT Protocol relay that lists bidders and streams their records. Enables renting
    #[arg(long = "market-relay", value_name = "URL", value_parser = super::gateway::parse_origin)]
    pub(crate) market_relays: Vec<Url>,
    /// A Jetstream server to stream records from, instead of the relays
    #[arg(long = "market-jetstream", value_name = "URL")]
    pub(crate) market_jetstreams: Vec<Url>,
    /// The handle or DID of a bidder to invite even if no relay lists it. Enables renting
    #[arg(long = "market-bidder", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input)]
    pub(crate) market_bidders: Vec<AtIdentifier>,
    /// The provider for accounts' clusters that do not set --node-provider: local, market or local-first
    #[arg(long, value_name = "PROVIDER", default_value = "local")]
    pub(crate) default_node_provider: NodeSource,
    /// Maximum number of nodes on this host. Above it, local-first clusters rent their nodes. 0 disables local VMs
    /// [default: 64, and 0 in a drill copy]
    #[arg(long, value_name = "N")]
    pub(crate) max_local_nodes: Option<usize>,
    /// How long to wait for bids. The first allowed free bid wins immediately
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_timeout)]
    pub(crate) market_bid_window: u32,
    /// How long to wait for the winning bidder to confirm before the next bid is tried
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_timeout)]
    pub(crate) market_receipt_timeout: u32,
    /// How long to wait for a bidder to report the end of a released VM
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_timeout)]
    pub(crate) market_release_timeout: u32,
    /// The lifetime of new contracts. Rented nodes are replaced before it ends
    #[arg(long, value_name = "DURATION", default_value = "30d", value_parser = parse_lifetime)]
    pub(crate) market_lifetime: u32,
    /// How long a rented VM may take to boot and join its cluster
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_timeout)]
    pub(crate) market_join_timeout: u32,
    /// How long a rented node may be unreachable before it is replaced
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = parse_timeout)]
    pub(crate) market_grace_period: u32,
    /// How long a cluster prefers other bidders to one whose node became unreachable or never joined
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = units::seconds)]
    pub(crate) market_bidder_cooldown: u32,
    /// The gateway's URL for rented VMs that download the node agent [default: --public-url]
    #[arg(long, value_name = "URL", value_parser = super::gateway::parse_origin)]
    pub(crate) market_agent_url: Option<Url>,
    /// A node agent for another architecture than --guest-architecture, to rent such nodes too [default: the embedded one]
    #[arg(long, value_name = "FILE", value_parser = super::existing_file)]
    pub(crate) market_foreign_agent: Option<std::path::PathBuf>,
    /// The ingress relay that gives URLs to the ports of plain VMs, unless a request names another
    #[arg(long, value_name = "URL")]
    pub(crate) ingress_relay: Option<ingress_relay::RelayUrl>,
    /// Maximum number of plain VMs that one account rents at a time. 0 disables them
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) account_max_vms: usize,
    /// A collection besides vouches that accounts can publish with AtprotoRecords. Each sign-in asks for access to it
    #[arg(long = "record-collection", value_name = "NSID", value_delimiter = ',')]
    pub(crate) record_collections: Vec<atproto::Nsid>,
    /// The STUN server at which this server, its clients and rented VMs learn their public addresses for WebRTC
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_stun_server)]
    pub(crate) stun_server: Option<String>,
    /// After a restore, release the VMs that were rented through this --public-url but have no contract here
    #[arg(long)]
    pub(crate) release_unknown_vms: bool,
}

/// Returns a warning if `flag` sets a very short lifetime of contracts. Zero stands for no limit.
pub(crate) fn lifetime_warning(flag: &str, seconds: u32) -> Option<String> {
    (1..SHORT_LIFETIME_SECONDS).contains(&seconds).then(|| {
        format!("with {flag} {seconds}s, contracts may end before their VMs have booted; use at least {SHORT_LIFETIME_SECONDS}s")
    })
}

fn parse_lifetime(text: &str) -> Result<u32, String> {
    Some(units::seconds(text)?).filter(|seconds| *seconds > 0).ok_or_else(|| "must be at least 1s".to_owned())
}
