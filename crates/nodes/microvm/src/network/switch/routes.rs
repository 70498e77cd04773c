//! Decides which port of the switch receives a frame. Does no I/O.
//!
//! The host assigns each port its Pod range, and the switch learns nothing from frames. It ignores MAC addresses, and
//! forwards IPv4 and ARP by IP address. So a machine receives only the frames for its own range, including ARP
//! requests, and can send only from that range. All other addresses belong to the hub.

use ipnet::Ipv4Net;
use std::collections::BTreeMap;
use std::net::Ipv4Addr;

const ETHER_TYPE_OFFSET: usize = 12;
const IPV4: [u8; 2] = [0x08, 0x00];
/// The EtherType, followed by the ARP header for Ethernet and IPv4 addresses.
const ARP_FOR_IPV4: [u8; 8] = [0x08, 0x06, 0, 1, 0x08, 0x00, 6, 4];
/// The offsets of the source and the destination address in a frame.
const IPV4_ADDRESS_OFFSETS: (usize, usize) = (26, 30);
const ARP_ADDRESS_OFFSETS: (usize, usize) = (28, 38);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum PortId {
    Hub,
    /// Numbers are not reused.
    Machine(u64),
}

/// Disjoint ranges and their ports, keyed by the first address.
#[derive(Debug, Default)]
pub(super) struct Routes(BTreeMap<Ipv4Addr, (Ipv4Net, PortId)>);

impl Routes {
    /// Assigns a range to a port. Ports whose ranges overlap it lose them.
    pub(super) fn insert(&mut self, range: Ipv4Net, port: PortId) {
        self.0.retain(|_, (other, _)| !other.contains(&range) && !range.contains(&*other));
        self.0.insert(range.network(), (range, port));
    }

    pub(super) fn remove(&mut self, port: PortId) {
        self.0.retain(|_, (_, owner)| *owner != port);
    }

    /// Returns the port for a frame that has arrived at `ingress`, or `None` to drop it.
    pub(super) fn select(&self, ingress: PortId, frame: &[u8]) -> Option<PortId> {
        let (source, destination) = addresses(frame)?;
        let egress = self.owner(destination);
        (self.owner(source) == ingress && egress != ingress).then_some(egress)
    }

    fn owner(&self, address: Ipv4Addr) -> PortId {
        match self.0.range(..=address).next_back() {
            Some((_, (range, port))) if range.contains(&address) => *port,
            _ => PortId::Hub,
        }
    }
}

/// Returns the source and the destination of an IPv4 packet, or the sender and the target of an ARP packet.
fn addresses(frame: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let (source_offset, destination_offset) = match frame.get(ETHER_TYPE_OFFSET..)? {
        header if header.starts_with(&IPV4) => IPV4_ADDRESS_OFFSETS,
        header if header.starts_with(&ARP_FOR_IPV4) => ARP_ADDRESS_OFFSETS,
        _ => return None,
    };
    let address_at = |offset: usize| frame.get(offset..)?.first_chunk::<4>().copied().map(Ipv4Addr::from);
    address_at(source_offset).zip(address_at(destination_offset))
}
