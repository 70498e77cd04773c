//! Finds what a configuration could only replace whole.

use super::shape::{self, Shape, shape};
use crate::schema::Schema;
use serde_json::Value;

/// The paths of the lists and objects of a value that are replaced whole when it is merged into another.
#[must_use]
pub fn atomics(schema: &Schema, value: &Value) -> Vec<String> {
    let mut found = Vec::new();
    collect(Some(schema), value, &mut String::new(), &mut found);
    found
}

fn collect(schema: Option<&Schema>, value: &Value, path: &mut String, found: &mut Vec<String>) {
    if matches!(shape(schema, value), Shape::Leaf) && (value.is_object() || value.is_array()) {
        found.push(path.clone());
    }
    let length = path.len();
    let mut below = |schema: Option<&Schema>, value: &Value, step: String| {
        path.push_str(&step);
        collect(schema, value, path, found);
        path.truncate(length);
    };
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| below(shape::field(schema, name), value, format!(".{name}")));
        }
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(at, item)| below(shape::items(schema), item, format!("[{at}]")));
        }
        _ => {}
    }
}
