//! The configuration of an endpoint.
//!
//! An endpoint connects to peers with iroh (a peer-to-peer QUIC library), directly or through relay servers that
//! forward packets. It dials a ticket, which holds the peer's public key (the endpoint ID) and addresses.

use std::net::{IpAddr, SocketAddr};

use address_guard::Network;
use iroh::RelayUrl;
use url::{Host, Url};

/// The configuration of an [`Endpoint`](crate::Endpoint). The default contacts no relay or discovery server.
#[derive(Clone, Debug, Default)]
pub struct Options {
    /// The relays through which peers reach this endpoint. It stays connected to the nearest one.
    pub relays: Vec<RelayUrl>,
    /// CA certificates for relays and discovery, trusted in addition to the public roots.
    pub relay_ca_pem: Option<String>,
    /// A pkarr server (a directory of signed address records) for resolving tickets that hold only an endpoint ID.
    pub discovery: Option<Url>,
    /// Whether peers may bypass the relay.
    pub udp: Udp,
    /// If set, tickets are untrusted: the endpoint dials only its own relays, public addresses of other hosts, and
    /// addresses in these networks.
    pub guard: Option<Vec<Network>>,
    /// DNS servers for an endpoint without a guard. If empty, the endpoint uses the system's.
    pub nameservers: Vec<IpAddr>,
    /// Limits on incoming connections.
    pub limits: Limits,
}

impl Options {
    /// Whether [`Udp::Auto`] enables UDP.
    pub(crate) fn prefers_udp(&self) -> bool {
        self.guard.is_none() && !self.relays.iter().any(is_loopback)
    }
}

/// Whether only this host can reach `relay`.
pub fn is_loopback(relay: &RelayUrl) -> bool {
    match relay.host() {
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        host => host == Some(Host::Domain("localhost")),
    }
}

/// Whether an endpoint uses direct UDP paths.
///
/// NAT traversal sends encrypted probes to any address that a connected peer advertises, and iroh has no way to filter
/// them. [`Options::guard`] therefore does not apply to these probes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Udp {
    /// Binds an ephemeral port on all interfaces, unless the endpoint has a guard or a relay on loopback.
    #[default]
    Auto,
    /// Sends everything through relays.
    Off,
    /// Binds this address.
    Bind(SocketAddr),
}

/// Limits on incoming connections. A connection or stream that would exceed one is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Handshakes in progress.
    pub handshakes: usize,
    /// Connections from all peers.
    pub connections: usize,
    /// Connections from one endpoint ID.
    pub connections_per_peer: usize,
    /// Streams on all connections.
    pub streams: usize,
    /// Streams on one connection. QUIC makes further streams wait instead of refusing them.
    pub streams_per_connection: u32,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            handshakes: 256,
            connections: 2048,
            connections_per_peer: 32,
            streams: 8192,
            streams_per_connection: 512,
        }
    }
}
