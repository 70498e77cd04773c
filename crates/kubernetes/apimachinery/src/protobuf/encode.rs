//! Encodes JSON objects as protobuf. Unset fields are omitted, and clients decode them as zero.

use super::table::{Cardinality, Field, Fields, ListLayout, Type, message_fields, message_for_kind};
use super::wire::{put_bytes, put_double, put_nested, put_number};
use super::{Error, MAGIC, malformed};
use crate::schema::decode_bytes;
use serde_json::Value;

/// Whether the kind has a protobuf encoding.
pub fn is_known(api_version: &str, kind: &str) -> bool {
    message_for_kind(api_version, kind).is_ok()
}

/// Encodes a built-in object or list, including the envelope.
///
/// # Errors
/// Fails if the kind is unknown or a field has the wrong type.
pub fn encode(object: &Value) -> Result<Vec<u8>, Error> {
    let (api_version, kind) = (str_field(object, "apiVersion"), str_field(object, "kind"));
    let mut raw = Vec::new();
    put_message(&mut raw, message_for_kind(api_version, kind)?.1, object)?;
    Ok(wrap_in_envelope(api_version, kind, &raw))
}

/// Encodes a length-prefixed watch event of a type such as `ADDED`.
pub fn encode_event(event_type: &str, object: &Value) -> Result<Vec<u8>, Error> {
    let object = encode(object)?;
    let mut frame = vec![0; 4];
    put_bytes(&mut frame, 1, event_type.as_bytes());
    put_nested(&mut frame, 2, |out| put_bytes(out, 1, &object));
    let length = u32::try_from(frame.len() - 4).map_err(|_| malformed("an event is too long"))?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}

/// Encodes a list incrementally, so that its items need not all be held as JSON.
#[derive(Debug)]
pub struct List<'a> {
    api_version: &'a str,
    kind: &'a str,
    item_fields: &'static Fields,
    /// The number of the field `items`.
    items_number: u32,
    raw: Vec<u8>,
}

impl<'a> List<'a> {
    /// An empty list of a kind such as `PodList`.
    pub fn new(api_version: &'a str, kind: &'a str, metadata: &Value) -> Result<Self, Error> {
        let unknown_type_error = || Error::UnknownType(format!("{api_version} {kind}"));
        let item_fields = message_for_kind(api_version, kind.strip_suffix("List").ok_or_else(unknown_type_error)?)?.1;
        let layout = ListLayout::of(message_for_kind(api_version, kind)?.0);
        let mut raw = Vec::new();
        put_value(&mut raw, layout.metadata, Type::Message("meta.v1.ListMeta"), metadata)?;
        Ok(Self { api_version, kind, item_fields, items_number: layout.items, raw })
    }

    /// Adds an object.
    pub fn push(&mut self, object: &Value) -> Result<(), Error> {
        put_nested(&mut self.raw, self.items_number, |out| put_message(out, self.item_fields, object))
    }

    /// Returns the encoded list, including the envelope.
    pub fn finish(self) -> Vec<u8> {
        wrap_in_envelope(self.api_version, self.kind, &self.raw)
    }
}

fn wrap_in_envelope(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(MAGIC.len() + api_version.len() + kind.len() + raw.len() + 32);
    out.extend_from_slice(MAGIC);
    put_nested(&mut out, 1, |out| {
        put_bytes(out, 1, api_version.as_bytes());
        put_bytes(out, 2, kind.as_bytes());
    });
    put_bytes(&mut out, 2, raw);
    // Empty `contentEncoding` and `contentType` mean uncompressed protobuf.
    put_bytes(&mut out, 3, b"");
    put_bytes(&mut out, 4, b"");
    out
}

/// Encodes `object` as a message with the given fields.
fn put_message(out: &mut Vec<u8>, fields: &Fields, object: &Value) -> Result<(), Error> {
    for (number, field) in fields {
        match field.name {
            "." => put_value(out, *number, field.type_, object)?,
            "=" => match (field.cardinality, field.type_, object) {
                // `JSONSchemaPropsOrBool.allows` is true when a schema is present.
                (Cardinality::Single, Type::Bool, Value::Object(_)) => put_number(out, *number, 1),
                (Cardinality::Single, Type::Bool, Value::Bool(_))
                | (Cardinality::Single, Type::Message(_), Value::Object(_))
                | (Cardinality::List, _, Value::Array(_)) => put_field(out, *number, field, object)?,
                _ => {}
            },
            name => match object.get(name) {
                None | Some(Value::Null) => {}
                Some(value) => put_field(out, *number, field, value)?,
            },
        }
    }
    Ok(())
}

fn put_field(out: &mut Vec<u8>, number: u32, field: &Field, value: &Value) -> Result<(), Error> {
    match (field.cardinality, value) {
        (Cardinality::Single, value) => put_value(out, number, field.type_, value),
        (Cardinality::List, Value::Array(items)) => {
            items.iter().try_for_each(|item| put_value(out, number, field.type_, item))
        }
        (Cardinality::Map, Value::Object(entries)) => entries.iter().try_for_each(|(key, value)| {
            put_nested(out, number, |out| {
                put_bytes(out, 1, key.as_bytes());
                put_value(out, 2, field.type_, value)
            })
        }),
        _ => Err(malformed(format!("{} has the wrong type", field.name))),
    }
}

/// Writes a single value.
fn put_value(out: &mut Vec<u8>, number: u32, type_: Type, value: &Value) -> Result<(), Error> {
    let type_error = || malformed(format!("{value} is not of the type {type_:?}"));
    match (type_, value) {
        // A null list item or map value is encoded as empty to preserve the entry.
        (_, Value::Null) => put_bytes(out, number, b""),
        (Type::String, Value::String(text)) => put_bytes(out, number, text.as_bytes()),
        (Type::Int, value) => put_number(out, number, as_integer(value).ok_or_else(type_error)?.cast_unsigned()),
        (Type::Bool, Value::Bool(value)) => put_number(out, number, u64::from(*value)),
        (Type::Double, Value::Number(value)) => put_double(out, number, value.as_f64().ok_or_else(type_error)?),
        (Type::Bytes, Value::String(text)) => {
            put_bytes(out, number, &decode_bytes(text).ok_or_else(type_error)?);
        }
        (Type::Time | Type::MicroTime, Value::String(text)) => {
            let (seconds, nanoseconds) = since_epoch(text).ok_or_else(type_error)?;
            put_nested(out, number, |out| {
                put_number(out, 1, seconds.cast_unsigned());
                put_number(out, 2, if type_ == Type::MicroTime { nanoseconds / 1000 * 1000 } else { 0 });
            });
        }
        (Type::Quantity, Value::String(text)) => put_nested(out, number, |out| put_bytes(out, 1, text.as_bytes())),
        (Type::Quantity, Value::Number(_)) | (Type::Json, _) => {
            put_nested(out, number, |out| put_bytes(out, 1, value.to_string().as_bytes()));
        }
        (Type::IntOrString, value) => {
            let text = value.as_str();
            let int = if text.is_some() { 0 } else { as_integer(value).ok_or_else(type_error)? };
            put_nested(out, number, |out| {
                put_number(out, 1, u64::from(text.is_some()));
                put_number(out, 2, int.cast_unsigned());
                put_bytes(out, 3, text.unwrap_or_default().as_bytes());
            });
        }
        (Type::Strings, Value::Array(items)) => {
            put_nested(out, number, |out| items.iter().try_for_each(|item| put_value(out, 1, Type::String, item)))?;
        }
        (Type::Message(name), value) => {
            let fields = message_fields(name)?;
            put_nested(out, number, |out| put_message(out, fields, value))?;
        }
        _ => return Err(type_error()),
    }
    Ok(())
}

/// Accepts integers and integral floats such as `1.0`.
fn as_integer(value: &Value) -> Option<i64> {
    let integral_float = || value.as_f64().filter(|number| number.fract() == 0.0 && number.abs() < 1e15);
    value.as_i64().or_else(|| integral_float().map(|number| number as i64))
}

/// Returns Unix seconds and subsecond nanoseconds.
fn since_epoch(text: &str) -> Option<(i64, u64)> {
    let time = crate::time::utc(text)?;
    let whole_seconds = time.with().subsec_nanosecond(0).build().ok()?;
    let elapsed = whole_seconds.duration_since(jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0));
    Some((elapsed.as_secs(), u64::try_from(time.subsec_nanosecond()).ok()?))
}

fn str_field<'a>(object: &'a Value, field: &str) -> &'a str {
    object[field].as_str().unwrap_or_default()
}
