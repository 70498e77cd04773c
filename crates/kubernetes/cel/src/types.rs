//! Static types and their size bounds.

mod assign;
mod derived;
mod names;
mod open;
pub mod request;
mod signature;
#[cfg(test)]
mod tests;

pub(crate) use assign::{Substitution, common_type};
pub(crate) use names::unescape;
pub(crate) use signature::Signature;

use crate::bounds::Bounds;
use std::fmt;
use std::sync::Arc;

/// A static type with bounds on its values' size: bytes for strings, items for lists and entries for maps.
///
/// Size bounds are used only for cost estimates and do not affect equality.
#[derive(Clone, Debug)]
pub struct Type {
    pub(crate) kind: Kind,
    pub(crate) size: Bounds,
}

#[derive(Clone, Debug)]
pub(crate) enum Kind {
    /// Checked when the expression runs.
    Dyn,
    /// The item type of an empty list. Joining it with any type yields that type.
    Bottom,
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
    /// A type parameter in a function signature.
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
    /// Comparison is ordered, and `+` appends.
    #[default]
    Atomic,
    /// Comparison ignores order, and `+` is the union.
    Set,
    /// Items are keyed by these fields. Comparison ignores order, and `+` replaces items that have the same key.
    Map(Vec<String>),
}

/// Library types that are accessed only through functions.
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

/// The fields of an object type. They are resolved lazily because a rule uses little of a large schema.
pub trait Fields: fmt::Debug + Send + Sync {
    /// The type name. Object types with the same name are equal.
    fn name(&self) -> &str;
    /// The type of the field that is called `name` in JSON.
    fn field(&self, name: &str) -> Option<Type>;
    /// The type of object literals for a field, such as `Object.spec` for the field `spec` of `Object`.
    fn made(&self, name: &str) -> Option<Type> {
        self.field(name)
    }
    /// The type that this one wraps to lower its size bounds. Only the checker's own types implement it.
    fn uncapped(&self) -> Option<&Arc<dyn Fields>> {
        None
    }
}

impl Type {
    /// The dynamic type, checked at runtime.
    pub const DYN: Self = Self::new(Kind::Dyn);
    /// `null`
    pub const NULL: Self = Self::new(Kind::Null);
    /// `true` or `false`
    pub const BOOL: Self = Self::new(Kind::Bool);
    /// A signed integer.
    pub const INT: Self = Self::new(Kind::Int);
    /// An unsigned integer.
    pub(crate) const UINT: Self = Self::new(Kind::Uint);
    /// A floating-point number.
    pub const DOUBLE: Self = Self::new(Kind::Double);
    /// Text.
    pub const STRING: Self = Self::new(Kind::String);
    /// Bytes; base64 in JSON.
    pub const BYTES: Self = Self::new(Kind::Bytes);
    /// A point in time; RFC 3339 in JSON (formats `date` and `date-time`).
    pub const TIMESTAMP: Self = Self::new(Kind::Timestamp);
    /// A duration; a string such as `1h30m` in JSON.
    pub const DURATION: Self = Self::new(Kind::Duration);
    /// The result type of `type(x)`.
    pub(crate) const TYPE: Self = Self::new(Kind::Type);
    /// A resource quantity.
    pub(crate) const QUANTITY: Self = Self::new(Kind::Opaque(Opaque::Quantity));
    /// The type of `authorizer`; see [`crate::Authorizer`].
    pub const AUTHORIZER: Self = Self::new(Kind::Opaque(Opaque::Authorizer));
    /// The type of `authorizer.requestResource`; see [`crate::Value::resource_check`].
    pub const RESOURCE_CHECK: Self = Self::new(Kind::Opaque(Opaque::ResourceCheck));

    pub(crate) const fn new(kind: Kind) -> Self {
        let size = match kind {
            Kind::Dyn | Kind::Bottom | Kind::Parameter(_) => Bounds::UNKNOWN,
            Kind::String | Kind::Bytes | Kind::List(_) | Kind::Map(_) => Bounds::UNKNOWN,
            // Kubernetes can estimate that comparing these is free.
            Kind::Object(_) | Kind::Optional(_) | Kind::Opaque(_) | Kind::Type => Bounds::exactly(0),
            _ => Bounds::ONE,
        };
        Self { kind, size }
    }

    /// A list of `item`.
    pub fn list(item: Self) -> Self {
        Self::merged_list(item, Merge::Atomic)
    }

    /// A list of `item` with the given comparison and concatenation semantics.
    pub fn merged_list(item: Self, merge: Merge) -> Self {
        Self::new(Kind::List(Arc::new(ListType { item, merge })))
    }

    /// A map from strings to `value`.
    pub fn map(value: Self) -> Self {
        Self::map_of(Self::STRING, value)
    }

    /// A map from `key` to `value`.
    pub fn map_of(key: Self, value: Self) -> Self {
        Self::new(Kind::Map(Arc::new(MapType { key, value })))
    }

    /// An object with named fields.
    pub fn object(fields: Arc<dyn Fields>) -> Self {
        Self::new(Kind::Object(fields))
    }

    /// A schemaless object type that accepts any field. Nested literals are named by path, such as `Object.spec{}`.
    pub fn open_object(name: &str) -> Self {
        Self::object(Arc::new(open::OpenObject(name.to_owned())))
    }

    /// A value that may be absent.
    pub fn optional(value: Self) -> Self {
        Self::new(Kind::Optional(Arc::new(value)))
    }

    /// Bounds the size to `size` bytes, items or entries. See [`request`] for schemas without a limit.
    pub fn at_most(self, size: u64) -> Self {
        self.with_size(Bounds::up_to(size))
    }

    pub(crate) fn with_size(self, size: Bounds) -> Self {
        Self { size, ..self }
    }

    pub(crate) fn is_dyn(&self) -> bool {
        matches!(self.kind, Kind::Dyn | Kind::Bottom)
    }

    /// The fields of an object.
    pub(crate) fn fields(&self) -> Option<&Arc<dyn Fields>> {
        match &self.kind {
            Kind::Object(fields) => Some(fields),
            _ => None,
        }
    }

    /// Returns the innermost item type of nested lists, or `self` if it is not a list.
    pub(crate) fn innermost(&self) -> &Self {
        self.item().map_or(self, Self::innermost)
    }

    /// Returns the number of lists, maps and optionals around the innermost type. Map keys are never nested.
    pub(crate) fn depth(&self) -> usize {
        let inner_types = std::iter::successors(Some(self), |type_| match &type_.kind {
            Kind::List(list) => Some(&list.item),
            Kind::Map(map) => Some(&map.value),
            Kind::Optional(value) => Some(value),
            _ => None,
        });
        inner_types.count() - 1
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

/// Formats the type as in cel-go's error messages.
impl fmt::Display for Type {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match &self.kind {
            Kind::Dyn | Kind::Bottom => "dyn",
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
