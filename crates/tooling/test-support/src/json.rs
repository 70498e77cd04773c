//! Conversions between typed objects and JSON values that are cheap to compile.
//!
//! They go through JSON text, for which the serde code is already instantiated. `serde_json::from_value` and `to_value`
//! would instantiate it again for every nested type, in every test crate.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// Like `serde_json::from_value`.
///
/// # Errors
/// If the value does not match `T`.
pub fn from_value<T: DeserializeOwned>(value: Value) -> serde_json::Result<T> {
    serde_json::from_slice(value.to_string().as_bytes())
}

/// Like `serde_json::to_value`.
pub fn to_value<T: Serialize>(object: T) -> serde_json::Result<Value> {
    serde_json::from_slice(&serde_json::to_vec(&object)?)
}
