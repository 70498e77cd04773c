//! Maps and objects.

use super::{Text, Value, container_depth};
use crate::error::Error;
use crate::types::{Fields, MapType, Type};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

type Json = serde_json::Map<String, serde_json::Value>;

/// A map, either borrowed from a document or built by an expression.
#[derive(Clone, Debug)]
pub struct Map<'a>(Repr<'a>);

#[derive(Clone, Debug)]
enum Repr<'a> {
    Json { fields: &'a Json, type_: Arc<MapType> },
    Owned { entries: Arc<Entries<'a>>, depth: u32 },
}

/// The entries of a map that an expression made.
pub(crate) type Entries<'a> = BTreeMap<Key<'a>, Value<'a>>;

/// A map key. Numbers compare by value across types.
#[derive(Clone, Debug)]
pub(crate) enum Key<'a> {
    Bool(bool),
    Int(i64),
    Uint(u64),
    String(Text<'a>),
}

impl<'a> Key<'a> {
    /// Converts `value` to a key if its type allows it.
    pub(crate) fn from_value(value: &Value<'a>) -> Option<Self> {
        Some(match value {
            Value::Bool(value) => Self::Bool(*value),
            Value::Int(value) => Self::Int(*value),
            Value::Uint(value) => Self::Uint(*value),
            Value::String(value) => Self::String(value.clone()),
            Value::Double(value) => Self::Int(exact_integer(*value)?),
            _ => return None,
        })
    }

    pub(crate) fn to_value(&self) -> Value<'a> {
        match self {
            Self::Bool(value) => Value::Bool(*value),
            Self::Int(value) => Value::Int(*value),
            Self::Uint(value) => Value::Uint(*value),
            Self::String(value) => Value::String(value.clone()),
        }
    }

    /// The primary sort key; strings are then compared by content.
    fn rank(&self) -> (u8, i128) {
        match self {
            Self::Bool(value) => (0, i128::from(*value)),
            Self::Int(value) => (1, i128::from(*value)),
            Self::Uint(value) => (1, i128::from(*value)),
            Self::String(_) => (2, 0),
        }
    }

    fn text(&self) -> &str {
        match self {
            Self::String(text) => text,
            _ => "",
        }
    }
}

/// Converts a double that is an exact integer.
pub(super) fn exact_integer(value: f64) -> Option<i64> {
    let limit = -(i64::MIN as f64);
    (value.fract() == 0.0 && value >= -limit && value < limit).then_some(value as i64)
}

impl Ord for Key<'_> {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank().cmp(&other.rank()).then_with(|| self.text().cmp(other.text()))
    }
}

impl PartialOrd for Key<'_> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Key<'_> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for Key<'_> {}

impl<'a> Map<'a> {
    pub(crate) fn new(entries: Entries<'a>) -> Self {
        Self(Repr::Owned { depth: container_depth(entries.values()), entries: Arc::new(entries) })
    }

    pub(super) fn from_json(fields: &'a Json, type_: Arc<MapType>) -> Self {
        Self(Repr::Json { fields, type_ })
    }

    /// How many entries it has.
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Json { fields, .. } => fields.len(),
            Repr::Owned { entries, .. } => entries.len(),
        }
    }

    /// Whether it has no entries.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// See [`Value::depth`].
    pub(super) fn depth(&self) -> usize {
        match &self.0 {
            Repr::Json { .. } => 0,
            Repr::Owned { depth, .. } => *depth as usize,
        }
    }

    /// The value for `key`.
    pub(crate) fn get(&self, key: &Key<'a>) -> Option<Result<Value<'a>, Error>> {
        match (&self.0, key) {
            (Repr::Json { fields, type_ }, Key::String(key)) => {
                Some(Value::from_json(fields.get(&**key)?, &type_.value))
            }
            (Repr::Json { .. }, _) => None,
            (Repr::Owned { entries, .. }, _) => entries.get(key).cloned().map(Ok),
        }
    }

    /// All entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Key<'a>, Result<Value<'a>, Error>)> + '_ {
        let (json, owned) = match &self.0 {
            Repr::Json { fields, type_ } => (Some((*fields, type_)), None),
            Repr::Owned { entries, .. } => (None, Some(entries)),
        };
        let json = json.into_iter().flat_map(|(fields, type_)| {
            let value = |value| Value::from_json(value, &type_.value);
            fields.iter().map(move |(key, field)| (Key::String(Text::Borrowed(key)), value(field)))
        });
        json.chain(
            owned.into_iter().flat_map(|entries| entries.iter()).map(|(key, value)| (key.clone(), Ok(value.clone()))),
        )
    }
}

/// An object with typed fields.
#[derive(Clone, Debug)]
pub struct Object<'a> {
    pub(crate) type_: Arc<dyn Fields>,
    pub(crate) fields: ObjectFields<'a>,
}

#[derive(Clone, Debug)]
pub(crate) enum ObjectFields<'a> {
    Json(&'a Json),
    /// Keyed by unescaped field name.
    Owned {
        fields: Arc<BTreeMap<String, Value<'a>>>,
        depth: u32,
    },
}

impl<'a> Object<'a> {
    pub(crate) fn new(type_: Arc<dyn Fields>, fields: BTreeMap<String, Value<'a>>) -> Self {
        Self {
            type_,
            fields: ObjectFields::Owned { depth: container_depth(fields.values()), fields: Arc::new(fields) },
        }
    }

    /// Returns the field with this JSON name if it is declared and set.
    pub fn get(&self, name: &str) -> Option<Result<Value<'a>, Error>> {
        self.type_.field(name).and_then(|type_| self.read(name, &type_))
    }

    /// Iterates over all set fields, treating undeclared ones as `dyn`.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, Result<Value<'a>, Error>)> {
        let names: Vec<&str> = match &self.fields {
            ObjectFields::Json(fields) => fields.keys().map(String::as_str).collect(),
            ObjectFields::Owned { fields, .. } => fields.keys().map(String::as_str).collect(),
        };
        names.into_iter().filter_map(|name| Some((name, self.get_or_dyn(name)?)))
    }

    /// Returns a field, treating it as `dyn` if it is undeclared.
    pub(super) fn get_or_dyn(&self, name: &str) -> Option<Result<Value<'a>, Error>> {
        self.read(name, &self.type_.field(name).unwrap_or(Type::DYN))
    }

    /// The field `name`, which is of `type_`.
    pub(crate) fn read(&self, name: &str, type_: &Type) -> Option<Result<Value<'a>, Error>> {
        match &self.fields {
            ObjectFields::Json(fields) => Some(Value::from_json(fields.get(name)?, type_)),
            ObjectFields::Owned { fields, .. } => fields.get(name).cloned().map(Ok),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match &self.fields {
            ObjectFields::Json(fields) => fields.len(),
            ObjectFields::Owned { fields, .. } => fields.len(),
        }
    }
}
