//! Reports type mismatches in built-in kinds with the messages of Go's JSON decoder.

use super::formats::fits as fits_format;
use super::{QUANTITY, Schema};
use crate::quantity::Quantity;
use serde_json::Value;

impl Schema {
    /// Returns upstream's error for the first type mismatch, such as `Deployment in version "v1" cannot be handled as a
    /// Deployment: json: cannot unmarshal string into ...`. Go type names are derived from component names; named
    /// string types are reported as `string`.
    #[must_use]
    pub fn decode_error(&self, object: &Value, kind: &str, version: &str) -> Option<String> {
        let message = self.unmarshal_error(object, kind)?;
        Some(format!("{kind} in version {version:?} cannot be handled as a {kind}: {message}"))
    }

    /// Like `decode_error`, without the kind and version prefix.
    pub(super) fn unmarshal_error(&self, value: &Value, owner: &str) -> Option<String> {
        self.mismatch(value, &mut Location { path: Vec::new(), owner })
    }

    fn mismatch<'a>(&'a self, value: &'a Value, location: &mut Location<'a>) -> Option<String> {
        if value.is_null() {
            return None;
        }
        if let Some(resolved) = self.resolve_recursive(value) {
            return resolved.mismatch(value, location);
        }
        if self.component.as_deref() == Some(QUANTITY) {
            return Quantity::from_value(value).err().map(|message| message.to_string());
        }
        if self.int_or_string || self.format == "int-or-string" {
            let int32 = value.is_i64() && fits_format("int32", value);
            return (!value.is_string() && !int32)
                .then(|| format!("json: cannot unmarshal {} into Go value of type int32", go_value(value, true)));
        }
        let fits = match self.type_.as_str() {
            "object" => value.is_object(),
            "array" => value.is_array(),
            "string" => value.is_string(),
            "boolean" => value.is_boolean(),
            "integer" => (value.is_i64() || value.is_u64()) && fits_format(&self.format, value),
            "number" => value.is_number(),
            _ => true,
        };
        if !fits {
            return Some(location.type_error(value, &self.go_type()));
        }
        match value {
            Value::Object(fields) => {
                let outer = location.owner;
                if let Some(component) = &self.component {
                    location.owner = short_name(component);
                }
                let found = fields.iter().find_map(|(name, value)| {
                    let schema = self.field(name)?;
                    // Go's error paths include struct fields but not map keys.
                    let is_struct_field = self.properties.contains_key(name);
                    if is_struct_field {
                        location.path.push(name);
                    }
                    let found = schema.mismatch(value, location);
                    if is_struct_field {
                        location.path.pop();
                    }
                    found
                });
                location.owner = outer;
                found
            }
            Value::Array(items) => {
                let schema = self.items.as_ref()?;
                items.iter().find_map(|item| schema.mismatch(item, location))
            }
            Value::String(text) if self.format == "byte" => {
                base64_error(text).map(|at| format!("illegal base64 data at input byte {at}"))
            }
            Value::String(text) if self.format == "date-time" && !fits_format("date-time", value) => Some(format!(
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
    owner: &'a str,
}

impl Location<'_> {
    fn type_error(&self, value: &Value, go_type: &str) -> String {
        let value = go_value(value, numeric_type(go_type));
        if self.path.is_empty() {
            return format!("json: cannot unmarshal {value} into Go value of type {go_type}");
        }
        format!(
            "json: cannot unmarshal {value} into Go struct field {}.{} of type {go_type}",
            self.owner,
            self.path.join(".")
        )
    }
}

/// Describes a value as Go does. A number's value is included only if the target type is `numeric`.
pub(crate) fn go_value(value: &Value, numeric: bool) -> String {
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

fn numeric_type(go_type: &str) -> bool {
    matches!(go_type, "int32" | "int64" | "float64")
}

fn short_name(component: &str) -> &str {
    component.rsplit('.').next().unwrap_or(component)
}

/// Returns the offset that Go reports for invalid padded base64, or `None` if it is valid. Line breaks are skipped.
pub(super) fn base64_error(text: &str) -> Option<usize> {
    let (mut in_quantum, mut padding) = (0_usize, 0_usize);
    for (at, byte) in text.bytes().enumerate().filter(|(_, byte)| !matches!(byte, b'\r' | b'\n')) {
        let symbol = byte.is_ascii_alphanumeric() || byte == b'+' || byte == b'/';
        let good = match padding {
            0 if symbol => {
                in_quantum = (in_quantum + 1) % 4;
                true
            }
            0 if byte == b'=' && in_quantum >= 2 => {
                padding = 4 - in_quantum - 1;
                in_quantum = if padding == 0 { 4 } else { in_quantum };
                padding = if padding == 0 { usize::MAX } else { padding };
                true
            }
            1 if byte == b'=' => {
                padding = usize::MAX;
                in_quantum = 4;
                true
            }
            _ => false,
        };
        if !good {
            return Some(at);
        }
    }
    (in_quantum % 4 != 0).then_some(text.len().saturating_sub(in_quantum % 4))
}
