//! Describes the node's nftables table as data, and writes it to the kernel in one transaction.
//!
//! The table uses the `inet` family, because nodes ship only that family's reject module. Its rules match only IPv4.

mod constants;
mod expressions;

use self::constants::*;
use super::address::Protocol;
use super::netlink::{Connection, Message, NETLINK_NETFILTER, find_attribute, flag};
use ipnet::Ipv4Net;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::RangeInclusive;
use std::time::Duration;

/// Keeps a list of set elements below the 64 KiB limit of a netlink attribute.
const ELEMENTS_PER_MESSAGE: usize = 1024;
/// The size of a key of [`Set::Connections`], whose fields are each padded to four bytes.
const CONNECTION_KEY_BYTES: u32 = 12;
const MAX_CONNECTIONS: u32 = 256;
/// The size of `struct nfgenmsg`.
const HEADER_BYTES: usize = 4;

/// A netfilter hook, numbered as in `linux/netfilter.h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Hook {
    Prerouting = 0,
    Input = 1,
    Forward = 2,
    Output = 3,
    Postrouting = 4,
}

/// How packets enter a chain. The numbers are priorities; lower ones run first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ChainKind {
    /// Sees every packet at the hook.
    Filter(Hook, i32),
    /// Sees the first packet of each connection at the hook.
    Nat(Hook, i32),
    /// Reached only by [`Statement::Jump`].
    Regular,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Chain {
    pub(super) name: &'static str,
    pub(super) kind: ChainKind,
    pub(super) rules: Vec<Rule>,
}

/// The kernel evaluates the statements in order, and moves to the next rule when a condition fails.
pub(super) type Rule = Vec<Statement>;

/// An address field of the IPv4 header. The value is its offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Field {
    Source = 12,
    Destination = 16,
}

/// A set of addresses in the kernel.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Set {
    Fixed(BTreeSet<Ipv4Addr>),
    /// A set that [`Statement::RememberSource`] fills, identified by an arbitrary key. It keeps its elements for as long
    /// as successive rulesets use the key.
    Dynamic(String),
    /// The set that [`Statement::RememberConnection`] fills.
    Connections,
}

/// A condition or an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Statement {
    In(Field, Ipv4Net),
    NotIn(Field, Ipv4Net),
    InSet(Field, Set),
    NotInSet(Field, Set),
    /// Matches the client's packets of a connection that had this destination before NAT.
    SentTo(SocketAddrV4),
    /// Matches the protocol and the destination port.
    Ports(Protocol, RangeInclusive<u16>),
    NotFromLoopback,
    NotToLoopback,
    /// Matches packets of established connections, and ICMP errors about them.
    Established,
    /// Matches connections whose destination was not translated.
    NotDnat,
    /// Matches a packet whose connection is not yet in the conntrack table.
    FirstPacket,
    /// Matches the packets that exceed this number per second. The burst has the same size.
    AboveRate(u32),
    /// Matches with a probability of one in this number.
    OneIn(u32),
    /// Adds the source address to a dynamic set, or restarts its timeout.
    RememberSource(Set, Duration),
    /// Adds the source address, the destination address and the destination port to [`Set::Connections`], or restarts
    /// their timeout. The rule ends here if the set is full.
    RememberConnection(Duration),
    /// Matches the packets of a socket that was created in the cgroup with this ID, or below it. The root has level 0.
    FromCgroup {
        level: u32,
        id: u64,
    },
    Dnat(SocketAddrV4),
    /// Translates the destination address, and keeps the port.
    DnatAddress(Ipv4Addr),
    Snat(Ipv4Addr),
    Masquerade,
    /// Answers with ICMP "port unreachable".
    Reject,
    Drop,
    Return,
    Jump(&'static str),
}

/// The kernel's name for each set.
type SetNames = BTreeMap<Set, String>;

/// A table in the calling thread's network namespace.
#[derive(Debug)]
pub(super) struct Table {
    name: &'static str,
    /// The sets that exist in the kernel, or `None` if the table's content is unknown.
    sets: Option<SetNames>,
    last_set_id: u32,
}

impl Table {
    /// The first write replaces any table of this name.
    pub(super) fn named(name: &'static str) -> Self {
        Self { name, sets: None, last_set_id: 0 }
    }

    /// Whether the kernel has acknowledged the last write.
    pub(super) fn is_known(&self) -> bool {
        self.sets.is_some()
    }

    /// Replaces all rules atomically. Every call must pass the same chain names. Blocks.
    pub(super) fn write(&mut self, chains: &[Chain]) -> io::Result<()> {
        let table = self.name;
        let mut messages = vec![table_message(table, NFT_MSG_NEWTABLE)];
        match self.sets {
            // Without a chain name, this deletes the rules of all chains. The sets remain.
            Some(_) => messages.push(table_message(table, NFT_MSG_DELRULE)),
            None => messages.extend([NFT_MSG_DELTABLE, NFT_MSG_NEWTABLE].map(|kind| table_message(table, kind))),
        }
        // After a failure, the next write recreates the table, in case another program has changed it.
        let mut unused_sets = self.sets.take().unwrap_or_default();
        let mut sets = SetNames::new();
        for statement in chains.iter().flat_map(|chain| &chain.rules).flatten() {
            let set = match statement {
                Statement::InSet(_, set) | Statement::NotInSet(_, set) | Statement::RememberSource(set, _) => set,
                Statement::RememberConnection(_) => &Set::Connections,
                _ => continue,
            };
            if !sets.contains_key(set) {
                let name = unused_sets.remove(set).unwrap_or_else(|| self.create_set(set, &mut messages));
                sets.insert(set.clone(), name);
            }
        }
        for name in unused_sets.values() {
            let mut message = table_message(table, NFT_MSG_DELSET);
            message.string(NFTA_SET_NAME, name);
            messages.push(message);
        }
        messages.extend(chains.iter().map(|chain| chain_message(table, chain)));
        for chain in chains {
            messages.extend(chain.rules.iter().map(|rule| rule_message(table, chain.name, rule, &sets)));
        }
        let (begin, end) = (batch_marker(NFNL_MSG_BATCH_BEGIN), batch_marker(NFNL_MSG_BATCH_END));
        Connection::open(NETLINK_NETFILTER)?.transaction(begin, messages, end)?;
        self.sets = Some(sets);
        Ok(())
    }

    /// Lists the source and the destination of each element of [`Set::Connections`]. Blocks.
    pub(super) fn remembered_connections(&self) -> io::Result<Vec<(Ipv4Addr, SocketAddrV4)>> {
        let Some(name) = self.sets.as_ref().and_then(|sets| sets.get(&Set::Connections)) else { return Ok(Vec::new()) };
        let mut request = table_message(self.name, NFT_MSG_GETSETELEM);
        request.string(NFTA_SET_ELEM_LIST_SET, name);
        Ok(Connection::open(NETLINK_NETFILTER)?.dump(request, parse_connections)?.concat())
    }

    /// Appends the messages that create a set, and returns its name.
    fn create_set(&mut self, set: &Set, messages: &mut Vec<Message>) -> String {
        self.last_set_id = self.last_set_id.wrapping_add(1);
        let name = format!("addresses{}", self.last_set_id);
        let (flags, addresses) = match set {
            Set::Fixed(addresses) => (0, addresses.iter().collect()),
            Set::Dynamic(_) | Set::Connections => (NFT_SET_TIMEOUT | NFT_SET_EVAL, Vec::new()),
        };
        let mut message = table_message(self.name, NFT_MSG_NEWSET);
        message.string(NFTA_SET_NAME, &name).be32(NFTA_SET_ID, self.last_set_id).be32(NFTA_SET_FLAGS, flags);
        if *set == Set::Connections {
            message.be32(NFTA_SET_KEY_TYPE, TYPE_CONNECTION).be32(NFTA_SET_KEY_LEN, CONNECTION_KEY_BYTES);
            message.nested(NFTA_SET_DESC, |description| {
                description.be32(NFTA_SET_DESC_SIZE, MAX_CONNECTIONS);
            });
        } else {
            message.be32(NFTA_SET_KEY_TYPE, TYPE_IPADDR).be32(NFTA_SET_KEY_LEN, 4);
        }
        messages.push(message);
        for chunk in addresses.chunks(ELEMENTS_PER_MESSAGE) {
            let mut message = table_message(self.name, NFT_MSG_NEWSETELEM);
            message.string(NFTA_SET_ELEM_LIST_SET, &name).nested(NFTA_SET_ELEM_LIST_ELEMENTS, |list| {
                for address in chunk {
                    list.nested(NFTA_LIST_ELEM, |element| {
                        expressions::add_value(element, NFTA_SET_ELEM_KEY, &address.octets());
                    });
                }
            });
            messages.push(message);
        }
        name
    }
}

/// Parses one message with elements of [`Set::Connections`].
fn parse_connections(message: &[u8]) -> Option<Vec<(Ipv4Addr, SocketAddrV4)>> {
    let mut elements = find_attribute(message.get(HEADER_BYTES..)?, NFTA_SET_ELEM_LIST_ELEMENTS)?;
    let mut connections = Vec::new();
    while let Some(element) = find_attribute(elements, NFTA_LIST_ELEM) {
        let key = find_attribute(find_attribute(element, NFTA_SET_ELEM_KEY)?, NFTA_DATA_VALUE)?;
        let ([source, destination, [high, low, ..]], []) = key.as_chunks::<4>() else { return None };
        let port = u16::from_be_bytes([*high, *low]);
        connections.push((Ipv4Addr::from(*source), SocketAddrV4::new(Ipv4Addr::from(*destination), port)));
        // An attribute has a header of four bytes.
        elements = elements.get((4 + element.len()).next_multiple_of(4)..).unwrap_or_default();
    }
    Some(connections)
}

fn batch_marker(kind: u16) -> Message {
    let mut message = Message::new(kind, 0);
    // Family, version, then the subsystem in network byte order.
    message.raw(&[0, 0, 0, NFNL_SUBSYS_NFTABLES]);
    message
}

/// Starts a message about the table or an object in it. All message types use the same attribute for the table's name.
fn table_message(table: &str, kind: u8) -> Message {
    let flags = match kind {
        NFT_MSG_DELTABLE | NFT_MSG_DELRULE | NFT_MSG_DELSET => 0,
        NFT_MSG_NEWRULE => flag::CREATE | flag::APPEND,
        NFT_MSG_GETSETELEM => flag::DUMP,
        _ => flag::CREATE,
    };
    let mut message = Message::new(u16::from_be_bytes([NFNL_SUBSYS_NFTABLES, kind]), flags);
    message.raw(&[NFPROTO_INET, 0, 0, 0]).string(NFTA_TABLE_NAME, table);
    message
}

fn chain_message(table: &str, chain: &Chain) -> Message {
    let mut message = table_message(table, NFT_MSG_NEWCHAIN);
    message.string(NFTA_CHAIN_NAME, chain.name);
    let (chain_type, hook, priority) = match chain.kind {
        ChainKind::Filter(hook, priority) => ("filter", hook, priority),
        ChainKind::Nat(hook, priority) => ("nat", hook, priority),
        ChainKind::Regular => return message,
    };
    message.string(NFTA_CHAIN_TYPE, chain_type).nested(NFTA_CHAIN_HOOK, |attributes| {
        attributes.be32(NFTA_HOOK_HOOKNUM, hook as u32).attribute(NFTA_HOOK_PRIORITY, &priority.to_be_bytes());
    });
    message
}

fn rule_message(table: &str, chain: &str, rule: &Rule, sets: &SetNames) -> Message {
    let mut message = table_message(table, NFT_MSG_NEWRULE);
    message.string(NFTA_RULE_CHAIN, chain).nested(NFTA_RULE_EXPRESSIONS, |list| expressions::encode(list, rule, sets));
    message
}
