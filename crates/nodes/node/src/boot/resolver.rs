//! Reads the machine's DNS settings from `/etc/resolv.conf`.

use std::net::{IpAddr, SocketAddr};

/// Returns the server to which cluster DNS forwards external names.
pub(crate) fn upstream() -> Option<SocketAddr> {
    nameservers().first().map(|address| SocketAddr::new(*address, 53))
}

/// Returns the machine's DNS servers in order of preference.
pub(crate) fn nameservers() -> Vec<IpAddr> {
    read().lines().filter_map(parse_nameserver).collect()
}

/// Returns the `resolv.conf` for Pods that use the node's DNS settings.
///
/// A Pod cannot reach a resolver on the node's loopback interface, such as systemd-resolved. It gets `cluster_dns`
/// instead, which forwards to that resolver.
pub(crate) fn for_pods(cluster_dns: &str) -> String {
    replace_loopback_servers(&read(), cluster_dns)
}

fn read() -> String {
    std::fs::read_to_string("/etc/resolv.conf").unwrap_or_default()
}

fn parse_nameserver(line: &str) -> Option<IpAddr> {
    line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok()
}

fn replace_loopback_servers(resolv_conf: &str, replacement: &str) -> String {
    let convert = |line| match parse_nameserver(line) {
        Some(address) if address.is_loopback() => format!("nameserver {replacement}\n"),
        _ => format!("{line}\n"),
    };
    resolv_conf.lines().map(convert).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_loopback_servers_are_replaced() {
        assert_eq!(
            replace_loopback_servers("nameserver\t127.0.0.53 # stub\nnameserver 10.0.2.3\nsearch a.test", "10.96.0.10"),
            "nameserver 10.96.0.10\nnameserver 10.0.2.3\nsearch a.test\n"
        );
    }
}
