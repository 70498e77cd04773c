//! Detects and prunes unknown fields, and normalizes null and empty values.

use super::bytes::canonical;
use super::validate::push_field;
use super::{QUANTITY, Schema, object_meta};
use crate::protobuf::is_omitted;
use crate::time::utc;
use serde_json::{Map, Value};
use std::fmt::Write as _;

/// Maximum unknown fields reported per object, as upstream.
const MAX_UNKNOWN: usize = 100;

/// Required lists that default to empty when omitted, as `(component, field)`.
const MAY_BE_MISSING: [(&str, &str); 3] = [
    ("io.k8s.api.batch.v1.PodFailurePolicy", "rules"),
    ("io.k8s.api.core.v1.LimitRangeSpec", "limits"),
    ("io.k8s.api.storage.v1.CSINodeSpec", "drivers"),
];

impl Schema {
    /// Paths of fields that the schema does not know: `spec.template.foo`,
    /// `spec.containers[0].foo`. At most the first 100.
    #[must_use]
    pub fn unknown_fields(&self, object: &Value) -> Vec<String> {
        let mut found = Vec::new();
        self.collect_unknown(object, &mut String::new(), true, &mut found);
        found
    }

    /// Like [`Self::unknown_fields`], for a nested value without implicit `apiVersion`, `kind` and `metadata`.
    #[must_use]
    pub fn unknown_fields_of_part(&self, part: &Value) -> Vec<String> {
        let mut found = Vec::new();
        self.collect_unknown(part, &mut String::new(), false, &mut found);
        found
    }

    fn collect_unknown(&self, value: &Value, path: &mut String, root: bool, found: &mut Vec<String>) {
        let root = root || self.is_embedded_resource();
        if self.is_free_form() && !root {
            if let Some(resolved) = self.resolve_recursive_strict(value) {
                resolved.collect_unknown(value, path, false, found);
            }
            return;
        }
        let length = path.len();
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    if found.len() >= MAX_UNKNOWN {
                        return;
                    }
                    push_field(path, name);
                    match self.lookup(name, root) {
                        FieldLookup::Schema(schema) => schema.collect_unknown(value, path, false, found),
                        FieldLookup::FreeForm => {}
                        FieldLookup::Unknown => found.push(path.clone()),
                    }
                    path.truncate(length);
                }
            }
            Value::Array(items) => {
                let Some(schema) = &self.items else { return };
                for (index, item) in items.iter().enumerate() {
                    // Writing to a String cannot fail.
                    let _ = write!(path, "[{index}]");
                    schema.collect_unknown(item, path, false, found);
                    path.truncate(length);
                }
            }
            _ => {}
        }
    }

    /// Removes the fields that the schema does not know.
    pub fn prune(&self, object: &mut Value) {
        self.prune_node(object, true);
    }

    fn prune_node(&self, value: &mut Value, root: bool) {
        let root = root || self.is_embedded_resource();
        if self.is_free_form() && !root {
            if let Some(resolved) = self.resolve_recursive(value) {
                resolved.prune_node(value, false);
            }
            return;
        }
        match value {
            Value::Object(fields) => fields.retain(|name, value| match self.lookup(name, root) {
                FieldLookup::Schema(schema) => {
                    schema.prune_node(value, false);
                    true
                }
                FieldLookup::FreeForm => true,
                FieldLookup::Unknown => false,
            }),
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.prune_node(item, false));
                }
            }
            _ => {}
        }
    }

    /// Normalizes a built-in object as a round trip through Go would: drops nulls and `omitempty` zero values, converts
    /// times to UTC and removes line breaks from base64. Free-form fields are left unchanged.
    pub fn normalise(&self, object: &mut Value) {
        self.decode(object, false);
    }

    /// Like [`Self::normalise`], but keeps zero values, because an apply configuration uses them to overwrite live
    /// values.
    pub fn normalise_apply_config(&self, object: &mut Value) {
        self.decode(object, true);
    }

    fn decode(&self, object: &mut Value, keep_zero: bool) {
        if self.is_free_form() {
            if let Some(resolved) = self.resolve_recursive(object) {
                resolved.decode(object, keep_zero);
            }
            return;
        }
        match object {
            Value::Object(fields) => self.decode_fields(fields, keep_zero),
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.decode_element(item, keep_zero));
                }
            }
            Value::String(text) if self.format == "date-time" => {
                let microseconds = self.component.as_deref().is_some_and(|component| component.ends_with(".MicroTime"));
                if let Some(time) = in_utc(text, microseconds) {
                    *text = time;
                }
            }
            Value::String(text) if self.format == "byte" => {
                if let Some(plain) = canonical(text) {
                    *text = plain;
                }
            }
            _ => {}
        }
    }

    fn decode_fields(&self, fields: &mut Map<String, Value>, keep_zero: bool) {
        if self.properties.is_empty()
            && let Some(values) = &self.additional_properties
        {
            fields.values_mut().for_each(|value| values.decode_element(value, keep_zero));
            return;
        }
        fields.retain(|name, value| {
            if value.is_null() {
                return false;
            }
            if let Some(schema) = self.field(name) {
                schema.decode(value, keep_zero);
            }
            keep_zero || !is_zero(value) || !self.omits(name, value)
        });
        let component = self.component.as_deref().filter(|_| !keep_zero).unwrap_or_default();
        for (_, name) in MAY_BE_MISSING.iter().filter(|(owner, _)| *owner == component) {
            fields.entry(*name).or_insert_with(|| Value::Array(Vec::new()));
        }
    }

    /// Normalizes a list item or map value. Go decodes null there as the zero value.
    fn decode_element(&self, value: &mut Value, keep_zero: bool) {
        if !value.is_null() {
            return self.decode(value, keep_zero);
        }
        *value = match self.type_.as_str() {
            _ if self.component.as_deref() == Some(QUANTITY) => "0".into(),
            "string" => "".into(),
            "integer" | "number" => 0.into(),
            "boolean" => false.into(),
            "object" => Value::Object(Map::new()),
            "array" => Value::Array(Vec::new()),
            _ => return,
        };
    }

    /// Whether Go omits the field when it has this value. If it were stored, a Go client's read-modify-write would drop
    /// it, triggering a rollout or an immutability error.
    fn omits(&self, name: &str, value: &Value) -> bool {
        let omitted = self.component.as_deref().is_some_and(|component| is_omitted(component, name, value));
        omitted && !self.required.iter().any(|required| required == name)
    }

    /// Drops nulls from a custom resource's fields unless they are nullable or have a default. Normalizes metadata as
    /// for built-in kinds.
    pub fn drop_nulls(&self, object: &mut Value) {
        self.drop_nulls_of(object, true);
    }

    fn drop_nulls_of(&self, value: &mut Value, root: bool) {
        let root = root || self.is_embedded_resource();
        match value {
            Value::Object(fields) => fields.retain(|name, value| {
                if root && name == "metadata" {
                    object_meta().normalise(value);
                    return !value.is_null();
                }
                let Some(schema) = self.field(name) else { return true };
                if value.is_null() {
                    // Preserve values allowed by `additionalProperties: true`.
                    let free = schema.is_free_form() && !self.properties.contains_key(name);
                    return schema.nullable || schema.default.is_some() || free;
                }
                schema.drop_nulls_of(value, false);
                true
            }),
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.drop_nulls_of(item, false));
                }
            }
            _ => {}
        }
    }

    fn lookup(&self, name: &str, root: bool) -> FieldLookup<'_> {
        match self.field(name) {
            // A custom resource's schema can only restrict `name` and `generateName`.
            schema if root && name == "metadata" && schema.is_none_or(|schema| schema.component.is_none()) => {
                FieldLookup::Schema(object_meta())
            }
            Some(schema) => FieldLookup::Schema(schema),
            None if self.preserve_unknown_fields || self.is_free_form() => FieldLookup::FreeForm,
            None if root && matches!(name, "apiVersion" | "kind") => FieldLookup::FreeForm,
            None => FieldLookup::Unknown,
        }
    }
}

enum FieldLookup<'a> {
    Schema(&'a Schema),
    FreeForm,
    Unknown,
}

/// Formats a time in UTC with second or microsecond precision. Returns `None` if it is already normalized or is
/// invalid.
///
/// Clamps to the maximum [`jiff::Timestamp`]; a later time would make typed clients fail to decode the entire list.
fn in_utc(text: &str, microseconds: bool) -> Option<String> {
    let (max, format) = if microseconds {
        ("9999-12-30T22:00:00.000000Z", "%Y-%m-%dT%H:%M:%S%.6fZ")
    } else {
        ("9999-12-30T22:00:00Z", "%Y-%m-%dT%H:%M:%SZ")
    };
    if text.len() == max.len() && text.ends_with('Z') {
        return (text > max).then(|| max.to_owned());
    }
    let time = utc(text)?.strftime(format).to_string();
    Some(if *time > *max { max.to_owned() } else { time })
}

/// Whether `value` is the zero value of its type.
fn is_zero(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}

impl Schema {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `normalise_apply_config`")]
    pub fn normalise_wanted(&self, object: &mut Value) {
        self.normalise_apply_config(object)
    }
}
