//! JSON values as objects of a kind and back, by way of their text: the code that reads and writes a kind as text is built
//! already, and each other way builds it for all of the kind's fields anew, in every crate with tests.

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

/// `serde_json::from_value` by way of the text.
///
/// # Errors
/// When the value is not what the type looks like.
pub fn from_value<T: DeserializeOwned>(value: Value) -> serde_json::Result<T> {
    serde_json::from_slice(value.to_string().as_bytes())
}

/// `serde_json::to_value` by way of the text.
///
/// # Errors
/// When the object cannot be written.
pub fn to_value<T: Serialize>(object: T) -> serde_json::Result<Value> {
    serde_json::from_slice(&serde_json::to_vec(&object)?)
}
