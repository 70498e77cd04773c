//! CustomResourceDefinitions and custom resources.

use crate::support::*;
use serde_json::{Value, json};
use store::{KeyRange, RangeOptions, Store as _};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const SHIRTS: &str = "/apis/example.com/v1/namespaces/default/shirts";
const SHIRTS_V1BETA1: &str = "/apis/example.com/v1beta1/namespaces/default/shirts";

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
    let harness = Harness::new().await;
    harness.call("a", &format!("list {SHIRTS}"), Value::Null).await.expect_error(404, "NotFound");
    let created = harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let conditions = created["status"]["conditions"].as_array().unwrap();
    let types: Vec<&str> = conditions.iter().filter_map(|condition| condition["type"].as_str()).collect();
    assert_eq!((types, &conditions[1]["status"]), (vec!["NamesAccepted", "Established"], &json!("True")));
    assert_eq!(created["metadata"]["generation"], 1);
    let created = harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 2}))).await.expect(201);
    assert_eq!(created["spec"], json!({"size": 2, "color": "red"}));
    harness.call("b", &format!("list {SHIRTS}"), Value::Null).await.expect_error(404, "NotFound");
    // The same CRD in another cluster has separate objects.
    harness.call("b", &format!("create {CRDS}"), crd()).await.expect(201);
    assert!(names(&harness.call("b", &format!("list {SHIRTS}"), Value::Null).await.expect(200)).is_empty());
}

#[tokio::test]
async fn custom_resources_support_the_standard_verbs() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let message = harness
        .call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 0})))
        .await
        .expect_error(422, "Invalid");
    assert!(message.starts_with("Shirt.example.com \"x\" is invalid: spec.size: Invalid value: 0"), "{message}");
    let message = harness
        .call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 100})))
        .await
        .expect_error(422, "Invalid");
    assert!(message.ends_with("spec: Invalid value: \"object\": size is too large"), "{message}");
    let strict = format!("create {SHIRTS}?fieldValidation=Strict");
    let message = harness.call("a", &strict, shirt("x", json!({"siz": 1}))).await.expect_error(400, "BadRequest");
    assert!(message.contains("unknown field \"spec.siz\""), "{message}");
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 1, "tags": ["a"]}))).await.expect(201);
    harness.call("a", &format!("create {SHIRTS}"), shirt("y", json!({"size": 1, "color": "blue"}))).await.expect(201);
    let blue =
        harness.call("a", &format!("list {SHIRTS}?fieldSelector=spec.color=blue"), Value::Null).await.expect(200);
    assert_eq!(names(&blue), ["y"]);
    let table = [("accept", "application/json;as=Table;g=meta.k8s.io;v=v1")];
    let table = harness.send("a", &format!("get {SHIRTS}/y"), &table, "").await.expect(200);
    assert_eq!(table["rows"][0]["cells"], json!(["y", "blue"]));
    let patched = harness.patch("a", &format!("{SHIRTS}/x"), "merge", json!({"spec": {"size": 4}})).await.expect(200);
    assert_eq!((&patched["spec"]["size"], &patched["metadata"]["generation"]), (&json!(4), &json!(2)));
    harness.patch("a", &format!("{SHIRTS}/x"), "strategic", json!({})).await.expect_error(415, "UnsupportedMediaType");
    let status = json!({"spec": {"size": 9}, "status": {"worn": 3}});
    let patched = harness.patch("a", &format!("{SHIRTS}/x/status"), "merge", status).await.expect(200);
    assert_eq!((&patched["spec"]["size"], &patched["status"]["worn"]), (&json!(4), &json!(3)));
    let scale =
        harness.patch("a", &format!("{SHIRTS}/x/scale"), "merge", json!({"spec": {"replicas": 7}})).await.expect(200);
    assert_eq!((&scale["spec"]["replicas"], &scale["status"]["replicas"]), (&json!(7), &json!(3)));
    harness.call("a", &format!("delete {SHIRTS}/x"), Value::Null).await.expect(200);
    harness.call("a", &format!("get {SHIRTS}/x"), Value::Null).await.expect_error(404, "NotFound");
}

/// Go clients serialize a nil slice as null.
#[tokio::test]
async fn null_fields_are_pruned() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let created = shirt("x", json!({"size": 1, "color": null, "tags": null}));
    let mut created = harness.call("a", &format!("create {SHIRTS}"), created).await.expect(201);
    assert_eq!(created["spec"], json!({"size": 1, "color": "red"}));
    created["status"] = json!({"worn": null});
    let updated = harness.call("a", &format!("update {SHIRTS}/x/status"), created).await.expect(200);
    assert_eq!(updated["status"], json!({}));
    let configuration =
        json!({"apiVersion": "example.com/v1", "kind": "Shirt", "spec": {"size": 2, "tags": null, "color": null}});
    let yaml = [("content-type", "application/apply-patch+yaml")];
    let request_line = format!("patch {SHIRTS}/x?fieldManager=me&force=true");
    let applied = harness.send("a", &request_line, &yaml, configuration.to_string()).await.expect(200);
    assert_eq!(applied["spec"], json!({"size": 2, "color": "red"}));
}

/// Metadata that typed clients could not decode must not be stored.
#[tokio::test]
async fn metadata_is_type_checked() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let with_metadata = |field: &str, value: Value| {
        let mut shirt = shirt("x", json!({"size": 1}));
        shirt["metadata"][field] = value;
        shirt
    };
    let message = harness.call("a", &format!("create {SHIRTS}"), with_metadata("labels", json!({"version": 1}))).await;
    assert_eq!(
        message.expect_error(400, "BadRequest"),
        "Shirt in version \"v1\" cannot be handled as a Shirt: json: cannot unmarshal number into Go struct field \
         ObjectMeta.labels of type string"
    );
    let strict = format!("create {SHIRTS}?fieldValidation=Strict");
    let message = harness.call("a", &strict, with_metadata("foo", json!(1))).await.expect_error(400, "BadRequest");
    assert!(message.contains("unknown field \"metadata.foo\""), "{message}");
    let created = harness.call("a", &format!("create {SHIRTS}"), with_metadata("foo", json!(1))).await.expect(201);
    assert_eq!(created["metadata"].get("foo"), None);
    let change = json!({"metadata": {"finalizers": "example.com/x"}});
    harness.patch("a", &format!("{SHIRTS}/x"), "merge", change).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn status_without_a_subresource_increments_the_generation() {
    let harness = Harness::new().await;
    let mut definition = crd();
    for version in definition["spec"]["versions"].as_array_mut().unwrap() {
        version.as_object_mut().unwrap().remove("subresources");
    }
    harness.call("a", &format!("create {CRDS}"), definition).await.expect(201);
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 1}))).await.expect(201);
    for (change, generation) in [
        (json!({"status": {"worn": 1}}), 2),
        (json!({"metadata": {"labels": {"a": "b"}}}), 2),
        (json!({"spec": {"size": 2}}), 3),
    ] {
        let patched = harness.patch("a", &format!("{SHIRTS}/x"), "merge", change.clone()).await.expect(200);
        assert_eq!(patched["metadata"]["generation"], generation, "{change}");
    }
}

#[tokio::test]
async fn all_versions_serve_the_same_objects() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let mut watch = harness.watch("a", &format!("{SHIRTS_V1BETA1}?resourceVersion=0")).await;
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 1}))).await.expect(201);
    let mut old = shirt("y", json!({"size": 2}));
    old["apiVersion"] = "example.com/v1beta1".into();
    harness.call("a", &format!("create {SHIRTS_V1BETA1}"), old).await.expect(201);
    for (path, version) in [(SHIRTS, "example.com/v1"), (SHIRTS_V1BETA1, "example.com/v1beta1")] {
        let list = harness.call("a", &format!("list {path}"), Value::Null).await.expect(200);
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
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 1}))).await.expect(201);
    let field = json!([{
        "op": "add", "path": "/spec/versions/0/schema/openAPIV3Schema/properties/spec/properties/cut",
        "value": {"type": "string", "default": "slim"},
    }]);
    harness.patch("a", &format!("{CRDS}/shirts.example.com"), "json", field).await.expect(200);
    let fetched = harness.call("a", &format!("get {SHIRTS}/x"), Value::Null).await.expect(200);
    assert_eq!(fetched["spec"], json!({"size": 1, "color": "red", "cut": "slim"}));
}

/// Validation ratcheting: a stricter schema applies only to the fields that an update changes.
#[tokio::test]
async fn stricter_schema_applies_only_to_changed_fields() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 50, "tags": ["a"]}))).await.expect(201);
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    let tighter = json!([
        {"op": "add", "path": format!("{spec}/properties/size/maximum"), "value": 9},
        {"op": "add", "path": format!("{spec}/properties/tags/x-kubernetes-validations"),
         "value": [{"rule": "self.size() > 1"}]},
        {"op": "add", "path": format!("{spec}/properties/tags/maxItems"), "value": 9},
    ]);
    harness.patch("a", &format!("{CRDS}/shirts.example.com"), "json", tighter).await.expect(200);
    for (change, code) in [
        (json!({"metadata": {"finalizers": ["example.com/x"]}}), 200),
        (json!({"spec": {"color": "blue"}}), 200),
        (json!({"spec": {"size": 51}}), 422),
        (json!({"spec": {"tags": ["b"]}}), 422),
        (json!({"spec": {"size": 5, "tags": ["a", "b"]}}), 200),
    ] {
        harness.patch("a", &format!("{SHIRTS}/x"), "merge", change).await.expect(code);
    }
    let status = json!({"status": {"worn": 1}});
    harness.patch("a", &format!("{SHIRTS}/x/status"), "merge", status).await.expect(200);
}

#[tokio::test]
async fn terminating_crd_rejects_creates_until_it_is_removed() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({}))).await.expect(201);
    let deleted = harness.call("a", &format!("delete {CRDS}/shirts.example.com"), Value::Null).await.expect(200);
    assert!(deleted["metadata"]["deletionTimestamp"].is_string(), "deletion waits for the custom resources");
    harness.call("a", &format!("create {SHIRTS}"), shirt("y", json!({}))).await.expect_error(403, "Forbidden");
    let remove_finalizers = json!({"metadata": {"finalizers": null, "labels": {"a": "b"}}});
    harness.patch("a", &format!("{SHIRTS}/x"), "merge", remove_finalizers).await.expect(200);
    assert_eq!(names(&harness.call("a", &format!("list {SHIRTS}"), Value::Null).await.expect(200)), ["x"]);
    harness.call("a", &format!("deletecollection {SHIRTS}"), Value::Null).await.expect(200);
    let remove_finalizers = json!({"metadata": {"finalizers": null}});
    harness.patch("a", &format!("{CRDS}/shirts.example.com"), "merge", remove_finalizers).await.expect(200);
    harness.call("a", &format!("list {SHIRTS}"), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn purge_removes_custom_resources() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({}))).await.expect(201);
    // Purging deletes a cluster with all its data. Object keys start with `r/<group>/<resource>/<cluster>/`.
    harness.registry.purge_logical_cluster("a").await.unwrap();
    let remaining = harness.store.range(&KeyRange::prefix("r/"), RangeOptions::default()).await.unwrap();
    let remaining: Vec<String> = remaining.entries.iter().map(|entry| entry.key.escape_ascii().to_string()).collect();
    assert!(remaining.iter().all(|key| !key.contains("/a/")), "{remaining:?}");
}

/// Runs on a single thread, to show that compiling one cluster's CEL rules does not block another cluster.
#[tokio::test]
async fn large_crds_do_not_block_other_clusters() {
    let harness = Harness::new().await;
    let mut large_crd = crd();
    let rules: Vec<Value> =
        (0..1500).map(|n| json!({"rule": format!("!has(self.size) || self.size != {n}")})).collect();
    for version in large_crd["spec"]["versions"].as_array_mut().unwrap() {
        version["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"] = json!(rules);
    }
    let expressions: Vec<Value> = (0..1500).map(|n| json!({"expression": format!("object.data.k != '{n}'")})).collect();
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let policy = json!({
        "metadata": {"name": "p"},
        "spec": {"matchConstraints": {"resourceRules": [rule]}, "validations": expressions},
    });
    let binding = json!({"metadata": {"name": "p"}, "spec": {"policyName": "p", "validationActions": ["Deny"]}});
    let admission = "/apis/admissionregistration.k8s.io/v1";
    harness.call("a", &format!("create {admission}/validatingadmissionpolicybindings"), binding).await.expect(201);

    let completed = std::cell::Cell::new(0);
    let other_cluster_reads = async {
        loop {
            harness.call("b", "get /api/v1/namespaces/default", Value::Null).await.expect(200);
            completed.set(completed.get() + 1);
            tokio::task::yield_now().await;
        }
    };
    tokio::pin!(other_cluster_reads);
    for (request_line, object, code) in [
        (format!("create {CRDS}"), large_crd, 201),
        (format!("create {SHIRTS}"), shirt("x", json!({"size": 1499})), 422),
        (format!("create {admission}/validatingadmissionpolicies"), policy, 201),
        (format!("create {CONFIG_MAPS}"), config_map("m"), 201),
    ] {
        let before = completed.get();
        tokio::select! {
            response = harness.call("a", &request_line, object) => drop(response.expect(code)),
            () = &mut other_cluster_reads => {}
        }
        let completed_meanwhile = completed.get() - before;
        assert!(completed_meanwhile > 50, "{request_line}: {completed_meanwhile}");
    }
}

/// Go clients request protobuf for every kind. Custom resources support it only for metadata.
#[tokio::test]
async fn custom_resources_are_not_served_as_protobuf() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({}))).await.expect(201);
    let protobuf = apimachinery::protobuf::MEDIA_TYPE;
    let get = format!("get {SHIRTS}/x");
    let with_fallback = harness.send("a", &get, &[("accept", &format!("{protobuf},application/json"))], "").await;
    assert_eq!((with_fallback.media_type.as_str(), with_fallback.code), ("application/json", 200));
    harness.send("a", &get, &[("accept", protobuf)], "").await.expect_error(406, "NotAcceptable");
    let partial = format!("{protobuf};as=PartialObjectMetadata;v=v1;g=meta.k8s.io");
    let partial = harness.send("a", &get, &[("accept", &partial)], "").await;
    assert_eq!((partial.media_type.as_str(), &partial.body["metadata"]["name"]), (protobuf, &json!("x")));
}

/// The garbage collector would treat an object with undecodable metadata as absent.
#[tokio::test]
async fn null_finalizer_is_rejected() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CRDS}"), crd()).await.expect(201);
    let mut with_null_finalizer = shirt("x", json!({}));
    with_null_finalizer["metadata"]["finalizers"] = json!([null]);
    harness.call("a", &format!("create {SHIRTS}"), with_null_finalizer).await.expect_error(422, "Invalid");
    harness.call("a", &format!("create {SHIRTS}"), shirt("x", json!({}))).await.expect(201);
    let patch = json!({"metadata": {"finalizers": [null]}});
    harness.patch("a", &format!("{SHIRTS}/x"), "merge", patch).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn all_failed_rules_are_reported() {
    let harness = Harness::new().await;
    let mut strict = crd();
    let rules =
        json!([{"rule": "self.size < 5", "message": "too large"}, {"rule": "self.size > 5", "message": "too small"}]);
    strict["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["x-kubernetes-validations"] =
        rules;
    harness.call("a", &format!("create {CRDS}"), strict).await.expect(201);
    let message = harness
        .call("a", &format!("create {SHIRTS}"), shirt("x", json!({"size": 5})))
        .await
        .expect_error(422, "Invalid");
    let expected = "[spec: Invalid value: \"object\": too large, spec: Invalid value: \"object\": too small]";
    assert!(message.ends_with(expected), "{message}");
}

/// Autoscalers require the replica count to be a non-negative 32-bit integer.
#[tokio::test]
async fn scale_replicas_are_range_checked() {
    let harness = Harness::new().await;
    let mut definition = crd();
    definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]["properties"]["spec"]["properties"]["size"] =
        json!({"type": "integer"});
    harness.call("a", &format!("create {CRDS}"), definition).await.expect(201);
    for (size, expected) in [
        (json!(-1), "-1: should be a non-negative integer"),
        (json!(3_000_000_000_u64), "3000000000: should be less than or equal to 2147483647"),
    ] {
        let sized = shirt("x", json!({"size": size}));
        let message = harness.call("a", &format!("create {SHIRTS}"), sized).await.expect_error(422, "Invalid");
        assert!(message.contains(&format!(".spec.size: Invalid value: {expected}")), "{message}");
    }
}

#[tokio::test]
async fn deprecated_version_returns_a_warning() {
    let harness = Harness::new().await;
    let mut deprecated = crd();
    deprecated["spec"]["versions"][1]["deprecated"] = true.into();
    harness.call("a", &format!("create {CRDS}"), deprecated).await.expect(201);
    let warning = "299 - \"example.com/v1beta1 Shirt is deprecated; use example.com/v1 Shirt\"";
    let mut old = shirt("x", json!({"size": 1}));
    old["apiVersion"] = "example.com/v1beta1".into();
    assert_eq!(harness.call("a", &format!("create {SHIRTS_V1BETA1}"), old).await.warnings, [warning]);
    for (path, expected) in [(SHIRTS_V1BETA1, vec![warning]), (SHIRTS, vec![])] {
        assert_eq!(harness.call("a", &format!("list {path}"), Value::Null).await.warnings, expected);
        assert_eq!(harness.call("a", &format!("get {path}/x"), Value::Null).await.warnings, expected);
    }
}

/// Without this check, a misspelled schema keyword would be ignored silently.
#[tokio::test]
async fn unknown_schema_fields_are_reported() {
    let harness = Harness::new().await;
    let mut misspelled = crd();
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    misspelled.pointer_mut(spec).unwrap()["propertys"] = json!({});
    let unknown = "unknown field \"spec.versions[0].schema.openAPIV3Schema.properties.spec.propertys\"";
    let strict = format!("create {CRDS}?fieldValidation=Strict");
    let message = harness.call("a", &strict, misspelled.clone()).await.expect_error(400, "BadRequest");
    assert!(message.ends_with(unknown), "{message}");
    let created = harness.call("a", &format!("create {CRDS}"), misspelled.clone()).await;
    assert_eq!(created.warnings, [format!("299 - \"{}\"", unknown.replace('"', "\\\""))]);
    assert_eq!(created.expect(201).pointer(&format!("{spec}/propertys")), None);
    misspelled.pointer_mut(spec).unwrap()["required"] = "size".into();
    harness.call("b", &format!("create {CRDS}"), misspelled).await.expect_error(400, "BadRequest");
}
