//! The Pod mesh, which carries IPv4 packets between a cluster's nodes. Node N has the Pod CIDR `10.244.N.0/24`.
//!
//! Nodes know each other by ticket (public key and addresses). Packets are byte arrays that never reach a network
//! interface.

use iroh::endpoint::Connection;
use links::mesh::{self, Ipv4Net, Mesh, Peers};
use links::{Endpoint, Options, testing};
use tokio::sync::mpsc;

use crate::support::*;

struct Node {
    endpoint: Endpoint,
    mesh: Mesh,
    delivered: mpsc::UnboundedReceiver<Vec<u8>>,
}

impl Node {
    async fn start(number: u8, options: Options) -> Self {
        let (endpoint, (sender, delivered)) = (bind(options).await, mpsc::unbounded_channel());
        let mesh = Mesh::new(endpoint.clone(), pod_cidr(number), move |packet| drop(sender.send(packet.to_vec())));
        Self { endpoint, mesh, delivered }
    }

    async fn receive(&mut self) -> Vec<u8> {
        with_timeout(self.delivered.recv()).await.unwrap()
    }
}

/// Starts nodes 1 and 2 of one cluster.
async fn start_cluster(options: Options) -> (Node, Node) {
    let (first, second) = (Node::start(1, options.clone()).await, Node::start(2, options).await);
    first.mesh.set_peers([(pod_cidr(2), second.endpoint.ticket())].into());
    second.mesh.set_peers([(pod_cidr(1), first.endpoint.ticket())].into());
    (first, second)
}

fn pod_cidr(node: u8) -> Ipv4Net {
    format!("10.244.{node}.0/24").parse().unwrap()
}

/// Builds a UDP packet between Pods of two nodes.
fn packet(from_node: u8, to_node: u8, length: usize) -> Vec<u8> {
    let header = [0x45, 0, 0, 0, 0, 0, 0, 0, 64, 17, 0, 0, 10, 244, from_node, 5, 10, 244, to_node, 5];
    header.into_iter().chain((0..251).cycle()).take(length).collect()
}

async fn assert_refused(connection: Connection) {
    let reason = with_timeout(connection.closed()).await.to_string();
    assert!(reason.contains("not a node of this cluster"), "{reason}");
}

#[tokio::test]
async fn packets_up_to_the_mtu_arrive_unchanged_directly_and_through_a_relay() {
    let relay = start_relay().await;
    for options in [testing::options(), relay_only(relay.url())] {
        let (mut first, mut second) = start_cluster(options).await;
        // These lengths span the size above which a packet needs two QUIC datagrams. 20 bytes is a bare IPv4 header.
        for length in (1100..=mesh::MTU).rev().chain([20]) {
            first.mesh.send(&packet(1, 2, length));
            assert_eq!(second.receive().await, packet(1, 2, length));
        }
        second.mesh.send(&packet(2, 1, mesh::MTU));
        assert_eq!(first.receive().await, packet(2, 1, mesh::MTU));
    }
}

#[tokio::test]
async fn unknown_endpoint_and_node_of_another_cluster_are_refused() {
    let (first, mut second) = start_cluster(testing::options()).await;
    // All clusters use the same CIDRs, so only its key distinguishes this node from `first`.
    let foreign = Node::start(1, testing::options()).await;
    foreign.mesh.set_peers([(pod_cidr(2), second.endpoint.ticket())].into());
    foreign.mesh.send(&packet(1, 2, 50));

    let unknown = plain_iroh_endpoint().await;
    let connection = unknown.connect(address_of(&second.endpoint), mesh::ALPN).await.unwrap();
    let _ = connection.send_datagram(packet(1, 2, 60).into());
    assert_refused(connection).await;

    first.mesh.send(&packet(1, 2, 70));
    assert_eq!(second.receive().await, packet(1, 2, 70));
    assert!(second.delivered.is_empty());
}

#[tokio::test]
async fn peer_is_confined_to_its_cidr_and_disconnected_when_removed() {
    let (mut node, peer) = (Node::start(2, testing::options()).await, plain_iroh_endpoint().await);
    let other_peer = testing::endpoint().await;
    node.mesh.set_peers([(pod_cidr(1), ticket_of(&peer)), (pod_cidr(3), other_peer.ticket())].into());
    let connection = peer.connect(address_of(&node.endpoint), mesh::ALPN).await.unwrap();
    let (wrong_source, wrong_destination, truncated) = (packet(3, 2, 50), packet(1, 3, 50), packet(1, 2, 19));
    for datagram in [wrong_source, wrong_destination, truncated, vec![], vec![1], packet(1, 2, 50)] {
        connection.send_datagram(datagram.into()).unwrap();
    }
    assert_eq!(node.receive().await, packet(1, 2, 50));

    node.mesh.set_peers(Peers::new());
    assert_refused(connection).await;
}

#[tokio::test]
async fn cidr_can_move_to_a_new_node() {
    let (first, mut second) = start_cluster(testing::options()).await;
    first.mesh.send(&packet(1, 2, 50));
    second.receive().await;
    let mut replacement = Node::start(2, testing::options()).await;
    replacement.mesh.set_peers([(pod_cidr(1), first.endpoint.ticket())].into());
    first.mesh.set_peers([(pod_cidr(2), replacement.endpoint.ticket())].into());
    first.mesh.send(&packet(1, 2, 60));
    assert_eq!(replacement.receive().await, packet(1, 2, 60));
}

#[tokio::test]
async fn packets_of_the_endpoint_itself_are_not_tunnelled() {
    let (first, mut second) = start_cluster(testing::options()).await;
    let endpoint_port = address_of(&first.endpoint).ip_addrs().next().unwrap().port();
    // Both packets have the QUIC endpoint's UDP source port (bytes 20..22). The one whose source address (bytes 12..16)
    // is the node's must be dropped, or the mesh would carry its own traffic.
    let mut from_pod = packet(1, 2, 50);
    from_pod[20..22].copy_from_slice(&endpoint_port.to_be_bytes());
    let mut from_node = from_pod.clone();
    from_node[12..16].copy_from_slice(&[10, 244, 1, 1]);
    first.mesh.send(&from_node);
    first.mesh.send(&from_pod);
    assert_eq!(second.receive().await, from_pod);
}
