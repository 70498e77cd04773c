//! Maps and objects.

use super::{Text, Value};
use crate::error::Error;
use crate::types::{Fields, MapType, Type};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

type Json = serde_json::Map<String, serde_json::Value>;

/// A map, of a document or made by an expression.
#[derive(Clone, Debug)]
pub struct Map<'a>(Repr<'a>);

#[derive(Clone, Debug)]
enum Repr<'a> {
    Json { fields: &'a Json, type_: Arc<MapType> },
    Made(Arc<Entries<'a>>),
}

/// The entries of a map that an expression made.
pub(crate) type Entries<'a> = BTreeMap<Key<'a>, Value<'a>>;

/// What may be a key. Numbers are equal by value, whatever their type.
#[derive(Clone, Debug)]
pub(crate) enum Key<'a> {
    Bool(bool),
    Int(i64),
    Uint(u64),
    String(Text<'a>),
}

impl<'a> Key<'a> {
    /// The key by which `value` is found, if it can be one.
    pub(crate) fn of(value: &Value<'a>) -> Option<Self> {
        Some(match value {
            Value::Bool(value) => Self::Bool(*value),
            Value::Int(value) => Self::Int(*value),
            Value::Uint(value) => Self::Uint(*value),
            Value::String(value) => Self::String(value.clone()),
            Value::Double(value) => Self::Int(whole(*value)?),
            _ => return None,
        })
    }

    pub(crate) fn value(&self) -> Value<'a> {
        match self {
            Self::Bool(value) => Value::Bool(*value),
            Self::Int(value) => Value::Int(*value),
            Self::Uint(value) => Value::Uint(*value),
            Self::String(value) => Value::String(value.clone()),
        }
    }

    /// Kind and number, which decide before the text does.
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

/// The integer that a double is, if it is one.
pub(super) fn whole(value: f64) -> Option<i64> {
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
        Self(Repr::Made(Arc::new(entries)))
    }

    pub(super) fn of_json(fields: &'a Json, type_: Arc<MapType>) -> Self {
        Self(Repr::Json { fields, type_ })
    }

    /// How many entries it has.
    #[must_use]
    pub fn len(&self) -> usize {
        match &self.0 {
            Repr::Json { fields, .. } => fields.len(),
            Repr::Made(entries) => entries.len(),
        }
    }

    /// Whether it has no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The value for `key`.
    pub(crate) fn get(&self, key: &Key<'a>) -> Option<Result<Value<'a>, Error>> {
        match (&self.0, key) {
            (Repr::Json { fields, type_ }, Key::String(key)) => {
                Some(Value::from_json(fields.get(&**key)?, &type_.value))
            }
            (Repr::Json { .. }, _) => None,
            (Repr::Made(entries), _) => entries.get(key).cloned().map(Ok),
        }
    }

    /// All entries.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (Key<'a>, Result<Value<'a>, Error>)> + '_ {
        let (json, made) = match &self.0 {
            Repr::Json { fields, type_ } => (Some((*fields, type_)), None),
            Repr::Made(entries) => (None, Some(entries)),
        };
        let json = json.into_iter().flat_map(|(fields, type_)| {
            let value = |value| Value::from_json(value, &type_.value);
            fields.iter().map(move |(key, field)| (Key::String(Text::Borrowed(key)), value(field)))
        });
        json.chain(
            made.into_iter().flat_map(|entries| entries.iter()).map(|(key, value)| (key.clone(), Ok(value.clone()))),
        )
    }
}

/// An object, whose type says which fields it may have.
#[derive(Clone, Debug)]
pub struct Object<'a> {
    pub(crate) type_: Arc<dyn Fields>,
    pub(crate) fields: ObjectFields<'a>,
}

#[derive(Clone, Debug)]
pub(crate) enum ObjectFields<'a> {
    Json(&'a Json),
    /// By their names in JSON.
    Made(Arc<BTreeMap<String, Value<'a>>>),
}

impl<'a> Object<'a> {
    /// The field that is called `name` in JSON, if the type knows it and it is set.
    pub fn get(&self, name: &str) -> Option<Result<Value<'a>, Error>> {
        self.type_.field(name).and_then(|type_| self.read(name, &type_))
    }

    /// Every field that is set, those that the type does not know as they are.
    pub(super) fn fields(&self) -> impl Iterator<Item = (&str, Result<Value<'a>, Error>)> {
        let names: Vec<&str> = match &self.fields {
            ObjectFields::Json(fields) => fields.keys().map(String::as_str).collect(),
            ObjectFields::Made(fields) => fields.keys().map(String::as_str).collect(),
        };
        names.into_iter().filter_map(|name| Some((name, self.any(name)?)))
    }

    /// The field `name`, whether the type knows it or not.
    pub(super) fn any(&self, name: &str) -> Option<Result<Value<'a>, Error>> {
        self.read(name, &self.type_.field(name).unwrap_or(Type::DYN))
    }

    /// The field `name`, which is of `type_`.
    pub(crate) fn read(&self, name: &str, type_: &Type) -> Option<Result<Value<'a>, Error>> {
        match &self.fields {
            ObjectFields::Json(fields) => Some(Value::from_json(fields.get(name)?, type_)),
            ObjectFields::Made(fields) => fields.get(name).cloned().map(Ok),
        }
    }

    pub(crate) fn len(&self) -> usize {
        match &self.fields {
            ObjectFields::Json(fields) => fields.len(),
            ObjectFields::Made(fields) => fields.len(),
        }
    }
}
