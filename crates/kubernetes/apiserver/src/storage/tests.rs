//! Tests keys, the storage encoding and the metadata helpers.
#![allow(clippy::unwrap_used)]

use super::encoding::{Stored, tombstone};
use super::keys::{self, KeyParts};
use super::meta;
use apimachinery::definition::GroupResource;
use apimachinery::selector::LabelSelector;
use bytes::Bytes;
use serde_json::{Value, json};
use store::Revision;

fn pod_kind() -> super::Kind {
    let definitions = apimachinery::builtin::definitions();
    super::Kind::new(
        definitions.into_iter().find(|definition| definition.names.plural == "pods").unwrap(),
        super::kinds::StorageVersion::Same,
    )
}

#[test]
fn keys_round_trip() {
    let deployments = GroupResource { group: "apps".into(), resource: "deployments".into() };
    let nodes = GroupResource { group: String::new(), resource: "nodes".into() };
    let key = keys::object(&deployments, "c", Some("ns"), "x:y");
    assert_eq!(key, "r/apps/deployments/c/ns/x:y");
    let key_parts = KeyParts { cluster: "c", namespace: Some("ns"), name: "x:y" };
    assert_eq!(KeyParts::parse(&key, &keys::resource_prefix(&deployments)), Some(key_parts));
    assert_eq!(KeyParts::parse(&key, &keys::resource_prefix(&nodes)), None);
    let key = keys::object(&nodes, "c", None, "n1");
    assert_eq!(key, "r/core/nodes/c/_/n1");
    let key_parts = KeyParts { cluster: "c", namespace: None, name: "n1" };
    assert_eq!(KeyParts::parse(&key, &keys::resource_prefix(&nodes)), Some(key_parts));
}

#[test]
fn objects_round_trip() {
    let managers = json!([{"manager": "a \"]},", "fieldsV1": {"f:x": {".": {}}}}]);
    for metadata in [
        json!({"managedFields": managers}),
        json!({"managedFields": managers, "name": "x"}),
        json!({"labels": {"a": "b"}, "managedFields": managers}),
        json!({"annotations": {"managedFields": "["}, "managedFields": managers, "uid": "u"}),
        json!({}),
        json!({"name": "x"}),
        json!({"name": "x", "annotations": {}}),
        json!({"name": "x", "annotations": {"a": "\"metadata\":{"}, "labels": {"app": "y"}}),
    ] {
        let object = json!({
            "apiVersion": "v1", "kind": "Pod", "metadata": metadata, "aaa": {"metadata": {"x": 1}},
            "spec": {"nodeName": "n1"},
        });
        let mut sent = object.clone();
        sent["metadata"]["resourceVersion"] = "1".into();
        let bytes = pod_kind().encode(&sent).bytes();
        let stored = Stored::decode(&bytes).unwrap().object().unwrap();
        let mut expected = object.clone();
        expected["metadata"]["resourceVersion"] = "7".into();
        assert_eq!(stored.value(Revision(7), None).unwrap(), expected);
        expected["metadata"]["annotations"]["kcp.io/cluster"] = "c".into();
        // A read across all hosted clusters names the object's cluster in an annotation, and omits the managed fields.
        meta::metadata_mut(&mut expected).remove("managedFields");
        let with_cluster = stored.value(Revision(7), Some("c")).unwrap();
        assert_eq!(with_cluster, expected);
        // The annotation is never stored.
        let reencoded = pod_kind().encode(&with_cluster);
        assert!(reencoded.value(Revision(7), None).unwrap()["metadata"]["annotations"].get("kcp.io/cluster").is_none());
        assert_eq!((stored.field("spec.nodeName"), stored.field("status.podIP")), (Some("n1"), Some("")));
        assert_eq!((stored.field("spec.hostNetwork"), stored.field("other")), (Some("false"), None));
        let selected = LabelSelector::parse("app=y").unwrap().matches(&stored);
        assert_eq!(selected, object["metadata"]["labels"]["app"] == "y");
    }
}

#[test]
fn corrupt_values_are_errors() {
    assert!(matches!(Stored::decode(&tombstone()).unwrap(), Stored::Tombstone));
    let valid = pod_kind().encode(&json!({"metadata": {"name": "x", "labels": {"a": "b"}}})).bytes();
    for length in 0..valid.len() {
        // A truncated value may fail or decode differently, but must not panic.
        let truncated = Stored::decode(&valid.slice(..length)).ok().and_then(Stored::object);
        let _ =
            truncated.map(|object| (object.value(Revision(1), Some("c")), object.field("spec.nodeName").map(str::len)));
    }
    // An empty value, an unknown type tag, offsets past the end, and offsets in the wrong order.
    for bytes in [&b""[..], &b"\x02"[..], &b"\x01\xff\xff\xff\xff\xff\xff\xff\xff"[..], &b"\x01\0\0\0\0\0\0\0\x05"[..]]
    {
        assert_eq!(Stored::decode(&Bytes::copy_from_slice(bytes)).unwrap_err().code, 500, "{bytes:?}");
    }
}

#[test]
fn generated_names_have_at_most_63_bytes() {
    assert!(meta::generate_name("x-").starts_with("x-"));
    assert_eq!(meta::generate_name(&"a".repeat(100)).len(), 63);
    assert_eq!(meta::generate_name(&"é".repeat(100)).len(), 63);
}

#[test]
fn missing_metadata_is_created() {
    let mut object = Value::Null;
    meta::metadata_mut(&mut object).insert("name".into(), "x".into());
    assert_eq!(object, json!({"metadata": {"name": "x"}}));
}
