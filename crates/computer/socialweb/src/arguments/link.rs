//! Flags for *links*: encrypted iroh connections between hosts, which meet at a relay server and need no inbound port.

use anyhow::{Result, ensure};
use atproto::{Network, Url};
use clap::Args;
use links::{RelayUrl, Udp};
use std::net::SocketAddr;

/// The maximum number of relay servers. A host publishes its relays in a *ticket*, its iroh address. Peers dial at most
/// this many of them.
const MAX_RELAYS: usize = 8;

#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Links")]
pub struct LinkArguments {
    /// Link relay through which other hosts reach this one, such as one started by `relay link`
    #[arg(long, value_name = "URL", value_parser = parse_relay)]
    pub link_relay: Vec<RelayUrl>,
    /// PEM certificate of a private CA that signed the relay's certificate. It is published to rented nodes
    #[arg(long, value_name = "FILE", value_parser = read_certificates)]
    link_relay_ca: Option<String>,
    /// UDP address for direct connections that bypass the relay. Any peer can then make this host send NAT traversal
    /// probes to any address
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = super::units::address)]
    link_udp: Option<SocketAddr>,
    /// pkarr server for finding peers whose tickets name no relay, such as `https://dns.iroh.link/pkarr`
    #[arg(long, value_name = "URL", value_parser = parse_http_url)]
    pub link_discovery: Option<Url>,
}

impl LinkArguments {
    pub fn is_configured(&self) -> bool {
        !self.link_relay.is_empty()
    }

    /// The parser cannot check this, because `--domain` and `--market-preset` supply a relay later.
    pub fn check_relay_is_set(&self) -> Result<()> {
        let needs_relay = self.link_relay_ca.is_some() || self.link_udp.is_some() || self.link_discovery.is_some();
        ensure!(
            !needs_relay || self.is_configured(),
            "--link-relay-ca, --link-udp and --link-discovery need --link-relay"
        );
        Ok(())
    }

    /// Returns the options of an endpoint that dials private addresses only in `allowed_networks`.
    pub fn options(&self, allowed_networks: &[Network]) -> Result<links::Options> {
        self.check_relay_is_set()?;
        ensure!(self.link_relay.len() <= MAX_RELAYS, "pass --link-relay at most {MAX_RELAYS} times");
        Ok(links::Options {
            relays: self.link_relay.clone(),
            relay_ca_pem: self.link_relay_ca.clone(),
            discovery: self.link_discovery.clone(),
            udp: self.link_udp.map_or(Udp::Off, Udp::Bind),
            guard: Some(allowed_networks.to_vec()),
            ..links::Options::default()
        })
    }
}

fn read_certificates(path: &str) -> Result<String, String> {
    let pem = std::fs::read_to_string(super::existing_file(path)?).map_err(|error| error.to_string())?;
    if pem.contains("PRIVATE KEY") || !pem.contains("BEGIN CERTIFICATE") {
        return Err("expected a PEM file with certificates and no private key".to_owned());
    }
    Ok(pem)
}

fn parse_http_url(text: &str) -> Result<Url, &'static str> {
    let url = Url::parse(text).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    url.ok_or("expected a URL that starts with https:// or http://")
}

fn parse_relay(text: &str) -> Result<RelayUrl, &'static str> {
    let url = parse_http_url(text)?;
    if url.as_str().trim_end_matches('/') != url.origin().ascii_serialization() {
        return Err("a relay URL is published to peers, and must have no credentials, path or query");
    }
    if matches!(url.host_str(), Some("0.0.0.0" | "[::]")) {
        return Err("use a host name or address at which other hosts reach the relay");
    }
    Ok(url.into())
}
