//! Translates a listen address to the addresses at which clients on this host and in its VMs reach it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The host's address on QEMU's user network.
pub(crate) const HOST_IP_FROM_GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);

/// Returns the server's URL for clients on this host.
pub(crate) fn local_url(address: SocketAddr) -> String {
    let ip = address.ip();
    let host = if ip.is_unspecified() { IpAddr::from(Ipv4Addr::LOCALHOST) } else { ip };
    format!("https://{}", SocketAddr::new(host, address.port()))
}

/// Translates a listen address to the address that nodes and Pods connect to.
pub(crate) fn address_from_guest(address: SocketAddr) -> SocketAddr {
    let ip = address.ip();
    let guest_ip = if ip.is_unspecified() || ip.is_loopback() { IpAddr::from(HOST_IP_FROM_GUEST) } else { ip };
    SocketAddr::new(guest_ip, address.port())
}
