//! Connects the node to the cluster network, which carries Pod traffic between nodes.

use super::link::{self, Links};
use ipnet::Ipv4Net;
use std::fs;
use std::io;
use std::net::Ipv4Addr;

/// The network interface that connects this node to the other nodes.
pub(crate) const LINK: &str = "eth1";

/// Configures the cluster link with this node's Pod gateway address.
///
/// The whole cluster CIDR is on-link, and each node uses proxy ARP for its Pods, so no per-node routes are needed.
/// Local Pods match their own, more specific routes. If the link is missing, the CIDR is marked unreachable, so that
/// Pod traffic does not leak to the host's network.
pub(crate) fn join(cluster_cidr: Ipv4Net, gateway: Ipv4Addr, mtu: Option<u32>) -> io::Result<()> {
    let mut links = Links::open()?;
    let Ok(link_index) = link::index(LINK) else { return links.add_unreachable_route(cluster_cidr) };
    fs::write(format!("/proc/sys/net/ipv4/conf/{LINK}/proxy_arp"), "1")?;
    // Only one node replies for each address, so proxy ARP needs no delay.
    fs::write(format!("/proc/sys/net/ipv4/neigh/{LINK}/proxy_delay"), "0")?;
    // VMs restored from one snapshot share a MAC address. Derive a unique, locally administered one from the gateway
    // address.
    let [a, b, c, d] = gateway.octets();
    links.set_hardware_address(LINK, [2, 0, a, b, c, d])?;
    if let Some(mtu) = mtu {
        links.set_mtu(LINK, mtu)?;
    }
    links.add_address(link_index, gateway, cluster_cidr.prefix_len())?;
    links.bring_up(LINK)
}
