//! Makes a link relay on the host's loopback interface reachable from the VM, as a development setup needs.
//!
//! A relay is a server that forwards traffic between peers of iroh, a peer-to-peer QUIC library. iroh identifies a
//! relay by its URL, so all peers must use the same one. The agent therefore listens at the relay's address in the VM,
//! and forwards connections to the host.

use crate::net::link::UplinkConfig;
use links::RelayUrl;
use runtime::BoxError;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::net::Ipv4Addr;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

/// Starts a forwarder for each loopback relay.
pub(super) async fn forward_all(relays: &[RelayUrl]) -> Result<JoinSet<Infallible>, BoxError> {
    let loopback_relays = relays.iter().filter(|relay| matches!(relay.host_str(), Some("127.0.0.1" | "localhost")));
    let ports: BTreeSet<u16> = loopback_relays.filter_map(|relay| relay.port_or_known_default()).collect();
    let mut forwarders = JoinSet::new();
    for port in ports {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.map_err(|error| format!("cannot listen on the relay's port {port}: {error}"))?;
        forwarders.spawn(transport::tcp::forward(listener, (UplinkConfig::default().gateway, port).into()));
    }
    Ok(forwarders)
}
