//! Compares the definitions with recorded responses of a Kubernetes 1.36 API server. Intentional differences are listed
//! in `tests/data/differences.txt`.

use super::*;
use crate::definition::Scope;
use crate::schema::{ListType, Schema};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

const DISCOVERY: &str = include_str!("../../tests/data/discovery.jsonl");
const COMPONENTS: &str = include_str!("../../tests/data/openapi-components.jsonl");
const DIFFERENCES: &str = include_str!("../../tests/data/differences.txt");

/// Returns the names from the `name: reason` lines.
fn allowed_differences() -> BTreeSet<&'static str> {
    let lines = DIFFERENCES.lines().filter_map(|line| line.split_once(": "));
    lines.map(|(name, _)| name).filter(|name| !name.contains(' ')).collect()
}

/// Builds the discovery entries of a resource and its subresources.
fn discovery_entries(definition: &ResourceDefinition) -> Vec<Value> {
    let namespaced = definition.scope == Scope::Namespaced;
    let group_version = definition.gvk.api_version();
    let names = &definition.names;
    let mut resource_entry = json!({
        "groupVersion": group_version, "kind": names.kind, "name": names.plural, "namespaced": namespaced,
        "singularName": names.singular, "verbs": definition.verbs,
    });
    if !names.short_names.is_empty() {
        resource_entry["shortNames"] = json!(names.short_names);
    }
    if !names.categories.is_empty() {
        resource_entry["categories"] = json!(names.categories);
    }
    let subresource_entry = |name: &str, kind: &str, verbs: &[String]| {
        json!({
            "groupVersion": group_version, "kind": kind, "name": format!("{}/{name}", names.plural),
            "namespaced": namespaced, "singularName": "", "verbs": verbs,
        })
    };
    let edit_verbs: Vec<String> = ["get", "patch", "update"].map(String::from).into();
    let mut entries = vec![resource_entry];
    if definition.subresources.status {
        entries.push(subresource_entry("status", &names.kind, &edit_verbs));
    }
    if definition.subresources.scale.is_some() {
        let mut scale = subresource_entry("scale", "Scale", &edit_verbs);
        scale["group"] = "autoscaling".into();
        scale["version"] = "v1".into();
        entries.push(scale);
    }
    // `connect` lists every subresource other than `status` and `scale`.
    for connect in &definition.subresources.connect {
        let mut entry = subresource_entry(&connect.name, &connect.kind.kind, &connect.verbs);
        if connect.kind.api_version() != group_version {
            entry["group"] = connect.kind.group.clone().into();
            entry["version"] = connect.kind.version.clone().into();
        }
        entries.push(entry);
    }
    entries
}

fn by_path(entries: impl IntoIterator<Item = Value>) -> BTreeMap<String, Value> {
    entries.into_iter().map(|e| (format!("{} {}", e["groupVersion"], e["name"]), e)).collect()
}

/// Returns the group-versions in discovery order, which clients use to resolve kinds.
fn group_versions(entries: &[Value]) -> Vec<&str> {
    let mut versions: Vec<&str> = entries.iter().map(|entry| entry["groupVersion"].as_str().unwrap()).collect();
    versions.dedup();
    versions
}

#[test]
fn discovery_matches_upstream() {
    let expected: Vec<Value> = DISCOVERY.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    let actual: Vec<Value> = all().iter().flat_map(discovery_entries).collect();
    assert_eq!(group_versions(&expected), group_versions(&actual));
    let (expected, actual) = (by_path(expected), by_path(actual));
    assert_eq!(expected.keys().collect::<Vec<_>>(), actual.keys().collect::<Vec<_>>());
    for (path, entry) in &expected {
        assert_eq!(entry, &actual[path], "{path}");
    }
}

/// Prints a schema as the recorded components are written: without descriptions, with references.
fn to_recorded_form(schema: &Schema, is_root: bool) -> Value {
    let mut out = serde_json::Map::new();
    let reference = schema.component.as_ref().filter(|_| !is_root);
    if let Some(component) = reference {
        out.insert("$ref".into(), component.clone().into());
    } else {
        if schema.int_or_string {
            let is_quantity = schema.component.as_deref() == Some("io.k8s.apimachinery.pkg.api.resource.Quantity");
            let types: &[&str] = if is_quantity { &["string", "number"] } else { &["integer", "string"] };
            out.insert("oneOf".into(), types.iter().map(|t| json!({"type": t})).collect());
            if !is_quantity {
                out.insert("format".into(), "int-or-string".into());
            }
        }
        if !schema.type_.is_empty() {
            out.insert("type".into(), schema.type_.clone().into());
        }
        if !schema.format.is_empty() {
            out.insert("format".into(), schema.format.clone().into());
        }
        if !schema.properties.is_empty() {
            let properties: BTreeMap<_, _> =
                schema.properties.iter().map(|(k, v)| (k, to_recorded_form(v, false))).collect();
            out.insert("properties".into(), json!(properties));
        }
        if !schema.required.is_empty() {
            let mut required = schema.required.clone();
            required.sort();
            out.insert("required".into(), json!(required));
        }
        if let Some(items) = &schema.items {
            out.insert("items".into(), to_recorded_form(items, false));
        }
        if let Some(values) = &schema.additional_properties {
            out.insert("additionalProperties".into(), to_recorded_form(values, false));
        }
        if schema.map_atomic {
            out.insert("x-kubernetes-map-type".into(), "atomic".into());
        }
    }
    if !schema.enum_.is_empty() {
        out.insert("enum".into(), json!(schema.enum_));
    }
    if let Some(default) = &schema.default {
        out.insert("default".into(), default.clone());
    }
    if let Some(list_type) = schema.list_type {
        let name = match list_type {
            ListType::Atomic => "atomic",
            ListType::Set => "set",
            ListType::Map => "map",
        };
        out.insert("x-kubernetes-list-type".into(), name.into());
    }
    if !schema.list_map_keys.is_empty() {
        out.insert("x-kubernetes-list-map-keys".into(), json!(schema.list_map_keys));
    }
    let strategy = schema.patch_strategy.names();
    if !strategy.is_empty() {
        out.insert("x-kubernetes-patch-strategy".into(), strategy.join(",").into());
    }
    if let Some(key) = &schema.patch_merge_key {
        out.insert("x-kubernetes-patch-merge-key".into(), key.clone().into());
    }
    Value::Object(out)
}

/// Builds the schemas of the list kinds, such as `PodList`, keyed by component name.
fn list_schemas() -> BTreeMap<String, Value> {
    let kinds = all().iter().filter(|definition| definition.verbs.iter().any(|verb| verb == "list"));
    kinds
        .map(|definition| {
            let item = definition.schema.component.as_deref().unwrap();
            let list = json!({
                "properties": {
                    "apiVersion": {"type": "string"},
                    "items": {"items": {"$ref": item}, "type": "array"},
                    "kind": {"type": "string"},
                    "metadata": {"$ref": "io.k8s.apimachinery.pkg.apis.meta.v1.ListMeta"},
                },
                "required": ["items"],
                "type": "object",
            });
            (format!("{item}List"), list)
        })
        .collect()
}

#[test]
fn schemas_match_upstream() {
    let (mut mismatches, mut differing) = (Vec::new(), BTreeSet::new());
    let (allowed, lists) = (allowed_differences(), list_schemas());
    for line in COMPONENTS.lines() {
        let recorded: BTreeMap<String, Value> = serde_json::from_str(line).unwrap();
        for (name, mut expected) in recorded {
            if let Some(required) = expected.get_mut("required").and_then(Value::as_array_mut) {
                required.sort_by_key(|field| field.as_str().unwrap().to_owned());
                required.retain(|field| field != "metadata");
                if required.is_empty() {
                    expected.as_object_mut().unwrap().remove("required");
                }
            }
            let actual = lists.get(&name).cloned().or_else(|| Some(to_recorded_form(components().get(&name)?, true)));
            if actual.as_ref() == Some(&expected) {
                continue;
            }
            differing.insert(name.clone());
            if !allowed.contains(name.as_str()) {
                let actual = actual.map_or_else(|| "nothing".to_owned(), |actual| actual.to_string());
                mismatches.push(format!("{name}:\n  want {expected}\n  have {actual}"));
            }
        }
    }
    assert!(mismatches.is_empty(), "{} components differ:\n{}", mismatches.len(), mismatches.join("\n"));
    assert_eq!(allowed, differing.iter().map(String::as_str).collect(), "differences.txt has stale entries");
}

#[test]
fn every_kind_has_a_schema() {
    for definition in all() {
        assert!(definition.schema.properties.contains_key("metadata"), "{}", definition.gvk.kind);
        assert!(definition.schema.component.is_some());
        assert!(!definition.schema.description.is_empty());
    }
}
