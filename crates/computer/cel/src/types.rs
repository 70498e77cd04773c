//! The types of expressions and variables, and how large their values can be.

mod assign;
mod names;
mod open;
pub mod request;
mod signature;
#[cfg(test)]
mod tests;

pub(crate) use assign::{Substitution, join};
pub use names::{escape, unescape};
pub(crate) use signature::Signature;

use crate::bounds::Bounds;
use std::fmt;
use std::sync::Arc;

/// The type of a value, with what is known of the value's size: bytes of a string, items of a list,
/// entries of a map.
///
/// Sizes matter for estimates alone: two types are equal whatever their sizes.
#[derive(Clone, Debug)]
pub struct Type {
    pub(crate) kind: Kind,
    pub(crate) size: Bounds,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// Checked when the expression runs.
    Dyn,
    /// The items of an empty list: fits everything and gives way to everything.
    Nothing,
    Null,
    Bool,
    Int,
    Uint,
    Double,
    String,
    Bytes,
    Timestamp,
    Duration,
    /// A type as a value.
    Type,
    List(Arc<ListType>),
    Map(Arc<MapType>),
    Object(Arc<dyn Fields>),
    Optional(Arc<Type>),
    Opaque(Opaque),
    /// Stands for a type in the signature of a function.
    Parameter(u8),
}

/// The type of a list.
#[derive(Clone, Debug)]
pub(crate) struct ListType {
    pub(crate) item: Type,
    pub(crate) merge: Merge,
}

/// The type of a map.
#[derive(Clone, Debug)]
pub(crate) struct MapType {
    pub(crate) key: Type,
    pub(crate) value: Type,
}

/// How lists of a type are compared and concatenated (`x-kubernetes-list-type`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Merge {
    /// Item by item; one after the other.
    #[default]
    Atomic,
    /// Order does not matter; the sum is the union.
    Set,
    /// Objects that are known by the values of these fields: order does not matter, and in a sum the
    /// objects of the right replace those of the left.
    Map(Vec<String>),
}

/// Types that only functions look into.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Opaque {
    Url,
    Quantity,
    Ip,
    Cidr,
    Semver,
    Format,
    Authorizer,
    PathCheck,
    GroupCheck,
    ResourceCheck,
    Decision,
}

/// The fields of an object type, asked for one at a time: schemas are large, rules are not.
pub trait Fields: fmt::Debug + Send + Sync {
    /// The name of the type. Objects are of one type when the names are the same.
    fn name(&self) -> &str;
    /// The type of the field that is called `name` in JSON.
    fn field(&self, name: &str) -> Option<Type>;
    /// The type of the objects that an expression makes for the field: `Object.spec` for `spec` of `Object`.
    fn made(&self, name: &str) -> Option<Type> {
        self.field(name)
    }
}

impl Type {
    /// Of any type, which is known when the expression runs.
    pub const DYN: Self = Self::new(Kind::Dyn);
    /// `null`
    pub const NULL: Self = Self::new(Kind::Null);
    /// `true` or `false`
    pub const BOOL: Self = Self::new(Kind::Bool);
    /// A signed integer.
    pub const INT: Self = Self::new(Kind::Int);
    /// An unsigned integer.
    pub const UINT: Self = Self::new(Kind::Uint);
    /// A floating-point number.
    pub const DOUBLE: Self = Self::new(Kind::Double);
    /// Text.
    pub const STRING: Self = Self::new(Kind::String);
    /// Bytes; base64 in JSON.
    pub const BYTES: Self = Self::new(Kind::Bytes);
    /// A point in time; RFC 3339 in JSON (formats `date` and `date-time`).
    pub const TIMESTAMP: Self = Self::new(Kind::Timestamp);
    /// A length of time, such as `1h30m` in JSON.
    pub const DURATION: Self = Self::new(Kind::Duration);
    /// A type as a value: what `type(x)` gives.
    pub const TYPE: Self = Self::new(Kind::Type);
    /// A resource quantity.
    pub const QUANTITY: Self = Self::new(Kind::Opaque(Opaque::Quantity));
    /// What `authorizer` is; see [`crate::Authorizer`].
    pub const AUTHORIZER: Self = Self::new(Kind::Opaque(Opaque::Authorizer));
    /// What `authorizer.requestResource` is; see [`crate::Value::resource_check`].
    pub const RESOURCE_CHECK: Self = Self::new(Kind::Opaque(Opaque::ResourceCheck));

    pub(crate) const fn new(kind: Kind) -> Self {
        let size = match kind {
            Kind::Dyn | Kind::Nothing | Kind::Parameter(_) => Bounds::UNKNOWN,
            Kind::String | Kind::Bytes | Kind::List(_) | Kind::Map(_) => Bounds::UNKNOWN,
            _ => Bounds::ONE,
        };
        Self { kind, size }
    }

    /// A list of `item`.
    #[must_use]
    pub fn list(item: Self) -> Self {
        Self::merged_list(item, Merge::Atomic)
    }

    /// A list of `item` that is compared and concatenated as `merge` says.
    #[must_use]
    pub fn merged_list(item: Self, merge: Merge) -> Self {
        Self::new(Kind::List(Arc::new(ListType { item, merge })))
    }

    /// A map from strings to `value`.
    #[must_use]
    pub fn map(value: Self) -> Self {
        Self::map_of(Self::STRING, value)
    }

    /// A map from `key` to `value`.
    #[must_use]
    pub fn map_of(key: Self, value: Self) -> Self {
        Self::new(Kind::Map(Arc::new(MapType { key, value })))
    }

    /// An object with named fields.
    #[must_use]
    pub fn object(fields: Arc<dyn Fields>) -> Self {
        Self::new(Kind::Object(fields))
    }

    /// An object without a schema: expressions make it with any fields, and `Object.spec{}` for its field `spec`.
    #[must_use]
    pub fn open_object(name: &str) -> Self {
        Self::object(Arc::new(open::Open(name.to_owned())))
    }

    /// A value that may be absent.
    #[must_use]
    pub fn optional(value: Self) -> Self {
        Self::new(Kind::Optional(Arc::new(value)))
    }

    /// The type, of which a value has at most `size` bytes, items or entries. See [`request`] for what
    /// has no limit of its own.
    #[must_use]
    pub fn at_most(self, size: u64) -> Self {
        self.sized(Bounds::up_to(size))
    }

    pub(crate) fn sized(self, size: Bounds) -> Self {
        Self { size, ..self }
    }

    pub(crate) fn is_dyn(&self) -> bool {
        matches!(self.kind, Kind::Dyn | Kind::Nothing)
    }

    /// The fields of an object.
    pub(crate) fn fields(&self) -> Option<&Arc<dyn Fields>> {
        match &self.kind {
            Kind::Object(fields) => Some(fields),
            _ => None,
        }
    }

    /// The type of the items of a list, of lists in it and so on; the type itself if it is no list.
    pub(crate) fn inmost(&self) -> &Self {
        self.item().map_or(self, Self::inmost)
    }

    /// The type of the items of a list.
    pub(crate) fn item(&self) -> Option<&Self> {
        match &self.kind {
            Kind::List(list) => Some(&list.item),
            _ => None,
        }
    }
}

impl Opaque {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Url => "kubernetes.URL",
            Self::Quantity => "kubernetes.Quantity",
            Self::Ip => "net.IP",
            Self::Cidr => "net.CIDR",
            Self::Semver => "kubernetes.Semver",
            Self::Format => "kubernetes.NamedFormat",
            Self::Authorizer => "kubernetes.authorization.Authorizer",
            Self::PathCheck => "kubernetes.authorization.PathCheck",
            Self::GroupCheck => "kubernetes.authorization.GroupCheck",
            Self::ResourceCheck => "kubernetes.authorization.ResourceCheck",
            Self::Decision => "kubernetes.authorization.Decision",
        }
    }
}

impl PartialEq for Type {
    fn eq(&self, other: &Self) -> bool {
        match (&self.kind, &other.kind) {
            (Kind::List(a), Kind::List(b)) => a.item == b.item,
            (Kind::Map(a), Kind::Map(b)) => a.key == b.key && a.value == b.value,
            (Kind::Object(a), Kind::Object(b)) => a.name() == b.name(),
            (Kind::Optional(a), Kind::Optional(b)) => a == b,
            (Kind::Opaque(a), Kind::Opaque(b)) => a == b,
            (Kind::Parameter(a), Kind::Parameter(b)) => a == b,
            (a, b) => std::mem::discriminant(a) == std::mem::discriminant(b),
        }
    }
}

impl Eq for Type {}

/// As cel-go tells types in its messages.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.kind {
            Kind::Dyn | Kind::Nothing => "dyn",
            Kind::Null => "null",
            Kind::Bool => "bool",
            Kind::Int => "int",
            Kind::Uint => "uint",
            Kind::Double => "double",
            Kind::String => "string",
            Kind::Bytes => "bytes",
            Kind::Timestamp => "timestamp",
            Kind::Duration => "duration",
            Kind::Type => "type",
            Kind::List(list) => return write!(f, "list({})", list.item),
            Kind::Map(map) => return write!(f, "map({}, {})", map.key, map.value),
            Kind::Object(fields) => fields.name(),
            Kind::Optional(value) => return write!(f, "optional_type({value})"),
            Kind::Opaque(opaque) => opaque.name(),
            Kind::Parameter(index) => return write!(f, "{}", char::from(b'A' + index)),
        })
    }
}
