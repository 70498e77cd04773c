//! The Pod mesh, which carries IPv4 packets between the nodes of one cluster as QUIC datagrams.
//!
//! Each node owns a Pod CIDR. A node accepts connections only from its configured peers, and packets only from the
//! sending peer's CIDR to its own. Packets are not rewritten. Each direction has its own connection, which the sender
//! dials when it has a packet. The caller supplies the peers and moves packets to and from the kernel.

mod fragments;
mod packet;

pub use ipnet::Ipv4Net;

use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use iroh::endpoint::Connection;
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use crate::server::{Protocol, REFUSED};
use crate::{AbortOnDrop, Client, Endpoint, Ticket};
use fragments::Reassembler;
use packet::Header;

/// The ALPN of the mesh.
pub const ALPN: &[u8] = b"socialweb/mesh/1";
/// The size of the largest packet. It equals Ethernet's, so Pods need no special MTU.
pub const MTU: usize = 1500;

/// The number of packets that may wait for one peer. Further packets are dropped.
const QUEUE_LENGTH: usize = 256;
/// A connection that carries no packet for this time is released.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const REDIAL_DELAY: Duration = Duration::from_millis(250);

/// The tickets (public keys and addresses) of the other nodes, by Pod CIDR. The CIDRs must not overlap.
pub type Peers = BTreeMap<Ipv4Net, Ticket>;

/// One node's membership in the mesh. Dropping it disconnects all peers.
pub struct Mesh {
    endpoint: Endpoint,
    pod_cidr: Ipv4Net,
    udp_port: Option<u16>,
    peers: watch::Sender<Peers>,
    routes: Mutex<BTreeMap<Ipv4Net, Route>>,
}

/// The send queue for one peer.
struct Route {
    ticket: Ticket,
    queue: mpsc::Sender<Bytes>,
    _send_task: AbortOnDrop,
}

impl Mesh {
    /// Serves the mesh on `endpoint`, with no peers yet. `deliver` receives the accepted packets and must not block.
    pub fn new(endpoint: Endpoint, pod_cidr: Ipv4Net, deliver: impl Fn(&[u8]) + Send + Sync + 'static) -> Self {
        let peers = watch::Sender::default();
        let receiver = Receiver { pod_cidr, peers: peers.subscribe(), deliver: Arc::new(deliver) };
        endpoint.register(
            ALPN,
            Protocol::Connections(Arc::new(move |connection| Box::pin(receiver.clone().run(connection)))),
        );
        Self { udp_port: endpoint.udp_port(), endpoint, pod_cidr, peers, routes: Mutex::default() }
    }

    /// Replaces the peers, and disconnects those that were removed. Must be called inside a tokio runtime.
    pub fn set_peers(&self, peers: Peers) {
        let mut routes = self.routes.lock();
        routes.retain(|cidr, route| peers.get(cidr) == Some(&route.ticket));
        for (cidr, ticket) in &peers {
            routes.entry(*cidr).or_insert_with(|| {
                let (queue, packets) = mpsc::channel(QUEUE_LENGTH);
                let send_task = runtime::spawn(send_packets(self.endpoint.client(ticket.clone()), packets));
                Route { ticket: ticket.clone(), queue, _send_task: AbortOnDrop(send_task) }
            });
        }
        self.peers.send_replace(peers);
    }

    /// Queues a packet for the peer that owns its destination. Like a router, drops a packet that it cannot forward.
    pub fn send(&self, packet: &[u8]) {
        let Some(header) = Header::parse(packet).filter(|header| !self.is_sent_by_endpoint(header)) else { return };
        if let Some((_, route)) = self.routes.lock().iter().find(|(cidr, _)| cidr.contains(&header.destination)) {
            let _ = route.queue.try_send(Bytes::copy_from_slice(packet));
        }
    }

    /// Whether the endpoint itself sent a packet from the node's address, which is the first one of its Pod CIDR. NAT
    /// traversal probes all of a peer's addresses, and would otherwise route the mesh through itself.
    fn is_sent_by_endpoint(&self, header: &Header) -> bool {
        self.udp_port.is_some()
            && header.udp_source_port == self.udp_port
            && self.pod_cidr.hosts().next() == Some(header.source)
    }
}

/// Sends the queued packets to one peer, connecting when necessary.
async fn send_packets(client: Client, mut packets: mpsc::Receiver<Bytes>) {
    let mut sequence = 0_u16;
    while let Some(first) = packets.recv().await {
        match client.connection(ALPN).await {
            Ok(connection) => {
                let mut next = Some(first);
                while let Some(packet) = next {
                    let max_size = connection.quic.max_datagram_size().unwrap_or(0);
                    if packet.len() > max_size {
                        sequence = sequence.wrapping_add(1);
                    }
                    for datagram in fragments::split(packet, sequence, max_size) {
                        let _ = connection.quic.send_datagram(datagram);
                    }
                    next = tokio::select! {
                        biased;
                        _ = connection.quic.closed() => None,
                        packet = timeout(IDLE_TIMEOUT, packets.recv()) => packet.ok().flatten(),
                    };
                }
            }
            Err(error) => {
                tracing::warn!(peer = %client.ticket().id(), %error, "cannot reach a node over the Pod mesh");
                // Discard the packets that waited for the dial. Their senders have retransmitted or given up.
                while packets.try_recv().is_ok() {}
            }
        }
        sleep(REDIAL_DELAY).await;
    }
}

type Deliver = dyn Fn(&[u8]) + Send + Sync;

/// Checks and delivers the packets of an incoming connection.
#[derive(Clone)]
struct Receiver {
    pod_cidr: Ipv4Net,
    peers: watch::Receiver<Peers>,
    deliver: Arc<Deliver>,
}

impl Receiver {
    async fn run(mut self, connection: Connection) {
        let mut reassembler = Reassembler::default();
        let mut sources = self.allowed_sources(&connection);
        while !sources.is_empty() {
            tokio::select! {
                biased;
                changed = self.peers.changed() => match changed {
                    Ok(()) => sources = self.allowed_sources(&connection),
                    Err(_) => break,
                },
                datagram = connection.read_datagram() => {
                    let Ok(datagram) = datagram else { return };
                    if let Some(packet) = reassembler.push(datagram)
                        && let Some(header) = Header::parse(&packet)
                        && self.pod_cidr.contains(&header.destination)
                        && sources.iter().any(|cidr| cidr.contains(&header.source))
                    {
                        (self.deliver)(&packet);
                    }
                }
            }
        }
        connection.close(REFUSED, b"not a node of this cluster");
    }

    /// Returns the Pod CIDRs of the connection's remote endpoint, which are empty unless it is a peer.
    fn allowed_sources(&mut self, connection: &Connection) -> Vec<Ipv4Net> {
        let peers = self.peers.borrow_and_update();
        peers.iter().filter(|(_, ticket)| ticket.id() == connection.remote_id()).map(|(cidr, _)| *cidr).collect()
    }
}
