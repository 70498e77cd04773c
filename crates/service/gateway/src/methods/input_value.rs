//! Decodes a method's input with errors that keep their [`Cause`]. Those of `serde_json` and `serde_urlencoded` have
//! only a message.

use super::input_errors::Cause;
use serde::de::value::{MapAccessDeserializer, MapDeserializer, SeqDeserializer, StringDeserializer};
use serde::de::{Deserializer, Error as _, IntoDeserializer, Unexpected, Visitor};
use serde_json::{Map, Value};

/// The input, or a part of it.
pub(super) enum InputValue {
    Json(Value),
    Query(Vec<(String, String)>),
    /// A parameter of a query, or the key of an object. It can also stand for a number or a boolean.
    Text(String),
}

fn object_entries<'de>(
    fields: Map<String, Value>,
) -> MapDeserializer<'de, impl Iterator<Item = (InputValue, InputValue)> + use<>, Cause> {
    MapDeserializer::new(fields.into_iter().map(|(key, value)| (InputValue::Text(key), InputValue::Json(value))))
}

fn query_entries<'de>(
    parameters: Vec<(String, String)>,
) -> MapDeserializer<'de, impl Iterator<Item = (InputValue, InputValue)> + use<>, Cause> {
    MapDeserializer::new(parameters.into_iter().map(|(name, value)| (InputValue::Text(name), InputValue::Text(value))))
}

/// Defines the methods for the types that a text can stand for. The visitor refuses a text that does not parse.
macro_rules! parse_text {
    ($($method:ident => $visit:ident),* $(,)?) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Cause> {
            if let Self::Text(text) = &self
                && let Ok(value) = text.parse()
            {
                return visitor.$visit(value);
            }
            self.deserialize_any(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for InputValue {
    type Error = Cause;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Cause> {
        match self {
            Self::Json(Value::Null) => visitor.visit_unit(),
            Self::Json(Value::Bool(value)) => visitor.visit_bool(value),
            Self::Json(Value::Number(number)) => {
                if let Some(value) = number.as_u64() {
                    visitor.visit_u64(value)
                } else if let Some(value) = number.as_i64() {
                    visitor.visit_i64(value)
                } else {
                    visitor.visit_f64(number.as_f64().unwrap_or(f64::NAN))
                }
            }
            Self::Json(Value::String(text)) | Self::Text(text) => visitor.visit_string(text),
            Self::Json(Value::Array(items)) => {
                SeqDeserializer::<_, Cause>::new(items.into_iter().map(Self::Json)).deserialize_any(visitor)
            }
            Self::Json(Value::Object(fields)) => object_entries(fields).deserialize_any(visitor),
            Self::Query(parameters) => query_entries(parameters).deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Cause> {
        if matches!(self, Self::Json(Value::Null)) { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    /// The visitor of a [`Map`] would take null for an empty object.
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Cause> {
        if matches!(self, Self::Json(Value::Null)) {
            return Err(Cause::invalid_type(Unexpected::Unit, &visitor));
        }
        self.deserialize_any(visitor)
    }

    /// A query is also a list of pairs, in which a name can repeat.
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Cause> {
        match self {
            Self::Query(parameters) => query_entries(parameters).deserialize_seq(visitor),
            other => other.deserialize_any(visitor),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, Cause> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Cause> {
        match self {
            Self::Json(Value::String(text)) | Self::Text(text) => visitor.visit_enum(StringDeserializer::new(text)),
            Self::Json(Value::Object(fields)) if fields.len() == 1 => {
                visitor.visit_enum(MapAccessDeserializer::new(object_entries(fields)))
            }
            _ => Err(Cause::invalid_type(Unexpected::Other("this value"), &"a string, or an object with one field")),
        }
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Cause> {
        visitor.visit_unit()
    }

    parse_text! {
        deserialize_bool => visit_bool,
        deserialize_u8 => visit_u8,
        deserialize_u16 => visit_u16,
        deserialize_u32 => visit_u32,
        deserialize_u64 => visit_u64,
        deserialize_i8 => visit_i8,
        deserialize_i16 => visit_i16,
        deserialize_i32 => visit_i32,
        deserialize_i64 => visit_i64,
        deserialize_f32 => visit_f32,
        deserialize_f64 => visit_f64,
    }

    serde::forward_to_deserialize_any! {
        char str string bytes byte_buf unit unit_struct tuple tuple_struct struct identifier
    }
}

impl IntoDeserializer<'_, Cause> for InputValue {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}
