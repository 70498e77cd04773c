//! Flags of the `relay link` command. It runs a link relay, which forwards encrypted packets between hosts that have
//! no inbound ports.

use super::{existing_file, units};
use clap::Args;
use links::EndpointId;
use links::relay::{self, ADDRESS_DISCOVERY_PORT, DEFAULT_MAX_CLIENTS, Tls};
use std::net::SocketAddr;
use std::num::NonZeroU32;
use std::path::PathBuf;

#[derive(Args, Debug)]
#[command(next_help_heading = "Server")]
pub(crate) struct RelayOptions {
    /// Address to listen on; port 0 selects a free port
    #[arg(long, value_name = "ADDRESS:PORT", value_parser = units::address, default_value = "127.0.0.1:3340")]
    listen: SocketAddr,
    /// PEM certificate chain for HTTPS. It is reloaded every minute
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// PEM private key of --tls-cert
    #[arg(long, value_name = "FILE", value_parser = existing_file, requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Tell clients their public addresses on UDP port 7842, so that they can connect directly through NAT
    #[arg(long, requires = "tls_cert")]
    address_discovery: bool,
    /// Maximum number of connected gateways, bidders and nodes
    #[arg(long, value_name = "N", default_value_t = DEFAULT_MAX_CLIENTS, value_parser = clap::value_parser!(u32).range(1..), help_heading = "Limits")]
    max_clients: u32,
    /// Admit this gateway with its nodes, or this bidder, above --max-clients. Takes a ticket or an endpoint ID
    #[arg(long, value_name = "TICKET", value_parser = parse_endpoint, help_heading = "Limits")]
    admit: Vec<EndpointId>,
    /// Data that each client may send per second, such as 50Mi [default: unlimited]
    #[arg(long, value_name = "SIZE", value_parser = parse_rate, help_heading = "Limits")]
    client_rate_limit: Option<NonZeroU32>,
    #[command(flatten)]
    pub(crate) logging: super::logging::LoggingFlags,
}

impl RelayOptions {
    pub(crate) fn server_options(&self) -> relay::Options {
        let address_discovery = self.address_discovery.then(|| (self.listen.ip(), ADDRESS_DISCOVERY_PORT).into());
        let files = self.tls_cert.clone().zip(self.tls_key.clone());
        let mut options = relay::Options::new(self.listen);
        options.tls = files.map(|(certificate_file, key_file)| Tls { certificate_file, key_file, address_discovery });
        options.max_clients = self.max_clients;
        options.admitted.clone_from(&self.admit);
        options.client_bytes_per_second = self.client_rate_limit;
        options
    }
}

fn parse_endpoint(text: &str) -> Result<EndpointId, String> {
    let id = text.parse().or_else(|_| text.parse().map(|ticket: links::Ticket| ticket.id()));
    id.map_err(|_| "expected the ticket in `kubectl get clusterlink -o wide` or `bidder status -o json`".to_owned())
}

/// Parses a size into bytes.
fn parse_rate(text: &str) -> Result<NonZeroU32, String> {
    let bytes = units::mebibytes(text)?.checked_mul(1 << 20).and_then(NonZeroU32::new);
    bytes.ok_or_else(|| "expected a size from 1Mi to 4095Mi".to_owned())
}
