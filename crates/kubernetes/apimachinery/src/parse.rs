//! Parses JSON request bodies, reporting duplicate keys and limiting nesting. Error messages match Go's decoder.

#[cfg(test)]
mod tests;
pub mod yaml;

use serde::de::{DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Map, Number, Value};
use std::fmt::{self, Write as _};

/// Maximum nesting depth of a parsed or patched object.
pub const MAX_DEPTH: usize = 128;
/// Maximum strict decoding errors reported per body, as upstream.
const MAX_STRICT_ERRORS: usize = 100;
/// The path of a duplicate key is cut off at this length, because each report would repeat the keys above it.
const MAX_REPORTED_PATH_BYTES: usize = 1024;

/// Parses JSON and names the duplicate keys, as `spec.foo` or `spec.containers[0].name`; the last
/// of several values is kept, as in Go.
///
/// # Errors
///
/// Returns upstream's `couldn't get version/kind; json parse error: ...` for invalid JSON.
pub fn strict(bytes: &[u8]) -> Result<(Value, Vec<String>), String> {
    value(bytes).map_err(|reason| format!("couldn't get version/kind; json parse error: {reason}"))
}

/// Like [`strict`], without the prefix on error messages.
///
/// # Errors
///
/// Returns Go's error message, such as `unexpected end of JSON input`.
pub fn value(bytes: &[u8]) -> Result<(Value, Vec<String>), String> {
    let mut path = String::new();
    let mut duplicates = Vec::new();
    let mut deserializer = serde_json::Deserializer::from_slice(bytes);
    let visitor = ValueVisitor { path: &mut path, duplicates: &mut duplicates };
    let parsed = visitor.deserialize(&mut deserializer).and_then(|value| deserializer.end().map(|()| value));
    parsed.map(|value| (value, duplicates)).map_err(|error| go_error_message(bytes, &error))
}

/// Formats the error for `fieldValidation=Strict`, such as `strict decoding error: unknown field "spec.foo"`. Returns
/// `None` if both lists are empty.
pub fn strict_decoding_error(unknown: &[String], duplicates: &[String]) -> Option<String> {
    let strict_errors = strict_errors(unknown, duplicates);
    (!strict_errors.is_empty()).then(|| format!("strict decoding error: {}", strict_errors.join(", ")))
}

/// Returns one message per unknown or duplicate field, such as `unknown field "spec.foo"`.
pub fn strict_errors(unknown: &[String], duplicates: &[String]) -> Vec<String> {
    let unknown = unknown.iter().map(|path| format!("unknown field {path:?}"));
    let duplicates = duplicates.iter().map(|path| format!("duplicate field {path:?}"));
    unknown.chain(duplicates).take(MAX_STRICT_ERRORS).collect()
}

/// Whether `value` nests at most `limit` levels. Recursion stops at the limit.
pub fn depth_within(value: &Value, limit: usize) -> bool {
    match value {
        Value::Array(items) => limit > 0 && items.iter().all(|item| depth_within(item, limit - 1)),
        Value::Object(fields) => limit > 0 && fields.values().all(|field| depth_within(field, limit - 1)),
        _ => true,
    }
}

struct ValueVisitor<'a> {
    path: &'a mut String,
    duplicates: &'a mut Vec<String>,
}

impl<'de> DeserializeSeed<'de> for ValueVisitor<'_> {
    type Value = Value;
    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for ValueVisitor<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }
    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }
    fn visit_i64<E>(self, value: i64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_u64<E>(self, value: u64) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_f64<E: Error>(self, value: f64) -> Result<Value, E> {
        Number::from_f64(value).map(Value::Number).ok_or_else(|| E::custom("number out of range"))
    }
    fn visit_str<E>(self, value: &str) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_string<E>(self, value: String) -> Result<Value, E> {
        Ok(value.into())
    }
    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Value, A::Error> {
        let mut items = Vec::new();
        let parent_len = self.path.len();
        loop {
            // Writing to a String cannot fail.
            let _ = write!(self.path, "[{}]", items.len());
            let item =
                seq.next_element_seed(ValueVisitor { path: &mut *self.path, duplicates: &mut *self.duplicates })?;
            self.path.truncate(parent_len);
            match item {
                Some(item) => items.push(item),
                None => return Ok(Value::Array(items)),
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Value, A::Error> {
        let mut fields = Map::new();
        let parent_len = self.path.len();
        while let Some(key) = map.next_key::<String>()? {
            if parent_len > 0 {
                self.path.push('.');
            }
            self.path.push_str(&key);
            if self.duplicates.len() < MAX_STRICT_ERRORS && fields.contains_key(&key) {
                let path = &self.path[..self.path.floor_char_boundary(MAX_REPORTED_PATH_BYTES)];
                if !self.duplicates.iter().any(|reported| reported == path) {
                    self.duplicates.push(path.to_owned());
                }
            }
            let value =
                map.next_value_seed(ValueVisitor { path: &mut *self.path, duplicates: &mut *self.duplicates })?;
            self.path.truncate(parent_len);
            fields.insert(key, value);
        }
        Ok(Value::Object(fields))
    }
}

/// Translates a serde_json error into the message of Go's decoder.
fn go_error_message(bytes: &[u8], error: &serde_json::Error) -> String {
    if error.is_eof() {
        return "unexpected end of JSON input".into();
    }
    let message = error.to_string();
    let context = [
        ("expected value", "looking for beginning of value"),
        ("key must be a string", "looking for beginning of object key string"),
        ("trailing comma", "looking for beginning of value"),
        ("expected `:`", "after object key"),
        ("expected `,` or `}`", "after object key:value pair"),
        ("expected `,` or `]`", "after array element"),
        ("trailing characters", "after top-level value"),
        ("control character", "in string literal"),
        ("invalid escape", "in string escape code"),
        ("invalid number", "in numeric literal"),
        ("expected ident", "in literal"),
    ]
    .iter()
    .find(|(prefix, _)| message.starts_with(prefix));
    if message.starts_with("recursion limit exceeded") {
        return "exceeded max depth".into();
    }
    let Some((_, context)) = context else { return message };
    let line_start: usize =
        bytes.split_inclusive(|b| *b == b'\n').take(error.line().saturating_sub(1)).map(<[u8]>::len).sum();
    let offset = (line_start + error.column()).saturating_sub(1);
    // A UTF-8 character is at most four bytes long.
    let window = bytes.get(offset..bytes.len().min(offset + 4)).unwrap_or_default();
    match window.utf8_chunks().next().and_then(|chunk| chunk.valid().chars().next()) {
        Some(character) => format!("invalid character {character:?} {context}"),
        None => message,
    }
}
