//! Tests of pruning, defaulting and validation with Kubernetes structural schemas.
#![allow(clippy::unwrap_used)]

use super::*;
use serde_json::json;

fn scalar_schema(type_: &str) -> Arc<Schema> {
    Arc::new(Schema { type_: type_.into(), ..Schema::default() })
}

fn object_schema(fields: Vec<(&str, Arc<Schema>)>) -> Schema {
    let properties = fields.into_iter().map(|(name, schema)| (name.to_owned(), schema)).collect();
    Schema { type_: "object".into(), properties, ..Schema::default() }
}

fn list_schema(items: Schema) -> Schema {
    Schema { type_: "array".into(), items: Some(Arc::new(items)), ..Schema::default() }
}

fn map_schema(values: &Arc<Schema>) -> Schema {
    Schema { type_: "object".into(), additional_properties: Some(values.clone()), ..Schema::default() }
}

/// A schema that resembles a Deployment.
fn deployment_schema() -> Schema {
    let int32 = Arc::new(Schema {
        type_: "integer".into(),
        format: "int32".into(),
        default: Some(json!(1)),
        ..Schema::default()
    });
    let mut container = object_schema(vec![("name", scalar_schema("string")), ("tty", scalar_schema("boolean"))]);
    container.component = Some("io.k8s.api.core.v1.Container".into());
    container.required = vec!["name".into()];
    let mut containers = list_schema(container);
    containers.list_type = Some(ListType::Map);
    containers.list_map_keys = vec!["name".into()];
    let mut set = list_schema((*scalar_schema("string")).clone());
    set.list_type = Some(ListType::Set);
    let policy = Schema { type_: "string".into(), enum_: vec![json!("Always"), json!("Never")], ..Schema::default() };
    let quantity = Arc::new(Schema { type_: "string".into(), component: Some(QUANTITY.into()), ..Schema::default() });
    let mut spec = object_schema(vec![
        ("replicas", int32),
        ("containers", Arc::new(containers)),
        ("set", Arc::new(set)),
        ("policy", Arc::new(policy)),
        ("limits", Arc::new(map_schema(&quantity))),
        ("nodeSelector", Arc::new(map_schema(&scalar_schema("string")))),
        ("port", Arc::new(Schema { int_or_string: true, ..Schema::default() })),
        ("data", Arc::new(Schema { type_: "string".into(), format: "byte".into(), ..Schema::default() })),
        ("free", Arc::new(Schema { type_: "object".into(), preserve_unknown_fields: true, ..Schema::default() })),
        ("when", Arc::new(Schema { type_: "string".into(), format: "date-time".into(), ..Schema::default() })),
        (
            "maybe",
            Arc::new(Schema { type_: "string".into(), nullable: true, default: Some(json!("x")), ..Schema::default() }),
        ),
    ]);
    spec.component = Some("io.k8s.api.apps.v1.DeploymentSpec".into());
    object_schema(vec![
        (
            "metadata",
            Arc::new(object_schema(vec![
                ("name", scalar_schema("string")),
                ("labels", Arc::new(map_schema(&scalar_schema("string")))),
            ])),
        ),
        ("spec", Arc::new(spec)),
    ])
}

#[test]
fn reports_and_prunes_unknown_fields() {
    let mut value = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "extra": 1,
        "metadata": {"name": "a", "labels": {"any": "thing"}, "foo": 1},
        "spec": {"containers": [{"name": "a"}, {"name": "b", "foo": 1}], "free": {"any": {"thing": null}}, "nodeSelector": {"x": "y"}}
    });
    assert_eq!(deployment_schema().unknown_fields(&value), ["extra", "metadata.foo", "spec.containers[1].foo"]);
    deployment_schema().prune(&mut value);
    assert_eq!(deployment_schema().unknown_fields(&value), Vec::<String>::new());
    assert_eq!(value["spec"]["free"], json!({"any": {"thing": null}}));
    assert_eq!(value["kind"], "Deployment");
    assert_eq!(value["metadata"]["labels"]["any"], "thing");
    assert!(value["spec"]["containers"][1].get("foo").is_none());
}

#[test]
fn drops_nulls_except_in_free_form_fields() {
    let mut value = json!({"metadata": null, "spec": {"replicas": null, "containers": [{"name": "a", "tty": null}, null],
        "nodeSelector": {"x": null}, "free": {"any": null}, "limits": {"cpu": null}, "set": [null]}});
    deployment_schema().normalise(&mut value);
    assert_eq!(
        value,
        json!({"spec": {"containers": [{"name": "a"}, {}], "nodeSelector": {"x": ""}, "free": {"any": null},
            "limits": {"cpu": "0"}, "set": [""]}})
    );
}

#[test]
fn writes_times_in_utc() {
    let normalised = |text: &str| {
        let mut value = json!({"spec": {"when": text}});
        deployment_schema().normalise(&mut value);
        value["spec"]["when"].as_str().unwrap().to_owned()
    };
    assert_eq!(normalised("2026-01-02T03:04:05.678+01:00"), "2026-01-02T02:04:05Z");
    assert_eq!(normalised("2026-01-02T03:04:05Z"), "2026-01-02T03:04:05Z");
    // The maximum RFC 3339 time is commonly used to mean "never".
    for never in ["9999-12-31T23:59:59.5Z", "9999-12-31T23:59:59Z"] {
        assert_eq!(normalised(never), "9999-12-30T22:00:00Z", "{never}");
        assert!(normalised(never).parse::<jiff::Timestamp>().is_ok());
    }
    assert!(deployment_schema().validate(&json!({"spec": {"when": "9999-12-31T23:59:59Z"}})).is_empty());
    assert_eq!(normalised("noon"), "noon", "validation rejects it later");
}

#[test]
fn sets_defaults() {
    let mut value = json!({"spec": {"replicas": null, "maybe": null}});
    deployment_schema().apply_defaults(&mut value);
    assert_eq!(value, json!({"spec": {"replicas": 1, "maybe": null}}));
    let mut value = json!({"spec": {}});
    deployment_schema().apply_defaults(&mut value);
    assert_eq!(value, json!({"spec": {"replicas": 1, "maybe": "x"}}));
    let mut value = json!({});
    deployment_schema().apply_defaults(&mut value);
    assert_eq!(value, json!({}));
}

#[test]
fn validation_errors_match_upstream() {
    let messages = |spec: Value| -> Vec<String> {
        deployment_schema().validate(&json!({ "spec": spec })).iter().map(ToString::to_string).collect()
    };
    assert_eq!(
        messages(
            json!({"replicas": 1.0, "containers": [{"name": "a"}], "limits": {"cpu": 1, "memory": "1Gi"}, "port": "http", "maybe": null})
        ),
        Vec::<String>::new()
    );
    assert_eq!(
        messages(json!({"replicas": "3"})),
        [r#"spec.replicas: Invalid value: "string": spec.replicas in body must be of type integer: "string""#]
    );
    assert_eq!(
        messages(json!({"replicas": 3_000_000_000_u64})),
        ["spec.replicas: Invalid value: 3000000000: spec.replicas in body must be of type int32: 3000000000"]
    );
    assert_eq!(
        messages(json!({"set": [null]})),
        [r#"spec.set[0]: Invalid value: "null": spec.set[0] in body must be of type string: "null""#],
        "null items are not dropped, unlike null fields"
    );
    assert_eq!(messages(json!({"containers": [{}]})), ["spec.containers[0].name: Required value"]);
    assert_eq!(
        messages(json!({"containers": [{"name": "a"}, {"name": "a"}]})),
        [r#"spec.containers[1]: Duplicate value: {"name":"a"}"#]
    );
    assert_eq!(messages(json!({"set": ["a", "b", "a"]})), [r#"spec.set[2]: Duplicate value: "a""#]);
    assert_eq!(
        messages(json!({"policy": "Often"})),
        [r#"spec.policy: Unsupported value: "Often": supported values: "Always", "Never""#]
    );
    assert_eq!(
        messages(json!({"when": "noon"})),
        [r#"spec.when: Invalid value: "noon": spec.when in body must be of type date-time: "noon""#]
    );
    assert_eq!(messages(json!({"limits": {"cpu": "x"}})).len(), 1);
    assert_eq!(messages(json!({"port": true})).len(), 1);
}

/// A custom resource schema with an embedded resource.
fn custom_resource_schema() -> Schema {
    Schema::from_props(&json!({"type": "object", "properties": {
        "metadata": {"type": "object", "properties": {"name": {"type": "string", "maxLength": 5}}},
        "spec": {"type": "object", "properties": {
            "plain": {"type": "array", "items": {"type": "string"}},
            "maybe": {"type": "string", "nullable": true},
            "color": {"type": "string", "default": "red"},
            "either": {"type": "string", "default": "x", "nullable": true},
            "list": {"type": "array", "items": {"type": "object", "properties": {"a": {"type": "string"}}}},
            "map": {"type": "object", "additionalProperties": {"type": "string"}},
            "any": {"type": "object", "additionalProperties": true},
            "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": true},
        }},
        "template": {
            "type": "object", "x-kubernetes-embedded-resource": true, "x-kubernetes-preserve-unknown-fields": true,
        },
    }}))
}

#[test]
fn custom_resource_keeps_only_allowed_nulls() {
    let mut value = json!({
        "metadata": {"labels": {"a": null}, "annotations": null, "creationTimestamp": null},
        "spec": {
            "plain": null, "maybe": null, "color": null, "either": null, "list": [{"a": null}, null],
            "map": {"a": null}, "any": {"a": null}, "free": {"a": null},
        },
        "template": {"metadata": {"creationTimestamp": null}, "spec": null},
    });
    custom_resource_schema().drop_nulls(&mut value);
    custom_resource_schema().apply_defaults(&mut value);
    assert_eq!(
        value,
        json!({
            "metadata": {"labels": {"a": ""}},
            "spec": {
                "maybe": null, "color": "red", "either": null, "list": [{}, null],
                "map": {}, "any": {"a": null}, "free": {"a": null},
            },
            "template": {"metadata": {}, "spec": null},
        })
    );
}

#[test]
fn metadata_always_uses_the_object_meta_schema() {
    let mut value = json!({
        "apiVersion": "example.com/v1", "kind": "Shirt", "metadata": {"name": "a", "labels": {"a": "b"}, "foo": 1},
        "template": {"apiVersion": "v1", "kind": "Pod", "metadata": {"bar": 1}, "spec": {"any": "thing"}},
    });
    assert_eq!(custom_resource_schema().unknown_fields(&value), ["metadata.foo", "template.metadata.bar"]);
    custom_resource_schema().prune(&mut value);
    assert_eq!(value["metadata"], json!({"name": "a", "labels": {"a": "b"}}));
    assert_eq!(value["template"]["metadata"], json!({}));
    assert_eq!(value["template"]["spec"], json!({"any": "thing"}));
    assert_eq!(custom_resource_schema().validate(&value), []);
    value["template"] = json!({"kind": "", "metadata": {"labels": {"a": 1}}});
    let messages: Vec<String> = custom_resource_schema().validate(&value).iter().map(ToString::to_string).collect();
    assert_eq!(
        messages,
        [
            "template.apiVersion: Required value",
            r#"template.kind: Invalid value: "": must not be empty"#,
            "template.metadata: Invalid value: {\"labels\":{\"a\":1}}: json: cannot unmarshal number into Go struct \
             field ObjectMeta.labels of type string",
        ]
    );
    value["template"] =
        json!({"apiVersion": "a/b/c", "kind": "P d", "metadata": {"labels": {"a b": "c"}, "name": "/"}});
    let messages: Vec<String> = custom_resource_schema().validate(&value).iter().map(ToString::to_string).collect();
    let expected = [
        r#"template.apiVersion: Invalid value: "a/b/c": unexpected GroupVersion string: a/b/c"#,
        r#"template.kind: Invalid value: "P d": may have mixed case, but should otherwise match: a DNS-1035 label"#,
        r#"template.metadata.name: Invalid value: "/": may not contain '/'"#,
        r#"template.metadata.labels: Invalid value: "a b": name part must consist of"#,
    ];
    assert!(
        messages.len() == 4 && messages.iter().zip(expected).all(|(messages, expected)| messages.starts_with(expected)),
        "{messages:?}"
    );
}

/// After a schema is tightened, existing invalid values are accepted but new ones are not.
#[test]
fn ratcheting_accepts_unchanged_values() {
    let short_string = json!({"type": "string", "maxLength": 2});
    let list = |type_: &str| json!({"type": "array", "items": short_string, "x-kubernetes-list-type": type_});
    let schema = Schema::from_props(&json!({"type": "object", "required": ["new"], "properties": {
        "one": short_string, "plain": {"type": "array", "items": short_string}, "whole": list("atomic"), "set": list("set"),
        "map": {"type": "object", "required": ["c"], "additionalProperties": short_string},
        "keyed": {
            "type": "array", "x-kubernetes-list-type": "map", "x-kubernetes-list-map-keys": ["k"],
            "items": {"type": "object", "properties": {"k": {"type": "string"}, "v": short_string}},
        },
    }}));
    let old = json!({
        "new": 1, "one": "long", "plain": ["long", "b"], "whole": ["long", "b"], "set": ["b", "b"],
        "map": {"a": "long"}, "keyed": [{"k": "a", "v": "long"}, {"k": "b", "v": "long"}],
    });
    assert!(!schema.validate(&old).is_empty());
    for (field, value, rejected_fields) in [
        ("other", json!(1), vec![]),
        ("one", json!("longer"), vec!["one"]),
        ("plain", json!(["long", "c"]), vec!["plain[0]"]),
        ("plain", json!(["c", "long"]), vec!["plain[1]"]),
        ("whole", json!(["long", "c"]), vec!["whole[0]"]),
        ("set", json!(["b", "b", "c"]), vec![]),
        ("set", json!(["b", "b", "long"]), vec!["set[2]"]),
        ("map", json!({"a": "long", "b": "b"}), vec!["map.c"]),
        ("map", json!({"a": "longer", "c": "c"}), vec!["map.a"]),
        ("keyed", json!([{"k": "b", "v": "long"}, {"k": "c", "v": "long"}]), vec!["keyed[1].v"]),
        ("keyed", json!([{"k": "b", "v": "long"}, {"k": "b", "v": "long"}]), vec!["keyed[1]"]),
    ] {
        let mut new = old.clone();
        new[field] = value;
        let errors: Vec<String> =
            schema.validate_update(&new, Some(&old)).into_iter().map(|error| error.field).collect();
        assert_eq!(errors, rejected_fields, "{new}");
    }
}

#[test]
fn combinator_errors_match_upstream() {
    let a = json!({"properties": {"a": {"minimum": 5}}});
    let b = json!({"required": ["b"]});
    for (key, alternatives, value, expected) in [
        ("anyOf", json!([a, b]), json!({"a": 1}), vec!["must validate at least one schema (anyOf)"]),
        (
            "oneOf",
            json!([a, b]),
            json!({"a": 9, "b": 1}),
            vec!["must validate one and only one schema (oneOf). Found 2 valid alternatives"],
        ),
        ("not", b.clone(), json!({"b": 1}), vec!["must not validate the schema (not)"]),
        (
            "allOf",
            json!([a]),
            json!({"a": 1}),
            vec!["spec.a in body should be greater than or equal to 5", "must validate all the schemas (allOf)"],
        ),
    ] {
        let schema = json!({"type": "object", "properties": {"spec": {"type": "object", key: alternatives}}});
        let errors = Schema::from_props(&schema).validate(&json!({"spec": value}));
        let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        let last = format!("<nil>: Invalid value: \"\": \"spec\" {}", expected[expected.len() - 1]);
        assert!(messages.len() == expected.len() && messages[0].ends_with(expected[0]), "{messages:?}");
        assert_eq!(messages[messages.len() - 1], last);
    }
}

#[test]
fn patterns_use_re2_syntax() {
    let long = "a".repeat(63);
    for (pattern, matching, non_matching) in [
        (r"^[\w.-]{1,63}$", long.as_str(), "é"),
        (r"^\d+$", "12", "٣"),
        (r"^a{b$", "a{b", "ab"),
        (r"^[[a]+$", "[a", "b"),
        (r"^\S{1,253}$", "\u{a0}", " "),
        (r"^[\p{L}\p{N}_.:/=+@-]*$", "é=1", "!"),
        (r"^\p{Greek}\x{1F600}\pN$", "α😀1", "a😀1"),
    ] {
        let pattern = Pattern::new(pattern);
        assert!(pattern.is_valid(), "{}", pattern.as_str());
        assert!(pattern.is_match(matching), "{} {matching}", pattern.as_str());
        assert!(!pattern.is_match(non_matching), "{} {non_matching}", pattern.as_str());
    }
    assert!(!Pattern::new("(").is_valid());
}

#[test]
fn decode_errors_match_go() {
    let messages = |spec: Value| deployment_schema().decode_error(&json!({ "spec": spec }), "Deployment", "v1");
    let decode_failure =
        |message: &str| Some(format!("Deployment in version \"v1\" cannot be handled as a Deployment: {message}"));
    assert_eq!(
        messages(
            json!({"replicas": 3, "containers": [{"name": "a"}], "limits": {"cpu": 1}, "port": 1, "data": "YQ==", "maybe": null})
        ),
        None
    );
    assert_eq!(
        messages(json!({"replicas": "3"})),
        decode_failure("json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32")
    );
    assert_eq!(
        messages(json!({"replicas": 1.5})),
        decode_failure(
            "json: cannot unmarshal number 1.5 into Go struct field DeploymentSpec.spec.replicas of type int32"
        )
    );
    assert_eq!(
        messages(json!({"containers": "a"})),
        decode_failure(
            "json: cannot unmarshal string into Go struct field DeploymentSpec.spec.containers of type []v1.Container"
        )
    );
    assert_eq!(
        messages(json!({"containers": [{"tty": "yes"}]})),
        decode_failure("json: cannot unmarshal string into Go struct field Container.spec.containers.tty of type bool")
    );
    assert_eq!(
        messages(json!({"nodeSelector": {"a": true}})),
        decode_failure(
            "json: cannot unmarshal bool into Go struct field DeploymentSpec.spec.nodeSelector of type string"
        )
    );
    assert_eq!(
        messages(json!([])),
        decode_failure("json: cannot unmarshal array into Go struct field Deployment.spec of type v1.DeploymentSpec")
    );
    let number = json!({"containers": [{"name": 1}]});
    assert_eq!(
        messages(number),
        decode_failure(
            "json: cannot unmarshal number into Go struct field Container.spec.containers.name of type string"
        )
    );
    assert_eq!(messages(json!({"data": "!"})), decode_failure("illegal base64 data at input byte 0"));
    assert!(
        messages(json!({"limits": {"cpu": "x"}})).unwrap().contains("quantities must match the regular expression")
    );
}

#[test]
fn writes_base64_as_one_line() {
    let normalised = |text: &str| {
        let mut value = json!({"spec": {"data": text}});
        deployment_schema().normalise(&mut value);
        value["spec"]["data"].as_str().unwrap().to_owned()
    };
    for (input, expected) in
        [("YWJj", "YWJj"), ("YWJj\n", "YWJj"), ("YW\r\nJj\r\n", "YWJj"), ("YR==", "YQ=="), ("", "")]
    {
        assert_eq!(normalised(input), expected, "{input:?}");
    }
    assert_eq!(normalised("!"), "!", "validation rejects it later");
}

#[test]
fn reports_offset_of_invalid_base64() {
    for valid in ["", "YQ==", "YWI=", "YWJj", "YW\nJj", "YWJjYQ=="] {
        assert_eq!(decode::base64_error(valid), None, "{valid}");
    }
    for (invalid, offset) in
        [("YQ", 0), ("Y", 0), ("YWJjYQ", 4), ("YQ=", 1), ("=", 0), ("Y===", 1), ("YQ==YQ==", 4), ("a b", 1)]
    {
        assert_eq!(decode::base64_error(invalid), Some(offset), "{invalid}");
    }
}

#[test]
fn checks_built_in_kinds() {
    let definitions = crate::builtin::definitions();
    let schema = |kind: &str| definitions.iter().find(|definition| definition.gvk.kind == kind).unwrap().schema.clone();
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "managedFields": [{"fieldsV1": {"f:a": {}}}], "foo": 1},
        "spec": {"containers": [{"name": "a", "image": "i", "resources": {"limits": {"cpu": 1, "memory": "1Gi"}}, "bar": true,
            "livenessProbe": {"httpGet": {"port": "http"}}}]}});
    assert_eq!(schema("Pod").unknown_fields(&pod), ["metadata.foo", "spec.containers[0].bar"]);
    assert_eq!(schema("Pod").decode_error(&pod, "Pod", "v1"), None);
    let deployment = json!({"metadata": {"name": "a"}, "spec": {"replicas": "three"}});
    assert_eq!(
        schema("Deployment").decode_error(&deployment, "Deployment", "v1").unwrap(),
        "Deployment in version \"v1\" cannot be handled as a Deployment: json: cannot unmarshal string into Go struct field DeploymentSpec.spec.replicas of type int32"
    );
    let secret = json!({"metadata": {"name": "a", "labels": {"a": 1}}, "data": {"k": "!"}});
    assert!(schema("Secret").decode_error(&secret, "Secret", "v1").is_some());
    assert!(schema("Secret").unknown_fields(&secret).is_empty());
}

#[test]
fn machinery_components_equal_the_built_in_ones() {
    assert!(object_meta().properties.contains_key("labels"));
    for (name, schema) in convert::machinery_components() {
        assert!(crate::builtin::components()[name] == *schema, "{name}");
    }
}

#[test]
fn quoted_pattern_text_is_escaped() {
    let text: String = (' '..='~').collect();
    assert_eq!(crate::re2::translate(&format!(r"\Q{text}\E")), Some(regex::escape(&text)));
}
