//! Flags of `relay ingress`, which gives public URLs to servers without inbound ports, and of its client, `expose`.

use super::existing_file;
use super::gateway::parse_origin;
use atproto::{HandleResolution, HttpClient, HttpOptions, Network, PublicKey, Resolver, ResolverOptions, Url};
use clap::Args;
use clap::builder::RangedU64ValueParser;
use ingress_relay::{Limits, RelayUrl, ServerOptions, TlsFiles};
use std::net::{Ipv4Addr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(next_help_heading = "Server")]
pub(crate) struct IngressRelayOptions {
    /// Address to listen on; port 0 selects a free port
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = super::units::address, default_value = "127.0.0.1:3341")]
    listen: SocketAddr,
    /// The relay's public URL. Its host and all subdomains must lead to --listen [default: plain HTTP on localhost]
    #[arg(long, value_name = "URL")]
    url: Option<RelayUrl>,
    /// PEM certificate chain for the host of --url and its subdomains. It is reloaded every minute
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires_all = ["tls_key", "url"])]
    tls_cert: Option<PathBuf>,
    /// PEM private key of --tls-cert
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// A did:key that may register [default: any key]
    #[arg(long = "allow-key", value_name = "DID", value_delimiter = ',')]
    allowed_keys: Vec<PublicKey>,
    /// The PLC directory that resolves the accounts that register keys
    #[arg(long, value_name = "URL", default_value = "https://plc.directory", value_parser = parse_origin, help_heading = "Identity")]
    plc_url: Url,
    /// A private network that the PLC directory and the hosts of did:web accounts may be in
    #[arg(long = "atproto-allow-network", value_name = "CIDR", help_heading = "Identity")]
    allowed_networks: Vec<Network>,
    /// Maximum number of open connections, of visitors and subscribers together
    #[arg(long, value_name = "N", default_value_t = Limits::default().connections, value_parser = count(), help_heading = "Limits")]
    max_connections: usize,
    /// Maximum number of registered subscribers
    #[arg(long, value_name = "N", default_value_t = Limits::default().subscribers, value_parser = count(), help_heading = "Limits")]
    max_subscribers: usize,
    /// Maximum number of requests and WebSockets in flight for one subscriber
    #[arg(long, value_name = "N", default_value_t = Limits::default().requests_per_subscriber, value_parser = count(), help_heading = "Limits")]
    max_subscriber_requests: usize,
    #[command(flatten)]
    pub(crate) logging: super::logging::LoggingFlags,
}

impl IngressRelayOptions {
    pub(crate) fn server_options(&self) -> ServerOptions {
        let mut options = ServerOptions::new(self.listen);
        options.url.clone_from(&self.url);
        options.tls =
            self.tls_cert.clone().zip(self.tls_key.clone()).map(|(certificate, key)| TlsFiles { certificate, key });
        options.allowed_keys.clone_from(&self.allowed_keys);
        let http =
            HttpClient::new(HttpOptions { allowed_networks: self.allowed_networks.clone(), ..HttpOptions::default() });
        let resolver_options = ResolverOptions::new(self.plc_url.clone(), HandleResolution::DnsAndHttps);
        options.resolver = Some(Resolver::new(http, resolver_options));
        options.limits.connections = self.max_connections;
        options.limits.subscribers = self.max_subscribers;
        options.limits.requests_per_subscriber = self.max_subscriber_requests;
        options
    }
}

#[derive(Args, Debug)]
pub(crate) struct ExposeOptions {
    /// The HTTP server to publish: a port on 127.0.0.1, or an IP address and port
    #[arg(value_name = "[ADDRESS:]PORT", value_parser = parse_target)]
    pub(crate) target: SocketAddr,
    /// The relay that serves the public URL
    #[arg(long, value_name = "URL", help_heading = "Relay")]
    pub(crate) ingress_relay: RelayUrl,
    /// A file with the key that determines the URL. It is created if it does not exist [default: a new key each time]
    #[arg(long, value_name = "FILE", help_heading = "Relay")]
    pub(crate) key_file: Option<PathBuf>,
}

fn parse_target(text: &str) -> Result<SocketAddr, &'static str> {
    let on_loopback = text.parse::<NonZeroU16>().map(|port| (Ipv4Addr::LOCALHOST, port.get()).into());
    on_loopback
        .or_else(|_| super::units::address(text))
        .map_err(|_| "expected a port such as 8000, or an address such as [::1]:8000")
}

fn count() -> RangedU64ValueParser<usize> {
    RangedU64ValueParser::new().range(1..=1_000_000)
}
