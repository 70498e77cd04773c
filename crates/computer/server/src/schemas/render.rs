//! Converts a resource definition to the `spec` of an APIResourceSchema.

use apimachinery::definition::{Cell, PrinterColumn, ResourceDefinition, Scope};
use apimachinery::openapi;
use apimachinery::schema::{PatchStrategy, Schema};
use serde_json::{Value, json};
use std::sync::Arc;

const QUANTITY: &str = "io.k8s.apimachinery.pkg.api.resource.Quantity";

/// Returns the spec for one version of a kind. Subresources and columns that are implemented in code are omitted.
pub(super) fn spec(definition: &ResourceDefinition) -> Value {
    let ResourceDefinition { gvk, names, subresources, .. } = definition;
    let scale = subresources.scale.as_ref().map(|scale| {
        without_empty_fields(json!({
            "specReplicasPath": scale.spec_replicas,
            "statusReplicasPath": scale.status_replicas,
            "labelSelectorPath": scale.selector,
        }))
    });
    let status = subresources.status.then(|| json!({}));
    let version = without_empty_fields(json!({
        "name": gvk.version,
        "served": true,
        "storage": true,
        "schema": root_schema(definition),
        "subresources": without_empty_fields(json!({"status": status, "scale": scale})),
        "additionalPrinterColumns": definition.columns.iter().filter_map(column).collect::<Vec<_>>(),
    }));
    let names = without_empty_fields(json!({
        "kind": names.kind,
        "listKind": format!("{}List", names.kind),
        "plural": names.plural,
        "singular": names.singular,
        "shortNames": names.short_names,
        "categories": names.categories,
    }));
    let scope = if definition.scope == Scope::Namespaced { "Namespaced" } else { "Cluster" };
    json!({"group": gvk.group, "names": names, "scope": scope, "versions": [version]})
}

fn column(column: &PrinterColumn) -> Option<Value> {
    let Cell::Path(path) = &column.cell else { return None };
    Some(without_empty_fields(json!({
        "name": column.name,
        "type": column.type_,
        "format": column.format,
        "description": column.description,
        "priority": (column.priority != 0).then_some(column.priority),
        "jsonPath": path,
    })))
}

/// Removes the fields that are null, `""` or `[]`.
fn without_empty_fields(mut object: Value) -> Value {
    let is_empty = |value: &Value| value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty);
    object.as_object_mut().unwrap().retain(|_, value| !is_empty(value));
    object
}

/// Renders the kind's schema with the code that renders the server's OpenAPI documents.
fn root_schema(definition: &ResourceDefinition) -> Value {
    let mut schema = (*definition.schema).clone();
    make_self_contained(&mut schema);
    let mut root = openapi::crd_schema(&schema);
    root.as_object_mut().unwrap().remove("default");
    // The server that serves the schema defines these fields.
    for (field, type_) in [("apiVersion", "string"), ("kind", "string"), ("metadata", "object")] {
        root["properties"][field] = json!({"type": type_});
    }
    root
}

/// Inlines named types, which would be rendered as `$ref`, and removes the attributes that a CRD cannot have.
fn make_self_contained(schema: &mut Schema) {
    schema.int_or_string |= schema.component.take().is_some_and(|name| name == QUANTITY);
    if schema.int_or_string {
        schema.type_.clear();
        schema.format.clear();
    }
    schema.preserve_unknown_fields |= schema.type_.is_empty() && !schema.int_or_string;
    schema.default.take_if(|default| default.is_null());
    schema.patch_strategy = PatchStrategy::default();
    schema.patch_merge_key = None;
    for child in schema.properties.values_mut().chain(&mut schema.additional_properties).chain(&mut schema.items) {
        make_self_contained(Arc::make_mut(child));
    }
}
