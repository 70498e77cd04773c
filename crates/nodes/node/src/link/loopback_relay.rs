//! Makes an iroh relay on the host's loopback interface reachable from the VM, as a development setup needs.
//!
//! A relay is a server that forwards traffic between peers of iroh, a peer-to-peer QUIC library. iroh identifies a
//! relay by its URL, so all peers must use the same one. The agent therefore listens at the relay's address in the VM,
//! and forwards connections to the host.

use crate::net::link::UplinkConfig;
use links::RelayUrl;
use runtime::BoxError;
use std::collections::BTreeSet;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);
const BUFFER_BYTES: usize = 64 << 10;

/// Starts a forwarder for each loopback relay.
pub(super) async fn forward_all(relays: &[RelayUrl]) -> Result<JoinSet<()>, BoxError> {
    let loopback_relays = relays.iter().filter(|relay| matches!(relay.host_str(), Some("127.0.0.1" | "localhost")));
    let ports: BTreeSet<u16> = loopback_relays.filter_map(|relay| relay.port_or_known_default()).collect();
    let mut forwarders = JoinSet::new();
    for port in ports {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = listener.map_err(|error| format!("cannot listen on the relay's port {port}: {error}"))?;
        forwarders.spawn(accept_connections(listener, (UplinkConfig::default().gateway, port).into()));
    }
    Ok(forwarders)
}

async fn accept_connections(listener: TcpListener, target: SocketAddr) {
    loop {
        match listener.accept().await {
            // After an error, iroh sees the connection close and opens a new one.
            Ok((client, _)) => drop(runtime::spawn(forward(client, target))),
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

async fn forward(mut client: TcpStream, target: SocketAddr) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    tokio::io::copy_bidirectional_with_sizes(&mut client, &mut server, BUFFER_BYTES, BUFFER_BYTES).await.map(drop)
}
