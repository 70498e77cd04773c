//! Restricts the IP addresses of webhook URLs.
//!
//! Tenants choose these URLs, and must not be able to use them to reach the server's private networks.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// Non-public ranges: loopback, private, link-local, multicast, reserved and IPv6 transition addresses.
const PRIVATE: [Network; 18] = [
    v4([0, 0, 0, 0], 8),
    v4([10, 0, 0, 0], 8),
    v4([100, 64, 0, 0], 10),
    v4([127, 0, 0, 0], 8),
    v4([169, 254, 0, 0], 16),
    v4([172, 16, 0, 0], 12),
    v4([192, 0, 0, 0], 24),
    v4([192, 168, 0, 0], 16),
    v4([198, 18, 0, 0], 15),
    v4([224, 0, 0, 0], 4),
    v4([240, 0, 0, 0], 4),
    v6([0, 0, 0], 96),
    v6([0x64, 0xff9b, 1], 48),
    v6([0x2002, 0, 0], 16),
    v6([0xfc00, 0, 0], 7),
    v6([0xfe80, 0, 0], 10),
    v6([0xfec0, 0, 0], 10),
    v6([0xff00, 0, 0], 8),
];

/// The NAT64 prefix, whose addresses embed an IPv4 address (RFC 6052).
const NAT64: Network = v6([0x64, 0xff9b, 0], 96);

/// An IP network in CIDR notation, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// IPv4 networks are mapped into IPv6.
    bits: u128,
    prefix: u8,
}

/// The error from parsing an invalid [`Network`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a network such as 10.0.0.0/8 or fd00::/8")]
pub struct NotANetwork;

const fn v4([a, b, c, d]: [u8; 4], prefix: u8) -> Network {
    Network { bits: Ipv4Addr::new(a, b, c, d).to_ipv6_mapped().to_bits(), prefix: prefix + 96 }
}

const fn v6([a, b, c]: [u16; 3], prefix: u8) -> Network {
    Network { bits: Ipv6Addr::new(a, b, c, 0, 0, 0, 0, 0).to_bits(), prefix }
}

impl Network {
    /// Whether the network contains `address`.
    #[must_use]
    pub fn contains(&self, address: IpAddr) -> bool {
        let bits = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let others = 128 - u32::from(self.prefix);
        (bits.to_bits() ^ self.bits).checked_shr(others).unwrap_or_default() == 0
    }
}

impl FromStr for Network {
    type Err = NotANetwork;

    fn from_str(text: &str) -> Result<Self, NotANetwork> {
        let (address, prefix) = text.split_once('/').ok_or(NotANetwork)?;
        let prefix: u8 = prefix.parse().map_err(|_| NotANetwork)?;
        match address.parse().map_err(|_| NotANetwork)? {
            IpAddr::V4(address) if prefix <= 32 => Ok(v4(address.octets(), prefix)),
            IpAddr::V6(address) if prefix <= 128 => Ok(Self { bits: address.to_bits(), prefix }),
            _ => Err(NotANetwork),
        }
    }
}

impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let address = Ipv6Addr::from_bits(self.bits);
        match address.to_ipv4_mapped().filter(|_| self.prefix >= 96) {
            Some(address) => write!(f, "{address}/{}", self.prefix - 96),
            None => write!(f, "{address}/{}", self.prefix),
        }
    }
}

/// Whether `address` is public or is in one of the `allowed` networks.
pub(super) fn is_allowed(address: IpAddr, allowed: &[Network]) -> bool {
    let address = address.to_canonical();
    let address = match address {
        IpAddr::V6(translated) if NAT64.contains(address) => {
            let [.., a, b, c, d] = translated.octets();
            Ipv4Addr::new(a, b, c, d).into()
        }
        _ => address,
    };
    allowed.iter().any(|network| network.contains(address)) || !PRIVATE.iter().any(|network| network.contains(address))
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn private_addresses_require_an_allowed_network() {
        let permits = |address: &str, allowed: &[Network]| is_allowed(address.parse().unwrap(), allowed);
        for address in ["1.1.1.1", "172.32.0.1", "192.0.2.1", "2606:4700::1111", "::ffff:1.1.1.1", "64:ff9b::101:101"] {
            assert!(permits(address, &[]), "{address}");
        }
        for address in [
            "0.0.0.0",
            "10.1.2.3",
            "100.64.0.1",
            "127.0.0.1",
            "127.8.9.1",
            "169.254.169.254",
            "172.31.255.255",
            "192.168.0.1",
            "224.0.0.1",
            "255.255.255.255",
            "::",
            "::1",
            "::7f00:1",
            "::ffff:127.0.0.1",
            "64:ff9b::7f00:1",
            "2002:7f00:1::",
            "fd00:ec2::254",
            "fe80::1",
            "ff02::1",
        ] {
            assert!(!permits(address, &[]), "{address}");
        }
        let allowed = ["127.0.0.0/8".parse().unwrap(), "fd00::/8".parse().unwrap()];
        for (address, expected) in
            [("127.0.0.1", true), ("::ffff:127.0.0.1", true), ("fd12::1", true), ("10.0.0.1", false)]
        {
            assert_eq!(permits(address, &allowed), expected, "{address}");
        }
        let all = ["0.0.0.0/0".parse().unwrap()];
        assert!(permits("10.0.0.1", &all) && !permits("::1", &all));
        assert!(permits("::1", &["::/0".parse().unwrap()]));
    }

    #[test]
    fn networks_parse_and_display() {
        for text in ["10.0.0.0/8", "0.0.0.0/0", "fd00::/8", "::/0", "::1/128"] {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), text);
        }
        for text in ["", "10.0.0.0", "10.0.0.0/33", "::/129", "a/8", "10.0.0.0/-1"] {
            assert_eq!(text.parse::<Network>(), Err(NotANetwork), "{text}");
        }
    }
}
