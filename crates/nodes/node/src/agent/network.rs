//! Connects the node to the other nodes, and starts its Service proxy and DNS server.

use super::{JoinedNode, Tasks};
use crate::boot::resolver;
use crate::control_plane::ControlPlane;
use crate::net::address::parse_range;
use crate::net::controller::NetworkController;
use crate::net::dns_names::RecentNames;
use crate::net::dns_server::{self, DnsOptions, SharedZone};
use crate::net::dns_upstream::Resolvers;
use crate::net::outbound::Outbound;
use crate::net::pods::PodNetworks;
use crate::net::{NetworkConfig, cluster, link};
use ipnet::Ipv4Net;
use node_api::BootConfig;
use runtime::BoxError;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;

/// Assigns the node's address, and keeps traffic for other nodes' Pods off the uplink.
pub(super) fn join_cluster_network(cluster_cidr: Ipv4Net, node_ip: Ipv4Addr, mtu: Option<u32>) -> io::Result<()> {
    if !crate::link::is_rented() {
        return cluster::join(cluster_cidr, node_ip, mtu);
    }
    // A rented node runs on a third party's host, and shares no Ethernet segment with its cluster. The encrypted
    // overlay network (`crate::mesh`) later adds more specific routes.
    let mut links = link::Links::open()?;
    links.add_address(link::index("lo")?, node_ip, 32)?;
    links.add_unreachable_route(cluster_cidr)
}

/// Starts the network tasks, and returns the handles through which Pods join the network.
pub(super) async fn start(
    node: &JoinedNode,
    pods_cgroup: PathBuf,
    tasks: &mut Tasks,
) -> Result<(NetworkController, PodNetworks), BoxError> {
    let JoinedNode { config, client, .. } = node;
    let cluster_dns: Ipv4Addr = config.cluster_dns.parse()?;
    let zone = SharedZone::default();
    let mut host_endpoints = host_endpoints(config).into_iter();
    let network_config = NetworkConfig {
        node_name: config.node_name.clone(),
        pod_cidr: node.pod_cidr,
        cluster_cidr: node.cluster_cidr,
        service_cidr: parse_range(&config.service_cidr)?,
        cluster_domain: config.cluster_domain.clone(),
        cluster_dns,
        api_server: host_endpoints.next(),
        host_registries: host_endpoints.collect(),
        blocked_ranges: node.blocked_ranges.clone(),
        nameservers: resolver::nameservers(),
    };
    let pod_networks = PodNetworks::new(&network_config, node.cluster_mtu, "/run/netns")?;
    let names = RecentNames::default();
    let control_plane = ControlPlane::new(client.clone(), &config.node_name);
    let outbound =
        Outbound::new(network_config.clone(), pods_cgroup, control_plane, names.clone(), config.blocks_outbound);
    tasks.spawn("outbound", outbound.clone().run());
    let mut controller = NetworkController::new(client.clone());
    controller.outbound = Some(outbound);
    tasks.spawn("network", controller.clone().run(network_config, zone.clone()));

    link::Links::open()?.add_address(link::index("lo")?, cluster_dns, 32)?;
    let udp = tokio::net::UdpSocket::bind((cluster_dns, 53)).await?;
    let tcp = tokio::net::TcpListener::bind((cluster_dns, 53)).await?;
    let dns_options = DnsOptions { resolvers: Resolvers::new(resolver::upstreams()), names, ..DnsOptions::default() };
    tasks.spawn("dns", async move {
        if let Err(error) = dns_server::serve(udp, tcp, zone, dns_options).await {
            tracing::error!(%error, "the DNS server failed");
        }
    });
    Ok((controller, pod_networks))
}

/// Returns the API server's endpoint, followed by the registries on the same IP address. Empty if the server is not at
/// an IPv4 address.
fn host_endpoints(config: &BootConfig) -> Vec<SocketAddrV4> {
    let server = || {
        let uri: http::Uri = config.server.parse().ok()?;
        Some(SocketAddrV4::new(uri.host()?.parse().ok()?, uri.port_u16().unwrap_or(443)))
    };
    let Some(server) = server() else { return Vec::new() };
    let registries = config.insecure_registries.iter().chain(config.registry_mirrors.values());
    let host_registries = registries
        .filter_map(|endpoint| endpoint.parse().ok())
        .filter(|endpoint: &SocketAddrV4| endpoint.ip() == server.ip());
    std::iter::once(server).chain(host_registries).collect()
}
