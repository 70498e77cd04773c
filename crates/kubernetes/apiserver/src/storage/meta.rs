//! Reading and writing `metadata` of untyped objects.

use jiff::Timestamp;
use serde_json::{Map, Value};
use uuid::Uuid;

/// The alphabet of generated names. As in Kubernetes, it has no vowels and no easily confused characters.
const SUFFIX_ALPHABET: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
/// `generateName` is truncated to this length before the suffix is added.
const MAX_NAME_PREFIX_BYTES: usize = 58;
const SUFFIX_LEN: usize = 5;

/// The current time, truncated to seconds like all metadata timestamps.
pub(crate) fn now() -> Timestamp {
    let now = Timestamp::now();
    Timestamp::from_second(now.as_second()).unwrap_or(now)
}

/// Formats a metadata timestamp.
pub(crate) fn rfc3339(time: Timestamp) -> String {
    Timestamp::from_second(time.as_second()).unwrap_or(time).to_string()
}

pub(crate) fn new_uid() -> String {
    Uuid::new_v4().to_string()
}

pub(crate) fn random() -> u64 {
    let (high, low) = Uuid::new_v4().as_u64_pair();
    high ^ low.rotate_left(17)
}

/// Appends a random suffix to a `generateName` prefix.
pub(crate) fn generate_name(prefix: &str) -> String {
    let mut end = prefix.len().min(MAX_NAME_PREFIX_BYTES);
    while !prefix.is_char_boundary(end) {
        end -= 1;
    }
    let mut name = prefix[..end].to_owned();
    for byte in Uuid::new_v4().as_bytes().iter().take(SUFFIX_LEN) {
        name.push(char::from(SUFFIX_ALPHABET[usize::from(*byte) % SUFFIX_ALPHABET.len()]));
    }
    name
}

/// A string field; empty when absent.
pub(crate) fn string_field<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// A field of `metadata`; empty when absent.
pub(crate) fn field<'a>(object: &'a Value, key: &str) -> &'a str {
    object.get("metadata").map(|metadata| string_field(metadata, key)).unwrap_or_default()
}

/// Returns `metadata` for modification. See [`object_mut`].
pub(crate) fn metadata_mut(object: &mut Value) -> &mut Map<String, Value> {
    object_mut(object, "metadata")
}

/// Returns the object at `key` for modification. A missing or non-object value is replaced with an empty object.
pub(crate) fn object_mut<'a>(object: &'a mut Value, key: &str) -> &'a mut Map<String, Value> {
    if !object.is_object() {
        *object = Value::Object(Map::new());
    }
    let field = &mut object[key];
    if !field.is_object() {
        *field = Value::Object(Map::new());
    }
    field.as_object_mut().expect("it was made an object above")
}

/// Sets or removes a field.
pub(crate) fn set(fields: &mut Map<String, Value>, key: &str, value: Option<Value>) {
    match value {
        Some(value) => fields.insert(key.to_owned(), value),
        None => fields.remove(key),
    };
}

/// The finalizers of an object.
pub(crate) fn finalizers(object: &Value) -> Vec<String> {
    let list = object.get("metadata").and_then(|metadata| metadata.get("finalizers")).and_then(Value::as_array);
    list.into_iter().flatten().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// Adds a finalizer, unless the object has it.
pub(crate) fn add_finalizer(object: &mut Value, finalizer: &str) {
    let mut names = finalizers(object);
    if !names.iter().any(|existing| existing == finalizer) {
        names.push(finalizer.to_owned());
        metadata_mut(object).insert("finalizers".into(), names.into());
    }
}

/// Whether the object is being deleted.
pub(crate) fn is_deleting(object: &Value) -> bool {
    !field(object, "deletionTimestamp").is_empty()
}
