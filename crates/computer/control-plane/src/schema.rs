//! Generates the CustomResourceDefinition of a kind from its Rust types.

use crate::{Object, Spec};
use controller_runtime::ApiKind;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::JSONSchemaProps;
use kube_core::schema::{OptionalEnum, OptionalIntOrString, StructuralSchemaRewriter};
use schemars::generate::SchemaSettings;
use schemars::transform::{AddNullable, RecursiveTransform, Transform as _};
use schemars::{Schema, SchemaGenerator};
use serde_json::{Value, json};
use std::any::TypeId;
use std::panic::{AssertUnwindSafe, catch_unwind};

const PRESERVE_UNKNOWN_FIELDS: &str = "x-kubernetes-preserve-unknown-fields";

/// Returns the CRD of `S`, or the reason why there is none.
pub(crate) fn crd<S: Spec>() -> Result<Value, String> {
    let kind = ApiKind::of::<Object<S>>();
    if kind.group.is_empty() {
        return Err(format!("API_VERSION is {:?}, but must have the form example.com/v1", S::API_VERSION));
    }
    let spec = structural_schema(SchemaGenerator::into_root_schema_for::<S>)?;
    let mut root = json!({"type": "object", "required": ["spec"], "properties": {"spec": spec}});
    if let Some(description) = spec.get("description") {
        root["description"] = description.clone();
    }
    let mut subresources = json!({});
    if TypeId::of::<S::Status>() != TypeId::of::<()>() {
        root["properties"]["status"] = structural_schema(SchemaGenerator::into_root_schema_for::<S::Status>)?;
        subresources["status"] = json!({});
    }
    let mut names = json!({"kind": S::KIND, "plural": S::PLURAL});
    if !S::SHORT_NAMES.is_empty() {
        names["shortNames"] = json!(S::SHORT_NAMES);
    }
    Ok(json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": kind.qualified()},
        "spec": {
            "group": kind.group,
            "names": names,
            "scope": if kind.namespaced { "Namespaced" } else { "Cluster" },
            "versions": [{
                "name": kind.version,
                "served": true,
                "storage": true,
                "additionalPrinterColumns": printer_columns(S::COLUMNS, &root),
                "schema": {"openAPIV3Schema": root},
                "subresources": subresources,
            }],
        },
    }))
}

fn structural_schema(generate: fn(SchemaGenerator) -> Schema) -> Result<Value, String> {
    let settings = SchemaSettings::openapi3()
        .with(|settings| {
            settings.inline_subschemas = true;
            settings.meta_schema = None;
        })
        .with_transform(AddNullable::default())
        .with_transform(StructuralSchemaRewriter)
        .with_transform(OptionalEnum)
        .with_transform(OptionalIntOrString);
    // `StructuralSchemaRewriter` reports an unsupported enum only by panicking.
    let mut schema = catch_unwind(AssertUnwindSafe(|| generate(settings.into_generator()))).map_err(|_| {
        "the variants of an enum have conflicting schemas; use serde's default enum representation, and give either all \
         variants data or none"
    })?;
    let mut is_recursive = false;
    RecursiveTransform(|node: &mut Schema| is_recursive |= node.get("$ref").is_some()).transform(&mut schema);
    if is_recursive {
        return Err("the type is recursive; use `serde_json::Value` for the recursive field".to_owned());
    }
    schema.remove("title");
    // This drops the keywords that Kubernetes does not have, such as `deprecated`.
    let props: JSONSchemaProps = serde_json::from_value(schema.to_value()).map_err(|error| error.to_string())?;
    let mut schema = serde_json::to_value(props).map_err(|error| error.to_string())?;
    match_rust_types(&mut schema);
    Ok(schema)
}

/// Makes the server keep the content of free-form fields, and reject the integers that a `u32` cannot hold.
fn match_rust_types(node: &mut Value) {
    let Some(fields) = node.as_object_mut() else { return };
    let is_free_form_map = fields.get("additionalProperties") == Some(&Value::Bool(true));
    if is_free_form_map {
        fields.remove("additionalProperties");
    }
    if is_free_form_map || !(fields.contains_key("type") || fields.contains_key("x-kubernetes-int-or-string")) {
        fields.insert(PRESERVE_UNKNOWN_FIELDS.to_owned(), true.into());
    }
    if fields.get("format").is_some_and(|format| format == "uint32") {
        fields.entry("maximum").or_insert(u32::MAX.into());
    }
    for (keyword, value) in fields {
        match (keyword.as_str(), value) {
            ("properties", Value::Object(properties)) => properties.values_mut().for_each(match_rust_types),
            ("additionalProperties" | "items", child) => match_rust_types(child),
            _ => {}
        }
    }
}

/// Takes the type of each column from the schema.
fn printer_columns(columns: &[(&str, &str)], root: &Value) -> Vec<Value> {
    let root = apimachinery::schema::Schema::from_props(root);
    let column = |(name, path): &(&str, &str)| {
        let type_ = root.at(path).map(|field| field.type_.as_str());
        let type_ = type_.filter(|type_| matches!(*type_, "boolean" | "integer" | "number")).unwrap_or("string");
        json!({"name": name, "type": type_, "jsonPath": path})
    };
    let age = json!({"name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp"});
    columns.iter().map(column).chain([age]).collect()
}
