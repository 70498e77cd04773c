//! Runtime values. Values read from a JSON document borrow from it.

mod compare;
mod json;
mod list;
mod map;
mod opaque;
mod text;

pub(crate) use compare::{compare_values, equal, equal_precharged};
pub use list::List;
pub(crate) use map::{Entries, Key, ObjectFields};
pub use map::{Map, Object};
pub(crate) use opaque::Kind as OpaqueKind;
pub use opaque::Opaque;
pub use text::Text;

use crate::error::Error;
use jiff::SignedDuration;
use jiff::civil::DateTime;
use std::sync::Arc;

/// The value of an expression or of a variable.
#[derive(Clone, Debug)]
pub enum Value<'a> {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// A signed integer.
    Int(i64),
    /// An unsigned integer.
    Uint(u64),
    /// A floating-point number.
    Double(f64),
    /// Text.
    String(Text<'a>),
    /// Bytes.
    Bytes(Arc<[u8]>),
    /// A time in UTC. Not a `jiff::Timestamp`, which cannot represent the last day of year 9999.
    Timestamp(DateTime),
    /// A duration shorter than 2^63 nanoseconds.
    Duration(SignedDuration),
    /// A list.
    List(List<'a>),
    /// A map.
    Map(Map<'a>),
    /// An object with named fields.
    Object(Object<'a>),
    /// A type, by its name.
    Type(Text<'a>),
    /// A value that may be absent.
    Optional(Option<Arc<Value<'a>>>),
    /// A library value such as a URL or a quantity.
    Opaque(Opaque<'a>),
}

impl<'a> Value<'a> {
    /// The value when it is a bool.
    pub fn as_bool(&self) -> Option<bool> {
        match self {
            Self::Bool(value) => Some(*value),
            _ => None,
        }
    }

    /// The value when it is a string.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::String(text) => Some(text),
            _ => None,
        }
    }

    pub(crate) fn some(value: Self) -> Self {
        Self::Optional(Some(Arc::new(value)))
    }

    pub(crate) fn list(items: Vec<Self>) -> Self {
        Self::List(List::new(items))
    }

    /// Creates a duration value.
    ///
    /// # Errors
    ///
    /// Fails if the nanoseconds overflow an `i64`.
    pub(crate) fn duration(duration: Option<SignedDuration>) -> Result<Self, Error> {
        duration
            .filter(|duration| i64::try_from(duration.as_nanos()).is_ok())
            .map(Self::Duration)
            .ok_or_else(|| Error::new("duration overflow"))
    }

    /// Creates a timestamp value.
    ///
    /// # Errors
    ///
    /// Fails unless the year is between 1 and 9999.
    pub(crate) fn timestamp(time: Option<DateTime>) -> Result<Self, Error> {
        time.filter(|time| time.year() > 0).map(Self::Timestamp).ok_or_else(|| Error::new("timestamp overflow"))
    }

    /// The name of the value's type, as `type(x)` gives it.
    pub(crate) fn type_name(&self) -> Text<'a> {
        Text::Borrowed(match self {
            Self::Null => "null_type",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Uint(_) => "uint",
            Self::Double(_) => "double",
            Self::String(_) => "string",
            Self::Bytes(_) => "bytes",
            Self::Timestamp(_) => "google.protobuf.Timestamp",
            Self::Duration(_) => "google.protobuf.Duration",
            Self::List(_) => "list",
            Self::Map(_) => "map",
            Self::Object(object) => return Text::from(object.type_.name()),
            Self::Type(_) => "type",
            Self::Optional(_) => "optional_type",
            Self::Opaque(opaque) => opaque.type_().name(),
        })
    }

    /// Returns the nesting depth of the containers that expressions have built. A part of a document counts as 0.
    pub(crate) fn depth(&self) -> usize {
        match self {
            Self::List(list) => list.depth(),
            Self::Map(map) => map.depth(),
            Self::Object(Object { fields: ObjectFields::Owned { depth, .. }, .. }) => *depth as usize,
            Self::Optional(Some(value)) => 1 + value.depth(),
            _ => 0,
        }
    }

    /// Returns the size for cost accounting: bytes, items or entries, and 1 for other values.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::String(text) => text.len(),
            Self::Bytes(bytes) => bytes.len(),
            Self::List(list) => list.len(),
            Self::Map(map) => map.len(),
            Self::Opaque(opaque) => opaque.size(),
            _ => 1,
        }
    }
}

/// Returns the depth of a container of `values`.
fn container_depth<'r, 'a: 'r>(values: impl Iterator<Item = &'r Value<'a>>) -> u32 {
    let depth = 1 + values.map(Value::depth).max().unwrap_or(0);
    u32::try_from(depth).unwrap_or(u32::MAX)
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::String(Text::Borrowed(text))
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::String(Text::Shared(text.into()))
    }
}

impl From<bool> for Value<'_> {
    fn from(value: bool) -> Self {
        Self::Bool(value)
    }
}

impl From<i64> for Value<'_> {
    fn from(value: i64) -> Self {
        Self::Int(value)
    }
}
