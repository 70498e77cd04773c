//! Validates objects against a schema: types, formats, required fields, enums and list uniqueness.

use super::work::{MAX_STEPS, NODE_STEPS, Validation, quoted, too_complex_error};
use super::{ListType, QUANTITY, Schema, formats};
use crate::quantity::Quantity;
use crate::size::Size;
use crate::status::{FieldError, FieldErrorKind};
use serde_json::{Map, Value};
use std::collections::BTreeSet;
use std::fmt::Write as _;

impl Schema {
    /// Every violation of types, formats, required fields, enums and list types (at most 100). An object whose
    /// validation would take too long is invalid.
    pub fn validate(&self, object: &Value) -> Vec<FieldError> {
        self.validate_update(object, None)
    }

    /// Like [`Self::validate`], but skips values that are unchanged from `old` (ratcheting).
    pub fn validate_update(&self, object: &Value, old: Option<&Value>) -> Vec<FieldError> {
        self.validate_within(object, old, MAX_STEPS).unwrap_or_else(|| vec![too_complex_error()])
    }

    /// Like [`Self::validate_update`], but returns `None` after `max_steps` steps of a few nanoseconds each.
    pub fn validate_within(&self, object: &Value, old: Option<&Value>, max_steps: usize) -> Option<Vec<FieldError>> {
        self.validate_in(object, old, &mut Validation::new(max_steps))
    }

    /// Like [`Self::validate_within`], with a step limit that several objects share.
    pub(crate) fn validate_in(
        &self,
        object: &Value,
        old: Option<&Value>,
        validation: &mut Validation,
    ) -> Option<Vec<FieldError>> {
        self.validate_node(object, old, &mut String::new(), validation);
        let errors = std::mem::take(&mut validation.errors);
        (!validation.is_exhausted()).then_some(errors)
    }

    /// Validates the value at `path`. Restores `path` before returning.
    pub(super) fn validate_node(
        &self,
        value: &Value,
        old: Option<&Value>,
        path: &mut String,
        validation: &mut Validation,
    ) {
        let text_bytes = value.as_str().map_or(0, str::len);
        if validation.is_finished() || old == Some(value) || !validation.steps.spend(NODE_STEPS + text_bytes) {
            return;
        }
        if value.is_null() {
            if !self.nullable && !self.type_.is_empty() {
                validation.push(type_error(path, &self.type_, "null".into()));
            }
            return;
        }
        if !self.check_type(value, path, validation) {
            return;
        }
        self.check_enum(value, path, validation);
        if let Some(constraints) = &self.constraints {
            constraints.check(value, path, validation);
        }
        match value {
            Value::Object(fields) => self.validate_fields(fields, old, path, validation),
            Value::Array(items) => self.validate_items(items, old, path, validation),
            _ => {}
        }
    }

    fn validate_fields(
        &self,
        fields: &Map<String, Value>,
        old: Option<&Value>,
        path: &mut String,
        validation: &mut Validation,
    ) {
        let name_steps = |name: &String| NODE_STEPS / 2 + name.len() / 16;
        for name in &self.required {
            if !validation.steps.spend(name_steps(name)) || validation.is_finished() {
                return;
            }
            if !fields.contains_key(name) {
                validation.push(required_error(join_path(path, name)));
            }
        }
        let parent_len = path.len();
        for (name, value) in fields {
            if !validation.steps.spend(name_steps(name)) || validation.is_finished() {
                return;
            }
            if let Some(schema) = self.field(name) {
                push_field(path, name);
                schema.validate_node(value, old.and_then(|old| old.get(name)), path, validation);
                path.truncate(parent_len);
            }
        }
    }

    fn validate_items(&self, items: &[Value], old: Option<&Value>, path: &mut String, validation: &mut Validation) {
        let old_list = old.and_then(Value::as_array).map_or(&[][..], Vec::as_slice);
        if !validation.steps.spend(self.key_steps().saturating_mul(1 + items.len() + old_list.len())) {
            return;
        }
        // Ratcheting: allow duplicates if the old list already had some.
        if self.duplicates(old_list).next().is_none() {
            for (index, key) in self.duplicates(items) {
                if validation.is_finished() {
                    return;
                }
                let (field, value) = (format!("{path}[{index}]"), Some(quoted(&key)));
                validation.push(FieldError { kind: FieldErrorKind::Duplicate, field, value, detail: String::new() });
            }
        }
        let Some(schema) = &self.items else { return };
        let (old_items, parent_len) = (self.old_items(items, old), path.len());
        for (index, item) in items.iter().enumerate() {
            if validation.is_finished() {
                return;
            }
            // Writing to a String cannot fail.
            let _ = write!(path, "[{index}]");
            schema.validate_node(item, old_items.of(index, item), path, validation);
            path.truncate(parent_len);
        }
    }

    fn check_enum(&self, value: &Value, path: &str, validation: &mut Validation) {
        if self.enum_.is_empty() {
            return;
        }
        let size = Size::of(value);
        let comparison_steps =
            if value.is_array() || value.is_object() { size.encoded_bytes } else { 1 + size.encoded_bytes / 64 };
        if !validation.steps.spend(comparison_steps.saturating_mul(self.enum_.len())) || self.enum_.contains(value) {
            return;
        }
        let supported: Vec<String> = self.enum_.iter().map(ToString::to_string).collect();
        let detail = format!("supported values: {}", supported.join(", "));
        validation.steps.spend(detail.len() + supported.len() * NODE_STEPS);
        let (field, value) = (path.to_owned(), Some(quoted(value)));
        validation.push(FieldError { kind: FieldErrorKind::NotSupported, field, value, detail });
    }

    fn check_type(&self, value: &Value, path: &str, validation: &mut Validation) -> bool {
        if self.component.as_deref() == Some(QUANTITY) {
            if let Err(message) = Quantity::from_value(value) {
                validation.push(invalid_error(path, value, message.to_string()));
            }
            return true;
        }
        if self.int_or_string || self.format == "int-or-string" {
            if !(value.is_string() || value.is_i64() || value.is_u64()) {
                validation.push(type_error(path, "integer,string", type_name(value).into()));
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
            validation.push(type_error(path, &self.type_, type_name(value).into()));
            return false;
        }
        if !formats::matches_format(&self.format, value) {
            validation.push(type_error(path, &self.format, quoted(value)));
            return false;
        }
        true
    }

    /// The index and the key of each item that repeats an earlier one, if the list type forbids that.
    fn duplicates<'a>(&'a self, items: &'a [Value]) -> impl Iterator<Item = (usize, Value)> + 'a {
        let allows_duplicates = self.repeats;
        let keys = items.iter().map_while(move |item| match self.list_type {
            _ if allows_duplicates => None,
            Some(ListType::Set) => Some(item.clone()),
            Some(ListType::Map) => Some(self.map_key(item)),
            _ => None,
        });
        let mut seen = BTreeSet::new();
        keys.enumerate().filter(move |(_, key)| !seen.insert(key.to_string()))
    }

    /// The steps for building the key of an item, apart from the values that the item itself has.
    fn key_steps(&self) -> usize {
        let steps = |key: &String| {
            let default = self.items.as_ref().and_then(|items| items.field(key)?.default.as_ref());
            NODE_STEPS + key.len() + default.map_or(0, |default| Size::of(default).weight())
        };
        self.list_map_keys.iter().map(steps).sum()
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
    FieldError { kind: FieldErrorKind::Invalid, field: path.to_owned(), value: Some(quoted(value)), detail }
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
