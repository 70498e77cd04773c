//! The JSON form of a secret. `data` holds the values that are UTF-8 text, and `binaryData` the others in base64.

use crate::clusters::{Data, Error};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Map, Value, json};

/// The limit of a request body. JSON can escape one byte of a value as six.
pub const MAX_REQUEST_BYTES: usize = 512 << 10;

/// Returns an object with the fields `data` and `binaryData`.
pub fn encode_data(values: &Data) -> Value {
    let mut data = Map::new();
    let mut binary_data = Map::new();
    for (key, value) in values {
        match str::from_utf8(value.expose()) {
            Ok(text) => data.insert(key.clone(), text.into()),
            Err(_) => binary_data.insert(key.clone(), STANDARD.encode(value.expose()).into()),
        };
    }
    json!({"data": data, "binaryData": binary_data})
}

/// Reverses [`encode_data`]. Either field may be null.
///
/// # Errors
/// [`Error::Invalid`] if a field is not a map of strings, a value is not base64, or a key is in both fields.
pub fn decode_data(data: &Value, binary_data: &Value) -> Result<Data, Error> {
    let text = strings("data", data)?.into_iter();
    let mut values: Data = text.map(|(key, value)| (key.clone(), value.as_bytes().to_vec().into())).collect();
    for (key, value) in strings("binaryData", binary_data)? {
        let bytes = STANDARD.decode(value).map_err(|_| Error::Invalid("a value of binaryData is not base64".into()))?;
        if values.insert(key.clone(), bytes.into()).is_some() {
            return Err(Error::Invalid("a key is in both data and binaryData".to_owned()));
        }
    }
    Ok(values)
}

fn strings<'a>(field: &str, map: &'a Value) -> Result<Vec<(&'a String, &'a str)>, Error> {
    let entries = match map {
        Value::Null => Some(Vec::new()),
        Value::Object(map) => map.iter().map(|(key, value)| Some((key, value.as_str()?))).collect(),
        _ => None,
    };
    entries.ok_or_else(|| Error::Invalid(format!("{field} must be an object whose values are strings")))
}
