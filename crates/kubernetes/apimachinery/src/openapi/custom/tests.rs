//! The expected schemas are those that kube-apiserver 1.34 publishes. `e2e custom_resources::extended::` compares many more.
#![allow(clippy::unwrap_used)]

use super::*;
use crate::builtin::apiextensions::crd_versions;
use crate::openapi::OpenApi;
use std::sync::Arc;

const NAME: &str = "io.k8s.widgets.v1.Widget";

fn documents(schema: &Value) -> OpenApi {
    let version = json!({
        "name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema},
        "selectableFields": [{"jsonPath": ".spec.color"}],
    });
    let crd = json!({
        "spec": {"group": "widgets.k8s.io", "scope": "Namespaced", "versions": [version]},
        "status": {"acceptedNames": {"plural": "widgets", "kind": "Widget"}},
    });
    let definition = Arc::new(crd_versions(&crd).versions.remove(0).definition);
    OpenApi::new(vec![definition], crate::builtin::components().clone())
}

fn v2_types(documents: &OpenApi) -> Value {
    serde_json::from_slice::<Value>(&documents.v2().json).unwrap()["definitions"].take()
}

fn v3_types(documents: &OpenApi) -> Value {
    let document = documents.v3("apis/widgets.k8s.io/v1").unwrap();
    serde_json::from_slice::<Value>(&document.json).unwrap()["components"]["schemas"].take()
}

fn with_spec(spec: &Value) -> Value {
    json!({"type": "object", "properties": {"spec": spec}})
}

#[test]
fn a_free_form_kind_below_k8s_io_keeps_its_flag() {
    let documents = documents(&json!({"type": "object", PRESERVE_UNKNOWN_FIELDS: true}));
    let kinds = json!([{"group": "widgets.k8s.io", "version": "v1", "kind": "Widget"}]);
    let selectable = json!([{"fieldPath": "spec.color"}]);
    assert_eq!(v2_types(&documents)[NAME], json!({"type": "object", KINDS: kinds, SELECTABLE_FIELDS: selectable}));
    let types = v3_types(&documents);
    assert_eq!(types[NAME][PRESERVE_UNKNOWN_FIELDS], true);
    assert_eq!(types[format!("{NAME}List")][SELECTABLE_FIELDS], selectable);
}

#[test]
fn v2_omits_the_keywords_that_would_make_clients_reject_valid_objects() {
    let string = json!({"type": "string"});
    let nullable = json!({"type": "string", "nullable": true});
    for (spec, expected) in [
        (json!({"type": "string", "default": "a", "enum": ["a"]}), json!({"type": "string", "enum": ["a"]})),
        (json!({"type": "array", "items": string, "nullable": true, "maxItems": 1}), json!({"maxItems": 1})),
        (
            json!({"type": "object", "required": ["a", "b"], "properties": {"a": nullable, "b": string}}),
            json!({"type": "object", "required": ["b"], "properties": {"a": {}, "b": string}}),
        ),
        (
            json!({"type": "object", "required": ["a"], "additionalProperties": nullable}),
            json!({"type": "object", "additionalProperties": {}}),
        ),
        (
            json!({"type": "object", "properties": {"a": string}, PRESERVE_UNKNOWN_FIELDS: true}),
            json!({PRESERVE_UNKNOWN_FIELDS: true}),
        ),
        (
            json!({"type": "object", EMBEDDED_RESOURCE: true, PRESERVE_UNKNOWN_FIELDS: true}),
            json!({EMBEDDED_RESOURCE: true, PRESERVE_UNKNOWN_FIELDS: true}),
        ),
        (json!({INT_OR_STRING: true, "oneOf": [{"pattern": "a"}]}), json!({INT_OR_STRING: true})),
        // An enum's values are data, even if they look like schemas.
        (json!({"type": "object", "enum": [{"not": 1}]}), json!({"type": "object", "enum": [{"not": 1}]})),
        (json!({"type": "number", "maximum": 1e19}), json!({"type": "number", "maximum": 1e19})),
    ] {
        assert_eq!(v2_types(&documents(&with_spec(&spec)))[NAME]["properties"]["spec"], expected, "{spec}");
    }
}

#[test]
fn v3_states_the_types_of_an_int_or_string_once() {
    let types = json!([{"type": "integer"}, {"type": "string"}]);
    let patterns = json!([{"pattern": "a"}]);
    for (mut spec, mut expected) in [
        (json!({}), json!({"anyOf": types})),
        (json!({"anyOf": types}), json!({"anyOf": types})),
        (json!({"allOf": [{"anyOf": types}]}), json!({"allOf": [{"anyOf": types}]})),
        (json!({"anyOf": patterns}), json!({"anyOf": patterns, "allOf": [{"anyOf": types}]})),
    ] {
        spec[INT_OR_STRING] = true.into();
        expected[INT_OR_STRING] = true.into();
        assert_eq!(v3_types(&documents(&with_spec(&spec)))[NAME]["properties"]["spec"], expected);
    }
}

#[test]
fn an_embedded_resource_has_the_standard_fields() {
    let embedded = json!({"type": "object", EMBEDDED_RESOURCE: true, "properties": {"data": {"type": "string"}}});
    let documents = documents(&with_spec(&json!({"type": "array", "items": embedded})));
    for (types, reference) in [(v2_types(&documents), "/$ref"), (v3_types(&documents), "/allOf/0/$ref")] {
        let items = &types[NAME]["properties"]["spec"]["items"];
        assert_eq!(items["required"], json!(["kind", "apiVersion"]));
        let metadata = &items["properties"]["metadata"];
        assert!(metadata.pointer(reference).unwrap().as_str().unwrap().ends_with(".ObjectMeta"), "{metadata}");
        assert_eq!(items["properties"]["kind"], json!({"type": "string"}));
        assert_eq!(items["properties"]["data"]["type"], "string");
    }
}

#[test]
fn only_the_json_of_v2_lists_the_fields_of_a_default_kind() {
    let fields = json!({"size": {"type": "integer"}});
    let schema = with_spec(&json!({"type": "object", "properties": fields, PRESERVE_UNKNOWN_FIELDS: true}));
    let with_crd = documents(&schema);
    let kinds = with_crd.definitions().into_iter().map(|definition| definition.gvk.clone()).collect();
    let without_crd = documents(&schema).with_default_kinds(kinds);
    assert_eq!(v2_types(&without_crd)[NAME]["properties"]["spec"], json!({"type": "object", "properties": fields}));
    assert_eq!(without_crd.v2_protobuf(), with_crd.v2_protobuf());
    assert_eq!(v3_types(&without_crd), v3_types(&with_crd));
}
