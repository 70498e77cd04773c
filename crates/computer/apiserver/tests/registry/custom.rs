//! CustomResourceDefinitions and custom resources.

use crate::support::*;
use serde_json::{Value, json};
use store::{KeyRange, RangeOptions, Store as _};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const SHIRTS: &str = "/apis/example.com/v1/namespaces/default/shirts";
const OLD_SHIRTS: &str = "/apis/example.com/v1beta1/namespaces/default/shirts";

fn crd() -> Value {
    let schema = json!({
        "type": "object",
        "properties": {
            "spec": {
                "type": "object",
                "x-kubernetes-validations": [{"rule": "!has(self.size) || self.size < 100", "message": "size is too large"}],
                "properties": {
                    "size": {"type": "integer", "minimum": 1},
                    "color": {"type": "string", "default": "red"},
                    "tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set"},
                },
            },
            "status": {"type": "object", "properties": {"worn": {"type": "integer"}}},
        },
    });
    let version = |name: &str, storage: bool| {
        json!({
            "name": name, "served": true, "storage": storage, "schema": {"openAPIV3Schema": schema},
            "subresources": {
                "status": {}, "scale": {"specReplicasPath": ".spec.size", "statusReplicasPath": ".status.worn"},
            },
            "additionalPrinterColumns": [{"name": "Color", "type": "string", "jsonPath": ".spec.color"}],
            "selectableFields": [{"jsonPath": ".spec.color"}],
        })
    };
    json!({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "shirts.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced",
            "names": {"plural": "shirts", "kind": "Shirt", "shortNames": ["sh"]},
            "versions": [version("v1", true), version("v1beta1", false)],
        },
    })
}

fn shirt(name: &str, spec: Value) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Shirt", "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn crd_is_served_immediately_and_only_in_its_cluster() {
    let h = Harness::new().await;
    h.call("a", &format!("list {SHIRTS}"), Value::Null).await.expect_error(404, "NotFound");
    let created = h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let conditions = created["status"]["conditions"].as_array().unwrap();
    let types: Vec<&str> = conditions.iter().filter_map(|condition| condition["type"].as_str()).collect();
    assert_eq!((types, &conditions[1]["status"]), (vec!["NamesAccepted", "Established"], &json!("True")));
    assert_eq!(created["metadata"]["generation"], 1);
    let created = h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 2}))).await.expect(201);
    assert_eq!(created["spec"], json!({"size": 2, "color": "red"}));
    h.call("b", &format!("list {SHIRTS}"), Value::Null).await.expect_error(404, "NotFound");
    // The same CRD in another cluster has separate objects.
    h.call("b", &format!("create {CRDS}"), crd()).await.expect(201);
    assert!(names(&h.call("b", &format!("list {SHIRTS}"), Value::Null).await.expect(200)).is_empty());
}

#[tokio::test]
async fn every_verb() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let message =
        h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 0}))).await.expect_error(422, "Invalid");
    assert!(message.starts_with("Shirt.example.com \"x\" is invalid: spec.size: Invalid value: 0"), "{message}");
    let message =
        h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 100}))).await.expect_error(422, "Invalid");
    assert!(message.ends_with("spec: Invalid value: \"object\": size is too large"), "{message}");
    let strict = format!("create {SHIRTS}?fieldValidation=Strict");
    let message = h.call("a", &strict, shirt("x", json!({"siz": 1}))).await.expect_error(400, "BadRequest");
    assert!(message.contains("unknown field \"spec.siz\""), "{message}");
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 1, "tags": ["a"]}))).await.expect(201);
    h.call("a", &format!("create {SHIRTS}"), shirt("y", json!({"size": 1, "color": "blue"}))).await.expect(201);
    let blue = h.call("a", &format!("list {SHIRTS}?fieldSelector=spec.color=blue"), Value::Null).await.expect(200);
    assert_eq!(names(&blue), ["y"]);
    let table = [("accept", "application/json;as=Table;g=meta.k8s.io;v=v1")];
    let table = h.send("a", &format!("get {SHIRTS}/y"), &table, "").await.expect(200);
    assert_eq!(table["rows"][0]["cells"], json!(["y", "blue"]));
    let patched = h.patch("a", &format!("{SHIRTS}/x"), "merge", json!({"spec": {"size": 4}})).await.expect(200);
    assert_eq!((&patched["spec"]["size"], &patched["metadata"]["generation"]), (&json!(4), &json!(2)));
    h.patch("a", &format!("{SHIRTS}/x"), "strategic", json!({})).await.expect_error(415, "UnsupportedMediaType");
    let status = json!({"spec": {"size": 9}, "status": {"worn": 3}});
    let patched = h.patch("a", &format!("{SHIRTS}/x/status"), "merge", status).await.expect(200);
    assert_eq!((&patched["spec"]["size"], &patched["status"]["worn"]), (&json!(4), &json!(3)));
    let scale = h.patch("a", &format!("{SHIRTS}/x/scale"), "merge", json!({"spec": {"replicas": 7}})).await.expect(200);
    assert_eq!((&scale["spec"]["replicas"], &scale["status"]["replicas"]), (&json!(7), &json!(3)));
    h.call("a", &format!("delete {SHIRTS}/x"), Value::Null).await.expect(200);
    h.call("a", &format!("get {SHIRTS}/x"), Value::Null).await.expect_error(404, "NotFound");
}

/// Go clients serialize a nil slice as null.
#[tokio::test]
async fn null_fields_are_pruned() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let created = shirt("x", json!({"size": 1, "color": null, "tags": null}));
    let mut created = h.call("a", &format!("create {SHIRTS}"), created).await.expect(201);
    assert_eq!(created["spec"], json!({"size": 1, "color": "red"}));
    created["status"] = json!({"worn": null});
    let updated = h.call("a", &format!("update {SHIRTS}/x/status"), created).await.expect(200);
    assert_eq!(updated["status"], json!({}));
    let wanted =
        json!({"apiVersion": "example.com/v1", "kind": "Shirt", "spec": {"size": 2, "tags": null, "color": null}});
    let yaml = [("content-type", "application/apply-patch+yaml")];
    let line = format!("patch {SHIRTS}/x?fieldManager=me&force=true");
    let applied = h.send("a", &line, &yaml, wanted.to_string()).await.expect(200);
    assert_eq!(applied["spec"], json!({"size": 2, "color": "red"}));
}

/// Metadata that typed clients could not decode must not be stored.
#[tokio::test]
async fn metadata_is_type_checked() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let with = |field: &str, value: Value| {
        let mut shirt = shirt("x", json!({"size": 1}));
        shirt["metadata"][field] = value;
        shirt
    };
    let message = h.call("a", &format!("create {SHIRTS}"), with("labels", json!({"version": 1}))).await;
    assert_eq!(
        message.expect_error(400, "BadRequest"),
        "Shirt in version \"v1\" cannot be handled as a Shirt: json: cannot unmarshal number into Go struct field \
         ObjectMeta.labels of type string"
    );
    let strict = format!("create {SHIRTS}?fieldValidation=Strict");
    let message = h.call("a", &strict, with("foo", json!(1))).await.expect_error(400, "BadRequest");
    assert!(message.contains("unknown field \"metadata.foo\""), "{message}");
    let created = h.call("a", &format!("create {SHIRTS}"), with("foo", json!(1))).await.expect(201);
    assert_eq!(created["metadata"].get("foo"), None);
    let change = json!({"metadata": {"finalizers": "example.com/x"}});
    h.patch("a", &format!("{SHIRTS}/x"), "merge", change).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn status_without_a_subresource_increments_the_generation() {
    let h = Harness::new().await;
    let mut plain = crd();
    for version in plain["spec"]["versions"].as_array_mut().unwrap() {
        version.as_object_mut().unwrap().remove("subresources");
    }
    h.call("a", &format!("create {CRDS}"), plain).await.expect(201);
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 1}))).await.expect(201);
    for (change, generation) in [
        (json!({"status": {"worn": 1}}), 2),
        (json!({"metadata": {"labels": {"a": "b"}}}), 2),
        (json!({"spec": {"size": 2}}), 3),
    ] {
        let patched = h.patch("a", &format!("{SHIRTS}/x"), "merge", change.clone()).await.expect(200);
        assert_eq!(patched["metadata"]["generation"], generation, "{change}");
    }
}

#[tokio::test]
async fn all_versions_serve_the_same_objects() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let mut watch = h.watch("a", &format!("{OLD_SHIRTS}?resourceVersion=0")).await;
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 1}))).await.expect(201);
    let mut old = shirt("y", json!({"size": 2}));
    old["apiVersion"] = "example.com/v1beta1".into();
    h.call("a", &format!("create {OLD_SHIRTS}"), old).await.expect(201);
    for (path, version) in [(SHIRTS, "example.com/v1"), (OLD_SHIRTS, "example.com/v1beta1")] {
        let list = h.call("a", &format!("list {path}"), Value::Null).await.expect(200);
        assert_eq!(names(&list), ["x", "y"]);
        assert!(list["items"].as_array().unwrap().iter().all(|item| item["apiVersion"] == version), "{list}");
    }
    for _ in 0..2 {
        assert_eq!(watch.next().await.unwrap()["object"]["apiVersion"], "example.com/v1beta1");
    }
}

/// Defaults from the current schema are applied on read.
#[tokio::test]
async fn new_defaults_apply_to_existing_objects() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 1}))).await.expect(201);
    let field = json!([{
        "op": "add", "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/cut",
        "value": {"type": "string", "default": "slim"},
    }]);
    h.patch("a", &format!("{CRDS}/shirts.example.com"), "json", field).await.expect(200);
    let fetched = h.call("a", &format!("get {SHIRTS}/x"), Value::Null).await.expect(200);
    assert_eq!(fetched["spec"], json!({"size": 1, "color": "red", "cut": "slim"}));
}

/// Validation ratcheting: a stricter schema applies only to the fields that an update changes.
#[tokio::test]
async fn validation_ratchets() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 50, "tags": ["a"]}))).await.expect(201);
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    let tighter = json!([
        {"op": "add", "path": format!("{spec}/properties/size/maximum"), "value": 9},
        {"op": "add", "path": format!("{spec}/properties/tags/x-kubernetes-validations"),
         "value": [{"rule": "self.size() > 1"}]},
        {"op": "add", "path": format!("{spec}/properties/tags/maxItems"), "value": 9},
    ]);
    h.patch("a", &format!("{CRDS}/shirts.example.com"), "json", tighter).await.expect(200);
    for (change, code) in [
        (json!({"metadata": {"finalizers": ["example.com/x"]}}), 200),
        (json!({"spec": {"color": "blue"}}), 200),
        (json!({"spec": {"size": 51}}), 422),
        (json!({"spec": {"tags": ["b"]}}), 422),
        (json!({"spec": {"size": 5, "tags": ["a", "b"]}}), 200),
    ] {
        h.patch("a", &format!("{SHIRTS}/x"), "merge", change).await.expect(code);
    }
    let status = json!({"status": {"worn": 1}});
    h.patch("a", &format!("{SHIRTS}/x/status"), "merge", status).await.expect(200);
}

#[tokio::test]
async fn crd_deletion() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({}))).await.expect(201);
    let deleted = h.call("a", &format!("delete {CRDS}/shirts.example.com"), Value::Null).await.expect(200);
    assert!(deleted["metadata"]["deletionTimestamp"].is_string(), "deletion waits for the custom resources");
    h.call("a", &format!("create {SHIRTS}"), shirt("y", json!({}))).await.expect_error(403, "Forbidden");
    let remove_finalizers = json!({"metadata": {"finalizers": null, "labels": {"a": "b"}}});
    h.patch("a", &format!("{SHIRTS}/x"), "merge", remove_finalizers).await.expect(200);
    assert_eq!(names(&h.call("a", &format!("list {SHIRTS}"), Value::Null).await.expect(200)), ["x"]);
    h.call("a", &format!("deletecollection {SHIRTS}"), Value::Null).await.expect(200);
    let remove_finalizers = json!({"metadata": {"finalizers": null}});
    h.patch("a", &format!("{CRDS}/shirts.example.com"), "merge", remove_finalizers).await.expect(200);
    h.call("a", &format!("list {SHIRTS}"), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn purge_removes_custom_resources() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({}))).await.expect(201);
    h.registry.purge_logical_cluster("a").await.unwrap();
    let left = h.disk.range(&KeyRange::prefix("r/"), RangeOptions::default()).await.unwrap();
    let left: Vec<String> = left.entries.iter().map(|entry| entry.key.escape_ascii().to_string()).collect();
    assert!(left.iter().all(|key| !key.contains("/a/")), "{left:?}");
}

/// Runs on a single thread, to show that compiling one cluster's CEL rules does not block another cluster.
#[tokio::test]
async fn large_crds_do_not_block_other_clusters() {
    let h = Harness::new().await;
    let mut large = crd();
    let rules: Vec<Value> =
        (0..1500).map(|n| json!({"rule": format!("!has(self.size) || self.size != {n}")})).collect();
    for version in large["spec"]["versions"].as_array_mut().unwrap() {
        version["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"] = json!(rules);
    }
    let expressions: Vec<Value> = (0..1500).map(|n| json!({"expression": format!("object.data.k != '{n}'")})).collect();
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let policy = json!({
        "metadata": {"name": "p"},
        "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": expressions},
    });
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    let policies = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolic";
    h.call("a", &format!("create {policies}ybindings"), binding).await.expect(201);

    let completed = std::cell::Cell::new(0);
    let others = async {
        loop {
            h.call("b", "get /api/v1/namespaces/default", Value::Null).await.expect(200);
            completed.set(completed.get() + 1);
            tokio::task::yield_now().await;
        }
    };
    tokio::pin!(others);
    for (line, object, code) in [
        (format!("create {CRDS}"), large, 201),
        (format!("create {SHIRTS}"), shirt("x", json!({"size": 1499})), 422),
        (format!("create {policies}ies"), policy, 201),
        (format!("create {MAPS}"), config_map("m"), 201),
    ] {
        let before = completed.get();
        tokio::select! {
            response = h.call("a", &line, object) => drop(response.expect(code)),
            () = &mut others => {}
        }
        let meanwhile = completed.get() - before;
        assert!(meanwhile > 50, "{line}: {meanwhile}");
    }
}

/// Go clients request protobuf for every kind. Custom resources support it only for metadata.
#[tokio::test]
async fn custom_resources_are_not_served_as_protobuf() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({}))).await.expect(201);
    let protobuf = apimachinery::protobuf::MEDIA_TYPE;
    let get = format!("get {SHIRTS}/x");
    let either = h.send("a", &get, &[("accept", &format!("{protobuf},application/json"))], "").await;
    assert_eq!((either.media_type.as_str(), either.code), ("application/json", 200));
    h.send("a", &get, &[("accept", protobuf)], "").await.expect_error(406, "NotAcceptable");
    let partial = format!("{protobuf};as=PartialObjectMetadata;v=v1;g=meta.k8s.io");
    let partial = h.send("a", &get, &[("accept", &partial)], "").await;
    assert_eq!((partial.media_type.as_str(), &partial.body["metadata"]["name"]), (protobuf, &json!("x")));
}

/// The garbage collector would treat an object with undecodable metadata as absent.
#[tokio::test]
async fn null_finalizer_is_rejected() {
    let h = Harness::new().await;
    h.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let mut held = shirt("x", json!({}));
    held["metadata"]["finalizers"] = json!([null]);
    h.call("a", &format!("create {SHIRTS}"), held).await.expect_error(422, "Invalid");
    h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({}))).await.expect(201);
    let patch = json!({"metadata": {"finalizers": [null]}});
    h.patch("a", &format!("{SHIRTS}/x"), "merge", patch).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn all_failed_rules_are_reported() {
    let h = Harness::new().await;
    let mut strict = crd();
    let rules =
        json!([{"rule": "self.size < 5", "message": "too large"}, {"rule": "self.size > 5", "message": "too small"}]);
    strict["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"] =
        rules;
    h.call("a", &format!("create {CRDS}"), strict).await.expect(201);
    let message =
        h.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 5}))).await.expect_error(422, "Invalid");
    let expected = "[spec: Invalid value: \"object\": too large, spec: Invalid value: \"object\": too small]";
    assert!(message.ends_with(expected), "{message}");
}

/// Autoscalers require the replica count to be a non-negative 32-bit integer.
#[tokio::test]
async fn scale_replicas_are_range_checked() {
    let h = Harness::new().await;
    let mut plain = crd();
    plain["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["size"] =
        json!({"type": "integer"});
    h.call("a", &format!("create {CRDS}"), plain).await.expect(201);
    for (size, expected) in [
        (json!(-1), "-1: should be a non-negative integer"),
        (json!(3_000_000_000_u64), "3000000000: should be less than or equal to 2147483647"),
    ] {
        let sized = shirt("x", json!({"size": size}));
        let message = h.call("a", &format!("create {SHIRTS}"), sized).await.expect_error(422, "Invalid");
        assert!(message.contains(&format!(".spec.size: Invalid value: {expected}")), "{message}");
    }
}

#[tokio::test]
async fn deprecated_version_returns_a_warning() {
    let h = Harness::new().await;
    let mut deprecated = crd();
    deprecated["spec"]["versions"][1]["deprecated"] = true.into();
    h.call("a", &format!("create {CRDS}"), deprecated).await.expect(201);
    let warning = "299 - \"example.com/v1beta1 Shirt is deprecated; use example.com/v1 Shirt\"";
    let mut old = shirt("x", json!({"size": 1}));
    old["apiVersion"] = "example.com/v1beta1".into();
    assert_eq!(h.call("a", &format!("create {OLD_SHIRTS}"), old).await.warnings, [warning]);
    for (path, expected) in [(OLD_SHIRTS, vec![warning]), (SHIRTS, vec![])] {
        assert_eq!(h.call("a", &format!("list {path}"), Value::Null).await.warnings, expected);
        assert_eq!(h.call("a", &format!("get {path}/x"), Value::Null).await.warnings, expected);
    }
}

/// Otherwise a misspelled schema keyword would be ignored silently.
#[tokio::test]
async fn unknown_schema_fields_are_reported() {
    let h = Harness::new().await;
    let mut wrong = crd();
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    wrong.pointer_mut(spec).unwrap()["propertys"] = json!({});
    let unknown = "unknown field \"spec.versions[0].schema.openAPIV3Schema.properties.spec.propertys\"";
    let strict = format!("create {CRDS}?fieldValidation=Strict");
    let message = h.call("a", &strict, wrong.clone()).await.expect_error(400, "BadRequest");
    assert!(message.ends_with(unknown), "{message}");
    let created = h.call("a", &format!("create {CRDS}"), wrong.clone()).await;
    assert_eq!(created.warnings, [format!("299 - \"{}\"", unknown.replace('"', "\\\""))]);
    assert_eq!(created.expect(201).pointer(&format!("{spec}/propertys")), None);
    wrong.pointer_mut(spec).unwrap()["required"] = "size".into();
    h.call("b", &format!("create {CRDS}"), wrong).await.expect_error(400, "BadRequest");
}
