//! Non-panicking accessors for JSON objects. Absent, null and mistyped fields read as empty; schema validation reports
//! type errors.

use serde_json::{Map, Value};
use std::collections::HashMap;

/// A string field; empty when absent.
pub(crate) fn str_field<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// An integer field.
pub(crate) fn int_field(value: &Value, key: &str) -> Option<i64> {
    value.get(key).and_then(Value::as_i64)
}

/// A boolean field; false when absent.
pub(crate) fn bool_field(value: &Value, key: &str) -> bool {
    value.get(key).and_then(Value::as_bool).unwrap_or_default()
}

/// A list field; empty when absent.
pub(crate) fn list_field<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value.get(key).and_then(Value::as_array).map_or(&[], Vec::as_slice)
}

/// The entries of a map field.
pub(crate) fn map_entries<'a>(value: &'a Value, key: &str) -> impl Iterator<Item = (&'a String, &'a Value)> {
    value.get(key).and_then(Value::as_object).into_iter().flatten()
}

/// Whether a field is absent, null, or an empty string, list or object.
pub(crate) fn is_empty(value: &Value, key: &str) -> bool {
    match value.get(key) {
        None | Some(Value::Null) => true,
        Some(Value::String(s)) => s.is_empty(),
        Some(Value::Array(items)) => items.is_empty(),
        Some(Value::Object(fields)) => fields.is_empty(),
        Some(_) => false,
    }
}

/// Whether a field is neither absent nor null.
pub(crate) fn is_set(value: &Value, key: &str) -> bool {
    value.get(key).is_some_and(|field| !field.is_null())
}

/// Iterates mutably over a list field.
pub(crate) fn list_items_mut<'a>(value: &'a mut Value, key: &str) -> impl Iterator<Item = &'a mut Value> {
    value.get_mut(key).and_then(Value::as_array_mut).into_iter().flatten()
}

/// Returns a mutable object field, creating it if absent. Returns `None` if it has another type.
pub(crate) fn ensure_object<'a>(value: &'a mut Value, key: &str) -> Option<&'a mut Map<String, Value>> {
    let field = value.as_object_mut()?.entry(key).or_insert(Value::Null);
    if field.is_null() {
        *field = Value::Object(Map::new());
    }
    field.as_object_mut()
}

/// Returns a mutable object field if it exists.
pub(crate) fn object_field_mut<'a>(value: &'a mut Value, key: &str) -> Option<&'a mut Value> {
    value.get_mut(key).filter(|field| field.is_object())
}

/// Sets a field that is absent or null.
pub(crate) fn set_default(value: &mut Value, key: &str, default: impl Into<Value>) {
    if let Some(fields) = value.as_object_mut() {
        let field = fields.entry(key).or_insert(Value::Null);
        if field.is_null() {
            *field = default.into();
        }
    }
}

/// Sets a field that is absent, null or an empty string.
pub(crate) fn set_default_str(value: &mut Value, key: &str, default: &str) {
    if value.is_object() && is_empty(value, key) {
        set_field(value, key, default);
    }
}

/// Sets a field of an object.
pub(crate) fn set_field(value: &mut Value, key: &str, new: impl Into<Value>) {
    if let Some(fields) = value.as_object_mut() {
        fields.insert(key.to_owned(), new.into());
    }
}

/// Removes a field of an object.
pub(crate) fn remove_field(value: &mut Value, key: &str) {
    if let Some(fields) = value.as_object_mut() {
        fields.remove(key);
    }
}

/// Null-tolerant equality: an absent field, null and an empty value are the same.
pub(crate) fn field_equals(a: &Value, b: &Value, key: &str) -> bool {
    a.get(key) == b.get(key) || (is_empty(a, key) && is_empty(b, key))
}

/// The items of a list by their `name`. Of several with the same name, the first is kept.
pub(crate) fn items_by_name(items: &[Value]) -> HashMap<&str, &Value> {
    items.iter().rev().map(|item| (str_field(item, "name"), item)).collect()
}
