//! The AT Protocol data model: conversion between JSON and DAG-CBOR, and content identifiers.
//!
//! Records are JSON in the HTTP API, but are stored and hashed as DAG-CBOR, a canonical subset of CBOR. `Ipld` is a
//! decoded value, a *block* is an encoded one, and a *blob* is an uploaded file. A content identifier (CID) is a hash
//! with a prefix that names the format.

pub use ipld_core::cid::Cid;
pub use ipld_core::ipld::Ipld;

use crate::CidString;
use data_encoding::BASE64_NOPAD;
use ipld_core::cid::multihash::Multihash;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

/// The deepest nesting that [`from_json`] accepts.
const MAX_DEPTH: usize = 32;
/// The largest integer that JavaScript peers represent exactly.
const MAX_INTEGER: f64 = 9_007_199_254_740_991.0;

// Multicodec codes.
const DAG_CBOR: u64 = 0x71;
const RAW: u64 = 0x55;
const SHA2_256: u64 = 0x12;

/// A value does not fit the data model.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid data: {0}")]
pub struct Error(String);

pub(crate) fn invalid(reason: impl ToString) -> Error {
    Error(reason.to_string())
}

/// Returns the CID of a DAG-CBOR block.
pub fn block_cid(block: &[u8]) -> Cid {
    cid(DAG_CBOR, block)
}

/// Returns the CID of a blob.
pub fn blob_cid(blob: &[u8]) -> Cid {
    cid(RAW, blob)
}

fn cid(codec: u64, bytes: &[u8]) -> Cid {
    Cid::new_v1(codec, Multihash::wrap(SHA2_256, &crate::sha256(bytes)).expect("32 bytes fit in a multihash"))
}

/// Encodes a value as canonical DAG-CBOR.
pub fn encode(value: &impl Serialize) -> Result<Vec<u8>, Error> {
    serde_ipld_dagcbor::to_vec(value).map_err(invalid)
}

/// Decodes exactly one DAG-CBOR value.
pub fn decode<T: DeserializeOwned>(block: &[u8]) -> Result<T, Error> {
    serde_ipld_dagcbor::from_slice(block).map_err(invalid)
}

/// Validates a JSON object and decodes its `$link` and `$bytes` values.
pub fn from_json(value: &Value) -> Result<Ipld, Error> {
    match convert(value, 0)? {
        map @ Ipld::Map(_) => Ok(map),
        _ => Err(invalid("the top-level value must be an object")),
    }
}

fn convert(value: &Value, depth: usize) -> Result<Ipld, Error> {
    if depth > MAX_DEPTH {
        return Err(invalid(format!("values are nested more than {MAX_DEPTH} levels deep")));
    }
    Ok(match value {
        Value::Null => Ipld::Null,
        Value::Bool(value) => Ipld::Bool(*value),
        Value::String(text) => Ipld::String(text.clone()),
        Value::Number(number) => match number.as_f64() {
            Some(number) if number.fract() == 0.0 && number.abs() <= MAX_INTEGER => Ipld::Integer(number as i128),
            _ => return Err(invalid(format!("{number} is not a 53-bit integer; write it as a string"))),
        },
        Value::Array(items) => Ipld::List(items.iter().map(|item| convert(item, depth + 1)).collect::<Result<_, _>>()?),
        Value::Object(object) => convert_object(object, depth)?,
    })
}

fn convert_object(object: &Map<String, Value>, depth: usize) -> Result<Ipld, Error> {
    if let Some(link) = object.get("$link") {
        return match link.as_str().and_then(|text| text.parse::<CidString>().ok()?.as_str().parse().ok()) {
            Some(cid) if object.len() == 1 => Ok(Ipld::Link(cid)),
            _ => Err(invalid("$link must be a CID and the only field of its object")),
        };
    }
    if let Some(bytes) = object.get("$bytes") {
        return match bytes.as_str().and_then(|text| BASE64_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok()) {
            Some(bytes) if object.len() == 1 => Ok(Ipld::Bytes(bytes)),
            _ => Err(invalid("$bytes must be base64 and the only field of its object")),
        };
    }
    let mut map = BTreeMap::new();
    for (key, value) in object {
        map.insert(key.clone(), convert(value, depth + 1)?);
    }
    let has_blob_fields = matches!(
        (map.get("ref"), map.get("mimeType"), map.get("size")),
        (Some(Ipld::Link(_)), Some(Ipld::String(_)), Some(Ipld::Integer(_)))
    );
    match object.get("$type").map(Value::as_str) {
        Some(None | Some("")) => Err(invalid("$type must be a non-empty string")),
        Some(Some("blob")) if !has_blob_fields => Err(invalid("a blob needs ref, mimeType and size")),
        _ => Ok(Ipld::Map(map)),
    }
}

/// Converts a value to JSON, with links as `$link` and bytes as `$bytes`. Omits the key that the JSON parser reserves.
pub fn to_json(value: &Ipld) -> Value {
    match value {
        Ipld::Null => Value::Null,
        Ipld::Bool(value) => json!(value),
        Ipld::Integer(number) => i64::try_from(*number).map_or_else(|_| json!(*number as f64), Value::from),
        Ipld::Float(number) => json!(number),
        Ipld::String(text) => json!(text),
        Ipld::Bytes(bytes) => json!({"$bytes": BASE64_NOPAD.encode(bytes)}),
        Ipld::Link(cid) => json!({"$link": cid.to_string()}),
        Ipld::List(items) => items.iter().map(to_json).collect(),
        Ipld::Map(map) => {
            let fields = map.iter().filter(|(key, _)| *key != serde_json::RESERVED_KEY);
            Value::Object(fields.map(|(key, value)| (key.clone(), to_json(value))).collect())
        }
    }
}
