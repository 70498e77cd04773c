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
    prefix: u8,
}

impl Cidr {
    fn parse(text: &str) -> Result<Self, Error> {
        let failed =
            |message: &str| Error::new(format!("network address parse error during conversion from string: {message}"));
        let (address, prefix) =
            text.split_once('/').ok_or_else(|| failed(&format!("netip.ParsePrefix({text:?}): no '/'")))?;
        let address = parse(address).map_err(|message| failed(&message.to_string()))?;
        let plain = prefix == "0" || (prefix.starts_with(|c: char| ('1'..='9').contains(&c)) && prefix.len() <= 3);
        let prefix = prefix.parse::<u8>().ok().filter(|prefix| plain && *prefix <= bits(address));
        let prefix = prefix.ok_or_else(|| failed(&format!("netip.ParsePrefix({text:?}): bad bits after slash")))?;
        Ok(Self { address, prefix })
    }

    pub(crate) fn prefix(self) -> u8 {
        self.prefix
    }

    fn contains(self, address: IpAddr) -> bool {
        bits(self.address) == bits(address) && network(self.address, self.prefix) == network(address, self.prefix)
    }

    fn masked(self) -> Self {
        let network = network(self.address, self.prefix);
        let address = match self.address {
            IpAddr::V4(_) => IpAddr::V4(Ipv4Addr::from_bits(u32::try_from(network).unwrap_or_default())),
            IpAddr::V6(_) => IpAddr::V6(network.into()),
        };
        Self { address, ..self }
    }
}

impl fmt::Display for Cidr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.address, self.prefix)
    }
}

fn bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

/// The address with all but the first `prefix` bits cleared.
fn network(address: IpAddr, prefix: u8) -> u128 {
    let value = match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    };
    let host = u32::from(bits(address).saturating_sub(prefix));
    value.checked_shr(host).and_then(|value| value.checked_shl(host)).unwrap_or_default()
}

/// Parses an IP address, rejecting zones and IPv4-mapped IPv6 addresses.
fn parse(text: &str) -> Result<IpAddr, Error> {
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

macro_rules! test {
    ($name:literal, $test:expr) => {
        Function::new(&[concat!("(IP).", $name, "() -> bool")], Cost::Units(1), |arguments, _| match arguments {
            [value] => address(value).map(|address| $test(address).into()),
            _ => Err(Error::NoSuchOverload),
        })
    };
}

pub(super) const FUNCTIONS: &[Function] = &[
    Function::new(&["ip(string) -> IP"], Cost::Read(1), |arguments, _| match arguments {
        [Value::String(text)] => parse(text).map(ip),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["isIP(string) -> bool"], Cost::Read(1), |arguments, _| match arguments {
        [Value::String(text)] => Ok(parse(text).is_ok().into()),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["ip.isCanonical(string) -> bool"], Cost::Read(2), |arguments, _| match arguments {
        [Value::String(text)] => parse(text).map(|address| (address.to_string() == **text).into()),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(IP).family() -> int"], Cost::Units(1), |arguments, _| match arguments {
        [value] => address(value).map(|address| Value::Int(if address.is_ipv4() { 4 } else { 6 })),
        _ => Err(Error::NoSuchOverload),
    }),
    test!("isUnspecified", |address: IpAddr| address.is_unspecified()),
    test!("isLoopback", |address: IpAddr| address.is_loopback()),
    test!("isLinkLocalMulticast", |address: IpAddr| match address {
        IpAddr::V4(address) => address.octets()[..3] == [224, 0, 0],
        IpAddr::V6(address) => address.segments()[0] & 0xff0f == 0xff02,
    }),
    test!("isLinkLocalUnicast", is_link_local),
    test!("isGlobalUnicast", |address: IpAddr| {
        let special = address.is_unspecified() || address.is_loopback() || address.is_multicast();
        !special && !is_link_local(address) && address != Ipv4Addr::BROADCAST
    }),
    Function::new(&["cidr(string) -> CIDR"], Cost::Read(1), |arguments, _| match arguments {
        [Value::String(text)] => Cidr::parse(text).map(cidr),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["isCIDR(string) -> bool"], Cost::Read(1), |arguments, _| match arguments {
        [Value::String(text)] => Ok(Cidr::parse(text).is_ok().into()),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(CIDR).ip() -> IP"], Cost::Units(1), |arguments, _| match arguments {
        [value] => net(value).map(|cidr| ip(cidr.address)),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(CIDR).prefixLength() -> int"], Cost::Units(1), |arguments, _| match arguments {
        [value] => net(value).map(|cidr| Value::Int(cidr.prefix.into())),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(&["(CIDR).masked() -> CIDR"], Cost::Units(1), |arguments, _| match arguments {
        [value] => net(value).map(|value| cidr(value.masked())),
        _ => Err(Error::NoSuchOverload),
    }),
    Function::new(
        &["(CIDR).containsIP(string) -> bool", "(CIDR).containsIP(IP) -> bool"],
        Cost::Address,
        |arguments, _| {
            let inner = match arguments {
                [_, Value::String(text)] => parse(text)?,
                [_, value] => address(value)?,
                _ => return Err(Error::NoSuchOverload),
            };
            Ok(net(&arguments[0])?.contains(inner).into())
        },
    ),
    Function::new(
        &["(CIDR).containsCIDR(string) -> bool", "(CIDR).containsCIDR(CIDR) -> bool"],
        Cost::Network,
        |arguments, _| {
            let inner = match arguments {
                [_, Value::String(text)] => Cidr::parse(text)?,
                [_, value] => net(value)?,
                _ => return Err(Error::NoSuchOverload),
            };
            let outer = net(&arguments[0])?;
            Ok((outer.prefix <= inner.prefix && outer.contains(inner.address)).into())
        },
    ),
];

fn is_link_local(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(address) => address.is_link_local(),
        IpAddr::V6(address) => address.is_unicast_link_local(),
    }
}

fn ip<'v>(address: IpAddr) -> Value<'v> {
    Value::Opaque(Opaque(OpaqueKind::Ip(address)))
}

fn cidr<'v>(cidr: Cidr) -> Value<'v> {
    Value::Opaque(Opaque(OpaqueKind::Cidr(cidr)))
}

fn address(value: &Value<'_>) -> Result<IpAddr, Error> {
    match value {
        Value::Opaque(Opaque(OpaqueKind::Ip(address))) => Ok(*address),
        _ => Err(Error::NoSuchOverload),
    }
}

fn net(value: &Value<'_>) -> Result<Cidr, Error> {
    match value {
        Value::Opaque(Opaque(OpaqueKind::Cidr(cidr))) => Ok(*cidr),
        _ => Err(Error::NoSuchOverload),
    }
}
