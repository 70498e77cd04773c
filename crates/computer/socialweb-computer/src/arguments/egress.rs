//! Flags that allow additional egress destinations for nodes and their Pods, and limit the bandwidth of VMs.

use super::units;
use clap::Args;
use microvm::{EgressOptions, Ipv4Net};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::num::NonZeroU64;

/// QEMU accepts no more than 10^15 bytes per second.
const MAX_BANDWIDTH_MIB: u32 = 1 << 20;

#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "VMs")]
pub(crate) struct EgressFlags {
    /// TCP port on the host's loopback interface that all clusters' Pods may reach, at 10.0.2.2
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    node_allow_host_port: Vec<u16>,
    /// TCP port on the host's other addresses that all clusters' Pods may reach. Those of `serve`'s Ingresses are open
    /// already
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    node_allow_public_port: Vec<u16>,
    /// Private IPv4 network or address that all clusters' Pods may reach, such as 192.168.1.0/24
    #[arg(long, value_name = "CIDR", value_parser = parse_network)]
    node_allow_network: Vec<Ipv4Net>,
    /// Data that each VM may read from and write to this host's disks per second, such as 100Mi [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
    vm_disk_bandwidth: Option<NonZeroU64>,
    /// Data that each new VM may send per second, and receive per second, such as 50Mi [default: no limit]
    #[arg(long, value_name = "SIZE", value_parser = parse_bandwidth)]
    vm_network_bandwidth: Option<NonZeroU64>,
}

impl EgressFlags {
    pub(crate) fn options(&self) -> EgressOptions {
        let mut options = EgressOptions::default();
        options.host_ports.clone_from(&self.node_allow_host_port);
        options.networks.clone_from(&self.node_allow_network);
        let on_all_addresses = |port: &u16| SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, *port);
        options.public_endpoints = self.node_allow_public_port.iter().map(on_all_addresses).collect();
        options.bandwidth.disk = self.vm_disk_bandwidth;
        options.bandwidth.network = self.vm_network_bandwidth;
        options
    }
}

/// Parses a size into bytes per second.
fn parse_bandwidth(text: &str) -> Result<NonZeroU64, String> {
    let size = text.strip_suffix("/s").unwrap_or(text);
    // Sizes default to MiB and are rounded up to it, which would surprise someone who means bytes or KiB.
    let has_large_unit = size.contains(['m', 'M', 'g', 'G', 't', 'T']);
    let mib = units::mebibytes(size).ok().filter(|mib| has_large_unit && *mib <= MAX_BANDWIDTH_MIB);
    mib.and_then(|mib| NonZeroU64::new(u64::from(mib) << 20)).ok_or_else(|| {
        "expected from 1Mi to 1Ti bytes per second, with the unit; omit the flag for no limit".to_owned()
    })
}

fn parse_network(text: &str) -> Result<Ipv4Net, &'static str> {
    let network = text.parse::<Ipv4Net>().or_else(|_| text.parse::<Ipv4Addr>().map(Ipv4Net::from));
    let network = network.map_err(|_| "expected an IPv4 network such as 192.168.1.0/24, or one address")?.trunc();
    // 10.0.2.0/24 is QEMU's user network, through which a guest reaches the host's loopback interface.
    if network.addr().is_loopback() || network.addr().octets().starts_with(&[10, 0, 2]) && network.prefix_len() >= 24 {
        return Err("this is the host's loopback interface; open single ports with --node-allow-host-port");
    }
    Ok(network)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bandwidth_is_in_bytes_per_second_and_has_bounds() {
        for (text, bytes) in [("1Mi", 1 << 20), ("100Mi/s", 100 << 20), ("1Ti", 1 << 40)] {
            assert_eq!(parse_bandwidth(text).map(NonZeroU64::get), Ok(bytes), "{text}");
        }
        for text in ["0Mi", "1000000", "1Ki", "2Ti", "1Gbit"] {
            assert!(parse_bandwidth(text).unwrap_err().starts_with("expected from 1Mi"), "{text}");
        }
    }
}
