//! Transport protocols, IPv4 CIDR ranges and address allocation.

use ipnet::Ipv4Net;
use runtime::BoxError;
use std::collections::BTreeSet;
use std::net::Ipv4Addr;

/// Offset 0 in a range is the network address, and offset 1 is the gateway.
const FIRST_POD_OFFSET: u32 = 2;

/// A transport protocol. The value is its IP protocol number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Tcp = 6,
    Udp = 17,
    Sctp = 132,
}

impl Protocol {
    /// Converts the validated `protocol` field of a Kubernetes port.
    pub(crate) fn from_field(protocol: Option<&str>) -> Self {
        match protocol {
            Some("UDP") => Self::Udp,
            Some("SCTP") => Self::Sctp,
            _ => Self::Tcp,
        }
    }
}

/// The range of all addresses.
pub(crate) const ALL_ADDRESSES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 0);

/// Parses a range of the node's configuration.
pub(crate) fn parse_range(text: &str) -> Result<Ipv4Net, BoxError> {
    text.parse().map_err(|_| format!("{text:?} is not an IPv4 range").into())
}

/// Returns ranges that cover exactly the addresses of `range` that are not in `excluded`.
pub(crate) fn subtract(range: Ipv4Net, excluded: Ipv4Net) -> Vec<Ipv4Net> {
    if excluded.contains(&range) {
        return Vec::new();
    }
    if !range.contains(&excluded) {
        return vec![range];
    }
    let halves = range.subnets(range.prefix_len() + 1).expect("a range that contains a smaller one can be halved");
    halves.flat_map(|half| subtract(half, excluded)).collect()
}

/// Returns the address at `offset`, or `None` if it is out of range.
pub(crate) fn nth_address(range: Ipv4Net, offset: u32) -> Option<Ipv4Addr> {
    (offset <= range.hostmask().to_bits()).then(|| Ipv4Addr::from_bits(range.network().to_bits() + offset))
}

/// Allocates the addresses of a range, except the network, gateway and broadcast addresses. Allocation is round-robin,
/// which delays reuse.
#[derive(Debug)]
pub(crate) struct AddressPool {
    range: Ipv4Net,
    allocated: BTreeSet<u32>,
    next_offset: u32,
}

impl AddressPool {
    pub(crate) fn new(range: Ipv4Net) -> Self {
        Self { range, allocated: BTreeSet::new(), next_offset: FIRST_POD_OFFSET }
    }

    /// The gateway's address.
    pub(crate) fn gateway(&self) -> Option<Ipv4Addr> {
        nth_address(self.range, 1)
    }

    /// Allocates a free address.
    pub(crate) fn allocate(&mut self) -> Option<Ipv4Addr> {
        let last_offset = self.range.hostmask().to_bits();
        let usable_count = last_offset.saturating_sub(FIRST_POD_OFFSET);
        for step in 0..usable_count {
            let candidate = FIRST_POD_OFFSET + (self.next_offset - FIRST_POD_OFFSET + step) % usable_count;
            if self.allocated.insert(candidate) {
                self.next_offset = FIRST_POD_OFFSET + (candidate - 1) % usable_count;
                return nth_address(self.range, candidate);
            }
        }
        None
    }

    /// Releases an address.
    pub(crate) fn release(&mut self, address: Ipv4Addr) {
        self.allocated.remove(&u32::from(address).wrapping_sub(u32::from(self.range.network())));
    }
}
