//! The OpenAPI v2 document, which covers all group-versions.

use super::components::{Components, KINDS, REFERENCE_PREFIX, collect_references, reference};
use super::custom::{self, OpenObjects};
use super::operations::{Operation, Parameter, Path};
use super::{API_VERSION, TITLE, gvk_json, meta, paths};
use crate::definition::{GroupVersionKind, ResourceDefinition};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The open objects of `typed_kinds` are published as [`OpenObjects::Typed`].
pub(super) fn document(
    components: &Components,
    definitions: &[&Arc<ResourceDefinition>],
    typed_kinds: &BTreeSet<GroupVersionKind>,
) -> Value {
    let mut path_items = Map::new();
    for definition in definitions {
        for path in paths::build_paths(components, definition) {
            let item = path_item(&path);
            path_items.insert(path.path, item);
        }
    }
    let mut paths = Value::Object(path_items);
    let mut referenced_types = vec![meta::WATCH_EVENT.to_owned()];
    collect_references(&paths, &mut referenced_types);
    let mut types = components.render_with_references(referenced_types.into_iter().collect(), definitions);
    for (name, schema) in &mut types {
        match components.custom_kind(name) {
            Some(kind) if typed_kinds.contains(&kind.gvk) => custom::convert_to_v2(schema, OpenObjects::Typed),
            Some(_) => custom::convert_to_v2(schema, OpenObjects::Untyped),
            None => convert_to_v2(schema, false),
        }
    }
    convert_to_v2(&mut paths, false);
    json!({
        "swagger": "2.0",
        "info": {"title": TITLE, "version": API_VERSION},
        "paths": paths,
        "definitions": types,
        "securityDefinitions": {"BearerToken": {"type": "apiKey", "in": "header", "name": "authorization", "description": "Bearer Token authentication"}},
        "security": [{"BearerToken": []}],
    })
}

/// Converts v3 schemas to v2: unwraps references, turns `oneOf` into `string` and drops unsupported keywords. If
/// `keys_are_names` is set, the keys are user-defined names, so a property called `not` is kept.
fn convert_to_v2(value: &mut Value, keys_are_names: bool) {
    match value {
        Value::Object(fields) if keys_are_names => fields.values_mut().for_each(|value| convert_to_v2(value, false)),
        Value::Object(fields) => {
            fields.remove("not");
            if fields.get("x-kubernetes-preserve-unknown-fields") == Some(&Value::Bool(true)) {
                remove_structure(fields);
            }
            if let Some(Value::Array(subschemas)) = fields.get_mut("allOf") {
                for schema in std::mem::take(subschemas) {
                    // v2 cannot express the other `allOf` constraints of a custom resource.
                    if let Value::Object(schema) = schema
                        && schema.contains_key("$ref")
                    {
                        fields.extend(schema);
                    }
                }
                fields.remove("allOf");
                fields.remove("default");
            }
            if fields.get("oneOf").is_some_and(Value::is_array) {
                fields.remove("oneOf");
                fields.entry("type").or_insert_with(|| "string".into());
            }
            if fields.get("anyOf").is_some_and(Value::is_array) {
                fields.remove("anyOf");
            }
            if fields.get("nullable") == Some(&Value::Bool(true)) {
                fields.remove("nullable");
            }
            if let Some(Value::String(target)) = fields.get_mut("$ref")
                && let Some(name) = target.strip_prefix(REFERENCE_PREFIX)
            {
                *target = format!("#/definitions/{name}");
            }
            fields.iter_mut().for_each(|(name, value)| convert_to_v2(value, name == "properties"));
        }
        Value::Array(items) => items.iter_mut().for_each(|item| convert_to_v2(item, false)),
        _ => {}
    }
}

/// Removes the structure of a schema that preserves unknown fields, because clients of v2 reject fields that are not
/// listed. The schema of a whole kind becomes a bare object.
fn remove_structure(schema: &mut Map<String, Value>) {
    if schema.contains_key(KINDS) {
        schema.retain(|keyword, _| keyword == KINDS);
        schema.insert("type".into(), "object".into());
    } else if schema.get("type").is_some_and(|type_| type_ == "object" || type_ == "array") {
        schema.retain(|keyword, _| !matches!(keyword.as_str(), "type" | "properties" | "items"));
    }
}

fn path_item(path: &Path) -> Value {
    let mut item = Map::new();
    let mut parameters: Vec<Value> = path
        .path_parameters()
        .into_iter()
        .map(|(name, description)| json!({"name": name, "in": "path", "description": description, "required": true, "type": "string", "uniqueItems": true}))
        .collect();
    parameters.extend(path.parameters.iter().map(query_parameter));
    item.insert("parameters".into(), parameters.into());
    for operation in &path.operations {
        item.insert(operation.method.into(), operation_json(operation));
    }
    Value::Object(item)
}

fn query_parameter((name, type_, description): &Parameter) -> Value {
    json!({"name": name, "in": "query", "description": description, "type": type_, "uniqueItems": true})
}

fn operation_json(operation: &Operation) -> Value {
    let response = operation.response.as_deref().map_or_else(|| json!({"type": "string"}), reference);
    let mut responses: Map<String, Value> = operation
        .action
        .success_codes()
        .iter()
        .map(|(code, description)| ((*code).to_owned(), json!({"description": description, "schema": response})))
        .collect();
    responses.insert("401".into(), json!({"description": "Unauthorized"}));
    let mut parameters = Vec::new();
    let mut consumes = vec!["*/*"];
    if let Some(body) = &operation.body {
        let mut parameter = json!({"name": "body", "in": "body", "schema": reference(&body.component)});
        if body.required {
            parameter["required"] = true.into();
        }
        parameters.push(parameter);
        consumes.clone_from(&body.consumes);
    }
    parameters.extend(operation.action.parameters().iter().map(query_parameter));
    let mut value = json!({
        "tags": [operation.tag],
        "description": operation.description,
        "operationId": operation.id,
        "schemes": ["https"],
        "consumes": consumes,
        "produces": operation.produces,
        "responses": responses,
        "x-kubernetes-action": operation.action.name(),
        "x-kubernetes-group-version-kind": gvk_json(&operation.gvk),
    });
    if !parameters.is_empty() {
        value["parameters"] = parameters.into();
    }
    value
}
