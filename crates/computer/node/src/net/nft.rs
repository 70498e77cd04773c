//! The node's nftables rules. They DNAT Service addresses to endpoints, reject Services without endpoints, masquerade
//! outgoing Pod traffic, and block Pods from the host's registries.
//!
//! The node is a VM, and the *host* is the machine that runs it and the API server. The *cluster link* is the interface
//! that connects the node to the other nodes.
//!
//! The table is replaced in one transaction. It uses the `inet` family, because nodes ship only its reject module.

mod constants;

use self::constants::*;
use super::address::Cidr;
use super::cluster;
use super::netlink::{Connection, Message, flag};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

const TABLE: &str = "socialweb";
const NETLINK_NETFILTER: isize = 12;
const NFNL_SUBSYS_NFTABLES: u16 = 10;
const NEW_TABLE: u16 = NFNL_SUBSYS_NFTABLES << 8;
const DELETE_TABLE: u16 = NFNL_SUBSYS_NFTABLES << 8 | 2;
const NEW_CHAIN: u16 = NFNL_SUBSYS_NFTABLES << 8 | 3;
const NEW_RULE: u16 = NFNL_SUBSYS_NFTABLES << 8 | 6;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const FAMILY_INET: u8 = 1;
const IPV4: u8 = 2;
const HOOK_PREROUTING: u32 = 0;
const HOOK_FORWARD: u32 = 2;
const HOOK_OUTPUT: u32 = 3;
const HOOK_POSTROUTING: u32 = 4;
const DROP: u32 = 0;
const ACCEPT: u32 = 1;
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
/// Offsets in the network header.
const SOURCE_OFFSET: u32 = 12;
const DESTINATION_OFFSET: u32 = 16;
/// The offset of the destination port in a TCP or UDP header.
const DESTINATION_PORT_OFFSET: u32 = 2;
/// The size of an interface name (`IFNAMSIZ`).
const LINK_NAME_BYTES: usize = 16;

/// The Pod and Service CIDRs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterCidrs {
    /// Pods of this node.
    pub(crate) pods: Cidr,
    pub(crate) services: Cidr,
}

/// The protocol of a Service port.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    Tcp,
    Udp,
}

impl Protocol {
    fn number(self) -> u8 {
        match self {
            Self::Tcp => 6,
            Self::Udp => 17,
        }
    }
}

/// A Service port and its endpoints.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Forward {
    pub(crate) protocol: Protocol,
    /// The Service's address.
    pub(crate) address: Ipv4Addr,
    /// The Service's port.
    pub(crate) port: u16,
    /// Ready endpoints.
    pub(crate) endpoints: Vec<SocketAddrV4>,
}

/// Replaces the table. Blocks. `host_endpoints` lists the API server, followed by the registries that Pods must not
/// reach.
pub(crate) fn apply(ranges: ClusterCidrs, host_endpoints: &[SocketAddrV4], forwards: &[Forward]) -> io::Result<()> {
    let batch_marker = |kind| {
        let mut message = Message::new(kind, 0);
        // Family, version, then the subsystem in network byte order.
        message.raw(&[0, 0, 0, 10]);
        message
    };
    Connection::open(NETLINK_NETFILTER)?.transaction(
        batch_marker(BATCH_BEGIN),
        ruleset_messages(ranges, host_endpoints, forwards),
        batch_marker(BATCH_END),
    )
}

/// The messages between the transaction's begin and end.
pub(crate) fn ruleset_messages(
    ranges: ClusterCidrs,
    host_endpoints: &[SocketAddrV4],
    forwards: &[Forward],
) -> Vec<Message> {
    let mut messages = vec![
        // Create the table first, so that deleting it cannot fail.
        table_message(NEW_TABLE, flag::CREATE),
        table_message(DELETE_TABLE, 0),
        table_message(NEW_TABLE, flag::CREATE),
        chain_message("prerouting", "nat", HOOK_PREROUTING, -100),
        chain_message("output", "nat", HOOK_OUTPUT, -100),
        chain_message("postrouting", "nat", HOOK_POSTROUTING, 100),
        chain_message("forward", "filter", HOOK_FORWARD, 0),
        chain_message("output-filter", "filter", HOOK_OUTPUT, 0),
    ];
    // The host enforces the egress policy, but cannot tell the traffic of Pods from that of the node.
    for registry in host_endpoints.iter().skip(1) {
        messages.push(rule_message("forward", |expressions| {
            match_protocol(expressions, Protocol::Tcp);
            load_address(expressions, DESTINATION_OFFSET);
            match_equal(expressions, &registry.ip().octets());
            load_payload(expressions, NFT_PAYLOAD_TRANSPORT_HEADER, DESTINATION_PORT_OFFSET, 2);
            match_equal(expressions, &registry.port().to_be_bytes());
            set_verdict(expressions, DROP);
        }));
    }
    for chain in ["prerouting", "output"] {
        for forward in forwards {
            let count = forward.endpoints.len();
            for (index, endpoint) in forward.endpoints.iter().enumerate() {
                let remaining_endpoints = u32::try_from(count - index).unwrap_or(u32::MAX);
                messages.push(rule_message(chain, |expressions| {
                    add_dnat(expressions, forward, *endpoint, remaining_endpoints)
                }));
            }
        }
    }
    for chain in ["forward", "output-filter"] {
        // A packet that still has a Service address after DNAT has no endpoint.
        messages.push(rule_message(chain, |expressions| {
            match_output_interface(expressions, NOT_EQUAL, "lo");
            match_cidr(expressions, DESTINATION_OFFSET, EQUAL, ranges.services);
            add_expression(expressions, "reject", |data| {
                data.be32(NFTA_REJECT_TYPE, NFT_REJECT_ICMPX_UNREACH)
                    .attribute(NFTA_REJECT_ICMP_CODE, &[NFT_REJECT_ICMPX_PORT_UNREACH]);
            });
        }));
    }
    // On the cluster link, Pods keep their source address and other traffic is masqueraded. On all other links, Pod
    // traffic is masqueraded, including Service traffic that returns to the bridge.
    for (source_operator, interface_operator) in [(EQUAL, NOT_EQUAL), (NOT_EQUAL, EQUAL)] {
        messages.push(rule_message("postrouting", |expressions| {
            match_cidr(expressions, SOURCE_OFFSET, source_operator, ranges.pods);
            match_output_interface(expressions, interface_operator, cluster::LINK);
            add_expression(expressions, "masq", |_| {});
        }));
    }
    messages
}

/// Translates a Service port to `endpoint` with probability 1/`remaining_endpoints`.
fn add_dnat(expressions: &mut Message, forward: &Forward, endpoint: SocketAddrV4, remaining_endpoints: u32) {
    match_protocol(expressions, forward.protocol);
    load_address(expressions, DESTINATION_OFFSET);
    match_equal(expressions, &forward.address.octets());
    load_payload(expressions, NFT_PAYLOAD_TRANSPORT_HEADER, DESTINATION_PORT_OFFSET, 2);
    match_equal(expressions, &forward.port.to_be_bytes());
    if remaining_endpoints > 1 {
        add_expression(expressions, "numgen", |data| {
            data.be32(NFTA_NG_DREG, NFT_REG_1)
                .be32(NFTA_NG_MODULUS, remaining_endpoints)
                .be32(NFTA_NG_TYPE, NFT_NG_RANDOM)
                .be32(NFTA_NG_OFFSET, 0);
        });
        match_equal(expressions, &0u32.to_ne_bytes());
    }
    load_immediate(expressions, NFT_REG_1, &endpoint.ip().octets());
    load_immediate(expressions, NFT_REG_2, &endpoint.port().to_be_bytes());
    add_expression(expressions, "nat", |data| {
        data.be32(NFTA_NAT_TYPE, NFT_NAT_DNAT)
            .be32(NFTA_NAT_FAMILY, NFPROTO_IPV4)
            .be32(NFTA_NAT_REG_ADDR_MIN, NFT_REG_1)
            .be32(NFTA_NAT_REG_ADDR_MAX, NFT_REG_1)
            .be32(NFTA_NAT_REG_PROTO_MIN, NFT_REG_2)
            .be32(NFTA_NAT_REG_PROTO_MAX, NFT_REG_2);
    });
}

fn new_message(kind: u16, flags: u16) -> Message {
    let mut message = Message::new(kind, flags);
    message.raw(&[FAMILY_INET, 0, 0, 0]);
    message
}

fn table_message(kind: u16, flags: u16) -> Message {
    let mut message = new_message(kind, flags);
    message.string(NFTA_TABLE_NAME, TABLE);
    message
}

fn chain_message(name: &str, kind: &str, hook: u32, priority: i32) -> Message {
    let mut message = new_message(NEW_CHAIN, flag::CREATE);
    message.string(NFTA_CHAIN_TABLE, TABLE).string(NFTA_CHAIN_NAME, name);
    message.nested(NFTA_CHAIN_HOOK, |attributes| {
        attributes.be32(NFTA_HOOK_HOOKNUM, hook).attribute(NFTA_HOOK_PRIORITY, &priority.to_be_bytes());
    });
    message.be32(NFTA_CHAIN_POLICY, ACCEPT).string(NFTA_CHAIN_TYPE, kind);
    message
}

fn rule_message(chain: &str, write: impl FnOnce(&mut Message)) -> Message {
    let mut message = new_message(NEW_RULE, flag::CREATE | flag::APPEND);
    message.string(NFTA_RULE_TABLE, TABLE).string(NFTA_RULE_CHAIN, chain).nested(NFTA_RULE_EXPRESSIONS, write);
    message
}

fn add_expression(expressions: &mut Message, name: &str, write: impl FnOnce(&mut Message)) {
    expressions.nested(NFTA_LIST_ELEM, |element| {
        element.string(NFTA_EXPR_NAME, name).nested(NFTA_EXPR_DATA, write);
    });
}

/// Matches the transport protocol.
fn match_protocol(expressions: &mut Message, protocol: Protocol) {
    load_meta(expressions, NFT_META_L4PROTO);
    match_equal(expressions, &[protocol.number()]);
}

/// Sets the verdict, which ends the chain.
fn set_verdict(expressions: &mut Message, code: u32) {
    add_expression(expressions, "immediate", |data| {
        data.be32(NFTA_IMMEDIATE_DREG, NFT_REG_VERDICT).nested(NFTA_IMMEDIATE_DATA, |inner| {
            inner.nested(NFTA_DATA_VERDICT, |verdict| {
                verdict.be32(NFTA_VERDICT_CODE, code);
            });
        });
    });
}

/// Loads packet metadata into register 1.
fn load_meta(expressions: &mut Message, key: u32) {
    add_expression(expressions, "meta", |data| {
        data.be32(NFTA_META_DREG, NFT_REG_1).be32(NFTA_META_KEY, key);
    });
}

/// Matches IPv4 packets and loads the address at `offset` into register 1.
fn load_address(expressions: &mut Message, offset: u32) {
    load_meta(expressions, NFT_META_NFPROTO);
    match_equal(expressions, &[IPV4]);
    load_payload(expressions, NFT_PAYLOAD_NETWORK_HEADER, offset, 4);
}

/// Loads `length` bytes into register 1. `base` selects the network header or the transport header.
fn load_payload(expressions: &mut Message, base: u32, offset: u32, length: u32) {
    add_expression(expressions, "payload", |data| {
        data.be32(NFTA_PAYLOAD_DREG, NFT_REG_1)
            .be32(NFTA_PAYLOAD_BASE, base)
            .be32(NFTA_PAYLOAD_OFFSET, offset)
            .be32(NFTA_PAYLOAD_LEN, length);
    });
}

/// Matches if register 1 equals `value`.
fn match_equal(expressions: &mut Message, value: &[u8]) {
    compare(expressions, EQUAL, value);
}

fn compare(expressions: &mut Message, operator: u32, value: &[u8]) {
    add_expression(expressions, "cmp", |data| {
        data.be32(NFTA_CMP_SREG, NFT_REG_1).be32(NFTA_CMP_OP, operator).nested(NFTA_CMP_DATA, |inner| {
            inner.attribute(NFTA_DATA_VALUE, value);
        });
    });
}

/// Matches if the address at `offset` is inside (`EQUAL`) or outside (`NOT_EQUAL`) the range.
fn match_cidr(expressions: &mut Message, offset: u32, operator: u32, range: Cidr) {
    load_address(expressions, offset);
    add_expression(expressions, "bitwise", |data| {
        data.be32(NFTA_BITWISE_SREG, NFT_REG_1).be32(NFTA_BITWISE_DREG, NFT_REG_1).be32(NFTA_BITWISE_LEN, 4);
        data.nested(NFTA_BITWISE_MASK, |mask| {
            mask.attribute(NFTA_DATA_VALUE, &range.mask().to_be_bytes());
        });
        data.nested(NFTA_BITWISE_XOR, |xor| {
            xor.attribute(NFTA_DATA_VALUE, &[0; 4]);
        });
    });
    compare(expressions, operator, &range.base.octets());
}

/// Compares the name of the output interface with `link`.
fn match_output_interface(expressions: &mut Message, operator: u32, link: &str) {
    load_meta(expressions, NFT_META_OIFNAME);
    let mut name = link.as_bytes().to_vec();
    name.resize(LINK_NAME_BYTES, 0);
    compare(expressions, operator, &name);
}

fn load_immediate(expressions: &mut Message, register: u32, value: &[u8]) {
    add_expression(expressions, "immediate", |data| {
        data.be32(NFTA_IMMEDIATE_DREG, register).nested(NFTA_IMMEDIATE_DATA, |inner| {
            inner.attribute(NFTA_DATA_VALUE, value);
        });
    });
}
