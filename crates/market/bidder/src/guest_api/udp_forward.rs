//! Forwards a UDP port of the host to a guest over a WebSocket, so that a browser can reach it with WebRTC.
//!
//! The datagrams bypass the VM's egress filter. The guest can therefore only reply to peers that have sent to the port.

use super::{ApiError, ApiState, Subscriptions};
use axum::extract::ws::{Message, WebSocket};
use axum::extract::{State, WebSocketUpgrade};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Response;
use market_protocol::bidder::Phase;
use market_protocol::terminal::{decode_datagram, encode_datagram};
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;

/// One for each terminal and each connection of a WebRTC tunnel.
const MAX_PORTS_PER_GUEST: usize = 32;
const MAX_PEERS: usize = 16;
const MAX_MESSAGE_BYTES: usize = 2048;
/// How long after a peer's last datagram the guest may send to it. ICE sends a check about every 5 seconds.
const REPLY_PERIOD: Duration = Duration::from_secs(30);

/// The ports of all guests.
pub(crate) struct ForwardedPorts {
    /// The host's address on which they are opened.
    pub(crate) address: Ipv4Addr,
    pub(crate) open: Subscriptions,
}

/// Opens a port for as long as the WebSocket and the VM's contract last.
pub(super) async fn open(
    State(api): ApiState,
    headers: HeaderMap,
    upgrade: WebSocketUpgrade,
) -> Result<Response, ApiError> {
    let guest = api.authenticate_stream(&headers).await?;
    let ports = api.forwarded_ports.as_ref().ok_or_else(|| {
        ApiError::new(StatusCode::NOT_IMPLEMENTED, "NotImplemented", "this bidder has no --webrtc-address")
    })?;
    let bid = api.bids.watch(&guest.bid_name);
    let mut bid =
        bid.ok_or_else(|| ApiError::new(StatusCode::NOT_FOUND, "UnknownGuest", "the VM's contract has ended"))?;
    let port = UdpSocket::bind((ports.address, 0)).await.map_err(|error| {
        tracing::warn!(%error, address = %ports.address, "cannot open a UDP port for WebRTC");
        ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "Unavailable", "the bidder cannot open a UDP port")
    })?;
    let replaced = ports.open.register(guest.vm_id, MAX_PORTS_PER_GUEST);
    let shutdown = ports.open.shutdown.clone();
    let upgrade = upgrade
        .read_buffer_size(MAX_MESSAGE_BYTES)
        .max_frame_size(MAX_MESSAGE_BYTES)
        .max_message_size(MAX_MESSAGE_BYTES);
    Ok(upgrade.on_upgrade(move |socket| async move {
        let contract_ended = async { drop(bid.wait_for(|bid| bid.state.phase != Phase::Running).await) };
        tokio::select! {
            _ = forward(socket, port) => {}
            () = contract_ended => {}
            _ = replaced => {}
            () = shutdown.triggered() => {}
        }
    }))
}

/// Runs until either socket fails.
async fn forward(mut guest: WebSocket, port: UdpSocket) -> Option<()> {
    let address = port.local_addr().ok()?;
    guest.send(Message::text(address.to_string())).await.ok()?;
    let mut peers = Peers::new(address.ip());
    let mut buffer = [0; MAX_MESSAGE_BYTES];
    loop {
        tokio::select! {
            received = port.recv_from(&mut buffer) => {
                let (length, peer) = received.ok()?;
                if peers.admit(peer, Instant::now()) {
                    guest.send(Message::binary(encode_datagram(peer, &buffer[..length]))).await.ok()?;
                }
            }
            message = guest.recv() => {
                if let Some((peer, payload)) = decode_datagram(&message?.ok()?.into_data())
                    && peers.may_reply(peer, Instant::now())
                {
                    // UDP may lose a datagram.
                    let _ = port.send_to(payload, peer).await;
                }
            }
        }
    }
}

/// The endpoints that have recently sent to a port.
struct Peers {
    is_public_port: bool,
    last_seen: HashMap<SocketAddr, Instant>,
}

impl Peers {
    fn new(port_address: IpAddr) -> Self {
        Self { is_public_port: address_guard::is_public(port_address), last_seen: HashMap::new() }
    }

    /// Returns whether to pass a datagram from `peer` to the guest.
    fn admit(&mut self, peer: SocketAddr, now: Instant) -> bool {
        self.last_seen.retain(|_, seen| now < *seen + REPLY_PERIOD);
        // A forged source address from the internet must not open a path to the host or its private networks.
        let is_allowed = || !self.is_public_port || address_guard::is_allowed(peer.ip(), &[]);
        let is_admitted = self.last_seen.contains_key(&peer) || (self.last_seen.len() < MAX_PEERS && is_allowed());
        if is_admitted {
            self.last_seen.insert(peer, now);
        }
        is_admitted
    }

    fn may_reply(&self, peer: SocketAddr, now: Instant) -> bool {
        self.last_seen.get(&peer).is_some_and(|seen| now < *seen + REPLY_PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guest_may_only_reply_to_a_limited_number_of_recent_peers() {
        let peer = |port: usize| SocketAddr::from((Ipv4Addr::LOCALHOST, port as u16));
        let (mut peers, start) = (Peers::new(Ipv4Addr::LOCALHOST.into()), Instant::now());
        assert!(!peers.may_reply(peer(1), start));
        assert!((1..=MAX_PEERS).all(|port| peers.admit(peer(port), start) && peers.may_reply(peer(port), start)));
        assert!(!peers.admit(peer(100), start) && !peers.may_reply(peer(100), start));
        assert!(peers.admit(peer(1), start + REPLY_PERIOD / 2));
        let later = start + REPLY_PERIOD;
        assert!(peers.may_reply(peer(1), later) && !peers.may_reply(peer(2), later));
        assert!(peers.admit(peer(100), later));
    }

    #[test]
    fn a_public_port_admits_no_private_peer() {
        let (mut peers, now) = (Peers::new([1, 2, 3, 4].into()), Instant::now());
        for (ip, expected) in [([5, 6, 7, 8], true), ([10, 0, 0, 1], false), ([127, 0, 0, 1], false)] {
            assert_eq!(peers.admit((ip, 5000).into(), now), expected);
            assert_eq!(peers.may_reply((ip, 5000).into(), now), expected);
        }
    }
}
