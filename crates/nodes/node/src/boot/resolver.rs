//! Reads the machine's DNS settings from `/etc/resolv.conf`.

use std::net::{IpAddr, SocketAddr};

/// Returns the addresses of [`nameservers`] with their port.
pub(crate) fn upstreams() -> Vec<SocketAddr> {
    nameservers().into_iter().map(|address| SocketAddr::new(address, 53)).collect()
}

/// Returns the machine's DNS servers in order of preference.
pub(crate) fn nameservers() -> Vec<IpAddr> {
    read().lines().filter_map(parse_nameserver).collect()
}

/// Returns the `resolv.conf` for Pods that use the node's DNS settings.
///
/// A Pod cannot reach a resolver on the node's loopback interface, such as systemd-resolved, and has no IPv6
/// address. It gets `cluster_dns` instead, which forwards to those resolvers.
pub(crate) fn for_pods(cluster_dns: &str) -> String {
    replace_unreachable_servers(&read(), cluster_dns)
}

fn read() -> String {
    std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()
}

fn parse_nameserver(line: &str) -> Option<IpAddr> {
    line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok()
}

fn replace_unreachable_servers(resolv_conf: &str, replacement: &str) -> String {
    let convert = |line| match parse_nameserver(line) {
        Some(address) if address.is_loopback() || address.is_ipv6() => format!("nameserver {replacement}\n"),
        _ => format!("{line}\n"),
    };
    resolv_conf.lines().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_and_ipv6_servers_are_replaced() {
        let of_node = "nameserver\t127.0.0.53 # stub\nnameserver fd00::2\nnameserver 10.0.2.3\nsearch a.test";
        assert_eq!(
            replace_unreachable_servers(of_node, "10.96.0.10"),
            "nameserver 10.96.0.10\nnameserver 10.96.0.10\nnameserver 10.0.2.3\nsearch a.test\n"
        );
    }
}
