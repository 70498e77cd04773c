//! Conversion webhooks for custom resources.

use crate::hook::MockWebhook;
use crate::support::*;
use serde_json::{Value, json};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const SHIRTS_V1: &str = "/apis/example.com/v1/namespaces/default/shirts";
const SHIRTS_V2: &str = "/apis/example.com/v2/namespaces/default/shirts";

/// A CRD with a field `size` in v1, the storage version, and `width` in v2.
fn crd(client_config: Value) -> Value {
    let version = |name: &str, field: &str| {
        let spec = json!({"type": "object", "properties": {field: {"type": "integer"}}});
        let schema = json!({"type": "object", "properties": {"spec": spec}});
        json!({"name": name, "served": true, "storage": name == "v1", "schema": {"openAPIV3Schema": schema}})
    };
    json!({
        "metadata": {"name": "shirts.example.com"},
        "spec": {
            "group": "example.com", "scope": "Namespaced", "names": {"plural": "shirts", "kind": "Shirt"},
            "versions": [version("v1", "size"), version("v2", "width")],
            "conversion": {
                "strategy": "Webhook", "webhook": {"clientConfig": client_config, "conversionReviewVersions": ["v1"]},
            },
        },
    })
}

fn convert(request: &Value) -> Value {
    let desired_version = &request["desiredAPIVersion"];
    let (from, to) = if desired_version == "example.com/v2" { ("size", "width") } else { ("width", "size") };
    let objects = request["objects"].as_array().unwrap().iter().map(|object| {
        let mut object = object.clone();
        object["apiVersion"] = desired_version.clone();
        object["spec"] = json!({to: object["spec"][from]});
        object
    });
    json!({"result": {"status": "Success"}, "convertedObjects": objects.collect::<Vec<_>>()})
}

fn shirt(name: &str, version: &str, spec: Value) -> Value {
    json!({"apiVersion": format!("example.com/{version}"), "kind": "Shirt", "metadata": {"name": name}, "spec": spec})
}

#[tokio::test]
async fn objects_are_served_in_every_version() {
    let harness = Harness::new().await;
    let hook = MockWebhook::start(convert).await;
    harness.call("a", &format!("create {CRDS}"), crd(hook.client_config())).await.expect(201);
    for (name, size) in [("x", 1), ("y", 2)] {
        harness.call("a", &format!("create {SHIRTS_V1}"), shirt(name, "v1", json!({"size": size}))).await.expect(201);
    }
    assert!(hook.take_requests().is_empty(), "the storage version needs no conversion");
    let new =
        harness.call("a", &format!("create {SHIRTS_V2}"), shirt("z", "v2", json!({"width": 3}))).await.expect(201);
    assert_eq!((&new["apiVersion"], &new["spec"]), (&json!("example.com/v2"), &json!({"width": 3})));
    hook.take_requests();
    let list = harness.call("a", &format!("list {SHIRTS_V2}"), Value::Null).await.expect(200);
    let widths: Vec<&Value> = list["items"].as_array().unwrap().iter().map(|item| &item["spec"]["width"]).collect();
    assert_eq!(widths, [1, 2, 3]);
    assert_eq!(hook.take_requests().len(), 1, "a list is converted in one call");
    let patched =
        harness.patch("a", &format!("{SHIRTS_V2}/x"), "merge", json!({"spec": {"width": 7}})).await.expect(200);
    assert_eq!(patched["spec"], json!({"width": 7}));
    let old = harness.call("a", &format!("get {SHIRTS_V1}/x"), Value::Null).await.expect(200);
    assert_eq!((&old["spec"], &old["metadata"]["uid"]), (&json!({"size": 7}), &patched["metadata"]["uid"]));
}

#[tokio::test]
async fn conversion_failure_is_reported() {
    let harness = Harness::new().await;
    let hook = MockWebhook::start(|_| json!({"result": {"status": "Failure", "message": "too large"}})).await;
    harness.call("a", &format!("create {CRDS}"), crd(hook.client_config())).await.expect(201);
    harness.call("a", &format!("create {SHIRTS_V1}"), shirt("x", "v1", json!({"size": 1}))).await.expect(201);
    let failed = harness.call("a", &format!("get {SHIRTS_V2}/x"), Value::Null).await;
    let expected = "conversion webhook for example.com/v1, Kind=Shirt failed: too large";
    assert_eq!((failed.code, &failed.body["message"]), (500, &json!(expected)));
    harness.call("a", &format!("get {SHIRTS_V1}/x"), Value::Null).await.expect(200);
}
