//! Connects the node to the other nodes, and starts its Service proxy and DNS server.

use super::{JoinedNode, Tasks};
use crate::boot::resolver;
use crate::net::address::Cidr;
use crate::net::dns_server::{self, DnsOptions, SharedZone};
use crate::net::nft::ClusterCidrs;
use crate::net::services::{self, ServiceOptions, ServicesHandle};
use crate::net::{cluster, link};
use node_api::BootConfig;
use runtime::BoxError;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;

/// Service changes within this interval are applied together.
const SERVICE_DEBOUNCE: Duration = Duration::from_millis(50);

/// Assigns the node's address, and keeps traffic for other nodes' Pods off the uplink.
pub(super) fn join_cluster_network(cluster_cidr: Cidr, node_ip: Ipv4Addr) -> io::Result<()> {
    if !crate::link::is_rented() {
        return cluster::join(cluster_cidr, node_ip);
    }
    // A rented node shares no Ethernet segment with its cluster. The Pod mesh adds more specific routes.
    let mut links = link::Links::open()?;
    links.add_address(link::index("lo")?, node_ip, 32)?;
    links.add_unreachable_route(cluster_cidr)
}

/// Starts the network tasks, and returns the node's cache of Services.
pub(super) async fn start(node: &JoinedNode, tasks: &mut Tasks) -> Result<ServicesHandle, BoxError> {
    let JoinedNode { config, client, .. } = node;
    let cluster_dns: Ipv4Addr = config.cluster_dns.parse()?;
    let zone = SharedZone::default();
    let ranges = ClusterCidrs { pods: node.pod_cidr, services: config.service_cidr.parse()? };
    let service_options = ServiceOptions {
        cluster_domain: config.cluster_domain.clone(),
        host_endpoints: host_endpoints(config),
        local_addresses: vec![cluster_dns],
    };
    let (services, sync_services) =
        services::start_sync(client.clone(), service_options, ranges, zone.clone(), SERVICE_DEBOUNCE);
    tasks.spawn("services", sync_services);

    link::Links::open()?.add_address(link::index("lo")?, cluster_dns, 32)?;
    let udp = tokio::net::UdpSocket::bind((cluster_dns, 53)).await?;
    let tcp = tokio::net::TcpListener::bind((cluster_dns, 53)).await?;
    let dns_options = DnsOptions { resolver: resolver::upstream(), ..DnsOptions::default() };
    tasks.spawn("dns", async move {
        if let Err(error) = dns_server::serve(udp, tcp, zone, dns_options).await {
            tracing::error!(%error, "the DNS server failed");
        }
    });
    Ok(services)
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
