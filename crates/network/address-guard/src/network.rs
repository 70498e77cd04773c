//! IP networks in CIDR notation.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::str::FromStr;

/// An IP network in CIDR notation, such as `10.0.0.0/8`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Network {
    /// IPv4 networks are mapped into IPv6.
    bits: u128,
    prefix: u8,
}

/// The text is not in CIDR notation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a network such as 10.0.0.0/8 or fd00::/8")]
pub struct ParseNetworkError;

const fn v4([a, b, c, d]: [u8; 4], prefix: u8) -> Network {
    Network { bits: Ipv4Addr::new(a, b, c, d).to_ipv6_mapped().to_bits(), prefix: prefix + 96 }
}

impl Network {
    /// The IPv4 and IPv6 loopback networks.
    pub const LOOPBACK: [Self; 2] = [v4([127, 0, 0, 0], 8), Self { bits: 1, prefix: 128 }];

    /// Whether the network contains `address`.
    pub fn contains(&self, address: IpAddr) -> bool {
        let bits = match address {
            IpAddr::V4(address) => address.to_ipv6_mapped(),
            IpAddr::V6(address) => address,
        };
        let host_bits = 128 - u32::from(self.prefix);
        (bits.to_bits() ^ self.bits).checked_shr(host_bits).unwrap_or_default() == 0
    }
}

impl FromStr for Network {
    type Err = ParseNetworkError;

    fn from_str(text: &str) -> Result<Self, ParseNetworkError> {
        let (address, prefix) = text.split_once('/').ok_or(ParseNetworkError)?;
        let prefix: u8 = prefix.parse().map_err(|_| ParseNetworkError)?;
        match address.parse().map_err(|_| ParseNetworkError)? {
            IpAddr::V4(address) if prefix <= 32 => Ok(v4(address.octets(), prefix)),
            IpAddr::V6(address) if prefix <= 128 => Ok(Self { bits: address.to_bits(), prefix }),
            _ => Err(ParseNetworkError),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cidr_notation_round_trips() {
        for text in ["10.0.0.0/8", "0.0.0.0/0", "fd00::/8", "::/0", "::1/128"] {
            assert_eq!(text.parse::<Network>().unwrap().to_string(), text);
        }
        for text in ["", "10.0.0.0", "10.0.0.0/33", "::/129", "a/8", "10.0.0.0/-1"] {
            assert_eq!(text.parse::<Network>(), Err(ParseNetworkError), "{text}");
        }
    }
}
