//! The network that the nodes of a cluster share, by which Pods reach those on other nodes.

use super::address::Cidr;
use super::link::{self, Links};
use std::fs;
use std::io;
use std::net::Ipv4Addr;

/// The link to the other nodes.
pub(crate) const LINK: &str = "eth1";

/// Joins the network of all Pods with the gateway's address of this node's own.
///
/// Nodes need not know each other: every Pod is on the link, and its node answers for it. This
/// node's Pods are on the bridge, whose route is the narrower one. Without the link, other nodes'
/// Pods are unreachable rather than looked for on the host's network.
pub(crate) fn join(all: Cidr, gateway: Ipv4Addr) -> io::Result<()> {
    let mut links = Links::open()?;
    let Ok(link) = link::index(LINK) else { return links.add_unreachable(all) };
    fs::write(format!("/proc/sys/net/ipv4/conf/{LINK}/proxy_arp"), "1")?;
    // Nobody else answers for the same address, so there is nobody to wait for.
    fs::write(format!("/proc/sys/net/ipv4/neigh/{LINK}/proxy_delay"), "0")?;
    // Machines that are copies of one template have the same card. No other has this gateway. The first byte is of a
    // unicast address that no manufacturer gives out.
    let [a, b, c, d] = gateway.octets();
    links.set_hardware_address(LINK, [2, 0, a, b, c, d])?;
    links.add_address(link, gateway, all.prefix)?;
    links.up(LINK)
}
