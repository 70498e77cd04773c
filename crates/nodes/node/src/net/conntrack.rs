//! Deletes the conntrack entries of UDP flows whose endpoint has left its Service or host port.
//!
//! NAT rules apply only to a flow's first packet, and UDP has no reset. Without this, a client that keeps sending from
//! one socket would never reach the replacement of a deleted Pod.

use super::address::Protocol;
use super::netlink::{Connection, Message, NETLINK_NETFILTER, find_attribute, flag};
use super::ruleset::Forward;
use crate::boot::modules::Modules;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddrV4;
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
pub(super) fn delete_stale_flows(old: &[Forward], new: &[Forward]) -> io::Result<()> {
    let (old, new) = (udp_endpoints(old), udp_endpoints(new));
    if old == new {
        return Ok(());
    }
    Modules::system().load("conntrack")?;
    let mut connection = Connection::open(NETLINK_NETFILTER)?;
    let mut request = Message::new(IPCTNL_MSG_CT_GET, flag::DUMP);
    request.raw(&IPV4_HEADER);
    let stale_tuples = connection.dump(request, |entry| {
        let attributes = entry.get(IPV4_HEADER.len()..)?;
        let original = find_attribute(attributes, CTA_TUPLE_ORIG)?;
        let frontend = udp_address(original, CTA_IP_V4_DST, CTA_PROTO_DST_PORT)?;
        let endpoint = udp_address(find_attribute(attributes, CTA_TUPLE_REPLY)?, CTA_IP_V4_SRC, CTA_PROTO_SRC_PORT)?;
        let is_stale = new.get(&frontend).map_or(old.contains_key(&frontend), |current| !current.contains(&endpoint));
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

/// Reads one end of a conntrack tuple. Returns `None` for other protocols than UDP.
fn udp_address(tuple: &[u8], address_attribute: u16, port_attribute: u16) -> Option<SocketAddrV4> {
    let transport = find_attribute(tuple, CTA_TUPLE_PROTO)?;
    let address: [u8; 4] = find_attribute(find_attribute(tuple, CTA_TUPLE_IP)?, address_attribute)?.try_into().ok()?;
    let port = u16::from_be_bytes(find_attribute(transport, port_attribute)?.try_into().ok()?);
    (find_attribute(transport, CTA_PROTO_NUM)? == [Protocol::Udp as u8])
        .then(|| SocketAddrV4::new(address.into(), port))
}
