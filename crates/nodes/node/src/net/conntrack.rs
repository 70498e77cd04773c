//! Lists conntrack entries, and deletes those of UDP flows whose endpoint has left its Service or host port.
//!
//! NAT rules apply only to a flow's first packet, and UDP has no reset. Otherwise, a client that keeps sending from
//! one socket would never reach the replacement of a deleted Pod.

use super::address::Protocol;
use super::netlink::{Connection, Message, NETLINK_NETFILTER, find_attribute, flag};
use super::ruleset::Forward;
use super::state::Ruleset;
use crate::boot::modules::Modules;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::Duration;
use std::{fs, io};

pub(super) const UDP_TIMEOUT_PATH: &str = "/proc/sys/net/netfilter/nf_conntrack_udp_timeout";

// From `linux/netfilter/nfnetlink_conntrack.h`. The high byte of a message type is the subsystem.
const IPCTNL_MSG_CT_GET: u16 = 0x101;
const IPCTNL_MSG_CT_DELETE: u16 = 0x102;
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
/// A `struct nfgenmsg` that selects IPv4.
const IPV4_HEADER: [u8; 4] = [2, 0, 0, 0];

/// The addresses in the packets that the initiator of a connection sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Tuple {
    pub(crate) source: SocketAddrV4,
    pub(crate) destination: SocketAddrV4,
}

/// A connection before and after the NAT of one network namespace.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flow {
    pub(crate) original: Tuple,
    pub(crate) translated: Tuple,
}

/// Lists the TCP connections that the calling thread's network namespace tracks. Blocks.
pub(crate) fn tcp_flows() -> io::Result<Vec<Flow>> {
    let mut request = Message::new(IPCTNL_MSG_CT_GET, flag::DUMP);
    request.raw(&IPV4_HEADER);
    Connection::open(NETLINK_NETFILTER)?.dump(request, |entry| parse_flow(entry, Protocol::Tcp))
}

/// Returns the client's address of each entry, for all protocols. Blocks.
pub(super) fn sources() -> io::Result<Vec<Ipv4Addr>> {
    Modules::system().load("conntrack")?;
    let mut request = Message::new(IPCTNL_MSG_CT_GET, flag::DUMP);
    request.raw(&IPV4_HEADER);
    Connection::open(NETLINK_NETFILTER)?.dump(request, |entry| {
        let original = find_attribute(entry.get(IPV4_HEADER.len()..)?, CTA_TUPLE_ORIG)?;
        let address: [u8; 4] =
            find_attribute(find_attribute(original, CTA_TUPLE_IP)?, CTA_IP_V4_SRC)?.try_into().ok()?;
        Some(Ipv4Addr::from(address))
    })
}

/// Whether the kernel has conntrack's netlink interface. Blocks.
pub(crate) fn has_netlink_interface() -> bool {
    let mut request = Message::new(IPCTNL_MSG_CT_GET, flag::DUMP);
    request.raw(&IPV4_HEADER);
    Connection::open(NETLINK_NETFILTER).and_then(|mut connection| connection.dump(request, |_| None::<()>)).is_ok()
}

/// Makes every idle UDP entry expire as soon as one without replies does, and returns that time.
pub(super) fn shorten_udp_timeout() -> io::Result<Duration> {
    let seconds = fs::read_to_string(UDP_TIMEOUT_PATH)?;
    fs::write(format!("{UDP_TIMEOUT_PATH}_stream"), &seconds)?;
    seconds.trim().parse().map(Duration::from_secs).map_err(io::Error::other)
}

/// Deletes the flows that the change from `old` to `new` has made stale. Blocks.
pub(super) fn delete_stale_flows(old: &Ruleset, new: &Ruleset) -> io::Result<()> {
    let old_ports = udp_endpoints(&old.forwards);
    let new_ports = udp_endpoints(&new.forwards);
    // A new endpoint of an address makes no flow stale, so the start of an app does not wait for a dump.
    let keeps_addresses = old.address_forwards.iter().all(|(cluster_ip, endpoints)| {
        new.address_forwards.get(cluster_ip).is_some_and(|current| current.is_superset(endpoints))
    });
    if old_ports == new_ports && keeps_addresses {
        return Ok(());
    }
    Modules::system().load("conntrack")?;
    let mut connection = Connection::open(NETLINK_NETFILTER)?;
    let mut request = Message::new(IPCTNL_MSG_CT_GET, flag::DUMP);
    request.raw(&IPV4_HEADER);
    let stale_tuples = connection.dump(request, |entry| {
        let original = find_attribute(entry.get(IPV4_HEADER.len()..)?, CTA_TUPLE_ORIG)?;
        let flow = parse_flow(entry, Protocol::Udp)?;
        let frontend = flow.original.destination;
        let endpoint = flow.translated.destination;
        let is_stale = if let Some(current) = new_ports.get(&frontend) {
            !current.contains(&endpoint)
        } else if let Some(current) = new.address_forwards.get(frontend.ip()) {
            !current.contains(endpoint.ip()) || endpoint.port() != frontend.port()
        } else {
            old_ports.contains_key(&frontend) || old.address_forwards.contains_key(frontend.ip())
        };
        is_stale.then(|| original.to_vec())
    })?;
    for tuple in stale_tuples {
        let mut request = Message::new(IPCTNL_MSG_CT_DELETE, 0);
        request.raw(&IPV4_HEADER).nested(CTA_TUPLE_ORIG, |attributes| {
            attributes.raw(&tuple);
        });
        match connection.request(request) {
            // The entry has expired since the dump.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    Ok(())
}

/// Returns the endpoints of each UDP frontend.
pub(super) fn udp_endpoints(forwards: &[Forward]) -> BTreeMap<SocketAddrV4, BTreeSet<SocketAddrV4>> {
    let mut endpoints: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for forward in forwards.iter().filter(|forward| forward.protocol == Protocol::Udp) {
        endpoints.entry(forward.frontend).or_default().extend(&forward.endpoints);
    }
    endpoints
}

/// Parses a conntrack entry. Returns `None` if it has another protocol.
fn parse_flow(entry: &[u8], protocol: Protocol) -> Option<Flow> {
    let attributes = entry.get(IPV4_HEADER.len()..)?;
    let original = parse_tuple(find_attribute(attributes, CTA_TUPLE_ORIG)?, protocol)?;
    let reply = parse_tuple(find_attribute(attributes, CTA_TUPLE_REPLY)?, protocol)?;
    Some(Flow { original, translated: Tuple { source: reply.destination, destination: reply.source } })
}

fn parse_tuple(tuple: &[u8], protocol: Protocol) -> Option<Tuple> {
    let transport = find_attribute(tuple, CTA_TUPLE_PROTO)?;
    if find_attribute(transport, CTA_PROTO_NUM)? != [protocol as u8] {
        return None;
    }
    let parse_end = |address_attribute, port_attribute| {
        let address: [u8; 4] =
            find_attribute(find_attribute(tuple, CTA_TUPLE_IP)?, address_attribute)?.try_into().ok()?;
        let port = u16::from_be_bytes(find_attribute(transport, port_attribute)?.try_into().ok()?);
        Some(SocketAddrV4::new(address.into(), port))
    };
    Some(Tuple {
        source: parse_end(CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT)?,
        destination: parse_end(CTA_IP_V4_DST, CTA_PROTO_DST_PORT)?,
    })
}
