//! Tests of CustomResourceDefinition (CRD) validation, naming and versions.

use super::*;
use crate::builtin::conditions::has_condition;
use crate::schema::Schema;

fn sample_crd() -> Value {
    let schema = json!({
        "type": "object",
        "properties": {
            "spec": {
                "type": "object", "required": ["size"],
                "properties": {
                    "size": {"type": "integer", "minimum": 1, "maximum": 5},
                    "color": {"type": "string", "enum": ["red", "blue"], "default": "red"},
                    "port": {"x-kubernetes-int-or-string": true},
                },
            },
        },
    });
    let mut crd = json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "shirts.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "shirts", "kind": "Shirt", "shortNames": ["sh"]},
            "versions": [
                {"name": "v1beta1", "served": true, "storage": false, "schema": {"openAPIV3Schema": schema}},
                {"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}},
            ],
        },
    });
    default_crd(&mut crd);
    prepare(&mut crd, None);
    crd
}

fn validation_errors(crd: &Value, old: Option<&Value>) -> Vec<String> {
    check::validate_crd(crd, old).iter().map(ToString::to_string).collect()
}

#[test]
fn new_crd_is_defaulted_and_established() {
    let mut crd = sample_crd();
    assert_eq!(validation_errors(&crd, None), [""; 0]);
    assert_eq!(crd["spec"]["names"]["singular"], "shirt");
    assert_eq!(crd["spec"]["names"]["listKind"], "ShirtList");
    assert_eq!(crd["spec"]["conversion"], json!({"strategy": "None"}));
    assert_eq!(crd["status"]["storedVersions"], json!(["v1"]));
    assert_eq!(crd["metadata"]["finalizers"], json!([CLEANUP_FINALIZER]));
    assert!(!is_established(&crd));
    accept_names(&mut crd, &[], "2026-01-01T00:00:00Z");
    assert!(is_established(&crd));
    let crd_versions = crd_versions(&crd);
    let versions: Vec<&str> = crd_versions.versions.iter().map(|v| v.definition.gvk.version.as_str()).collect();
    assert_eq!(versions, ["v1", "v1beta1"], "the preferred version comes first");
    // `kept` marks the storage version.
    assert!(crd_versions.versions[0].kept && !crd_versions.versions[1].kept);
    assert_eq!(crd_versions.versions[0].definition.names.short_names, ["sh"]);
}

#[test]
fn detects_name_conflicts() {
    let now = "2026-01-01T00:00:00Z";
    let mut first = sample_crd();
    accept_names(&mut first, &[], now);
    let mut second = sample_crd();
    second["metadata"]["name"] = "tees.example.com".into();
    second["spec"]["names"] = json!({"plural": "tees", "singular": "tee", "kind": "Shirt", "listKind": "Tees"});
    accept_names(&mut second, &[first.clone()], now);
    assert!(!is_established(&second) && !has_condition(&second, "NamesAccepted"));
    let conditions = second["status"]["conditions"].as_array().unwrap();
    assert_eq!(conditions[0]["reason"], "KindConflict");
    assert_eq!(conditions[0]["message"], "\"Shirt\" is already in use");
    second["spec"]["names"]["kind"] = "Tee".into();
    accept_names(&mut second, &[first.clone()], now);
    assert!(is_established(&second));
    // Another group may use the same names.
    let mut other_group = sample_crd();
    other_group["spec"]["group"] = "example.org".into();
    accept_names(&mut other_group, &[first], now);
    assert!(is_established(&other_group));
}

#[test]
fn rejects_invalid_crds() {
    let schema_pointer = "/spec/versions/0/schema/openAPIV3Schema";
    let schema_path = "spec.versions[0].schema.openAPIV3Schema";
    for (pointer, value, expected) in [
        (
            "/metadata/name",
            json!("x"),
            "metadata.name: Invalid value: \"x\": must be spec.names.plural+\".\"+spec.group",
        ),
        ("/spec/scope", json!("Some"), "spec.scope: Unsupported value: \"Some\""),
        ("/spec/names/listKind", json!("Shirt"), "kind and listKind may not be the same"),
        ("/spec/versions/0/storage", json!(true), "must have exactly one version marked as storage version"),
        ("/spec/versions/0/name", json!("v1"), "must contain unique version names"),
        ("/spec/conversion/strategy", json!("Webhook"), "required when strategy is set to Webhook"),
        (schema_pointer, json!({}), "type: Required value: must not be empty at the root"),
        (schema_pointer, json!({"type": "array"}), "type: Invalid value: \"array\": must be object at the root"),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {}}}),
            "openAPIV3Schema.properties[a].type: Required value: must not be empty for specified object fields",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {"type": "array", "items": {}}}}),
            "items.type: Required value: must not be empty for specified array items",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {
                "type": "object", "additionalProperties": false, "properties": {"b": {"type": "string"}},
            }}}),
            "additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive",
        ),
        (
            schema_pointer,
            json!({"type": "object", "nullable": true}),
            "nullable: Forbidden: nullable cannot be true at the root",
        ),
        (
            schema_pointer,
            json!({"type": "object", "additionalProperties": true}),
            "additionalProperties: Forbidden: must not be used at the root",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {"type": "array"}}}),
            "items: Required value: must be specified",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {"type": "object", "x-kubernetes-embedded-resource": true}}}),
            "[a].properties: Required value: must not be empty if x-kubernetes-embedded-resource is true without \
             x-kubernetes-preserve-unknown-fields",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {
                "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true,
            }}}),
            "[a].type: Required value: must be object if x-kubernetes-embedded-resource is true",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {
                "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
                "items": {"type": "object", "nullable": true, "required": ["k"], "properties": {"k": {"type": "string"}}},
            }}}),
            "items.nullable: Forbidden: cannot be nullable when x-kubernetes-list-type is map",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {
                "type": "array", "x-kubernetes-list-type": "set", "items": {"type": "object"},
            }}}),
            "items.x-kubernetes-map-type: Invalid value: null: must be atomic as item of a list with \
             x-kubernetes-list-type=set",
        ),
        (
            schema_pointer,
            json!({"type": "object", "allOf": [{"x-kubernetes-validations": [{"rule": "true"}]}]}),
            "allOf[0].x-kubernetes-validations: Forbidden: must be empty to be structural",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {"type": "integer", "default": "x"}}}),
            "properties[a].default: Invalid value: \"x\"",
        ),
        (
            schema_pointer,
            json!({"type": "object", "anyOf": [{"description": "x"}]}),
            "anyOf[0].description: Forbidden: must be empty to be structural",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {
                "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
                "items": {"type": "object", "properties": {"k": {"type": "string"}}},
            }}}),
            "so it must have a default or be a required property",
        ),
        (
            schema_pointer,
            json!({"type": "object", "properties": {"a": {"type": "string", "pattern": "("}}}),
            "must be a valid regular expression",
        ),
    ] {
        let mut invalid = sample_crd();
        *invalid.pointer_mut(pointer).unwrap() = value;
        let errors = validation_errors(&invalid, None);
        assert!(errors.iter().any(|error| error.contains(expected)), "{pointer}: {errors:?}");
        assert!(pointer != schema_pointer || errors.iter().any(|error| error.starts_with(schema_path)), "{errors:?}");
    }
    let mut deep = json!({"type": "string"});
    for _ in 0..200 {
        deep = json!({"type": "object", "properties": {"a": deep}});
    }
    let mut invalid = sample_crd();
    *invalid.pointer_mut(schema_pointer).unwrap() = deep;
    assert!(validation_errors(&invalid, None).iter().any(|error| error.contains("nests too deeply")));
}

#[test]
fn stored_versions_cannot_be_removed() {
    let old = sample_crd();
    let mut new = old.clone();
    new["spec"]["versions"][1]["name"] = "v2".into();
    prepare(&mut new, Some(&old));
    assert_eq!(new["status"]["storedVersions"], json!(["v1", "v2"]));
    let errors = validation_errors(&new, Some(&old));
    assert!(
        errors.len() == 1 && errors[0].starts_with("status.storedVersions[0]: Invalid value: \"v1\": missing"),
        "{errors:?}"
    );
}

#[test]
fn parsed_schema_prunes_defaults_and_validates() {
    let schema = sample_crd()["spec"]["versions"][0]["schema"]["openAPIV3Schema"].clone();
    let schema = Schema::from_props(&schema);
    let mut valid =
        json!({"metadata": {"name": "x", "labels": {"a": "b"}}, "spec": {"size": 3, "port": "http", "q": 1}});
    assert_eq!(schema.unknown_fields(&valid), ["spec.q"]);
    schema.prune(&mut valid);
    schema.apply_defaults(&mut valid);
    assert_eq!(valid["spec"], json!({"size": 3, "port": "http", "color": "red"}));
    assert_eq!(schema.validate(&valid), []);
    for (spec, expected) in [
        (json!({}), "spec.size: Required value"),
        (json!({"size": 0}), "spec.size: Invalid value: 0: spec.size in body should be greater than or equal to 1"),
        (json!({"size": 9}), "spec.size: Invalid value: 9: spec.size in body should be less than or equal to 5"),
        (
            json!({"size": "1"}),
            "spec.size: Invalid value: \"string\": spec.size in body must be of type integer: \"string\"",
        ),
        (json!({"size": 1, "color": "x"}), "spec.color: Unsupported value: \"x\": supported values: \"red\", \"blue\""),
        (json!({"size": 1, "port": true}), "spec.port in body must be of type integer,string: \"boolean\""),
    ] {
        let errors: Vec<String> = schema.validate(&json!({"spec": spec})).iter().map(ToString::to_string).collect();
        assert!(errors.len() == 1 && errors[0].contains(expected), "{errors:?}");
    }
}

#[test]
fn accepts_structural_schemas() {
    for field in [
        json!({"type": "object", "additionalProperties": true, "properties": {"b": {"type": "string"}}}),
        json!({"type": "object", "additionalProperties": false}),
        json!({"type": "string", "x-kubernetes-int-or-string": true}),
        json!({"type": "object", "allOf": [{"nullable": false, "additionalProperties": false}]}),
        json!({"type": "array", "x-kubernetes-list-type": "set", "items": {"type": "array", "items": {"type": "string"}}}),
        json!({"type": "object", "x-kubernetes-embedded-resource": true, "properties": {
            "metadata": {"type": "object", "properties": {"labels": {"type": "object"}}},
        }}),
    ] {
        let mut crd = sample_crd();
        crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"] = json!({"type": "object", "properties": {"a": field}});
        assert_eq!(validation_errors(&crd, None), [""; 0], "{field}");
    }
}

#[test]
fn validates_version_settings() {
    let webhook = |url: &str, version: &str| json!({"strategy": "Webhook", "webhook": {"clientConfig": {"url": url}, "conversionReviewVersions": [version]}});
    let version = "/spec/versions/0";
    for (pointer, field, value, expected) in [
        ("/spec", "conversion", webhook("https://example.com/x", "v1"), None),
        (
            "/spec",
            "conversion",
            webhook("http://example.com", "v1"),
            Some(
                "url: Invalid value: \"http\": 'https' is the only allowed URL scheme; desired format: https://host[/path]",
            ),
        ),
        (
            "/spec",
            "conversion",
            webhook("https://example.com", "v2"),
            Some("conversionReviewVersions: Invalid value: [\"v2\"]: must include at least one of v1, v1beta1"),
        ),
        (
            version,
            "deprecationWarning",
            json!("x"),
            Some("deprecationWarning: Invalid value: \"x\": can only be set for deprecated versions"),
        ),
        (version, "selectableFields", json!([{"jsonPath": ".spec.color"}, {"jsonPath": ".spec.size"}]), None),
        (
            version,
            "selectableFields",
            json!([{"jsonPath": ".spec.colour"}]),
            Some("jsonPath: Invalid value: \".spec.colour\": is an invalid path: does not refer to a valid field"),
        ),
        (
            version,
            "selectableFields",
            json!([{"jsonPath": ".spec"}]),
            Some("jsonPath: Invalid value: \".spec\": must point to a field of type string, boolean or integer."),
        ),
        (
            version,
            "selectableFields",
            json!([{"jsonPath": ".spec.color"}, {"jsonPath": ".spec.color"}]),
            Some("selectableFields[1].jsonPath: Duplicate value: \".spec.color\""),
        ),
    ] {
        let mut crd = sample_crd();
        crd.pointer_mut(pointer).unwrap()[field] = value;
        let errors = validation_errors(&crd, None);
        assert_eq!(errors.len(), expected.into_iter().count(), "{errors:?}");
        assert!(expected.is_none_or(|expected| errors[0].contains(expected)), "{errors:?}");
        assert_eq!(validation_errors(&crd, Some(&crd)), [""; 0], "existing errors are ratcheted");
    }
}

#[test]
fn deprecated_versions_have_warnings() {
    let mut crd = sample_crd();
    accept_names(&mut crd, &[], "2026-01-01T00:00:00Z");
    crd["spec"]["versions"][0]["deprecated"] = true.into();
    let warning = |crd: &Value| crd_versions(crd).versions[1].definition.deprecation.clone();
    assert_eq!(warning(&crd).unwrap(), "example.com/v1beta1 Shirt is deprecated; use example.com/v1 Shirt");
    assert_eq!(crd_versions(&crd).versions[0].definition.deprecation, None);
    crd["spec"]["versions"][1]["served"] = false.into();
    assert_eq!(warning(&crd).unwrap(), "example.com/v1beta1 Shirt is deprecated");
    crd["spec"]["versions"][0]["deprecationWarning"] = "gone soon".into();
    assert_eq!(warning(&crd).unwrap(), "gone soon");
}

#[test]
fn warns_about_unknown_formats() {
    let crd_with = |formats: &[&str]| {
        let mut crd = sample_crd();
        let fields = formats.iter().map(|format| ((*format).to_owned(), json!({"type": "string", "format": format})));
        let items =
            json!({"type": "array", "items": {"type": "object", "properties": Value::Object(fields.collect())}});
        crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["list"] = items;
        crd
    };
    let new = crd_with(&["date-time", "hostname", "int32", "zip"]);
    assert_eq!(warnings(&new, None), ["unrecognized format \"int32\"", "unrecognized format \"zip\""]);
    assert_eq!(warnings(&new, Some(&crd_with(&["zip"]))), ["unrecognized format \"int32\""]);
}

/// Nested schemas are decoded to any depth, as in Go.
#[test]
fn schemas_are_decoded() {
    let kind = crate::builtin::all().iter().find(|kind| kind.names.plural == PLURAL).unwrap();
    let crd_with = |field: Value| {
        let mut crd = sample_crd();
        let schema = json!({"type": "object", "properties": {"a": {"type": "object", "properties": {"b": field}}}});
        crd["spec"]["versions"] = json!([{"name": "v1", "schema": {"openAPIV3Schema": schema}}]);
        crd
    };
    let schema_path = "spec.versions[0].schema.openAPIV3Schema.properties.a.properties.b";
    for (field, unknown, pruned) in [
        (json!({"readOnly": true, "type": "string"}), Some("readOnly"), json!({"type": "string"})),
        (json!({"allOf": [{"propertys": {}}]}), Some("allOf[0].propertys"), json!({"allOf": [{}]})),
        // Go's decoder drops these without reporting them.
        (json!({"items": {"foo": 1, "type": "string"}}), None, json!({"items": {"type": "string"}})),
        (json!({"additionalProperties": {"foo": 1}}), None, json!({"additionalProperties": {}})),
        (
            json!({"default": {"foo": null}, "enum": [null, "", 0], "additionalProperties": false, "minLength": 0}),
            None,
            json!({"default": {"foo": null}, "enum": [null, "", 0], "additionalProperties": false, "minLength": 0}),
        ),
        (json!({"nullable": false, "description": "", "default": null, "required": []}), None, json!({})),
    ] {
        let mut crd = crd_with(field);
        assert_eq!(kind.schema.decode_error(&crd, "X", "v1"), None);
        kind.schema.normalise(&mut crd);
        let unknown: Vec<String> = unknown.into_iter().map(|field| format!("{schema_path}.{field}")).collect();
        assert_eq!(kind.schema.unknown_fields(&crd), unknown);
        kind.schema.prune(&mut crd);
        let schema = &crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        assert_eq!(schema["properties"]["a"]["properties"]["b"], pruned);
    }
    for (field, invalid) in [
        (
            json!({"description": 5}),
            "number into Go struct field JSONSchemaProps.@.properties.description of type string",
        ),
        (
            json!({"required": "a"}),
            "string into Go struct field JSONSchemaProps.@.properties.required of type []string",
        ),
        (
            json!({"type": ["string", "null"]}),
            "array into Go struct field JSONSchemaProps.@.properties.type of type string",
        ),
        (json!(5), "number into Go struct field JSONSchemaProps.@.properties of type v1.JSONSchemaProps"),
        (
            json!({"items": {"type": 5}}),
            "number into Go struct field JSONSchemaProps.@.properties.items.type of type string",
        ),
    ] {
        let error = kind.schema.decode_error(&crd_with(field), "X", "v1").unwrap();
        let expected = invalid.replace('@', "spec.versions.schema.openAPIV3Schema.properties");
        assert!(error.ends_with(&format!("json: cannot unmarshal {expected}")), "{error}");
    }
}
