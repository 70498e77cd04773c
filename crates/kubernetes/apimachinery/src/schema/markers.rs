//! Schema markers that the `k8s-openapi` types lack: list types and keys, patch strategies, enums and defaults.
//!
//! `markers.txt` has one line per OpenAPI component, followed by an indented line per field (`.` is the component
//! itself) with space-separated `name=value` markers. `~` stands for a space.

use crate::schema::{ListType, PatchStrategy, Schema};
use serde_json::Value;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

const MARKER_TEXT: &str = include_str!("markers.txt");

type MarkersByField = HashMap<&'static str, &'static str>;

fn markers_by_component() -> &'static HashMap<&'static str, MarkersByField> {
    static MARKERS: OnceLock<HashMap<&'static str, MarkersByField>> = OnceLock::new();
    MARKERS.get_or_init(|| {
        let mut components = HashMap::new();
        let mut current: Option<&mut MarkersByField> = None;
        for line in MARKER_TEXT.lines() {
            match (line.strip_prefix("  "), current.as_mut()) {
                (Some(field), Some(fields)) => {
                    if let Some((name, markers)) = field.split_once(' ') {
                        fields.insert(name, markers);
                    }
                }
                _ => current = Some(components.entry(line).or_default()),
            }
        }
        components
    })
}

/// Applies the markers of `field` in `component` to `schema`.
pub(super) fn apply(component: &str, field: &str, schema: &mut Schema) {
    let Some(markers) = markers_by_component().get(component).and_then(|fields| fields.get(field)) else {
        return;
    };
    for (name, value) in markers.split(' ').filter_map(|marker| marker.split_once('=')) {
        match name {
            "list" => {
                schema.list_type = match value {
                    "map" => Some(ListType::Map),
                    "set" => Some(ListType::Set),
                    _ => Some(ListType::Atomic),
                }
            }
            "keys" => schema.list_map_keys = value.split(',').map(str::to_owned).collect(),
            "patch" => {
                schema.patch_strategy = PatchStrategy {
                    merge: value.split(',').any(|s| s == "merge"),
                    retain_keys: value.split(',').any(|s| s == "retainKeys"),
                    replace: value.split(',').any(|s| s == "replace"),
                }
            }
            // Upstream does not enforce uniqueness for this list.
            "repeats" => schema.repeats = value == "true",
            "mergeKey" => schema.patch_merge_key = Some(value.to_owned()),
            "map" => schema.map_atomic = value == "atomic",
            // Required in the Rust type but optional upstream.
            "optional" => schema.required.retain(|field| field != value),
            // Optional in the Rust type but required upstream.
            "required" => schema.required.push(value.to_owned()),
            "enum" => schema.enum_ = enum_values(value),
            "itemEnum" => {
                if let Some(items) = schema.items.as_mut() {
                    Arc::make_mut(items).enum_ = enum_values(value);
                }
            }
            "valueEnum" => {
                if let Some(values) = schema.additional_properties.as_mut() {
                    Arc::make_mut(values).enum_ = enum_values(value);
                }
            }
            // Upstream accepts any JSON value, while the Rust type declares an object.
            "any" => schema.type_.clear(),
            "struct" => schema.is_struct = true,
            "default" => schema.default = serde_json::from_str(value).ok(),
            _ => {}
        }
    }
}

fn enum_values(value: &str) -> Vec<Value> {
    value.split(',').map(|word| word.replace('~', " ").into()).collect()
}
