//! Translates a listen address to the addresses at which clients on this host and in its VMs reach it, and lists
//! the host's public addresses.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

/// The host's address on QEMU's user network.
pub const HOST_IP_FROM_GUEST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);

/// Returns the server's URL for clients on this host.
pub fn local_url(address: SocketAddr) -> String {
    let ip = address.ip();
    let host = if ip.is_unspecified() { IpAddr::from(Ipv4Addr::LOCALHOST) } else { ip };
    format!("https://{}", SocketAddr::new(host, address.port()))
}

/// Translates a listen address to the address that nodes and Pods connect to.
pub fn address_from_guest(address: SocketAddr) -> SocketAddr {
    let ip = address.ip();
    let guest_ip = if ip.is_unspecified() || ip.is_loopback() { IpAddr::from(HOST_IP_FROM_GUEST) } else { ip };
    SocketAddr::new(guest_ip, address.port())
}

/// Returns the public addresses of this host's interfaces. A host behind NAT has none.
pub fn public_addresses() -> Vec<IpAddr> {
    let read = |file: &str| std::fs::read_to_string(format!("/proc/thread-self/net/{file}")).unwrap_or_default();
    let mut addresses = interface_addresses(&read("fib_trie"), &read("if_inet6"));
    addresses.retain(|address| address_guard::is_public(*address));
    addresses
}

/// Extracts the addresses from the files of these names in `/proc/net`, without IPv6 addresses that will expire.
fn interface_addresses(fib_trie: &str, if_inet6: &str) -> Vec<IpAddr> {
    const TEMPORARY_OR_DEPRECATED: u32 = 0x01 | 0x20;
    let leaves = fib_trie.split("|-- ").filter(|leaf| leaf.contains("/32 host LOCAL"));
    let ipv4 = leaves.filter_map(|leaf| leaf.lines().next()?.parse::<IpAddr>().ok());
    let ipv6 = if_inet6.lines().filter_map(|line| {
        let [address, _index, _prefix, _scope, flags, _name] = line.split_whitespace().collect::<Vec<_>>()[..] else {
            return None;
        };
        let is_stable = u32::from_str_radix(flags, 16).ok()? & TEMPORARY_OR_DEPRECATED == 0;
        is_stable.then_some(IpAddr::V6(u128::from_str_radix(address, 16).ok()?.into()))
    });
    ipv4.chain(ipv6).collect::<std::collections::BTreeSet<_>>().into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_stable_local_addresses_are_listed() {
        let table = "  +-- 0.0.0.0/0 3 0 5\n     |-- 0.0.0.0\n        /0 universe UNICAST\n     |-- 203.0.113.5\n        \
                     /32 host LOCAL\n     |-- 203.0.113.255\n        /32 link BROADCAST\n";
        let if_inet6 =
            "20010db8000000000000000000000001 02 40 00 80 eth0\n20010db8000000000000000000000002 02 40 00 01 eth0";
        let expected: [IpAddr; 2] = ["203.0.113.5", "2001:db8::1"].map(|address| address.parse().unwrap());
        assert_eq!(interface_addresses(&format!("Main:\n{table}Local:\n{table}"), if_inet6), expected);
    }
}
