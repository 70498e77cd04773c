//! Arguments of the *requester*, the server that keeps the Infra objects and the rented VMs of one account.

use super::encryption::EncryptionFlags;
use super::existing_file;
use super::gateway::parse_origin;
use super::link::LinkArguments;
use super::preset::MarketPreset;
use super::renting::parse_stun_server;
use super::trust::parse_https_relay;
use atproto::{AtIdentifier, Network, Url};
use clap::{Args, Subcommand};
use ingress_relay::RelayUrl;
use std::path::PathBuf;

#[derive(Subcommand, Debug)]
pub(crate) enum RequesterCommand {
    /// Run a requester for one account. `vm --requester` rents through it
    Run(Box<RequesterOptions>),
    /// Show the requester's account, its sign-in and the number of its VMs
    Status,
    /// Sign the requester in to its --account by link or QR code, or renew its sign-in
    SignIn,
    /// Print a kubeconfig for the workspace that holds the account's Infra objects
    Kubeconfig {
        /// Merge it into this file (mode 0600) as the current context, instead of printing it
        #[arg(long, value_name = "FILE", help_heading = "Kubeconfig")]
        file: Option<PathBuf>,
        /// How long the certificate is valid
        #[arg(long, value_name = "DURATION", default_value = "24h", value_parser = super::units::positive_seconds, help_heading = "Kubeconfig")]
        lifetime: u32,
    },
}

#[derive(Args, Debug)]
#[command(args_override_self = true, next_help_heading = "Compute market")]
pub(crate) struct RequesterOptions {
    /// The handle or DID to rent as. Without --password-file, sign in with `requester sign-in`
    #[arg(long, value_name = "ACCOUNT", value_parser = AtIdentifier::from_input, help_heading = "Identity")]
    pub(crate) account: AtIdentifier,
    /// A file with the account's password or app password
    #[arg(long, value_name = "FILE", value_parser = existing_file, help_heading = "Identity")]
    pub(crate) password_file: Option<PathBuf>,
    /// Serve the sign-in page through this ingress relay. The session then lasts 2 years instead of 14 days
    #[arg(long, value_name = "URL", value_parser = parse_https_relay, conflicts_with = "password_file", help_heading = "Identity")]
    pub(crate) sign_in_relay: Option<RelayUrl>,
    /// The PLC directory that resolves did:plc
    #[arg(long, value_name = "URL", default_value = "https://plc.directory", value_parser = parse_origin, help_heading = "Identity")]
    pub(crate) plc_url: Url,
    /// A PDS that resolves handles [default: DNS and HTTPS]
    #[arg(long, value_name = "URL", value_parser = parse_origin, help_heading = "Identity")]
    pub(crate) handle_resolver: Option<Url>,
    /// A private network that atproto servers and the link relays of VMs may be in
    #[arg(long = "atproto-allow-network", value_name = "CIDR", help_heading = "Identity")]
    pub(crate) allowed_networks: Vec<Network>,
    /// A collection besides vouches that AtprotoRecords publish. The next sign-in asks for access to it
    #[arg(long = "record-collection", value_name = "NSID", value_delimiter = ',', help_heading = "Identity")]
    pub(crate) record_collections: Vec<atproto::Nsid>,
    /// Use the relays, streams and discovery of this market, unless a flag sets them
    #[arg(long, value_name = "NAME")]
    pub(crate) market_preset: Option<MarketPreset>,
    /// An AT Protocol relay that lists bidders and streams their records
    #[arg(long = "market-relay", value_name = "URL", value_parser = parse_origin)]
    pub(crate) relays: Vec<Url>,
    /// A Jetstream server to stream records from, instead of the relays
    #[arg(long = "market-jetstream", value_name = "URL")]
    pub(crate) jetstreams: Vec<Url>,
    /// A bidder to invite even if no relay lists it, given as a handle or DID
    #[arg(long = "market-bidder", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input)]
    pub(crate) bidders: Vec<AtIdentifier>,
    /// The ingress relay that gives URLs to the ports of VMs, unless a request names another
    #[arg(long, value_name = "URL")]
    pub(crate) ingress_relay: Option<RelayUrl>,
    /// The STUN server at which commands and VMs learn their public addresses for WebRTC tunnels
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_stun_server)]
    pub(crate) stun_server: Option<String>,
    /// Maximum number of VMs that the account rents at a time
    #[arg(long, value_name = "N", default_value_t = 10)]
    pub(crate) account_max_vms: usize,
    #[command(flatten)]
    pub(crate) link: LinkArguments,
    #[command(flatten)]
    pub(crate) encryption: EncryptionFlags,
    #[command(flatten)]
    pub(crate) logging: super::logging::LoggingFlags,
}
