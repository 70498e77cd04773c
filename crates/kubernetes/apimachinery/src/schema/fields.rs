//! Detects and prunes unknown fields, and normalizes null and empty values.

use super::bytes::canonical_base64;
use super::validate::push_field;
use super::{QUANTITY, Schema, object_meta};
use crate::protobuf::is_omitted;
use crate::status::abbreviate;
use crate::time::utc;
use serde_json::{Map, Value};
use std::fmt::Write as _;

/// Maximum unknown fields reported per object, as upstream.
const MAX_UNKNOWN_FIELDS: usize = 100;

/// Required lists that default to empty when omitted, as `(component, field)`.
const DEFAULT_EMPTY_LISTS: [(&str, &str); 3] = [
    ("io.k8s.api.batch.v1.PodFailurePolicy", "rules"),
    ("io.k8s.api.core.v1.LimitRangeSpec", "limits"),
    ("io.k8s.api.storage.v1.CSINodeSpec", "drivers"),
];

impl Schema {
    /// Paths of fields that the schema does not know: `spec.template.foo`,
    /// `spec.containers[0].foo`. At most the first 100.
    pub fn unknown_fields(&self, object: &Value) -> Vec<String> {
        let mut unknown_paths = Vec::new();
        self.collect_unknown(object, &mut String::new(), true, &mut unknown_paths);
        unknown_paths
    }

    /// Like [`Self::unknown_fields`], for a nested value without implicit `apiVersion`, `kind` and `metadata`.
    pub(crate) fn unknown_fields_of_part(&self, part: &Value) -> Vec<String> {
        let mut unknown_paths = Vec::new();
        self.collect_unknown(part, &mut String::new(), false, &mut unknown_paths);
        unknown_paths
    }

    fn collect_unknown(
        &self,
        value: &Value,
        path: &mut String,
        is_resource_root: bool,
        unknown_paths: &mut Vec<String>,
    ) {
        let is_resource_root = is_resource_root || self.is_embedded_resource();
        if self.is_free_form() && !is_resource_root {
            if let Some(resolved) = self.resolve_recursive_strict(value) {
                resolved.collect_unknown(value, path, false, unknown_paths);
            }
            return;
        }
        let parent_len = path.len();
        match value {
            Value::Object(fields) => {
                for (name, value) in fields {
                    if unknown_paths.len() >= MAX_UNKNOWN_FIELDS {
                        return;
                    }
                    push_field(path, name);
                    match self.lookup(name, is_resource_root) {
                        FieldLookup::Schema(schema) => schema.collect_unknown(value, path, false, unknown_paths),
                        FieldLookup::FreeForm => {}
                        FieldLookup::Unknown => unknown_paths.push(abbreviate(path).into_owned()),
                    }
                    path.truncate(parent_len);
                }
            }
            Value::Array(items) => {
                let Some(schema) = &self.items else { return };
                for (index, item) in items.iter().enumerate() {
                    // Writing to a String cannot fail.
                    let _ = write!(path, "[{index}]");
                    schema.collect_unknown(item, path, false, unknown_paths);
                    path.truncate(parent_len);
                }
            }
            _ => {}
        }
    }

    /// Removes the fields that the schema does not know.
    pub fn prune(&self, object: &mut Value) {
        self.prune_node(object, true);
    }

    fn prune_node(&self, value: &mut Value, is_resource_root: bool) {
        let is_resource_root = is_resource_root || self.is_embedded_resource();
        if self.is_free_form() && !is_resource_root {
            if let Some(resolved) = self.resolve_recursive(value) {
                resolved.prune_node(value, false);
            }
            return;
        }
        match value {
            Value::Object(fields) => fields.retain(|name, value| match self.lookup(name, is_resource_root) {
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
        self.normalise_node(object, false);
    }

    /// Like [`Self::normalise`], but keeps zero values, because an apply configuration uses them to overwrite live
    /// values.
    pub fn normalise_apply_config(&self, object: &mut Value) {
        self.normalise_node(object, true);
    }

    fn normalise_node(&self, object: &mut Value, keep_zero: bool) {
        if self.is_free_form() {
            if let Some(resolved) = self.resolve_recursive(object) {
                resolved.normalise_node(object, keep_zero);
            }
            return;
        }
        match object {
            Value::Object(fields) => self.normalise_fields(fields, keep_zero),
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.normalise_element(item, keep_zero));
                }
            }
            Value::String(text) if self.format == "date-time" => {
                let has_microseconds =
                    self.component.as_deref().is_some_and(|component| component.ends_with(".MicroTime"));
                if let Some(time) = normalise_time(text, has_microseconds) {
                    *text = time;
                }
            }
            Value::String(text) if self.format == "byte" => {
                if let Some(canonical) = canonical_base64(text) {
                    *text = canonical;
                }
            }
            _ => {}
        }
    }

    fn normalise_fields(&self, fields: &mut Map<String, Value>, keep_zero: bool) {
        if self.properties.is_empty()
            && let Some(values) = &self.additional_properties
        {
            fields.values_mut().for_each(|value| values.normalise_element(value, keep_zero));
            return;
        }
        fields.retain(|name, value| {
            if value.is_null() {
                return false;
            }
            if let Some(schema) = self.field(name) {
                schema.normalise_node(value, keep_zero);
            }
            keep_zero || !is_zero(value) || !self.is_omitted_by_go(name, value)
        });
        let component = self.component.as_deref().filter(|_| !keep_zero).unwrap_or_default();
        for (_, name) in DEFAULT_EMPTY_LISTS.iter().filter(|(owner, _)| *owner == component) {
            fields.entry(*name).or_insert_with(|| Value::Array(Vec::new()));
        }
    }

    /// Normalizes a list item or map value. Go decodes null there as the zero value.
    fn normalise_element(&self, value: &mut Value, keep_zero: bool) {
        if !value.is_null() {
            return self.normalise_node(value, keep_zero);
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
    fn is_omitted_by_go(&self, name: &str, value: &Value) -> bool {
        let omitted = self.component.as_deref().is_some_and(|component| is_omitted(component, name, value));
        omitted && !self.required.iter().any(|required| required == name)
    }

    /// Drops nulls from a custom resource's fields unless they are nullable or have a default. Normalizes metadata as
    /// for built-in kinds.
    pub fn drop_nulls(&self, object: &mut Value) {
        self.drop_nulls_in_node(object, true);
    }

    fn drop_nulls_in_node(&self, value: &mut Value, is_resource_root: bool) {
        let is_resource_root = is_resource_root || self.is_embedded_resource();
        match value {
            Value::Object(fields) => fields.retain(|name, value| {
                if is_resource_root && name == "metadata" {
                    object_meta().normalise(value);
                    return !value.is_null();
                }
                let Some(schema) = self.field(name) else { return true };
                if value.is_null() {
                    // Preserve values allowed by `additionalProperties: true`.
                    let is_free_form_entry = schema.is_free_form() && !self.properties.contains_key(name);
                    return schema.nullable || schema.default.is_some() || is_free_form_entry;
                }
                schema.drop_nulls_in_node(value, false);
                true
            }),
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.drop_nulls_in_node(item, false));
                }
            }
            _ => {}
        }
    }

    fn lookup(&self, name: &str, is_resource_root: bool) -> FieldLookup<'_> {
        match self.field(name) {
            // A custom resource's schema can only restrict `name` and `generateName`.
            schema
                if is_resource_root && name == "metadata" && schema.is_none_or(|schema| schema.component.is_none()) =>
            {
                FieldLookup::Schema(object_meta())
            }
            Some(schema) => FieldLookup::Schema(schema),
            None if self.preserve_unknown_fields || self.is_free_form() => FieldLookup::FreeForm,
            None if is_resource_root && matches!(name, "apiVersion" | "kind") => FieldLookup::FreeForm,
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
fn normalise_time(text: &str, has_microseconds: bool) -> Option<String> {
    let (max, format) = if has_microseconds {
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
