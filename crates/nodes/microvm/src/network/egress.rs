//! The egress policy of a node's VM (a *machine*): an ordered list of rules, compiled to a socket filter.
//!
//! The host kernel applies the filter to every Ethernet frame on its way from the VMM to the *network process*, the
//! helper that acts as NAT for a cluster's VMs. The filter needs no privileges, and neither the guest nor
//! the VMM can remove it.

#[cfg(test)]
mod tests;

use compute_api::BandwidthLimits;
use ipnet::Ipv4Net;
use os_linux::socket_filter::Instruction;
use std::net::{Ipv4Addr, SocketAddrV4};

/// The address at which a guest reaches the host's loopback interface.
pub(crate) const HOST_IP: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);
/// The address at which a guest reaches the host's resolver.
const HOST_DNS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(10, 0, 2, 3), 53);

/// Networks that lead to the host itself. They are always denied; the operator can allow only individual host ports.
const HOST_ALIASES: [Ipv4Net; 4] =
    [net([0, 0, 0, 0], 8), net([10, 0, 2, 0], 24), net([127, 0, 0, 0], 8), net([224, 0, 0, 0], 3)];
const LINK_LOCAL: Ipv4Net = net([169, 254, 0, 0], 16);
const PRIVATE_NETWORKS: [Ipv4Net; 6] = [
    net([10, 0, 0, 0], 8),
    net([100, 64, 0, 0], 10),
    net([172, 16, 0, 0], 12),
    net([192, 0, 0, 0], 24),
    net([192, 168, 0, 0], 16),
    net([198, 18, 0, 0], 15),
];

const fn net([a, b, c, d]: [u8; 4], prefix: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), prefix)
}

/// The destinations that machines may reach in addition to the internet, DNS, their API server and their registries,
/// and the bandwidth that they may use.
#[derive(Clone, Debug, Default)]
pub struct EgressOptions {
    /// TCP ports on the host's loopback interface. Guests reach them at 10.0.2.2.
    pub host_ports: Vec<u16>,
    /// Additional networks to allow. Link-local addresses and the host's own addresses stay blocked even if one of
    /// these networks contains them, unless they are listed separately.
    pub networks: Vec<Ipv4Net>,
    /// The URLs of the relay servers for iroh (peer-to-peer QUIC), as the host reaches them. They may be on its
    /// loopback interface or in a private network.
    pub relays: Vec<String>,
    /// TCP endpoints on the host's own addresses that serve the public, such as those of an Ingress proxy. The
    /// unspecified address stands for all of the host's addresses. This never opens the loopback interface.
    pub public_endpoints: Vec<SocketAddrV4>,
    /// The limits of each machine. The network limit is fixed when a machine starts or resumes.
    pub bandwidth: BandwidthLimits,
}

/// One rule about the destination of an IPv4 packet. The first match applies; a packet without a match is allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    AllowTcp(SocketAddrV4),
    AllowUdp(SocketAddrV4),
    Allow(Ipv4Net),
    Deny(Ipv4Net),
}

impl std::fmt::Display for Rule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::AllowTcp(endpoint) => write!(f, "allow tcp {endpoint}"),
            Self::AllowUdp(endpoint) => write!(f, "allow udp {endpoint}"),
            Self::Allow(network) => write!(f, "allow {network}"),
            Self::Deny(network) => write!(f, "deny {network}"),
        }
    }
}

/// The rules of a machine that needs the TCP endpoints `required`, on a host with the addresses `host_addresses`.
pub(crate) fn build_rules(options: &EgressOptions, required: &[SocketAddrV4], host_addresses: &[Ipv4Net]) -> Vec<Rule> {
    let mut rules = vec![Rule::AllowUdp(HOST_DNS), Rule::AllowTcp(HOST_DNS)];
    rules.extend(required.iter().copied().map(Rule::AllowTcp));
    rules.extend(options.host_ports.iter().map(|port| Rule::AllowTcp(SocketAddrV4::new(HOST_IP, *port))));
    rules.extend(HOST_ALIASES.map(Rule::Deny));
    for address in host_addresses.iter().map(Ipv4Net::addr).filter(|address| !LINK_LOCAL.contains(address)) {
        let served = options.public_endpoints.iter().filter(|own| own.ip().is_unspecified() || *own.ip() == address);
        rules.extend(served.map(|endpoint| Rule::AllowTcp(SocketAddrV4::new(address, endpoint.port()))));
    }
    for protected in host_addresses.iter().filter(|local| !local.addr().is_loopback()).chain([&LINK_LOCAL]) {
        rules.extend(options.networks.iter().copied().filter(|network| protected.contains(network)).map(Rule::Allow));
        rules.push(Rule::Deny(*protected));
    }
    rules.extend(options.networks.iter().copied().map(Rule::Allow));
    rules.extend(PRIVATE_NETWORKS.map(Rule::Deny));
    rules
}

/// Extracts the host's own addresses from the text of `/proc/net/fib_trie`.
pub(crate) fn local_addresses(fib_trie: &str) -> Vec<Ipv4Net> {
    let (mut addresses, mut address) = (Vec::new(), "");
    for line in fib_trie.lines() {
        match line.split_whitespace().collect::<Vec<_>>()[..] {
            ["|--", leaf] => address = leaf,
            [prefix, _, "LOCAL", ..] => addresses.extend(format!("{address}{prefix}").parse::<Ipv4Net>()),
            _ => {}
        }
    }
    addresses.sort();
    addresses.dedup();
    // Transparent proxies route 0.0.0.0/0 to the host for marked packets only.
    addresses.retain(|network| network.prefix_len() > 0);
    addresses
}

// Opcodes, from linux/bpf_common.h.
const LOAD_U32: u16 = 0x20;
const LOAD_U16: u16 = 0x28;
const LOAD_U8: u16 = 0x30;
const AND: u16 = 0x54;
const JUMP_IF_EQUAL: u16 = 0x15;
const RETURN: u16 = 0x06;

/// A filter returns the number of bytes to deliver. Limiting it to one Ethernet frame bounds the memory that the
/// network process uses for queued frames.
const ACCEPT: u32 = 1518;
const DROP: u32 = 0;

/// The filter of the cluster network, which only limits the size of a frame.
pub(crate) const CLUSTER_FILTER: [Instruction; 1] = [(RETURN, 0, 0, super::MAX_FRAME_BYTES as u32)];

/// A field of an Ethernet frame: the opcode that loads it, and its offset.
type Field = (u16, u32);
const ETHER_TYPE: Field = (LOAD_U16, 12);
const VERSION_AND_HEADER_LENGTH: Field = (LOAD_U8, 14);
const FRAGMENT: Field = (LOAD_U16, 20);
const PROTOCOL: Field = (LOAD_U8, 23);
const DESTINATION: Field = (LOAD_U32, 30);
const DESTINATION_PORT: Field = (LOAD_U16, 36);

/// A `(field, mask, value)` test, which holds if `field & mask == value`.
type Condition = (Field, u32, u32);

/// Compiles rules. The filter accepts ARP, and drops other protocols than IPv4 and packets with IP options.
pub(crate) fn compile(rules: &[Rule]) -> Vec<Instruction> {
    const ARP: u32 = 0x0806;
    const IPV4: u32 = 0x0800;
    const IPV4_WITHOUT_OPTIONS: u32 = 0x45;
    const TCP: u32 = 6;
    const UDP: u32 = 17;
    let mut program = return_if(&[(ETHER_TYPE, u32::MAX, ARP)], ACCEPT);
    for ((load_opcode, offset), value) in [(ETHER_TYPE, IPV4), (VERSION_AND_HEADER_LENGTH, IPV4_WITHOUT_OPTIONS)] {
        program.extend([(load_opcode, 0, 0, offset), (JUMP_IF_EQUAL, 1, 0, value), (RETURN, 0, 0, DROP)]);
    }
    for rule in rules {
        program.extend(match *rule {
            Rule::AllowTcp(endpoint) => return_if(&endpoint_conditions(TCP, endpoint), ACCEPT),
            Rule::AllowUdp(endpoint) => return_if(&endpoint_conditions(UDP, endpoint), ACCEPT),
            Rule::Allow(network) => return_if(&[network_condition(network)], ACCEPT),
            Rule::Deny(network) => return_if(&[network_condition(network)], DROP),
        });
    }
    program.push((RETURN, 0, 0, ACCEPT));
    program
}

fn network_condition(network: Ipv4Net) -> Condition {
    (DESTINATION, network.netmask().to_bits(), network.network().to_bits())
}

/// Fragments never match, because reassembly could give the packet another port.
fn endpoint_conditions(protocol: u32, endpoint: SocketAddrV4) -> [Condition; 4] {
    const ALL_BUT_DONT_FRAGMENT: u32 = 0xbfff;
    [
        network_condition((*endpoint.ip()).into()),
        (PROTOCOL, u32::MAX, protocol),
        (FRAGMENT, ALL_BUT_DONT_FRAGMENT, 0),
        (DESTINATION_PORT, u32::MAX, endpoint.port().into()),
    ]
}

/// Returns `verdict` if all conditions hold, and otherwise continues after the returned instructions.
fn return_if(conditions: &[Condition], verdict: u32) -> Vec<Instruction> {
    let mut block = vec![(RETURN, 0, 0, verdict)];
    for &((load_opcode, offset), mask, value) in conditions.iter().rev() {
        let skip = u8::try_from(block.len()).expect("a rule has at most four conditions");
        block.splice(..0, [(load_opcode, 0, 0, offset), (AND, 0, 0, mask), (JUMP_IF_EQUAL, 0, skip, value)]);
    }
    block
}
