//! `serde_json`, with parsing functions that are safe for untrusted input. The workspace imports this crate under the
//! name `serde_json`, and all types are those of the original.
//!
//! With the feature `raw_value`, which axum and the informers need, `serde_json` gives one key a special meaning. When
//! it decodes a [`Value`] from an object that starts with [`RESERVED_KEY`], it parses that key's string as another JSON
//! document, with a new recursion limit. A few hundred kilobytes of such documents inside each other overflow the stack,
//! which aborts the process. The functions here refuse the key.
//!
//! [`Deserializer`] and `T::deserialize(&value)` are not checked. Code that builds a [`Value`] from another untrusted
//! format must call [`check_value`].

pub use unchecked_json::*;

use memchr::{memchr2, memmem};
use serde::de::{Deserialize, DeserializeOwned, Error as _};

/// The object key that no document may contain.
pub const RESERVED_KEY: &str = "$serde_json::private::RawValue";
/// The length of an escape such as `\u0024`, which is the longest form of a character of the key.
const ESCAPE_BYTES: usize = 6;

/// Like the original `from_slice`.
///
/// # Errors
/// Also if the document contains [`RESERVED_KEY`].
pub fn from_slice<'a, T: Deserialize<'a>>(json: &'a [u8]) -> Result<T> {
    check_text(json)?;
    unchecked_json::from_slice(json)
}

/// Like the original `from_str`.
///
/// # Errors
/// Also if the document contains [`RESERVED_KEY`].
pub fn from_str<'a, T: Deserialize<'a>>(json: &'a str) -> Result<T> {
    check_text(json.as_bytes())?;
    unchecked_json::from_str(json)
}

/// Like the original `from_reader`, but reads all input first.
///
/// # Errors
/// Also if the document contains [`RESERVED_KEY`].
pub fn from_reader<R: std::io::Read, T: DeserializeOwned>(mut reader: R) -> Result<T> {
    let mut json = Vec::new();
    reader.read_to_end(&mut json).map_err(Error::io)?;
    from_slice(&json)
}

/// Like the original `from_value`.
///
/// # Errors
/// Also if the value contains [`RESERVED_KEY`].
pub fn from_value<T: DeserializeOwned>(value: Value) -> Result<T> {
    check_value(&value)?;
    unchecked_json::from_value(value)
}

/// Checks a value that was not parsed by this crate.
///
/// # Errors
/// If it contains [`RESERVED_KEY`].
pub fn check_value(value: &Value) -> Result<()> {
    match value {
        Value::Array(items) => items.iter().try_for_each(check_value),
        Value::Object(fields) if fields.contains_key(RESERVED_KEY) => Err(reserved_key_error()),
        Value::Object(fields) => fields.values().try_for_each(check_value),
        _ => Ok(()),
    }
}

fn check_text(json: &[u8]) -> Result<()> {
    // The key is either spelled out, or has at least one escape.
    if memmem::find(json, RESERVED_KEY.as_bytes()).is_none() && memmem::find(json, b"\\u00").is_none() {
        return Ok(());
    }
    let mut rest = json;
    while let Some((string, after)) = next_string(rest) {
        if after.trim_ascii_start().starts_with(b":") && is_reserved_key(string) {
            return Err(reserved_key_error());
        }
        rest = after;
    }
    Ok(())
}

/// Returns the next string with its quotes, and the text after it.
fn next_string(json: &[u8]) -> Option<(&[u8], &[u8])> {
    let start = memchr::memchr(b'"', json)?;
    let mut offset = start + 1;
    loop {
        offset += memchr2(b'"', b'\\', json.get(offset..)?)?;
        if json[offset] == b'"' {
            return Some((&json[start..=offset], &json[offset + 1..]));
        }
        offset += 2;
    }
}

fn is_reserved_key(quoted: &[u8]) -> bool {
    let possible_lengths = RESERVED_KEY.len() + 2..=RESERVED_KEY.len() * ESCAPE_BYTES + 2;
    possible_lengths.contains(&quoted.len())
        && matches!(quoted[1], b'$' | b'\\')
        && unchecked_json::from_slice::<String>(quoted).is_ok_and(|key| key == RESERVED_KEY)
}

fn reserved_key_error() -> Error {
    Error::custom(format!("the key {RESERVED_KEY:?} is reserved; use another name"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_key_is_refused_in_every_spelling() {
        let all_escaped: String = RESERVED_KEY.bytes().map(|byte| format!("\\u{byte:04X}")).collect();
        for key in [RESERVED_KEY.to_owned(), RESERVED_KEY.replace('V', "\\u0056"), all_escaped] {
            let json = format!(r#"{{"a\\": ["\"", {{"{key}" : "[1]"}}]}}"#);
            assert_eq!(unchecked_json::from_str::<Value>(&json).unwrap(), json!({"a\\": ["\"", [1]]}));
            let errors = [from_str::<Value>(&json), from_slice(json.as_bytes()), from_reader(json.as_bytes())];
            for error in errors.map(Result::unwrap_err) {
                assert!(error.to_string().contains("is reserved"), "{json}: {error}");
            }
        }
        assert!(from_value::<Value>(json!([{"a": {RESERVED_KEY: "1"}}])).is_err());
    }

    #[test]
    fn the_same_text_is_accepted_inside_strings() {
        let value = json!({"a": RESERVED_KEY, "b": json!({RESERVED_KEY: "1"}).to_string(), "\u{1}": [RESERVED_KEY]});
        assert_eq!(from_str::<Value>(&value.to_string()).unwrap(), value);
        assert_eq!(from_value::<Value>(value.clone()).unwrap(), value);
        assert!(from_str::<Value>("\"\\u00\\").unwrap_err().is_eof());
    }
}
