//! Converts between JSON and the Kubernetes protobuf encoding, which Go clients use for built-in kinds.
//!
//! `messages.txt` has one line per message, followed by an indented line per field with its number, JSON name and type:
//!
//! - The name `.` inlines the field's members into the parent object.
//! - The name `=` makes the field the message's entire JSON value; the last one set wins.
//! - The type prefix `[]` is a list, and `{}` is a map with string keys.
//! - The suffix `!` keeps zero values and empty lists in JSON. They are otherwise omitted, because an unset field is
//!   encoded as zero.

mod encode;
mod table;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

pub use encode::{List, encode, encode_event, is_known};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::SignedDuration;
use serde_json::{Map, Value, json};
pub(crate) use table::is_omitted;
use table::{Cardinality, Fields, Type, is_zero, message_fields, message_for_kind};
use wire::{Payload, Reader};

/// Media type of the encoding.
pub const MEDIA_TYPE: &str = "application/vnd.kubernetes.protobuf";

/// First bytes of every body.
const MAGIC: &[u8] = b"k8s\0";
/// Maximum message nesting depth.
const MAX_DEPTH: usize = 64;

/// An encoding or decoding error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The data is malformed or does not match its message type.
    Malformed(String),
    /// The kind has no protobuf encoding.
    UnknownType(String),
}

impl std::fmt::Display for Error {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Malformed(message) => write!(f, "protobuf body: {message}"),
            Self::UnknownType(name) => write!(f, "no protobuf encoding of {name} is known"),
        }
    }
}

impl std::error::Error for Error {}

fn malformed(message: impl Into<String>) -> Error {
    Error::Malformed(message.into())
}

/// Decodes an enveloped object of a built-in kind into JSON.
///
/// # Errors
/// Fails on malformed data, an unknown field or an unknown kind.
pub fn decode(body: &[u8]) -> Result<Value, Error> {
    let envelope = body.strip_prefix(MAGIC).ok_or_else(|| malformed("missing magic prefix"))?;
    let (mut api_version, mut kind, mut raw) = (String::new(), String::new(), &[][..]);
    // The envelope is a `runtime.Unknown`: type metadata (field 1), the object (2) and its content encoding (3).
    let mut fields = Reader::new(envelope);
    while let Some((number, payload)) = fields.next_field().map_err(malformed)? {
        match (number, payload) {
            (1, Payload::Bytes(bytes)) => {
                let mut type_meta = Reader::new(bytes);
                while let Some((number, payload)) = type_meta.next_field().map_err(malformed)? {
                    match (number, payload) {
                        (1, Payload::Bytes(bytes)) => api_version = decode_string(bytes)?,
                        (2, Payload::Bytes(bytes)) => kind = decode_string(bytes)?,
                        _ => {}
                    }
                }
            }
            (2, Payload::Bytes(bytes)) => raw = bytes,
            (3, Payload::Bytes(encoding)) if !encoding.is_empty() => {
                return Err(malformed("unsupported content encoding"));
            }
            _ => {}
        }
    }
    let (name, fields) = message_for_kind(&api_version, &kind)?;
    let mut object = Map::new();
    object.insert("apiVersion".into(), api_version.into());
    object.insert("kind".into(), kind.into());
    decode_message(name, fields, raw, &mut object, 0)?;
    Ok(Value::Object(object))
}

/// Reads a message's fields into `object`.
fn decode_message(
    name: &str,
    fields: &Fields,
    bytes: &[u8],
    object: &mut Map<String, Value>,
    depth: usize,
) -> Result<(), Error> {
    if depth > MAX_DEPTH {
        return Err(malformed("exceeded max depth"));
    }
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next_field().map_err(malformed)? {
        let field = fields.get(&number).ok_or_else(|| malformed(format!("{name} has no field {number}")))?;
        let type_error = || malformed(format!("{name}.{} has the wrong type", field.name));
        match field.cardinality {
            Cardinality::Single => {
                if let (".", Type::Message(inner)) = (field.name, field.type_) {
                    let Payload::Bytes(bytes) = payload else { return Err(type_error()) };
                    decode_message(inner, message_fields(inner)?, bytes, object, depth + 1)?;
                    continue;
                }
                let value = decode_value(field.type_, &payload, depth)?.ok_or_else(type_error)?;
                if field.keeps_zero || !is_zero(field.type_, &value) {
                    object.insert(field.name.into(), value);
                }
            }
            Cardinality::List => {
                let list = object.entry(field.name).or_insert_with(|| Value::Array(Vec::new()));
                let Value::Array(list) = list else { return Err(type_error()) };
                match (field.type_, &payload) {
                    (Type::Int, Payload::Bytes(packed)) => {
                        let mut packed = Reader::new(packed);
                        while let Some(number) = packed.next_varint().map_err(malformed)? {
                            list.push(to_signed(number).into());
                        }
                    }
                    (type_, payload) => list.push(decode_value(type_, payload, depth)?.ok_or_else(type_error)?),
                }
            }
            Cardinality::Map => {
                let Payload::Bytes(entry) = payload else { return Err(type_error()) };
                let (key, value) = decode_map_entry(field.type_, entry, depth)?.ok_or_else(type_error)?;
                let map = object.entry(field.name).or_insert_with(|| Value::Object(Map::new()));
                let Value::Object(map) = map else { return Err(type_error()) };
                map.insert(key, value);
            }
        }
    }
    // Protobuf does not encode empty lists and maps, so restore those marked `!`.
    for field in fields.values().filter(|field| field.keeps_zero && field.cardinality != Cardinality::Single) {
        let empty = || {
            if field.cardinality == Cardinality::List { Value::Array(Vec::new()) } else { Value::Object(Map::new()) }
        };
        object.entry(field.name).or_insert_with(empty);
    }
    Ok(())
}

/// Decodes a map entry (key in field 1, value in field 2). Missing parts default to empty.
fn decode_map_entry(type_: Type, bytes: &[u8], depth: usize) -> Result<Option<(String, Value)>, Error> {
    let (mut key, mut value) = (String::new(), None);
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next_field().map_err(malformed)? {
        match (number, &payload) {
            (1, Payload::Bytes(bytes)) => key = decode_string(bytes)?,
            (2, payload) => value = decode_value(type_, payload, depth)?,
            _ => return Ok(None),
        }
    }
    let value = match value {
        Some(value) => Some(value),
        None => decode_value(type_, &Payload::Bytes(&[]), depth)?,
    };
    Ok(value.map(|value| (key, value)))
}

/// Decodes one value. Returns `None` on a wire type mismatch.
fn decode_value(type_: Type, payload: &Payload<'_>, depth: usize) -> Result<Option<Value>, Error> {
    Ok(Some(match (type_, payload) {
        (Type::Int, Payload::Varint(number)) => to_signed(*number).into(),
        (Type::Bool, Payload::Varint(number)) => (*number != 0).into(),
        (Type::Double, Payload::Fixed64(bits)) => json!(f64::from_bits(*bits)),
        (Type::String, Payload::Bytes(bytes)) => decode_string(bytes)?.into(),
        (Type::Bytes, Payload::Bytes(bytes)) => STANDARD.encode(bytes).into(),
        (Type::Time | Type::MicroTime, Payload::Bytes(bytes)) => decode_time(type_, bytes)?,
        (Type::Quantity, Payload::Bytes(bytes)) => match first_field(bytes)? {
            Some(quantity) => decode_string(quantity)?.into(),
            None => "0".into(),
        },
        (Type::IntOrString, Payload::Bytes(bytes)) => decode_int_or_string(bytes)?,
        (Type::Json, Payload::Bytes(bytes)) => match first_field(bytes)? {
            Some(raw) if !raw.is_empty() => crate::parse::value(raw).map_err(malformed)?.0,
            _ => Value::Null,
        },
        (Type::Strings, Payload::Bytes(bytes)) => {
            let (mut reader, mut list) = (Reader::new(bytes), Vec::new());
            while let Some((number, payload)) = reader.next_field().map_err(malformed)? {
                let (1, Payload::Bytes(item)) = (number, payload) else { return Ok(None) };
                list.push(Value::from(decode_string(item)?));
            }
            list.into()
        }
        (Type::Message(name), Payload::Bytes(bytes)) => {
            let mut object = Map::new();
            decode_message(name, message_fields(name)?, bytes, &mut object, depth + 1)?;
            match object.remove("=") {
                Some(unwrapped) => unwrapped,
                None => Value::Object(object),
            }
        }
        _ => return Ok(None),
    }))
}

/// Decodes a timestamp message. An empty message is an unset time, whereas explicit zeros are the Unix epoch.
fn decode_time(type_: Type, bytes: &[u8]) -> Result<Value, Error> {
    if bytes.is_empty() {
        return Ok(Value::Null);
    }
    let (mut seconds, mut nanoseconds) = (0, 0);
    let mut reader = Reader::new(bytes);
    while let Some((number, payload)) = reader.next_field().map_err(malformed)? {
        match (number, payload) {
            (1, Payload::Varint(number)) => seconds = to_signed(number),
            (2, Payload::Varint(number)) => nanoseconds = to_signed(number),
            _ => return Err(malformed("a time is malformed")),
        }
    }
    let out_of_range = || malformed("a time is out of range");
    let nanoseconds = SignedDuration::from_nanos(i32::try_from(nanoseconds).map_err(|_| out_of_range())?.into());
    let since_epoch = SignedDuration::from_secs(seconds).checked_add(nanoseconds).ok_or_else(out_of_range)?;
    let time = jiff::civil::date(1970, 1, 1).at(0, 0, 0, 0).checked_add(since_epoch).map_err(|_| out_of_range())?;
    let format = if type_ == Type::MicroTime { "%Y-%m-%dT%H:%M:%S%.6fZ" } else { "%Y-%m-%dT%H:%M:%SZ" };
    Ok(time.strftime(format).to_string().into())
}

fn decode_int_or_string(bytes: &[u8]) -> Result<Value, Error> {
    let (mut is_string, mut number, mut string) = (false, 0, String::new());
    let mut reader = Reader::new(bytes);
    while let Some((field, payload)) = reader.next_field().map_err(malformed)? {
        match (field, payload) {
            (1, Payload::Varint(kind)) => is_string = kind == 1,
            (2, Payload::Varint(value)) => number = to_signed(value),
            (3, Payload::Bytes(bytes)) => string = decode_string(bytes)?,
            _ => return Err(malformed("an IntOrString is malformed")),
        }
    }
    Ok(if is_string { string.into() } else { number.into() })
}

/// The bytes in a message's first field.
fn first_field(bytes: &[u8]) -> Result<Option<&[u8]>, Error> {
    let (mut reader, mut value) = (Reader::new(bytes), None);
    while let Some((number, payload)) = reader.next_field().map_err(malformed)? {
        match (number, payload) {
            (1, Payload::Bytes(bytes)) => value = Some(bytes),
            _ => return Err(malformed("a value is malformed")),
        }
    }
    Ok(value)
}

fn decode_string(bytes: &[u8]) -> Result<String, Error> {
    String::from_utf8(bytes.to_vec()).map_err(|_| malformed("a string is not UTF-8"))
}

/// Integers of every width are encoded as 64-bit two's complement.
fn to_signed(number: u64) -> i64 {
    number.cast_signed()
}
