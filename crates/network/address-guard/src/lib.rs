//! Decides which IP addresses the host may connect to on behalf of untrusted users.
//!
//! Tenants choose the URLs of webhooks, registries and DID documents, and must not reach the host's private networks
//! through them (server-side request forgery). Check addresses after DNS resolution, and connect to the checked ones.

mod network;

pub use network::{Network, ParseNetworkError};

use rustix::io::Errno;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

/// The port of a route lookup. No packet is sent to it.
const PROBE_PORT: u16 = 443;

/// Whether the host may connect to an address that an untrusted user has chosen. Every outbound client decides with
/// this function.
///
/// The address must be in one of the `allowed` networks, or else be public and not one of the host's own. Traffic to
/// the host's own public address would not pass a perimeter firewall.
pub fn is_allowed(address: IpAddr, allowed: &[Network]) -> bool {
    decide(address, allowed, |address| is_local(SocketAddr::new(address, PROBE_PORT)))
}

fn decide(address: IpAddr, allowed: &[Network], is_local: impl FnOnce(IpAddr) -> bool) -> bool {
    is_listed(address, allowed) || (is_public(address) && !is_local(destination(address)))
}

/// Whether an address is in one of `networks`.
pub fn is_listed(address: IpAddr, networks: &[Network]) -> bool {
    networks.iter().any(|network| network.contains(destination(address)))
}

/// Whether an address is a unicast address of the internet.
pub fn is_public(address: IpAddr) -> bool {
    match destination(address) {
        IpAddr::V4(address) => !matches!(
            address.octets(),
            [0 | 10 | 127 | 224..=255, ..]
                | [100, 64..=127, ..]
                | [169, 254, ..]
                | [172, 16..=31, ..]
                | [192, 0, 0, _]
                | [192, 168, ..]
                | [198, 18 | 19, ..]
        ),
        IpAddr::V6(address) => match address.segments() {
            // Teredo and 6to4 tunnel to arbitrary IPv4 addresses.
            [0x2001, 0, ..] | [0x2002, ..] => false,
            [first, ..] => matches!(first, 0x2000..=0x3fff),
        },
    }
}

/// Whether an address belongs to this host. This only consults the routing table and sends no packet.
///
/// If the check is impossible, as when the process has no free file descriptor, the address counts as local.
pub fn is_local(address: SocketAddr) -> bool {
    let ip = destination(address.ip());
    let any: IpAddr = if ip.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let is_on_interface = |socket: UdpSocket| match ip {
        // The route to a secondary IPv4 address has another source address, but this option accepts any local one.
        IpAddr::V4(ip) => rustix::net::sockopt::set_ip_multicast_if(&socket, &ip).is_ok(),
        IpAddr::V6(_) => socket.connect(address).and_then(|()| socket.local_addr()).is_ok_and(|from| from.ip() == ip),
    };
    match UdpSocket::bind((any, 0)) {
        Ok(socket) => is_on_interface(socket),
        // A host without IPv6 has no such address.
        Err(error) => !matches!(Errno::from_io_error(&error), Some(Errno::AFNOSUPPORT | Errno::ADDRNOTAVAIL)),
    }
}

/// Unwraps IPv4-mapped and NAT64 (RFC 6052) addresses.
fn destination(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V6(v6) if matches!(v6.segments(), [0x64, 0xff9b, 0, 0, 0, 0, ..]) => {
            Ipv4Addr::from_bits(v6.to_bits() as u32).into()
        }
        _ => address.to_canonical(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_internet_addresses_are_public() {
        let private = "0.0.0.0 10.1.2.3 100.64.0.1 127.0.0.2 169.254.1.1 172.31.0.1 192.168.0.1 224.0.0.1 \
            255.255.255.255 :: ::1 ::ffff:10.0.0.1 ::10.0.0.1 64:ff9b::a00:1 2002:a00:1:: 2001::1 fd00::1 fe80::1 ff02::1";
        let public = "203.0.113.1 100.128.0.1 172.32.0.1 ::ffff:203.0.113.1 64:ff9b::cb00:7101 2001:db8::1";
        for (addresses, expected) in [(private, false), (public, true)] {
            for address in addresses.split_whitespace() {
                assert_eq!(is_public(address.parse().unwrap()), expected, "{address}");
            }
        }
    }

    #[test]
    fn local_addresses_are_recognized() {
        let addresses = ["127.0.0.1:1", "127.0.0.2:1", "203.0.113.1:1"];
        assert_eq!(addresses.map(|address| is_local(address.parse().unwrap())), [true, true, false]);
    }

    #[test]
    fn a_public_address_of_the_host_needs_an_allowed_network_in_every_notation() {
        let local: [IpAddr; 2] = ["203.0.113.7", "2001:db8::7"].map(|address| address.parse().unwrap());
        let networks = ["203.0.113.7/32", "2001:db8::7/128"].map(|network| network.parse().unwrap());
        let allows = |address: &str, allowed: &[Network]| {
            decide(address.parse().unwrap(), allowed, |address| local.contains(&address))
        };
        for address in ["203.0.113.7", "::ffff:203.0.113.7", "64:ff9b::cb00:7107", "2001:db8::7"] {
            assert!(!allows(address, &[]) && allows(address, &networks), "{address}");
        }
        assert!(allows("203.0.113.8", &[]) && allows("2001:db8::8", &[]));
    }

    #[test]
    fn an_allowed_network_opens_only_its_own_addresses() {
        for (address, network, expected) in [
            ("127.0.0.1", "127.0.0.0/8", true),
            ("::ffff:127.0.0.1", "127.0.0.0/8", true),
            ("64:ff9b::7f00:1", "127.0.0.0/8", true),
            ("203.0.113.1", "127.0.0.0/8", true),
            ("10.0.0.1", "127.0.0.0/8", false),
            ("fd12::1", "fd00::/8", true),
            ("10.0.0.1", "0.0.0.0/0", true),
            ("::1", "0.0.0.0/0", false),
            ("::1", "::/0", true),
        ] {
            assert_eq!(
                is_allowed(address.parse().unwrap(), &[network.parse().unwrap()]),
                expected,
                "{address} in {network}"
            );
        }
    }
}
