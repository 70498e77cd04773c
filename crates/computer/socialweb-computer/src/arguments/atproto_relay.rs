//! The flags of `relay atproto`.

use super::gateway::parse_origin;
use super::ingress::parse_host;
use super::{existing_file, units};
use atproto::{Network, Nsid, Url};
use atproto_server::RelayOptions;
use clap::{Args, value_parser};
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(next_help_heading = "Server")]
pub(crate) struct AtprotoRelayOptions {
    /// Address to listen on; port 0 selects a free port
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address, default_value = "127.0.0.1:2470")]
    pub(crate) listen: SocketAddr,
    /// PEM certificate chain, unless a proxy terminates TLS. It is reloaded every minute
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "tls_key")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// PEM private key of --tls-cert
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// Crawl only this PDS. A name such as *.example.com matches all subdomains [default: any PDS]
    #[arg(long, value_name = "HOST", value_delimiter = ',', value_parser = parse_pds_host, help_heading = "Crawling")]
    allow_pds: Vec<String>,
    /// Also follow and list the accounts that have records in this collection
    #[arg(long, value_name = "NSID", help_heading = "Crawling")]
    collection: Vec<Nsid>,
    /// The PLC directory that resolves did:plc
    #[arg(long, value_name = "URL", default_value = "https://plc.directory", value_parser = parse_origin)]
    #[arg(help_heading = "Crawling")]
    pub(crate) plc_url: Url,
    /// A private network that atproto servers may be in. Any client can then make the relay send requests into it
    #[arg(long = "atproto-allow-network", value_name = "CIDR", help_heading = "Crawling")]
    pub(crate) atproto_networks: Vec<Network>,
    /// Maximum number of PDSes
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = value_parser!(u16).range(1..), help_heading = "Limits")]
    max_hosts: u16,
    /// Maximum number of followed accounts of one PDS
    #[arg(long, value_name = "N", default_value_t = 1000, value_parser = value_parser!(u16).range(1..), help_heading = "Limits")]
    max_host_accounts: u16,
    /// Maximum number of subscribers
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = value_parser!(u16).range(1..), help_heading = "Limits")]
    max_subscribers: u16,
    /// The size of the events that are retained for replay
    #[arg(long, value_name = "SIZE", default_value = "256Mi", value_parser = units::mebibytes, help_heading = "Limits")]
    replay_size: u32,
    #[command(flatten)]
    pub(crate) logging: super::logging::LoggingFlags,
}

impl AtprotoRelayOptions {
    pub(crate) fn relay_options(&self) -> RelayOptions {
        let mut options = RelayOptions::default();
        options.allowed_hosts.clone_from(&self.allow_pds);
        options.extra_collections.clone_from(&self.collection);
        options.max_hosts = self.max_hosts.into();
        options.max_accounts_per_host = self.max_host_accounts.into();
        options.max_subscribers = self.max_subscribers.into();
        options.max_log_bytes = u64::from(self.replay_size) << 20;
        options
    }
}

pub(super) fn parse_pds_host(text: &str) -> Result<String, &'static str> {
    parse_host(text.trim())
        .map_err(|_| "expected a name such as pds.example.com or *.example.com, without a scheme or port")
}
