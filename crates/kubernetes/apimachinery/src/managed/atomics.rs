//! Finds the atomic lists and maps in an apply configuration.

use super::shape::{self, Shape, shape};
use crate::schema::Schema;
use crate::status::abbreviate;
use serde_json::Value;

/// Maximum number of paths reported.
const MAX_PATHS: usize = 100;

/// Returns the paths of the first 100 lists and objects in `value` that a merge would replace as a whole.
pub fn atomics(schema: &Schema, value: &Value) -> Vec<String> {
    let mut atomic_paths = Vec::new();
    collect_atomic_paths(Some(schema), value, &mut String::new(), &mut atomic_paths);
    atomic_paths
}

fn collect_atomic_paths(schema: Option<&Schema>, value: &Value, path: &mut String, atomic_paths: &mut Vec<String>) {
    if atomic_paths.len() >= MAX_PATHS {
        return;
    }
    if matches!(shape(schema, value), Shape::Leaf) && (value.is_object() || value.is_array()) {
        atomic_paths.push(abbreviate(path).into_owned());
    }
    let parent_len = path.len();
    let mut visit = |schema: Option<&Schema>, value: &Value, segment: String| {
        path.push_str(&segment);
        collect_atomic_paths(schema, value, path, atomic_paths);
        path.truncate(parent_len);
    };
    match value {
        Value::Object(fields) => {
            fields.iter().for_each(|(name, value)| visit(shape::field_schema(schema, name), value, format!(".{name}")));
        }
        Value::Array(items) => {
            items
                .iter()
                .enumerate()
                .for_each(|(index, item)| visit(shape::item_schema(schema), item, format!("[{index}]")));
        }
        _ => {}
    }
}
