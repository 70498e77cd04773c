//! Converts between JSON and CEL values.

use super::map::exact_integer;
use super::{List, Map, Object, ObjectFields, Text, Value};
use crate::budget::Budget;
use crate::error::Error;
use crate::library;
use crate::types::{Kind, ListType, MapType, Opaque, Type};
use api_values::quantity::Quantity;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value as Json;
use std::sync::{Arc, LazyLock};

static DYN_LIST: LazyLock<Arc<ListType>> =
    LazyLock::new(|| Arc::new(ListType { item: Type::DYN, merge: crate::types::Merge::Atomic }));
static DYN_MAP: LazyLock<Arc<MapType>> = LazyLock::new(|| Arc::new(MapType { key: Type::STRING, value: Type::DYN }));

impl<'a> Value<'a> {
    /// Converts `json` to a value of `type_`. The elements of lists, maps and objects are converted lazily.
    ///
    /// # Errors
    ///
    /// Fails if the JSON does not match the type.
    pub fn from_json(json: &'a Json, type_: &Type) -> Result<Self, Error> {
        let mismatch = || Error::new(format!("invalid data, expected {type_}, got {}", json_type(json)));
        Ok(match (&type_.kind, json) {
            (Kind::Optional(_), Json::Null) => Self::Optional(None),
            (_, Json::Null) => Self::Null,
            (Kind::Dyn | Kind::Bottom | Kind::Parameter(_), _) => from_dyn_json(json),
            (Kind::Bool, Json::Bool(value)) => Self::Bool(*value),
            (Kind::Int, Json::Number(number)) => {
                let value = number.as_i64().or_else(|| number.as_f64().and_then(exact_integer));
                Self::Int(value.ok_or_else(mismatch)?)
            }
            (Kind::Uint, Json::Number(number)) => Self::Uint(number.as_u64().ok_or_else(mismatch)?),
            (Kind::Double, Json::Number(number)) => Self::Double(number.as_f64().ok_or_else(mismatch)?),
            (Kind::String, Json::String(text)) => text.as_str().into(),
            (Kind::Bytes, Json::String(text)) => Self::Bytes(
                BASE64_STANDARD
                    .decode(text)
                    .map_err(|_| Error::new(format!("Invalid byte formatted string {text}")))?
                    .into(),
            ),
            (Kind::Timestamp, Json::String(text)) => Self::timestamp(Some(
                library::time::parse_timestamp(text)
                    .ok_or_else(|| Error::new(format!("Invalid date-time formatted string {text}")))?,
            ))?,
            (Kind::Duration, Json::String(text)) => Self::duration(Some(
                library::time::parse_duration(text).ok_or_else(|| Error::new(format!("Invalid duration {text}")))?,
            ))?,
            (Kind::List(type_), Json::Array(items)) => Self::List(List::from_json(items, type_.clone())),
            (Kind::Map(type_), Json::Object(fields)) => Self::Map(Map::from_json(fields, type_.clone())),
            (Kind::Object(type_), Json::Object(fields)) => {
                Self::Object(Object { type_: type_.clone(), fields: ObjectFields::Json(fields) })
            }
            (Kind::Optional(type_), _) => Self::some(Self::from_json(json, type_)?),
            (Kind::Opaque(Opaque::Quantity), _) => {
                let quantity = Quantity::from_value(json).map_err(|message| Error::new(message.to_string()))?;
                Self::Opaque(super::Opaque::quantity(quantity))
            }
            _ => return Err(mismatch()),
        })
    }

    /// The value as JSON: bytes as base64, times as text, absent fields left out.
    ///
    /// # Errors
    ///
    /// Fails if the value has no JSON representation or the budget is exhausted.
    pub fn to_json(&self, budget: &mut Budget) -> Result<Json, Error> {
        budget.charge_bytes(self.size())?;
        Ok(match self {
            Self::Null => Json::Null,
            Self::Bool(value) => (*value).into(),
            Self::Int(value) => (*value).into(),
            Self::Uint(value) => (*value).into(),
            Self::Double(value) => Json::from(*value),
            Self::String(text) => (**text).into(),
            Self::Bytes(bytes) => BASE64_STANDARD.encode(bytes).into(),
            Self::Timestamp(_) | Self::Duration(_) => {
                library::standard::value_to_string(self).unwrap_or_default().into()
            }
            Self::List(list) => {
                budget.charge(1)?;
                let items = list.iter().map(|item| budget.nested(|budget| item?.to_json(budget)));
                Json::Array(items.collect::<Result<_, _>>()?)
            }
            Self::Map(map) => {
                budget.charge(1)?;
                let mut fields = serde_json::Map::new();
                for (key, value) in map.entries() {
                    let key = library::standard::value_to_string(&key.to_value()).unwrap_or_default();
                    fields.insert(key, budget.nested(|budget| value?.to_json(budget))?);
                }
                Json::Object(fields)
            }
            Self::Object(object) => {
                budget.charge(1)?;
                let mut fields = serde_json::Map::new();
                for (name, value) in object.fields() {
                    fields.insert(name.to_owned(), budget.nested(|budget| value?.to_json(budget))?);
                }
                Json::Object(fields)
            }
            Self::Optional(None) => Json::Null,
            Self::Optional(Some(value)) => return budget.nested(|budget| value.to_json(budget)),
            Self::Opaque(opaque) => opaque.text().ok_or_else(|| self.json_conversion_error())?.into(),
            Self::Type(_) => return Err(self.json_conversion_error()),
        })
    }

    fn json_conversion_error(&self) -> Error {
        Error::new(format!("type conversion error from '{}' to 'google.protobuf.Value'", &*self.type_name()))
    }
}

/// Converts `json` without a schema.
fn from_dyn_json(json: &Json) -> Value<'_> {
    match json {
        Json::Null => Value::Null,
        Json::Bool(value) => Value::Bool(*value),
        Json::Number(number) => match (number.as_i64(), number.as_u64()) {
            (Some(value), _) => Value::Int(value),
            (_, Some(value)) => Value::Uint(value),
            _ => Value::Double(number.as_f64().unwrap_or(f64::NAN)),
        },
        Json::String(text) => Value::String(Text::Borrowed(text)),
        Json::Array(items) => Value::List(List::from_json(items, DYN_LIST.clone())),
        Json::Object(fields) => Value::Map(Map::from_json(fields, DYN_MAP.clone())),
    }
}

fn json_type(json: &Json) -> &'static str {
    match json {
        Json::Null => "null",
        Json::Bool(_) => "bool",
        Json::Number(number) if number.is_f64() => "double",
        Json::Number(_) => "int",
        Json::String(_) => "string",
        Json::Array(_) => "list",
        Json::Object(_) => "map",
    }
}
