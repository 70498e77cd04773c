//! Library values that are accessed only through functions.

use crate::library::authorizer::{CheckBuilder, Decision};
use crate::library::format::NamedFormat;
use crate::library::network::Cidr;
use crate::library::pattern::Pattern;
use crate::library::semver::Semver;
use crate::library::url::Url;
use crate::types;
use api_values::quantity::Quantity;
use std::net::IpAddr;
use std::sync::Arc;

/// A URL, quantity, address and the like, or an authorizer.
#[derive(Clone, Debug)]
pub struct Opaque<'a>(pub(crate) Kind<'a>);

#[derive(Clone, Debug)]
pub(crate) enum Kind<'a> {
    Url(Arc<Url>),
    Quantity(Arc<Quantity>),
    Ip(IpAddr),
    Cidr(Cidr),
    Semver(Arc<Semver>),
    Format(&'static NamedFormat),
    /// A precompiled regular expression literal.
    Pattern(Arc<Pattern>),
    CheckBuilder(Arc<CheckBuilder<'a>>),
    Decision(Arc<Decision>),
}

impl Opaque<'_> {
    pub(crate) fn quantity(quantity: Quantity) -> Self {
        Self(Kind::Quantity(Arc::new(quantity)))
    }

    pub(crate) fn type_(&self) -> types::Opaque {
        match &self.0 {
            Kind::Url(_) => types::Opaque::Url,
            Kind::Quantity(_) => types::Opaque::Quantity,
            Kind::Ip(_) => types::Opaque::Ip,
            Kind::Cidr(_) => types::Opaque::Cidr,
            Kind::Semver(_) => types::Opaque::Semver,
            Kind::Format(_) | Kind::Pattern(_) => types::Opaque::Format,
            Kind::CheckBuilder(access) => access.type_(),
            Kind::Decision(_) => types::Opaque::Decision,
        }
    }

    /// Returns the size for cost accounting.
    pub(super) fn size(&self) -> usize {
        match &self.0 {
            Kind::Pattern(pattern) => pattern.source().len(),
            Kind::Format(format) => format.pattern_size,
            Kind::Cidr(cidr) => usize::from(cidr.prefix_length()).div_ceil(8),
            Kind::Ip(IpAddr::V4(_)) => 4,
            Kind::Ip(IpAddr::V6(_)) => 16,
            _ => 1,
        }
    }

    /// The value as text, when it has a text form.
    pub(crate) fn text(&self) -> Option<String> {
        Some(match &self.0 {
            Kind::Url(url) => url.to_string(),
            Kind::Quantity(quantity) => quantity.to_string(),
            Kind::Ip(ip) => ip.to_string(),
            Kind::Cidr(cidr) => cidr.to_string(),
            Kind::Semver(version) => version.to_string(),
            Kind::Format(_) | Kind::Pattern(_) | Kind::CheckBuilder(_) | Kind::Decision(_) => return None,
        })
    }
}

impl PartialEq for Opaque<'_> {
    fn eq(&self, other: &Self) -> bool {
        match (&self.0, &other.0) {
            (Kind::Url(a), Kind::Url(b)) => a == b,
            (Kind::Quantity(a), Kind::Quantity(b)) => a == b,
            (Kind::Ip(a), Kind::Ip(b)) => a == b,
            (Kind::Cidr(a), Kind::Cidr(b)) => a == b,
            (Kind::Semver(a), Kind::Semver(b)) => a == b,
            (Kind::Format(a), Kind::Format(b)) => std::ptr::eq(*a, *b),
            (Kind::CheckBuilder(a), Kind::CheckBuilder(b)) => a == b,
            (Kind::Decision(a), Kind::Decision(b)) => a == b,
            _ => false,
        }
    }
}
