//! Reports type mismatches in built-in kinds with the messages of Go's JSON decoder.

use super::formats::matches_format;
use super::{QUANTITY, Schema};
use crate::quantity::Quantity;
use serde_json::Value;

impl Schema {
    /// Returns upstream's error for the first type mismatch, such as `Deployment in version "v1" cannot be handled as a
    /// Deployment: json: cannot unmarshal string into ...`. Go type names are derived from component names; named
    /// string types are reported as `string`.
    pub fn decode_error(&self, object: &Value, kind: &str, version: &str) -> Option<String> {
        let message = self.unmarshal_error(object, kind)?;
        Some(format!("{kind} in version {version:?} cannot be handled as a {kind}: {message}"))
    }

    /// Like `decode_error`, without the kind and version prefix.
    pub fn unmarshal_error(&self, value: &Value, struct_name: &str) -> Option<String> {
        self.find_mismatch(value, &mut Location { path: Vec::new(), struct_name })
    }

    fn find_mismatch<'a>(&'a self, value: &'a Value, location: &mut Location<'a>) -> Option<String> {
        if value.is_null() {
            return None;
        }
        if let Some(resolved) = self.resolve_recursive(value) {
            return resolved.find_mismatch(value, location);
        }
        if self.component.as_deref() == Some(QUANTITY) {
            return Quantity::from_value(value).err().map(|message| message.to_string());
        }
        if self.int_or_string || self.format == "int-or-string" {
            let is_int32 = value.is_i64() && matches_format("int32", value);
            return (!value.is_string() && !is_int32).then(|| {
                format!("json: cannot unmarshal {} into Go value of type int32", describe_go_value(value, true))
            });
        }
        let type_matches = match self.type_.as_str() {
            "object" => value.is_object(),
            "array" => value.is_array(),
            "string" => value.is_string(),
            "boolean" => value.is_boolean(),
            "integer" => (value.is_i64() || value.is_u64()) && matches_format(&self.format, value),
            "number" => value.is_number(),
            _ => true,
        };
        if !type_matches {
            return Some(location.type_error(value, &self.go_type()));
        }
        match value {
            Value::Object(fields) => {
                let outer_struct = location.struct_name;
                if let Some(component) = &self.component {
                    location.struct_name = short_name(component);
                }
                let error = fields.iter().find_map(|(name, value)| {
                    let schema = self.field(name)?;
                    // Go's error paths include struct fields but not map keys.
                    let is_struct_field = self.properties.contains_key(name);
                    if is_struct_field {
                        location.path.push(name);
                    }
                    let error = schema.find_mismatch(value, location);
                    if is_struct_field {
                        location.path.pop();
                    }
                    error
                });
                location.struct_name = outer_struct;
                error
            }
            Value::Array(items) => {
                let schema = self.items.as_ref()?;
                items.iter().find_map(|item| schema.find_mismatch(item, location))
            }
            Value::String(text) if self.format == "byte" => {
                base64_error(text).map(|offset| format!("illegal base64 data at input byte {offset}"))
            }
            Value::String(text) if self.format == "date-time" && !matches_format("date-time", value) => Some(format!(
                "parsing time {text:?} as \"2006-01-02T15:04:05Z07:00\": cannot parse {text:?} as \"2006\""
            )),
            _ => None,
        }
    }

    fn go_type(&self) -> String {
        if let Some(component) = &self.component {
            let mut parts = component.rsplit('.');
            let name = parts.next().unwrap_or_default();
            return parts.next().map_or_else(|| name.to_owned(), |package| format!("{package}.{name}"));
        }
        match (self.type_.as_str(), self.format.as_str()) {
            ("integer", "int32") => "int32".into(),
            ("integer", _) => "int64".into(),
            ("number", _) => "float64".into(),
            ("boolean", _) => "bool".into(),
            ("string", "byte") => "[]uint8".into(),
            ("array", _) => {
                format!("[]{}", self.items.as_ref().map_or_else(|| "interface {}".into(), |items| items.go_type()))
            }
            ("object", _) => match &self.additional_properties {
                Some(values) => format!("map[string]{}", values.go_type()),
                None => "map[string]interface {}".into(),
            },
            (other, _) => other.to_owned(),
        }
    }
}

/// The decoder's position in the object.
struct Location<'a> {
    /// JSON names of struct fields.
    path: Vec<&'a str>,
    /// Name of the innermost struct.
    struct_name: &'a str,
}

impl Location<'_> {
    fn type_error(&self, value: &Value, go_type: &str) -> String {
        let value = describe_go_value(value, is_numeric_type(go_type));
        if self.path.is_empty() {
            return format!("json: cannot unmarshal {value} into Go value of type {go_type}");
        }
        format!(
            "json: cannot unmarshal {value} into Go struct field {}.{} of type {go_type}",
            self.struct_name,
            self.path.join(".")
        )
    }
}

/// Describes a value as Go does. A number's value is included only if the target type is `numeric`.
pub(crate) fn describe_go_value(value: &Value, numeric: bool) -> String {
    match value {
        Value::Null => "null".into(),
        Value::Bool(_) => "bool".into(),
        Value::Number(number) if numeric => format!("number {number}"),
        Value::Number(_) => "number".into(),
        Value::String(_) => "string".into(),
        Value::Array(_) => "array".into(),
        Value::Object(_) => "object".into(),
    }
}

fn is_numeric_type(go_type: &str) -> bool {
    matches!(go_type, "int32" | "int64" | "float64")
}

fn short_name(component: &str) -> &str {
    component.rsplit('.').next().unwrap_or(component)
}

/// Returns the offset that Go reports for invalid padded base64, or `None` if it is valid. Line breaks are skipped.
pub(super) fn base64_error(text: &str) -> Option<usize> {
    const PADDING_COMPLETE: usize = usize::MAX;
    // Base64 comes in groups of four characters. Only the last group may end with `=` padding.
    let (mut group_len, mut padding_left) = (0_usize, 0_usize);
    for (offset, byte) in text.bytes().enumerate().filter(|(_, byte)| !matches!(byte, b'\r' | b'\n')) {
        let is_alphabet = byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/';
        let is_valid = match padding_left {
            0 if is_alphabet => {
                group_len = (group_len + 1) % 4;
                true
            }
            0 if byte == b'=' && group_len >= 2 => {
                padding_left = 4 - group_len - 1;
                group_len = if padding_left == 0 { 4 } else { group_len };
                padding_left = if padding_left == 0 { PADDING_COMPLETE } else { padding_left };
                true
            }
            1 if byte == b'=' => {
                padding_left = PADDING_COMPLETE;
                group_len = 4;
                true
            }
            _ => false,
        };
        if !is_valid {
            return Some(offset);
        }
    }
    (group_len % 4 != 0).then_some(text.len().saturating_sub(group_len % 4))
}
