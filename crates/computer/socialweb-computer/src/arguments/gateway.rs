//! The server's command-line flags for the gateway.
//!
//! The gateway is the public API (XRPC, which is JSON over HTTP) and web console. Users sign in with an AT Protocol
//! (atproto) account, which has a permanent ID (DID), a user name (handle) and a home server (PDS). The PLC directory
//! is the public registry of DIDs. One account *vouches* for another by publishing a record that names it.

use super::{existing_file, units};
use atproto::{AtIdentifier, Network, Url};
use clap::Args;
pub(super) use socialweb::arguments::remote::parse_origin;
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::path::PathBuf;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Gateway")]
pub(crate) struct GatewayFlags {
    /// Serve the web console and the XRPC API on this address. Port 0 is the port of the last run, else a free one
    /// [default: 127.0.0.1:0]
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address)]
    pub(crate) gateway_listen: Option<SocketAddr>,
    /// The URL at which users reach the gateway, such as `https://k8s.example.com`. Required except on loopback
    #[arg(long, value_name = "URL", value_parser = parse_origin)]
    pub(crate) public_url: Option<Url>,
    /// The URL at which users reach --listen, for kubeconfigs [default: the host of --public-url, the port of --listen]
    #[arg(long, value_name = "URL", value_parser = parse_https_origin)]
    pub(crate) public_api_url: Option<Url>,
    /// The gateway's certificate chain (PEM). It is reloaded every minute
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires_all = ["gateway_tls_key", "has_public_url"])]
    pub(crate) gateway_tls_cert: Option<PathBuf>,
    /// The certificate's private key (PEM)
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "gateway_tls_cert")]
    pub(crate) gateway_tls_key: Option<PathBuf>,
    /// A reverse proxy whose X-Forwarded-For header names the client
    #[arg(long = "gateway-trusted-proxy", value_name = "IP")]
    pub(crate) trusted_proxies: Vec<IpAddr>,
    /// An `aud` of service tokens to accept besides the gateway's own did:web
    #[arg(long = "gateway-audience", value_name = "DID")]
    pub(crate) audiences: Vec<String>,
    /// Requests per second of one client address, and of one account
    #[arg(long, value_name = "N", default_value = "50")]
    pub(crate) gateway_rate_limit: NonZeroU32,
    /// Let this handle or DID sign in. Without an --allow flag, only the operator can
    #[arg(long = "allow-account", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input)]
    pub(crate) allowed_accounts: Vec<AtIdentifier>,
    /// Let this handle or DID sign in, and every account that it vouches for
    #[arg(long = "allow-vouched-by", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input)]
    pub(crate) vouchers: Vec<AtIdentifier>,
    /// Let every atproto account sign in
    #[arg(long, conflicts_with_all = ["allowed_accounts", "vouchers"])]
    pub(crate) allow_anyone: bool,
    /// A TOML file with the OpenID Connect issuers and GitHub sites through which people sign in, and their rules
    #[arg(long, value_name = "FILE", value_parser = existing_file)]
    pub(crate) issuers_file: Option<PathBuf>,
    /// Let this handle or DID sign in, and manage all accounts in the web console
    #[arg(long = "operator-account", value_name = "ACCOUNT", value_delimiter = ',', value_parser = AtIdentifier::from_input)]
    pub(crate) operator_accounts: Vec<AtIdentifier>,
    /// Maximum number of accounts
    #[arg(long, value_name = "N", default_value_t = 100_000)]
    pub(crate) max_accounts: usize,
    /// The PLC directory that resolves did:plc
    #[arg(long, value_name = "URL", default_value = "https://plc.directory", value_parser = parse_origin)]
    pub(crate) plc_url: Url,
    /// A PDS that resolves handles [default: DNS and HTTPS]
    #[arg(long, value_name = "URL", value_parser = parse_origin)]
    pub(crate) handle_resolver: Option<Url>,
    /// A private network that atproto servers may be in. Any visitor can then make the gateway send requests into it
    #[arg(long = "atproto-allow-network", value_name = "CIDR")]
    pub(crate) atproto_networks: Vec<Network>,
    /// The pause between checks of all accounts for deletions and bans; at least 1s
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_sweep_interval)]
    pub(crate) tombstone_sweep_interval: u32,
    /// The age at which the OAuth tokens of idle accounts are refreshed [default: 7 days, or 12 hours without HTTPS]
    #[arg(long, value_name = "DURATION", value_parser = parse_sweep_interval)]
    pub(crate) token_refresh_interval: Option<u32>,
}

fn parse_https_origin(text: &str) -> Result<Url, String> {
    Some(parse_origin(text)?).filter(|url| url.scheme() == "https").ok_or_else(|| "the URL must use https".to_owned())
}

fn parse_sweep_interval(text: &str) -> Result<u32, String> {
    Some(units::seconds(text)?).filter(|seconds| *seconds > 0).ok_or_else(|| "the minimum is 1s".to_owned())
}
