//! Finds the atomic lists and maps in an apply configuration.

use super::shape::{self, Shape, shape};
use crate::schema::Schema;
use serde_json::Value;

/// Returns the paths of all lists and objects in `value` that a merge would replace as a whole.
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
    let mut visit = |schema: Option<&Schema>, value: &Value, step: String| {
        path.push_str(&step);
        collect(schema, value, path, found);
        path.truncate(length);
    };
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| visit(shape::field(schema, name), value, format!(".{name}")));
        }
        Value::Array(items) => {
            items.iter().enumerate().for_each(|(at, item)| visit(shape::items(schema), item, format!("[{at}]")));
        }
        _ => {}
    }
}
