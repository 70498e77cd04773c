//! Validates objects against a schema: types, formats, required fields, enums and list uniqueness.

use super::{ListType, QUANTITY, Schema, formats};
use crate::quantity::Quantity;
use crate::status::{FieldError, FieldErrorKind};
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::fmt::Write as _;

/// Maximum errors reported per object.
pub(super) const MAX_ERRORS: usize = 100;

impl Schema {
    /// Every violation of types, formats, required fields, enums and list types (at most 100).
    #[must_use]
    pub fn validate(&self, object: &Value) -> Vec<FieldError> {
        self.validate_update(object, None)
    }

    /// Like [`Self::validate`], but skips values that are unchanged from `old` (ratcheting).
    #[must_use]
    pub fn validate_update(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        let mut errors = Vec::new();
        self.validate_node(object, old, &mut String::new(), &mut errors);
        errors.truncate(MAX_ERRORS);
        errors
    }

    /// Validates the value at `path`. Restores `path` before returning.
    pub(super) fn validate_node(
        &self,
        value: &Value,
        old: Option<&Value>,
        path: &mut String,
        errors: &mut Vec<FieldError>,
    ) {
        if errors.len() >= MAX_ERRORS || old == Some(value) {
            return;
        }
        if value.is_null() {
            if !self.nullable && !self.type_.is_empty() {
                errors.push(type_error(path, &self.type_, "null".into()));
            }
            return;
        }
        if !self.check_type(value, path, errors) {
            return;
        }
        if !self.enum_.is_empty() && !self.enum_.contains(value) {
            let supported: Vec<String> = self.enum_.iter().map(ToString::to_string).collect();
            errors.push(FieldError {
                kind: FieldErrorKind::NotSupported,
                field: path.clone(),
                value: Some(value.clone()),
                detail: format!("supported values: {}", supported.join(", ")),
            });
        }
        if let Some(constraints) = &self.constraints {
            constraints.check(value, path, errors);
        }
        let parent_len = path.len();
        match value {
            Value::Object(fields) => {
                for name in self.required.iter().filter(|name| !fields.contains_key(*name)) {
                    errors.push(required_error(join_path(path, name)));
                }
                for (name, value) in fields {
                    if let Some(schema) = self.field(name) {
                        push_field(path, name);
                        schema.validate_node(value, old.and_then(|old| old.get(name)), path, errors);
                        path.truncate(parent_len);
                    }
                }
            }
            Value::Array(items) => {
                // Ratcheting: allow duplicates if the old list already had some.
                let mut old_duplicates = Vec::new();
                self.check_unique(old.and_then(Value::as_array).map_or(&[], Vec::as_slice), path, &mut old_duplicates);
                if old_duplicates.is_empty() {
                    self.check_unique(items, path, errors);
                }
                if let Some(schema) = &self.items {
                    let old_items = self.old_items(items, old);
                    for (index, item) in items.iter().enumerate() {
                        // Writing to a String cannot fail.
                        let _ = write!(path, "[{index}]");
                        schema.validate_node(item, old_items.of(index, item), path, errors);
                        path.truncate(parent_len);
                    }
                }
            }
            _ => {}
        }
    }

    fn check_type(&self, value: &Value, path: &str, errors: &mut Vec<FieldError>) -> bool {
        if self.component.as_deref() == Some(QUANTITY) {
            if let Err(message) = Quantity::from_value(value) {
                errors.push(invalid_error(path, value, message.to_string()));
            }
            return true;
        }
        if self.int_or_string || self.format == "int-or-string" {
            if !(value.is_string() || value.is_i64() || value.is_u64()) {
                errors.push(type_error(path, "integer,string", type_name(value).into()));
                return false;
            }
            return true;
        }
        let type_matches = match self.type_.as_str() {
            "" => true,
            "object" => value.is_object(),
            "array" => value.is_array(),
            "string" => value.is_string(),
            "boolean" => value.is_boolean(),
            "integer" => is_integer(value),
            "number" => value.is_number(),
            _ => true,
        };
        if !type_matches {
            errors.push(type_error(path, &self.type_, type_name(value).into()));
            return false;
        }
        if !formats::matches_format(&self.format, value) {
            errors.push(type_error(path, &self.format, value.clone()));
            return false;
        }
        true
    }

    fn check_unique(&self, items: &[Value], path: &str, errors: &mut Vec<FieldError>) {
        let allows_duplicates = self.repeats;
        if allows_duplicates {
            return;
        }
        let mut seen = BTreeSet::new();
        for (index, item) in items.iter().enumerate() {
            let key = match self.list_type {
                Some(ListType::Set) => item.clone(),
                Some(ListType::Map) => self.map_key(item),
                _ => return,
            };
            if !seen.insert(key.to_string()) {
                errors.push(FieldError {
                    kind: FieldErrorKind::Duplicate,
                    field: format!("{path}[{index}]"),
                    value: Some(key),
                    detail: String::new(),
                });
            }
        }
    }

    /// The values of an item's map keys, with their defaults where absent.
    pub(super) fn map_key(&self, item: &Value) -> Value {
        let keys = self.list_map_keys.iter().filter_map(|key| {
            let default = || self.items.as_ref()?.field(key)?.default.clone();
            Some((key.clone(), item.get(key).cloned().or_else(default)?))
        });
        Value::Object(keys.collect::<Map<_, _>>())
    }
}

/// JSON Schema treats integral floats such as `1.0` as integers.
fn is_integer(value: &Value) -> bool {
    value.is_i64() || value.is_u64() || value.as_f64().is_some_and(|number| number.fract() == 0.0)
}

pub(super) fn type_name(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(_) if is_integer(value) => "integer",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

fn type_error(path: &str, expected: &str, actual: Value) -> FieldError {
    let detail = format!("{path} in body must be of type {expected}: {actual}");
    FieldError { kind: FieldErrorKind::TypeInvalid, field: path.to_owned(), value: Some(actual), detail }
}

pub(super) fn invalid_error(path: &str, value: &Value, detail: String) -> FieldError {
    FieldError { kind: FieldErrorKind::Invalid, field: path.to_owned(), value: Some(value.clone()), detail }
}

pub(super) fn required_error(field: String) -> FieldError {
    FieldError { kind: FieldErrorKind::Required, field, value: None, detail: String::new() }
}

/// Appends a field name to `path`.
pub(super) fn push_field(path: &mut String, name: &str) {
    if !path.is_empty() {
        path.push('.');
    }
    path.push_str(name);
}

pub(super) fn join_path(path: &str, name: &str) -> String {
    let mut field = path.to_owned();
    push_field(&mut field, name);
    field
}
