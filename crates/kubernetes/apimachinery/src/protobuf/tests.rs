//! Tests for protobuf decoding, encoding and round trips.
//!
//! The field numbers are those of Kubernetes' `generated.proto` files.

use super::table::{descriptors, message_name};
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

fn int_field(field: u64, value: i64) -> Vec<u8> {
    [varint(field << 3), varint(value.cast_unsigned())].concat()
}

fn bytes_field(field: u64, value: impl AsRef<[u8]>) -> Vec<u8> {
    let value = value.as_ref();
    [varint(field << 3 | 2), varint(value.len() as u64), value.to_vec()].concat()
}

/// Wraps an encoded object in Kubernetes' `runtime.Unknown` message, with an empty content encoding and content type.
fn envelope(api_version: &str, kind: &str, raw: &[u8]) -> Vec<u8> {
    let type_meta = [bytes_field(1, api_version), bytes_field(2, kind)].concat();
    [MAGIC.to_vec(), bytes_field(1, type_meta), bytes_field(2, raw), bytes_field(3, ""), bytes_field(4, "")].concat()
}

#[test]
fn a_time_that_overflows_is_rejected() {
    for (seconds, nanoseconds) in [(i64::MAX, 1_000_000_000), (i64::MIN, -1_000_000_000), (i64::MAX, 0), (i64::MIN, 0)]
    {
        let creation_time = bytes_field(8, [int_field(1, seconds), int_field(2, nanoseconds)].concat());
        let body = envelope("v1", "ConfigMap", &bytes_field(1, creation_time));
        assert_eq!(decode(&body), Err(malformed("a time is out of range")));
    }
}

#[test]
fn the_unix_epoch_differs_from_an_unset_time() {
    let spec = json!({"renewTime": "1970-01-01T00:00:00.000000Z"});
    let lease = json!({"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "spec": spec});
    assert_eq!(decode(&encode(&lease).unwrap()), Ok(lease));
    let unset = envelope("coordination.k8s.io/v1", "Lease", &bytes_field(2, bytes_field(4, "")));
    assert_eq!(decode(&unset).unwrap()["spec"]["renewTime"], Value::Null);
}

#[test]
fn descriptor_table_is_complete() {
    for (name, fields) in descriptors() {
        for field in fields.values() {
            if let Type::Message(inner) = field.type_ {
                assert!(descriptors().contains_key(inner), "{name}.{}: {inner}", field.name);
            }
        }
    }
    // Only kinds that can be created need to be decoded.
    let creatable = crate::builtin::all().iter().filter(|definition| definition.verbs.iter().any(|v| v == "create"));
    for definition in creatable {
        let (name, fields) = message_for_kind(&definition.gvk.api_version(), &definition.gvk.kind).unwrap();
        for property in definition.schema.properties.keys().filter(|p| !matches!(p.as_str(), "apiVersion" | "kind")) {
            assert!(fields.values().any(|field| field.name == property), "{name}.{property}");
        }
    }
}

/// Names of a message's fields in JSON.
fn json_field_names(message: &str) -> Vec<&'static str> {
    let fields = descriptors()[message].values();
    fields
        .flat_map(|field| match (field.name, field.type_) {
            (".", Type::Message(inner)) => json_field_names(inner),
            (name, _) => vec![name],
        })
        .collect()
}

/// One field missing from the table would make the whole body undecodable.
#[test]
fn every_schema_field_has_a_number() {
    let mut compared_count = 0;
    for (component, schema) in crate::builtin::components() {
        let Some((message, _)) = descriptors().get_key_value(message_name(component)) else {
            let case_variant = descriptors().keys().find(|name| name.eq_ignore_ascii_case(message_name(component)));
            assert_eq!(case_variant, None, "{component} differs in case");
            continue;
        };
        let known = json_field_names(message);
        for property in schema.properties.keys().filter(|name| !matches!(name.as_str(), "apiVersion" | "kind")) {
            assert!(known.contains(&property.as_str()), "{message} has no {property}");
        }
        // Clients send required fields even when empty, such as a condition's `message`.
        for field in
            descriptors()[message].values().filter(|field| schema.required.iter().any(|name| name == field.name))
        {
            let has_zero = matches!(field.type_, Type::String | Type::Int | Type::Bool | Type::IntOrString);
            assert!(
                field.keeps_zero || !has_zero || field.cardinality != Cardinality::Single,
                "{message}.{}",
                field.name
            );
        }
        compared_count += 1;
    }
    assert!(compared_count > 450, "only {compared_count} messages were compared");
}

#[test]
fn decodes_deployment() {
    // Go clients encode unset fields as zero values.
    let meta = [
        bytes_field(1, "web"),
        bytes_field(2, ""),
        int_field(7, 0),
        bytes_field(8, ""),
        bytes_field(11, [bytes_field(1, "app"), bytes_field(2, "web")].concat()),
    ];
    let probe = bytes_field(
        1,
        bytes_field(
            2,
            [bytes_field(1, ""), bytes_field(2, [int_field(1, 1), int_field(2, 0), bytes_field(3, "http")].concat())]
                .concat(),
        ),
    );
    let volume = [bytes_field(1, "tmp"), bytes_field(2, bytes_field(2, bytes_field(1, "")))].concat();
    let limit = [bytes_field(1, "cpu"), bytes_field(2, bytes_field(1, "100m"))].concat();
    let port = [bytes_field(1, ""), int_field(2, 0), int_field(3, 80)].concat();
    let container = [
        bytes_field(1, "c"),
        bytes_field(2, "nginx"),
        bytes_field(5, ""),
        bytes_field(6, port),
        bytes_field(8, bytes_field(1, limit)),
        bytes_field(10, probe),
    ];
    let pod = [
        bytes_field(1, volume),
        bytes_field(2, container.concat()),
        int_field(4, 0),
        int_field(11, 0),
        bytes_field(10, ""),
    ]
    .concat();
    let rolling = bytes_field(1, [int_field(1, 0), int_field(2, 0), bytes_field(3, "")].concat());
    let spec = [
        int_field(1, 0),
        bytes_field(3, bytes_field(2, pod)),
        bytes_field(4, bytes_field(2, rolling)),
        int_field(5, 0),
    ]
    .concat();
    let raw = [bytes_field(1, meta.concat()), bytes_field(2, spec), bytes_field(3, "")].concat();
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
    assert_eq!(decode(&envelope("apps/v1", "Deployment", &raw)).unwrap(), expected);
}

#[test]
fn decodes_special_types() {
    let data = [bytes_field(1, "k"), bytes_field(2, [0xff, 0x00])].concat();
    let secret =
        decode(&envelope("v1", "Secret", &[bytes_field(2, data), bytes_field(3, "Opaque"), int_field(5, 0)].concat()))
            .unwrap();
    assert_eq!((&secret["data"], &secret["immutable"]), (&json!({"k": "/wA="}), &json!(false)));
    let times = [bytes_field(8, [int_field(1, 1_700_000_000), int_field(2, 5)].concat())].concat();
    let event = decode(&envelope("v1", "Event", &bytes_field(1, times))).unwrap();
    assert_eq!(event["metadata"]["creationTimestamp"], "2023-11-14T22:13:20Z");
    let micro = bytes_field(4, [int_field(1, 1_700_000_000), int_field(2, 1_234_000)].concat());
    let lease = decode(&envelope("coordination.k8s.io/v1", "Lease", &bytes_field(2, micro))).unwrap();
    assert_eq!(
        lease["spec"]["acquireTime"].as_str().or(lease["spec"]["renewTime"].as_str()),
        Some("2023-11-14T22:13:20.001234Z")
    );
    let max_time = bytes_field(4, int_field(1, 253_402_300_799));
    let lease = decode(&envelope("coordination.k8s.io/v1", "Lease", &bytes_field(2, max_time))).unwrap();
    assert_eq!(
        lease["spec"]["acquireTime"].as_str().or(lease["spec"]["renewTime"].as_str()),
        Some("9999-12-31T23:59:59.000000Z")
    );
    let job = decode(&envelope("batch/v1", "Job", &bytes_field(2, int_field(3, -1)))).unwrap();
    assert_eq!(job["spec"]["activeDeadlineSeconds"], -1);
    let options = decode(&envelope("apps/v1", "DeleteOptions", &int_field(1, 0))).unwrap();
    assert_eq!(options["gracePeriodSeconds"], 0);
}

/// Go sends pointer fields only when set, so their zero values must be preserved.
#[test]
fn preserves_zero_in_pointer_fields() {
    let zero = [int_field(1, 0), int_field(2, 0), bytes_field(3, "")].concat();
    let raw = bytes_field(2, bytes_field(3, zero));
    let budget = decode(&envelope("policy/v1", "PodDisruptionBudget", &raw)).unwrap();
    assert_eq!(budget["spec"], json!({"maxUnavailable": 0}));
}

#[test]
fn restores_required_empty_lists() {
    let node = decode(&envelope("storage.k8s.io/v1", "CSINode", &bytes_field(2, ""))).unwrap();
    assert_eq!(node["spec"], json!({"drivers": []}));
}

#[test]
fn rejects_malformed_bodies() {
    assert_eq!(decode(&envelope("v1", "Nothing", b"")), Err(Error::UnknownType("v1 Nothing".into())));
    let pod = envelope("v1", "Pod", &bytes_field(1, bytes_field(1, "p")));
    for length in 0..pod.len() {
        // Truncated input must not panic.
        let _ = decode(&pod[..length]);
    }
    assert_eq!(decode(b"{}"), Err(malformed("missing magic prefix")));
    for raw in [
        int_field(1, 5),
        bytes_field(99, ""),
        bytes_field(1, bytes_field(1, [0xff])),
        vec![0xff; 20],
        vec![0x0a, 0xff, 0xff, 0x7f],
    ] {
        assert!(matches!(decode(&envelope("v1", "Pod", &raw)), Err(Error::Malformed(_))), "{raw:?}");
    }
}

/// `additionalProperties` is a boolean or a schema; `items` is a schema or a list of schemas.
#[test]
fn decodes_union_types() {
    let schema = |field: u64, inner: Vec<u8>| bytes_field(field, inner);
    let string_schema = bytes_field(5, "string");
    let schema_or_bool = |allows: i64, schema: Option<&[u8]>| {
        [int_field(1, allows), schema.map(|schema| bytes_field(2, schema)).unwrap_or_default()].concat()
    };
    let properties = [
        [bytes_field(1, "closed"), bytes_field(2, schema(30, schema_or_bool(0, None)))].concat(),
        [bytes_field(1, "map"), bytes_field(2, schema(30, schema_or_bool(1, Some(&string_schema))))].concat(),
        [bytes_field(1, "list"), bytes_field(2, schema(24, bytes_field(1, &string_schema)))].concat(),
        [
            bytes_field(1, "pair"),
            bytes_field(2, schema(24, [bytes_field(2, &string_schema), bytes_field(2, &string_schema)].concat())),
        ]
        .concat(),
        [bytes_field(1, "choice"), bytes_field(2, schema(20, bytes_field(1, "\"a\"")))].concat(),
    ];
    let properties: Vec<u8> = properties.iter().flat_map(|property| bytes_field(29, property)).collect();
    let version = bytes_field(4, bytes_field(1, properties));
    let definition = decode(&envelope(
        "apiextensions.k8s.io/v1",
        "CustomResourceDefinition",
        &bytes_field(2, bytes_field(7, [bytes_field(1, "v1"), version].concat())),
    ))
    .unwrap();
    let string_schema = json!({"type": "string"});
    let expected = json!({
        "closed": {"additionalProperties": false}, "map": {"additionalProperties": string_schema},
        "list": {"items": string_schema}, "pair": {"items": [string_schema, string_schema]}, "choice": {"enum": ["a"]},
    });
    assert_eq!(definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"], expected);
}

/// Builds a value with every field set.
fn fully_populated(schema: &Schema) -> Value {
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
        (_, "array", _) => json!([schema.items.as_deref().map(fully_populated)]),
        _ => {
            let map_entry =
                schema.additional_properties.as_deref().map(|schema| ("key".to_owned(), fully_populated(schema)));
            // Protobuf does not encode the `apiVersion` and `kind` of nested objects.
            let is_object = schema.properties.contains_key("metadata");
            let declared =
                schema.properties.iter().filter(|(name, _)| !is_object || !["apiVersion", "kind"].contains(&&***name));
            Value::Object(
                declared.map(|(name, schema)| (name.clone(), fully_populated(schema))).chain(map_entry).collect(),
            )
        }
    }
}

#[test]
fn every_kind_round_trips() {
    for definition in crate::builtin::all() {
        let mut object = fully_populated(&definition.schema);
        object["apiVersion"] = definition.gvk.api_version().into();
        object["kind"] = definition.gvk.kind.as_str().into();
        let decoded = decode(&encode(&object).unwrap()).unwrap();
        assert!(decoded == object, "{}: {object} became {decoded}", definition.gvk.kind);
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
    let managed =
        [bytes_field(1, "t"), bytes_field(4, time), bytes_field(7, bytes_field(1, r#"{"f:data":{}}"#))].concat();
    let labels = b"\x0a\x01a\x12\x01b";
    let metadata =
        [bytes_field(1, "m"), bytes_field(8, time), bytes_field(11, labels), bytes_field(17, managed)].concat();
    let raw =
        [bytes_field(1, metadata), b"\x12\x06\x0a\x01k\x12\x01v\x1a\x07\x0a\x01b\x12\x02\0\xff".to_vec()].concat();
    let encoded = envelope("v1", "ConfigMap", &raw);
    assert_eq!(encode(&object).unwrap(), encoded);
    let event = [bytes_field(1, "ADDED"), bytes_field(2, bytes_field(1, &encoded))].concat();
    let frame = [u32::try_from(event.len()).unwrap().to_be_bytes().to_vec(), event].concat();
    assert_eq!(encode_event("ADDED", &object).unwrap(), frame);
    let status = json!({
        "apiVersion": "v1", "kind": "Status", "metadata": {}, "status": "Failure", "message": "Unauthorized",
        "reason": "Unauthorized", "code": 401,
    });
    let raw = b"\x0a\0\x12\x07Failure\x1a\x0cUnauthorized\x22\x0cUnauthorized\x30\x91\x03";
    assert_eq!(encode(&status).unwrap(), envelope("v1", "Status", raw));
}

#[test]
fn incremental_list_encoding_matches_full_encoding() {
    let item = |name: &str| json!({"metadata": {"name": name}, "spec": {"replicas": 0}});
    let metadata = json!({"resourceVersion": "7", "remainingItemCount": 0});
    let full_list = json!({
        "apiVersion": "apps/v1", "kind": "DeploymentList", "metadata": metadata, "items": [item("a"), item("b")],
    });
    let encoded = encode(&full_list).unwrap();
    assert_eq!(decode(&encoded).unwrap(), full_list);
    let mut list = List::new("apps/v1", "DeploymentList", &metadata).unwrap();
    for name in ["a", "b"] {
        list.push(&item(name)).unwrap();
    }
    assert_eq!(list.finish(), encoded);
    assert_eq!(List::new("v1", "Nothing", &metadata).unwrap_err(), Error::UnknownType("v1 Nothing".into()));
}

#[test]
fn encode_rejects_unknown_kinds_and_wrong_types() {
    for (object, has_wrong_type) in [
        (json!({"apiVersion": "example.com/v1", "kind": "Widget"}), false),
        (json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": 1}}), true),
        (json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"creationTimestamp": "noon"}}), true),
        (json!({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": {}}}), true),
        (json!({"apiVersion": "v1", "kind": "Secret", "data": {"k": "?"}}), true),
        (Value::Null, false),
    ] {
        assert_eq!(matches!(encode(&object), Err(Error::Malformed(_))), has_wrong_type, "{object}");
        assert_eq!(matches!(encode(&object), Err(Error::UnknownType(_))), !has_wrong_type, "{object}");
    }
}

#[test]
fn a_v1beta1_list_of_partial_metadata_has_its_items_in_the_first_field() {
    let mut list = List::new("meta.k8s.io/v1beta1", "PartialObjectMetadataList", &json!({"continue": "c"})).unwrap();
    list.push(&json!({"metadata": {"name": "a"}})).unwrap();
    let fields = [bytes_field(2, bytes_field(3, "c")), bytes_field(1, bytes_field(1, bytes_field(1, "a")))].concat();
    let encoded = list.finish();
    assert!(encoded.windows(fields.len()).any(|window| window == fields), "{encoded:?}");
}
