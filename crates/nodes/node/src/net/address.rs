//! Transport protocols, IPv4 CIDR ranges and address allocation.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::str::FromStr;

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

/// An IPv4 range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cidr {
    /// First address.
    pub(crate) base: Ipv4Addr,
    /// Prefix length in bits.
    pub(crate) prefix: u8,
}

impl FromStr for Cidr {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || format!("{text:?} is not an IPv4 range");
        let (base, prefix) = text.split_once('/').ok_or_else(invalid)?;
        let base: Ipv4Addr = base.parse().map_err(|_| invalid())?;
        let prefix: u8 = prefix.parse().ok().filter(|prefix| *prefix <= 32).ok_or_else(invalid)?;
        let cidr = Self { base, prefix };
        Ok(Self { base: Ipv4Addr::from(u32::from(base) & cidr.mask()), prefix })
    }
}

impl From<Ipv4Addr> for Cidr {
    fn from(address: Ipv4Addr) -> Self {
        Self { base: address, prefix: 32 }
    }
}

impl Cidr {
    /// The range of all addresses.
    pub(crate) const ALL: Self = Self { base: Ipv4Addr::UNSPECIFIED, prefix: 0 };

    pub(crate) fn contains(self, address: Ipv4Addr) -> bool {
        u32::from(address) & self.mask() == u32::from(self.base)
    }

    /// Returns ranges that cover exactly the addresses of this range that are not in `excluded`.
    pub(crate) fn without(self, excluded: Self) -> Vec<Self> {
        if !self.contains(excluded.base) && !excluded.contains(self.base) {
            return vec![self];
        }
        // Halve the range repeatedly, and keep each half that does not contain the excluded range.
        let other_half = |prefix: u8| {
            let containing_half = u32::from(excluded.base) & Self { prefix, ..excluded }.mask();
            Self { base: (containing_half ^ (1 << (32 - prefix))).into(), prefix }
        };
        (self.prefix + 1..=excluded.prefix).map(other_half).collect()
    }

    /// Returns the network mask as an integer.
    pub(crate) fn mask(self) -> u32 {
        u32::MAX.checked_shl(32 - u32::from(self.prefix)).unwrap_or(0)
    }

    /// Returns the address at `offset`, or `None` if it is out of range.
    pub(crate) fn nth(self, offset: u32) -> Option<Ipv4Addr> {
        let last_offset = !self.mask();
        (offset <= last_offset).then(|| Ipv4Addr::from(u32::from(self.base).wrapping_add(offset)))
    }
}

/// Allocates the addresses of a range, except the network, gateway and broadcast addresses. Allocation is round-robin,
/// which delays reuse.
#[derive(Debug)]
pub(crate) struct AddressPool {
    range: Cidr,
    allocated: BTreeSet<u32>,
    next_offset: u32,
}

impl AddressPool {
    pub(crate) fn new(range: Cidr) -> Self {
        Self { range, allocated: BTreeSet::new(), next_offset: FIRST_POD_OFFSET }
    }

    /// The gateway's address.
    pub(crate) fn gateway(&self) -> Option<Ipv4Addr> {
        self.range.nth(1)
    }

    /// Allocates a free address.
    pub(crate) fn allocate(&mut self) -> Option<Ipv4Addr> {
        let last_offset = !self.range.mask();
        let usable_count = last_offset.saturating_sub(FIRST_POD_OFFSET);
        for step in 0..usable_count {
            let candidate = FIRST_POD_OFFSET + (self.next_offset - FIRST_POD_OFFSET + step) % usable_count;
            if self.allocated.insert(candidate) {
                self.next_offset = FIRST_POD_OFFSET + (candidate - 1) % usable_count;
                return self.range.nth(candidate);
            }
        }
        None
    }

    /// Releases an address.
    pub(crate) fn release(&mut self, address: Ipv4Addr) {
        self.allocated.remove(&u32::from(address).wrapping_sub(u32::from(self.range.base)));
    }
}
