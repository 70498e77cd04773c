//! IP addresses and networks.

use super::Function;
use super::cost::Cost;
use crate::error::Error;
use crate::value::{Opaque, OpaqueKind, Value};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};

/// An IP address and a prefix length.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cidr {
    address: IpAddr,
    prefix_length: u8,
}

impl Cidr {
    fn parse(text: &str) -> Result<Self, Error> {
        let error_with =
            |message: &str| Error::new(format!("network address parse error during conversion from string: {message}"));
        let (address, prefix_length) =
            text.split_once('/').ok_or_else(|| error_with(&format!("netip.ParsePrefix({text:?}): no '/'")))?;
        let address = parse_ip(address).map_err(|message| error_with(&message.to_string()))?;
        let is_canonical = prefix_length == "0"
            || (prefix_length.starts_with(|c: char| ('1'..='9').contains(&c)) && prefix_length.len() <= 3);
        let prefix_length = prefix_length
            .parse::<u8>()
            .ok()
            .filter(|prefix_length| is_canonical && *prefix_length <= address_bits(address));
        let prefix_length =
            prefix_length.ok_or_else(|| error_with(&format!("netip.ParsePrefix({text:?}): bad bits after slash")))?;
        Ok(Self { address, prefix_length })
    }

    pub(crate) fn prefix_length(self) -> u8 {
        self.prefix_length
    }

    fn contains(self, address: IpAddr) -> bool {
        address_bits(self.address) == address_bits(address)
            && network_bits(self.address, self.prefix_length) == network_bits(address, self.prefix_length)
    }

    fn masked(self) -> Self {
        let network = network_bits(self.address, self.prefix_length);
        let address = match self.address {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::from_bits(u32::try_from(network).unwrap_or_default())),
            IpAddr::V6(_) => IpAddr::V6(network.into()),
        };
        Self { address, ..self }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix_length)
    }
}

fn address_bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// The address with all but the first `prefix` bits cleared.
fn network_bits(address: IpAddr, prefix_length: u8) -> u128 {
    let value = match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    };
    let host_bits = u32::from(address_bits(address).saturating_sub(prefix_length));
    value.checked_shr(host_bits).and_then(|value| value.checked_shl(host_bits)).unwrap_or_default()
}

/// Parses an IP address, rejecting zones and IPv4-mapped IPv6 addresses.
fn parse_ip(text: &str) -> Result<IpAddr, Error> {
    if text.contains('%') {
        return Err(Error::new(format!("IP address {text:?} with zone value is not allowed")));
    }
    match text.parse() {
        Ok(IpAddr::V6(address)) if address.to_ipv4_mapped().is_some() => {
            Err(Error::new(format!("IPv4-mapped IPv6 address {text:?} is not allowed")))
        }
        Ok(address) => Ok(address),
        Err(_) => Err(Error::new(format!(
            "IP Address {text:?} parse error during conversion from string: ParseAddr({text:?}): unable to parse IP"
        ))),
    }
}

macro_rules! ip_predicate {
    ($name:literal, $ip_predicate:expr) => {
        Function::new(&[concat!("(IP).", $name, "() -> bool")], Cost::Fixed(1), |arguments, _| match arguments {
            [value] => as_ip(value).map(|address| $ip_predicate(address).into()),
            _ => Err(Error::NoSuchOverload),
        })
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["ip(string) -> IP"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => parse_ip(text).map(ip_value),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["isIP(string) -> bool"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => Ok(parse_ip(text).is_ok().into()),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["ip.isCanonical(string) -> bool"], Cost::Traverse(2), |arguments, _| match arguments {
        [Value::String(text)] => parse_ip(text).map(|address| (address.to_string() == **text).into()),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(IP).family() -> int"], Cost::Fixed(1), |arguments, _| match arguments {
        [value] => as_ip(value).map(|address| Value::Int(if address.is_ipv4() { 4 } else { 6 })),
        _ => Err(Error::NoSuchOverload),
    }),
    ip_predicate!("isUnspecified", |address: IpAddr| address.is_unspecified()),
    ip_predicate!("isLoopback", |address: IpAddr| address.is_loopback()),
    ip_predicate!("isLinkLocalMulticast", |address: IpAddr| match address {
        IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    }),
    ip_predicate!("isLinkLocalUnicast", is_link_local),
    ip_predicate!("isGlobalUnicast", |address: IpAddr| {
        let is_special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
        !is_special && !is_link_local(address) && address != Ipv4Addr::BROADCAST
    }),
    Function::new(&["cidr(string) -> CIDR"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => Cidr::parse(text).map(cidr_value),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["isCIDR(string) -> bool"], Cost::Traverse(1), |arguments, _| match arguments {
        [Value::String(text)] => Ok(Cidr::parse(text).is_ok().into()),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(CIDR).ip() -> IP"], Cost::Fixed(1), |arguments, _| match arguments {
        [value] => as_cidr(value).map(|cidr| ip_value(cidr.address)),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(CIDR).prefixLength() -> int"], Cost::Fixed(1), |arguments, _| match arguments {
        [value] => as_cidr(value).map(|cidr| Value::Int(cidr.prefix_length.into())),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(CIDR).masked() -> CIDR"], Cost::Fixed(1), |arguments, _| match arguments {
        [value] => as_cidr(value).map(|value| cidr_value(value.masked())),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(
        &["(CIDR).containsIP(string) -> bool", "(CIDR).containsIP(IP) -> bool"],
        Cost::ContainsIp,
        |arguments, _| {
            let inner = match arguments {
                [_, Value::String(text)] => parse_ip(text)?,
                [_, value] => as_ip(value)?,
                _ => return Err(Error::NoSuchOverload),
            };
            Ok(as_cidr(&arguments[0])?.contains(inner).into())
        },
    ),
    Function::new(
        &["(CIDR).containsCIDR(string) -> bool", "(CIDR).containsCIDR(CIDR) -> bool"],
        Cost::ContainsCidr,
        |arguments, _| {
            let inner = match arguments {
                [_, Value::String(text)] => Cidr::parse(text)?,
                [_, value] => as_cidr(value)?,
                _ => return Err(Error::NoSuchOverload),
            };
            let outer = as_cidr(&arguments[0])?;
            Ok((outer.prefix_length <= inner.prefix_length && outer.contains(inner.address)).into())
        },
    ),
];

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

fn ip_value<'v>(address: IpAddr) -> Value<'v> {
    Value::Opaque(Opaque(OpaqueKind::Ip(address)))
}

fn cidr_value<'v>(cidr: Cidr) -> Value<'v> {
    Value::Opaque(Opaque(OpaqueKind::Cidr(cidr)))
}

fn as_ip(value: &Value<'_>) -> Result<IpAddr, Error> {
    match value {
        Value::Opaque(Opaque(OpaqueKind::Ip(address))) => Ok(*address),
        _ => Err(Error::NoSuchOverload),
    }
}

fn as_cidr(value: &Value<'_>) -> Result<Cidr, Error> {
    match value {
        Value::Opaque(Opaque(OpaqueKind::Cidr(cidr))) => Ok(*cidr),
        _ => Err(Error::NoSuchOverload),
    }
}
