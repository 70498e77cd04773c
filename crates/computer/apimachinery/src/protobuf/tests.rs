//! Tests for protobuf decoding, encoding and round trips.

use super::table::{message_name, table};
use super::*;
use crate::schema::Schema;

fn varint(mut number: u64) -> Vec<u8> {
    let mut out = Vec::new();
    loop {
        let byte = u8::try_from(number & 0x7f).unwrap();
        number >>= 7;
        if number == 0 {
            out.push(byte);
            return out;
        }
        out.push(byte | 0x80);
    }
}

fn number(field: u64, value: i64) -> Vec<u8> {
    [varint(field << 3), varint(value.cast_unsigned())].concat()
}

fn bytes(field: u64, value: impl AsRef<[u8]>) -> Vec<u8> {
    let value = value.as_ref();
    [varint(field << 3 | 2), varint(value.len() as u64), value.to_vec()].concat()
}

fn body(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let type_meta = [bytes(1, api_version), bytes(2, kind)].concat();
    [MAGIC.to_vec(), bytes(1, type_meta), bytes(2, raw), bytes(3, ""), bytes(4, "")].concat()
}

#[test]
fn descriptor_table_is_complete() {
    for (name, fields) in table() {
        for field in fields.values() {
            if let Type::Message(inner) = field.type_ {
                assert!(table().contains_key(inner), "{name}.{}: {inner}", field.name);
            }
        }
    }
    // Only kinds that can be created need to be decoded.
    let written = crate::builtin::all().iter().filter(|definition| definition.verbs.iter().any(|v| v == "create"));
    for definition in written {
        let (name, fields) = message_of(&definition.gvk.api_version(), &definition.gvk.kind).unwrap();
        for property in definition.schema.properties.keys().filter(|p| !matches!(p.as_str(), "apiVersion" | "kind")) {
            assert!(fields.values().any(|field| field.name == property), "{name}.{property}");
        }
    }
}

/// Names of a message's fields in JSON.
fn names(message: &str) -> Vec<&'static str> {
    let fields = table()[message].values();
    fields
        .flat_map(|field| match (field.name, field.type_) {
            (".", Type::Message(inner)) => names(inner),
            (name, _) => vec![name],
        })
        .collect()
}

/// One field missing from the table would make the whole body undecodable.
#[test]
fn every_schema_field_has_a_number() {
    let mut compared = 0;
    for (component, schema) in crate::builtin::components() {
        let Some((message, _)) = table().get_key_value(message_name(component)) else {
            let alike = table().keys().find(|name| name.eq_ignore_ascii_case(message_name(component)));
            assert_eq!(alike, None, "{component} differs in case");
            continue;
        };
        let known = names(message);
        for property in schema.properties.keys().filter(|name| !matches!(name.as_str(), "apiVersion" | "kind")) {
            assert!(known.contains(&property.as_str()), "{message} has no {property}");
        }
        // Clients send required fields even when empty, such as a condition's `message`.
        for field in table()[message].values().filter(|field| schema.required.iter().any(|name| name == field.name)) {
            let has_zero = matches!(field.type_, Type::String | Type::Int | Type::Bool | Type::IntOrString);
            assert!(field.keeps_zero || !has_zero || field.shape != Shape::One, "{message}.{}", field.name);
        }
        compared += 1;
    }
    assert!(compared > 450, "only {compared} messages were compared");
}

#[test]
fn decodes_deployment() {
    // Go clients encode unset fields as zero values.
    let meta = [
        bytes(1, "web"),
        bytes(2, ""),
        number(7, 0),
        bytes(8, ""),
        bytes(11, [bytes(1, "app"), bytes(2, "web")].concat()),
    ];
    let probe =
        bytes(1, bytes(2, [bytes(1, ""), bytes(2, [number(1, 1), number(2, 0), bytes(3, "http")].concat())].concat()));
    let volume = [bytes(1, "tmp"), bytes(2, bytes(2, bytes(1, "")))].concat();
    let limit = [bytes(1, "cpu"), bytes(2, bytes(1, "100m"))].concat();
    let port = [bytes(1, ""), number(2, 0), number(3, 80)].concat();
    let container =
        [bytes(1, "c"), bytes(2, "nginx"), bytes(5, ""), bytes(6, port), bytes(8, bytes(1, limit)), bytes(10, probe)];
    let pod = [bytes(1, volume), bytes(2, container.concat()), number(4, 0), number(11, 0), bytes(10, "")].concat();
    let rolling = bytes(1, [number(1, 0), number(2, 0), bytes(3, "")].concat());
    let spec = [number(1, 0), bytes(3, bytes(2, pod)), bytes(4, bytes(2, rolling)), number(5, 0)].concat();
    let raw = [bytes(1, meta.concat()), bytes(2, spec), bytes(3, "")].concat();
    let expected = json!({
        "apiVersion": "apps/v1", "kind": "Deployment",
        "metadata": {"name": "web", "labels": {"app": "web"}},
        "spec": {
            "replicas": 0,
            "strategy": {"rollingUpdate": {"maxUnavailable": 0}},
            "template": {"spec": {
                "terminationGracePeriodSeconds": 0,
                "volumes": [{"name": "tmp", "emptyDir": {}}],
                "containers": [{
                    "name": "c", "image": "nginx", "ports": [{"containerPort": 80}],
                    "resources": {"limits": {"cpu": "100m"}},
                    "livenessProbe": {"httpGet": {"port": "http"}},
                }],
            }},
        },
        "status": {},
    });
    assert_eq!(decode(&body("apps/v1", "Deployment", &raw)).unwrap(), expected);
}

#[test]
fn decodes_special_types() {
    let data = [bytes(1, "k"), bytes(2, [0xff, 0x00])].concat();
    let secret = decode(&body("v1", "Secret", &[bytes(2, data), bytes(3, "Opaque"), number(5, 0)].concat())).unwrap();
    assert_eq!((&secret["data"], &secret["immutable"]), (&json!({"k": "/wA="}), &json!(false)));
    let times = [bytes(8, [number(1, 1_700_000_000), number(2, 5)].concat())].concat();
    let event = decode(&body("v1", "Event", &bytes(1, times))).unwrap();
    assert_eq!(event["metadata"]["creationTimestamp"], "2023-11-14T22:13:20Z");
    let micro = bytes(4, [number(1, 1_700_000_000), number(2, 1_234_000)].concat());
    let lease = decode(&body("coordination.k8s.io/v1", "Lease", &bytes(2, micro))).unwrap();
    assert_eq!(
        lease["spec"]["acquireTime"].as_str().or(lease["spec"]["renewTime"].as_str()),
        Some("2023-11-14T22:13:20.001234Z")
    );
    let never = bytes(4, number(1, 253_402_300_799));
    let lease = decode(&body("coordination.k8s.io/v1", "Lease", &bytes(2, never))).unwrap();
    assert_eq!(
        lease["spec"]["acquireTime"].as_str().or(lease["spec"]["renewTime"].as_str()),
        Some("9999-12-31T23:59:59.000000Z")
    );
    let job = decode(&body("batch/v1", "Job", &bytes(2, number(3, -1)))).unwrap();
    assert_eq!(job["spec"]["activeDeadlineSeconds"], -1);
    let options = decode(&body("apps/v1", "DeleteOptions", &number(1, 0))).unwrap();
    assert_eq!(options["gracePeriodSeconds"], 0);
}

/// Go sends pointer fields only when set, so their zero values must be preserved.
#[test]
fn preserves_zero_in_pointer_fields() {
    let none = [number(1, 0), number(2, 0), bytes(3, "")].concat();
    let raw = bytes(2, bytes(3, none));
    let budget = decode(&body("policy/v1", "PodDisruptionBudget", &raw)).unwrap();
    assert_eq!(budget["spec"], json!({"maxUnavailable": 0}));
}

#[test]
fn restores_required_empty_lists() {
    let node = decode(&body("storage.k8s.io/v1", "CSINode", &bytes(2, ""))).unwrap();
    assert_eq!(node["spec"], json!({"drivers": []}));
}

#[test]
fn rejects_malformed_bodies() {
    assert_eq!(decode(&body("v1", "Nothing", b"")), Err(Error::UnknownType("v1 Nothing".into())));
    let pod = body("v1", "Pod", &bytes(1, bytes(1, "p")));
    for length in 0..pod.len() {
        // Truncated input must not panic.
        let _ = decode(&pod[..length]);
    }
    assert_eq!(decode(b"{}"), Err(malformed("missing magic prefix")));
    for raw in [number(1, 5), bytes(99, ""), bytes(1, bytes(1, [0xff])), vec![0xff; 20], vec![0x0a, 0xff, 0xff, 0x7f]] {
        assert!(matches!(decode(&body("v1", "Pod", &raw)), Err(Error::Malformed(_))), "{raw:?}");
    }
}

/// `additionalProperties` is a boolean or a schema; `items` is a schema or a list of schemas.
#[test]
fn decodes_union_types() {
    let schema = |field: u64, inner: Vec<u8>| bytes(field, inner);
    let text = bytes(5, "string");
    let either = |allows: i64, schema: Option<&[u8]>| {
        [number(1, allows), schema.map(|schema| bytes(2, schema)).unwrap_or_default()].concat()
    };
    let properties = [
        [bytes(1, "closed"), bytes(2, schema(30, either(0, None)))].concat(),
        [bytes(1, "map"), bytes(2, schema(30, either(1, Some(&text))))].concat(),
        [bytes(1, "list"), bytes(2, schema(24, bytes(1, &text)))].concat(),
        [bytes(1, "pair"), bytes(2, schema(24, [bytes(2, &text), bytes(2, &text)].concat()))].concat(),
        [bytes(1, "choice"), bytes(2, schema(20, bytes(1, "\"a\"")))].concat(),
    ];
    let properties: Vec<u8> = properties.iter().flat_map(|property| bytes(29, property)).collect();
    let version = bytes(4, bytes(1, properties));
    let definition = decode(&body(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &bytes(2, bytes(7, [bytes(1, "v1"), version].concat())),
    ))
    .unwrap();
    let text = json!({"type": "string"});
    let expected = json!({
        "closed": {"additionalProperties": false}, "map": {"additionalProperties": text},
        "list": {"items": text}, "pair": {"items": [text, text]}, "choice": {"enum": ["a"]},
    });
    assert_eq!(definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"], expected);
}

/// Builds a value with every field set.
fn sample(schema: &Schema) -> Value {
    let component = schema.component.as_deref().unwrap_or_default().rsplit('.').next().unwrap_or_default();
    match (component, schema.type_.as_str(), schema.format.as_str()) {
        ("Quantity", ..) => "100m".into(),
        ("MicroTime", ..) => "2026-01-02T03:04:05.000678Z".into(),
        (_, _, "date-time") => "2026-01-02T03:04:05Z".into(),
        (_, _, "byte") => "/wA=".into(),
        _ if schema.int_or_string => "http".into(),
        (_, "string", _) => "text".into(),
        (_, "integer", _) => (-7).into(),
        (_, "number", _) => 0.5.into(),
        (_, "boolean", _) => true.into(),
        (_, "array", _) => json!([schema.items.as_deref().map(sample)]),
        _ => {
            let others = schema.additional_properties.as_deref().map(|schema| ("key".to_owned(), sample(schema)));
            // Protobuf does not encode the `apiVersion` and `kind` of nested objects.
            let is_object = schema.properties.contains_key("metadata");
            let named =
                schema.properties.iter().filter(|(name, _)| !is_object || !["apiVersion", "kind"].contains(&&***name));
            Value::Object(named.map(|(name, schema)| (name.clone(), sample(schema))).chain(others).collect())
        }
    }
}

#[test]
fn every_kind_round_trips() {
    for definition in crate::builtin::all() {
        let mut object = sample(&definition.schema);
        object["apiVersion"] = definition.gvk.api_version().into();
        object["kind"] = definition.gvk.kind.as_str().into();
        let read = decode(&encode(&object).unwrap()).unwrap();
        assert!(read == object, "{}: {object} became {read}", definition.gvk.kind);
    }
}

/// Expects the bytes that Kubernetes 1.34 produces, except that unset fields are omitted.
#[test]
fn encoding_matches_upstream() {
    let object = json!({
        "apiVersion": "v1", "kind": "ConfigMap",
        "metadata": {
            "name": "m", "labels": {"a": "b"}, "creationTimestamp": "2026-12-24T07:23:45Z",
            "managedFields": [{"manager": "t", "time": "2026-12-24T07:23:45Z", "fieldsV1": {"f:data": {}}}],
        },
        "data": {"k": "v"}, "binaryData": {"b": "AP8="},
    });
    let time = b"\x08\x81\x91\xb3\xd9\x06\x10\0";
    let managed = [bytes(1, "t"), bytes(4, time), bytes(7, bytes(1, r#"{"f:data":{}}"#))].concat();
    let labels = b"\x0a\x01a\x12\x01b";
    let metadata = [bytes(1, "m"), bytes(8, time), bytes(11, labels), bytes(17, managed)].concat();
    let raw = [bytes(1, metadata), b"\x12\x06\x0a\x01k\x12\x01v\x1a\x07\x0a\x01b\x12\x02\0\xff".to_vec()].concat();
    let written = body("v1", "ConfigMap", &raw);
    assert_eq!(encode(&object).unwrap(), written);
    let event = [bytes(1, "ADDED"), bytes(2, bytes(1, &written))].concat();
    let frame = [u32::try_from(event.len()).unwrap().to_be_bytes().to_vec(), event].concat();
    assert_eq!(encode_event("ADDED", &object).unwrap(), frame);
    let status = json!({
        "apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure", "message": "Unauthorized",
        "reason": "Unauthorized", "code": 401,
    });
    let raw = b"\x0a\0\x12\x07Failure\x1a\x0cUnauthorized\x22\x0cUnauthorized\x30\x91\x03";
    assert_eq!(encode(&status).unwrap(), body("v1", "Status", raw));
}

#[test]
fn incremental_list_encoding_matches_full_encoding() {
    let item = |name: &str| json!({"metadata": {"name": name}, "spec": {"replicas": 0}});
    let metadata = json!({"resourceVersion": "7", "remainingItemCount": 0});
    let whole = json!({
        "apiVersion": "apps/v1", "kind": "DeploymentList", "metadata": metadata, "items": [item("a"), item("b")],
    });
    let written = encode(&whole).unwrap();
    assert_eq!(decode(&written).unwrap(), whole);
    let mut list = List::new("apps/v1", "DeploymentList", &metadata).unwrap();
    for name in ["a", "b"] {
        list.push(&item(name)).unwrap();
    }
    assert_eq!(list.finish(), written);
    assert_eq!(List::new("v1", "Nothing", &metadata).unwrap_err(), Error::UnknownType("v1 Nothing".into()));
}

#[test]
fn encode_rejects_unknown_kinds_and_wrong_types() {
    for (object, mistyped) in [
        (json!({"apiVersion": "example.com/v1", "kind": "Widget"}), false),
        (json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": 1}}), true),
        (json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"creationTimestamp": "noon"}}), true),
        (json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": {}}}), true),
        (json!({"apiVersion": "v1", "kind": "Secret", "data": {"k": "?"}}), true),
        (Value::Null, false),
    ] {
        assert_eq!(matches!(encode(&object), Err(Error::Malformed(_))), mistyped, "{object}");
        assert_eq!(matches!(encode(&object), Err(Error::UnknownType(_))), !mistyped, "{object}");
    }
}
