//! The node's nftables rules. They DNAT Service addresses to endpoints, reject Services without endpoints, masquerade
//! outgoing Pod traffic, and block Pods from the host's registries.
//!
//! The table is replaced in one transaction. It uses the `inet` family, because nodes ship only its reject module.

use super::address::Cidr;
use super::cluster;
use super::netlink::{Connection, Message, flag};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};

const TABLE: &str = "socialweb";
const NETFILTER: isize = 12;
const SUBSYSTEM: u16 = 10;
const NEW_TABLE: u16 = SUBSYSTEM << 8;
const DELETE_TABLE: u16 = SUBSYSTEM << 8 | 2;
const NEW_CHAIN: u16 = SUBSYSTEM << 8 | 3;
const NEW_RULE: u16 = SUBSYSTEM << 8 | 6;
const BATCH_BEGIN: u16 = 16;
const BATCH_END: u16 = 17;
const FAMILY_INET: u8 = 1;
const IPV4: u8 = 2;
const PREROUTING: u32 = 0;
const FORWARD: u32 = 2;
const OUTPUT: u32 = 3;
const POSTROUTING: u32 = 4;
const DROP: u32 = 0;
const ACCEPT: u32 = 1;
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
/// Offsets in the network header.
const SOURCE: u32 = 12;
const DESTINATION: u32 = 16;
/// The size of an interface name (`IFNAMSIZ`).
const LINK_NAME_BYTES: usize = 16;

/// The Pod and Service CIDRs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ranges {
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

/// Replaces the table. Blocks. `host` lists the API server, followed by the registries that Pods must not reach.
pub(crate) fn apply(ranges: Ranges, host: &[SocketAddrV4], forwards: &[Forward]) -> io::Result<()> {
    let batch = |kind| {
        let mut message = Message::new(kind, 0);
        // Family, version, then the subsystem in network byte order.
        message.raw(&[0, 0, 0, 10]);
        message
    };
    Connection::open(NETFILTER)?.transaction(batch(BATCH_BEGIN), messages(ranges, host, forwards), batch(BATCH_END))
}

/// The messages between the transaction's begin and end.
pub(crate) fn messages(ranges: Ranges, host: &[SocketAddrV4], forwards: &[Forward]) -> Vec<Message> {
    let mut messages = vec![
        // Create the table first, so that deleting it cannot fail.
        table(NEW_TABLE, flag::CREATE),
        table(DELETE_TABLE, 0),
        table(NEW_TABLE, flag::CREATE),
        chain("prerouting", "nat", PREROUTING, -100),
        chain("output", "nat", OUTPUT, -100),
        chain("postrouting", "nat", POSTROUTING, 100),
        chain("forward", "filter", FORWARD, 0),
        chain("output-filter", "filter", OUTPUT, 0),
    ];
    // The host enforces the egress policy, but cannot tell the traffic of Pods from that of the node.
    for registry in host.iter().skip(1) {
        messages.push(rule("forward", |expressions| {
            transport(expressions, Protocol::Tcp);
            address(expressions, DESTINATION);
            equal(expressions, &registry.ip().octets());
            payload(expressions, 2, 2, 2);
            equal(expressions, &registry.port().to_be_bytes());
            verdict(expressions, DROP);
        }));
    }
    for hook in ["prerouting", "output"] {
        for forward in forwards {
            let count = forward.endpoints.len();
            for (index, endpoint) in forward.endpoints.iter().enumerate() {
                let remaining = u32::try_from(count - index).unwrap_or(u32::MAX);
                messages.push(rule(hook, |expressions| dnat(expressions, forward, *endpoint, remaining)));
            }
        }
    }
    for hook in ["forward", "output-filter"] {
        // A packet that still has a Service address after DNAT has no endpoint.
        messages.push(rule(hook, |expressions| {
            output_interface(expressions, NOT_EQUAL, "lo");
            range(expressions, DESTINATION, EQUAL, ranges.services);
            expression(expressions, "reject", |data| {
                // ICMP, port unreachable.
                data.be32(1, 2).attribute(2, &[1]);
            });
        }));
    }
    // On the cluster link, Pods keep their source address and other traffic is masqueraded. On all other links, Pod
    // traffic is masqueraded, including Service traffic that returns to the bridge.
    for (source, link) in [(EQUAL, NOT_EQUAL), (NOT_EQUAL, EQUAL)] {
        messages.push(rule("postrouting", |expressions| {
            range(expressions, SOURCE, source, ranges.pods);
            output_interface(expressions, link, cluster::LINK);
            expression(expressions, "masq", |_| {});
        }));
    }
    messages
}

/// Translates a Service port to `endpoint` with probability 1/`remaining`.
fn dnat(expressions: &mut Message, forward: &Forward, endpoint: SocketAddrV4, remaining: u32) {
    transport(expressions, forward.protocol);
    address(expressions, DESTINATION);
    equal(expressions, &forward.address.octets());
    payload(expressions, 2, 2, 2);
    equal(expressions, &forward.port.to_be_bytes());
    if remaining > 1 {
        expression(expressions, "numgen", |data| {
            data.be32(1, 1).be32(2, remaining).be32(3, 1).be32(4, 0);
        });
        equal(expressions, &0u32.to_ne_bytes());
    }
    immediate(expressions, 1, &endpoint.ip().octets());
    immediate(expressions, 2, &endpoint.port().to_be_bytes());
    expression(expressions, "nat", |data| {
        data.be32(1, 1).be32(2, 2).be32(3, 1).be32(4, 1).be32(5, 2).be32(6, 2);
    });
}

fn header(kind: u16, flags: u16) -> Message {
    let mut message = Message::new(kind, flags);
    message.raw(&[FAMILY_INET, 0, 0, 0]);
    message
}

fn table(kind: u16, flags: u16) -> Message {
    let mut message = header(kind, flags);
    message.string(1, TABLE);
    message
}

fn chain(name: &str, kind: &str, hook: u32, priority: i32) -> Message {
    let mut message = header(NEW_CHAIN, flag::CREATE);
    message.string(1, TABLE).string(3, name);
    message.nested(4, |attributes| {
        attributes.be32(1, hook).attribute(2, &priority.to_be_bytes());
    });
    message.be32(5, ACCEPT).string(7, kind);
    message
}

fn rule(chain: &str, write: impl FnOnce(&mut Message)) -> Message {
    let mut message = header(NEW_RULE, flag::CREATE | flag::APPEND);
    message.string(1, TABLE).string(2, chain).nested(4, write);
    message
}

fn expression(list: &mut Message, name: &str, write: impl FnOnce(&mut Message)) {
    list.nested(1, |element| {
        element.string(1, name).nested(2, write);
    });
}

/// Matches the transport protocol.
fn transport(list: &mut Message, protocol: Protocol) {
    meta(list, 16);
    equal(list, &[protocol.number()]);
}

/// Sets the verdict, which ends the chain.
fn verdict(list: &mut Message, code: u32) {
    expression(list, "immediate", |data| {
        data.be32(1, 0).nested(2, |inner| {
            inner.nested(2, |verdict| {
                verdict.be32(1, code);
            });
        });
    });
}

/// Loads packet metadata into register 1.
fn meta(list: &mut Message, key: u32) {
    expression(list, "meta", |data| {
        data.be32(1, 1).be32(2, key);
    });
}

/// Matches IPv4 packets and loads the address at `offset` into register 1.
fn address(list: &mut Message, offset: u32) {
    meta(list, 15);
    equal(list, &[IPV4]);
    payload(list, 1, offset, 4);
}

/// Loads bytes of the network (1) or transport (2) header into register 1.
fn payload(list: &mut Message, base: u32, offset: u32, length: u32) {
    expression(list, "payload", |data| {
        data.be32(1, 1).be32(2, base).be32(3, offset).be32(4, length);
    });
}

/// Matches if register 1 equals `value`.
fn equal(list: &mut Message, value: &[u8]) {
    compare(list, EQUAL, value);
}

fn compare(list: &mut Message, operator: u32, value: &[u8]) {
    expression(list, "cmp", |data| {
        data.be32(1, 1).be32(2, operator).nested(3, |inner| {
            inner.attribute(1, value);
        });
    });
}

/// Matches if the address at `offset` is inside (`EQUAL`) or outside (`NOT_EQUAL`) the range.
fn range(list: &mut Message, offset: u32, operator: u32, range: Cidr) {
    address(list, offset);
    expression(list, "bitwise", |data| {
        data.be32(1, 1).be32(2, 1).be32(3, 4);
        data.nested(4, |mask| {
            mask.attribute(1, &range.mask().to_be_bytes());
        });
        data.nested(5, |xor| {
            xor.attribute(1, &[0; 4]);
        });
    });
    compare(list, operator, &range.base.octets());
}

/// Compares the name of the output interface with `link`.
fn output_interface(list: &mut Message, operator: u32, link: &str) {
    meta(list, 7);
    let mut name = link.as_bytes().to_vec();
    name.resize(LINK_NAME_BYTES, 0);
    compare(list, operator, &name);
}

fn immediate(list: &mut Message, register: u32, value: &[u8]) {
    expression(list, "immediate", |data| {
        data.be32(1, register).nested(2, |inner| {
            inner.attribute(1, value);
        });
    });
}
