//! Which fields an object may have: unknown ones are named or pruned, nulls are dropped.

use super::bytes::canonical;
use super::validate::push_field;
use super::{QUANTITY, Schema, object_meta};
use crate::protobuf::is_left_out;
use crate::time::utc;
use serde_json::{Map, Value};
use std::fmt::Write as _;

/// Unknown fields named per object, as upstream.
const MAX_UNKNOWN: usize = 100;

/// Lists that a component must have, and that its writers may leave out all the same: then there is nothing in them.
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

    /// The same of a value that is a part of an object.
    #[must_use]
    pub fn unknown_fields_of_part(&self, part: &Value) -> Vec<String> {
        let mut found = Vec::new();
        self.collect_unknown(part, &mut String::new(), false, &mut found);
        found
    }

    fn collect_unknown(&self, value: &Value, path: &mut String, root: bool, found: &mut Vec<String>) {
        let root = root || self.is_embedded_resource();
        if self.is_free_form() && !root {
            if let Some(whole) = self.named_aloud(value) {
                whole.collect_unknown(value, path, false, found);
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
                    match self.known(name, root) {
                        Known::Schema(schema) => schema.collect_unknown(value, path, false, found),
                        Known::Anything => {}
                        Known::No => found.push(path.clone()),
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
            if let Some(whole) = self.named(value) {
                whole.prune_node(value, false);
            }
            return;
        }
        match value {
            Value::Object(fields) => fields.retain(|name, value| match self.known(name, root) {
                Known::Schema(schema) => {
                    schema.prune_node(value, false);
                    true
                }
                Known::Anything => true,
                Known::No => false,
            }),
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.prune_node(item, false));
                }
            }
            _ => {}
        }
    }

    /// Makes of an object what the decoder of built-in kinds makes of it: what says nothing is absent, as nulls do,
    /// times are in UTC, and base64 is without line breaks. What is inside free-form fields is the user's and stays.
    pub fn normalise(&self, object: &mut Value) {
        self.decode(object, false);
    }

    /// The same of a configuration to apply, where what says nothing is wanted so, be it otherwise now.
    pub fn normalise_wanted(&self, object: &mut Value) {
        self.decode(object, true);
    }

    fn decode(&self, object: &mut Value, wanted: bool) {
        if self.is_free_form() {
            if let Some(whole) = self.named(object) {
                whole.decode(object, wanted);
            }
            return;
        }
        match object {
            Value::Object(fields) => self.decode_fields(fields, wanted),
            Value::Array(items) => {
                if let Some(schema) = &self.items {
                    items.iter_mut().for_each(|item| schema.decode_among(item, wanted));
                }
            }
            Value::String(text) if self.format == "date-time" => {
                let fine = self.component.as_deref().is_some_and(|component| component.ends_with(".MicroTime"));
                if let Some(time) = in_utc(text, fine) {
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

    fn decode_fields(&self, fields: &mut Map<String, Value>, wanted: bool) {
        if self.properties.is_empty()
            && let Some(values) = &self.additional_properties
        {
            fields.values_mut().for_each(|value| values.decode_among(value, wanted));
            return;
        }
        fields.retain(|name, value| {
            if value.is_null() {
                return false;
            }
            if let Some(schema) = self.field(name) {
                schema.decode(value, wanted);
            }
            wanted || !is_blank(value) || !self.leaves_out(name, value)
        });
        let component = self.component.as_deref().filter(|_| !wanted).unwrap_or_default();
        for (_, name) in MAY_BE_MISSING.iter().filter(|(of, _)| *of == component) {
            fields.entry(*name).or_insert_with(|| Value::Array(Vec::new()));
        }
    }

    /// A value among others in a list or a map: a null is the zero of its type to Go.
    fn decode_among(&self, value: &mut Value, wanted: bool) {
        if !value.is_null() {
            return self.decode(value, wanted);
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

    /// Whether Go does not write a field with this value. What its clients send back after they read an object would
    /// otherwise be another one, which rolls out anew or may not be.
    fn leaves_out(&self, name: &str, value: &Value) -> bool {
        let known = self.component.as_deref().is_some_and(|component| is_left_out(component, name, value));
        known && !self.required.iter().any(|required| required == name)
    }

    /// Makes of a custom resource what its decoder makes of it: a null where none is allowed is absent, unless a
    /// default takes its place, and metadata is as that of built-in kinds.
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
                    // What `additionalProperties: true` allows is the user's own.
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

    fn known(&self, name: &str, root: bool) -> Known<'_> {
        match self.field(name) {
            // A custom resource's schema may only narrow the names in metadata.
            schema if root && name == "metadata" && schema.is_none_or(|schema| schema.component.is_none()) => {
                Known::Schema(object_meta())
            }
            Some(schema) => Known::Schema(schema),
            None if self.preserve_unknown_fields || self.is_free_form() => Known::Anything,
            None if root && matches!(name, "apiVersion" | "kind") => Known::Anything,
            None => Known::No,
        }
    }
}

enum Known<'a> {
    Schema(&'a Schema),
    Anything,
    No,
}

/// A time to the second, or to the microsecond where it is `fine`; `None` when it is written so already, or is none.
///
/// One later than a [`jiff::Timestamp`] can be becomes the last of those: whoever reads objects by type would fail on it, and
/// with it on the whole list.
fn in_utc(text: &str, fine: bool) -> Option<String> {
    let (last, format) = if fine {
        ("9999-12-30T22:00:00.000000Z", "%Y-%m-%dT%H:%M:%S%.6fZ")
    } else {
        ("9999-12-30T22:00:00Z", "%Y-%m-%dT%H:%M:%SZ")
    };
    if text.len() == last.len() && text.ends_with('Z') {
        return (text > last).then(|| last.to_owned());
    }
    let time = utc(text)?.strftime(format).to_string();
    Some(if *time > *last { last.to_owned() } else { time })
}

/// Whether a value is the empty one of its type.
fn is_blank(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(value) => !value,
        Value::Number(number) => number.as_i64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.is_empty(),
    }
}
