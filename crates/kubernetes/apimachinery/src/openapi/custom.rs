//! Converts the schema of a custom resource to the forms in which kube-apiserver publishes it.
//!
//! The functions take the rendered schema of a kind, which already has `apiVersion`, `kind` and `metadata`.

use super::components::{KINDS, REFERENCE_PREFIX};
use serde_json::{Map, Value, json};

const EMBEDDED_RESOURCE: &str = "x-kubernetes-embedded-resource";
const INT_OR_STRING: &str = "x-kubernetes-int-or-string";
const PRESERVE_UNKNOWN_FIELDS: &str = "x-kubernetes-preserve-unknown-fields";
pub(super) const SELECTABLE_FIELDS: &str = "x-kubernetes-selectable-fields";

type Node = Map<String, Value>;

/// How v2 publishes an object that lists some fields and preserves all others. v2 cannot express both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OpenObjects {
    /// Omit the fields, so that a client that validates accepts any content.
    Untyped,
    /// Publish the listed fields as if there were no others.
    Typed,
}

pub(super) fn convert_to_v3(kind: &mut Value) {
    let standard_fields = standard_fields(kind);
    visit(kind, &mut |node| {
        add_int_or_string_types(node);
        add_embedded_fields(node, &standard_fields);
    });
}

pub(super) fn convert_to_v2(kind: &mut Value, open_objects: OpenObjects) {
    let standard_fields = standard_fields(kind);
    visit(kind, &mut |node| {
        if open_objects == OpenObjects::Typed && node.contains_key("properties") {
            node.remove(PRESERVE_UNKNOWN_FIELDS);
        }
        if node.contains_key(KINDS) && is_set(node, PRESERVE_UNKNOWN_FIELDS) {
            node.retain(|keyword, _| matches!(keyword.as_str(), KINDS | SELECTABLE_FIELDS));
            node.insert("type".into(), "object".into());
            return;
        }
        convert_reference(node);
        remove_unsupported_keywords(node);
        if !is_set(node, PRESERVE_UNKNOWN_FIELDS) {
            add_embedded_fields(node, &standard_fields);
        }
    });
}

/// Calls `change` for a schema, and then for the schemas of its fields and items.
fn visit(schema: &mut Value, change: &mut dyn FnMut(&mut Node)) {
    let Value::Object(node) = schema else { return };
    change(node);
    for (keyword, value) in node {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(fields)) => fields.values_mut().for_each(|field| visit(field, change)),
            ("additionalProperties" | "items", child) => visit(child, change),
            _ => {}
        }
    }
}

fn is_set(node: &Node, flag: &str) -> bool {
    node.get(flag) == Some(&Value::Bool(true))
}

/// Omits the descriptions, with which the document of a CRD could be many times larger than its charge.
fn standard_fields(kind: &Value) -> Node {
    let field = |name: &str| {
        let mut schema = kind["properties"].get(name)?.as_object()?.clone();
        schema.remove("description");
        Some((name.to_owned(), Value::Object(schema)))
    };
    ["apiVersion", "kind", "metadata"].into_iter().filter_map(field).collect()
}

/// Gives an embedded resource the standard fields of a kind.
fn add_embedded_fields(node: &mut Node, standard_fields: &Node) {
    if !is_set(node, EMBEDDED_RESOURCE) {
        return;
    }
    if let Value::Object(properties) = node.entry("properties").or_insert_with(|| json!({})) {
        properties.extend(standard_fields.clone());
    }
    if let Value::Array(required) = node.entry("required").or_insert_with(|| json!([])) {
        for name in ["kind", "apiVersion"] {
            if !required.iter().any(|existing| existing == name) {
                required.push(name.into());
            }
        }
    }
}

/// States the two types in standard keywords, for clients that do not know the extension.
fn add_int_or_string_types(node: &mut Node) {
    if !is_set(node, INT_OR_STRING) {
        return;
    }
    let types = json!([{"type": "integer"}, {"type": "string"}]);
    let first_of_all = node.get("allOf").and_then(|all| all.pointer("/0/anyOf"));
    if node.get("anyOf") == Some(&types) || first_of_all == Some(&types) {
        return;
    }
    if !node.contains_key("anyOf") {
        node.insert("anyOf".into(), types);
    } else if let Value::Array(all) = node.entry("allOf").or_insert_with(|| json!([])) {
        all.insert(0, json!({ "anyOf": types }));
    }
}

/// Replaces a v3 reference, which `allOf` may wrap, with a v2 reference.
fn convert_reference(node: &mut Node) {
    let wrapped = node.get("allOf").and_then(|all| all.pointer("/0/$ref"));
    let target = wrapped.or_else(|| node.get("$ref")).and_then(Value::as_str);
    if let Some(name) = target.and_then(|target| target.strip_prefix(REFERENCE_PREFIX)) {
        let target = format!("#/definitions/{name}");
        node.insert("$ref".into(), target.into());
    }
}

/// Removes the keywords that v2 lacks, and those with which a client would reject a null or a preserved field.
fn remove_unsupported_keywords(node: &mut Node) {
    let is_nullable = is_set(node, "nullable");
    for keyword in ["allOf", "anyOf", "oneOf", "not", "default", "nullable"] {
        node.remove(keyword);
    }
    if is_nullable || is_set(node, PRESERVE_UNKNOWN_FIELDS) {
        node.remove("items");
        node.remove("properties");
        let has_structure = node.get("type").is_some_and(|type_| type_ == "object" || type_ == "array");
        if is_nullable || has_structure {
            node.remove("type");
        }
    }
    // Clients take a null for a missing field.
    let Some(Value::Array(mut required)) = node.remove("required") else { return };
    required.retain(|name| {
        let field = node.get("properties").and_then(|properties| properties.get(name.as_str()?));
        !field.or_else(|| node.get("additionalProperties")).is_some_and(|field| field["nullable"] == true)
    });
    if !required.is_empty() {
        node.insert("required".into(), required.into());
    }
}

#[cfg(test)]
mod tests;
