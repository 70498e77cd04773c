//! Small requests that would make the server allocate or compute far more than their size.

use crate::support::*;
use serde_json::{Map, Value, json};

const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
const CRD: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/things.example.com";
const THINGS: &str = "/apis/example.com/v1/things";

fn crd(spec: Value) -> Value {
    let schema = json!({"type": "object", "properties": {"spec": spec}});
    json!({
        "metadata": {"name": "things.example.com"},
        "spec": {
            "group": "example.com", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
            "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}],
        },
    })
}

fn list_with(text: Value) -> Value {
    json!({"type": "array", "items": {"type": "object", "properties": {"text": text}}})
}

fn large_default() -> Value {
    json!({"type": "string", "default": "x".repeat(100_000)})
}

fn thing(name: &str, items: usize) -> Value {
    json!({"apiVersion": "example.com/v1", "kind": "Thing", "metadata": {"name": name}, "spec": vec![json!({}); items]})
}

fn numbered(count: usize, value: impl Fn(usize) -> Value) -> Map<String, Value> {
    (0..count).map(|index| (format!("f{index}"), value(index))).collect()
}

async fn create(harness: &Harness, path: &str, object: Value) -> TestResponse {
    harness.call("a", &format!("create {path}"), object).await
}

#[tokio::test]
async fn writes_whose_defaults_are_too_large_get_413() {
    let harness = Harness::new().await;
    create(&harness, CRDS, crd(list_with(large_default()))).await.expect(201);
    create(&harness, THINGS, thing("small", 2)).await.expect(201);
    let path = format!("{THINGS}/small");
    let mut many_containers = pod("many");
    many_containers["spec"]["containers"] = vec![json!({}); 60_000].into();
    for response in [
        create(&harness, THINGS, thing("large", 60_000)).await,
        harness.patch("a", &path, "merge", thing("small", 60_000)).await,
        harness.patch("a", &format!("{path}?fieldManager=m&force=true"), "apply", thing("small", 60_000)).await,
        create(&harness, PODS, many_containers).await,
    ] {
        assert!(response.expect_error(413, "RequestEntityTooLarge").contains("defaults"));
    }
}

#[tokio::test]
async fn objects_whose_defaults_became_too_large_can_be_listed_and_deleted() {
    let harness = Harness::new().await;
    create(&harness, CRDS, crd(list_with(json!({"type": "string"})))).await.expect(201);
    let mut large = thing("large", 60_000);
    large["metadata"]["finalizers"] = json!(["example.com/hold"]);
    create(&harness, THINGS, large).await.expect(201);
    for index in 0..20 {
        create(&harness, THINGS, thing(&format!("a{index}"), 20)).await.expect(201);
    }
    harness.patch("a", CRD, "merge", crd(list_with(large_default()))).await.expect(200);

    let read = async |request: String| harness.call("a", &request, Value::Null).await;
    assert!(read(format!("get {THINGS}/a7")).await.expect(200)["spec"][19]["text"].is_string());
    assert_eq!(read(format!("get {THINGS}/large")).await.expect(200)["spec"][0], json!({}));
    let list = read(format!("list {THINGS}")).await.expect(200);
    assert!(names(&list).len() == 21 && list.to_string().len() < 4 << 20);
    read(format!("delete {THINGS}/large")).await.expect(200);
    harness
        .patch("a", &format!("{THINGS}/large"), "merge", json!({"metadata": {"finalizers": null}}))
        .await
        .expect(200);
    read(format!("get {THINGS}/large")).await.expect(404);
}

#[tokio::test]
async fn crds_above_a_limit_get_422() {
    let harness = Harness::new().await;
    let object_of = |properties| json!({"type": "object", "properties": properties});
    let pattern = |index: usize| json!({"type": "string", "pattern": format!("{index}(a{{1000}}){{20}}")});
    let rule = json!({"rule": "self.matches('a')"});
    let mut nested_defaults = list_with(large_default());
    nested_defaults["default"] = vec![json!({}); 100].into();
    for (spec, cause) in [
        (object_of(numbered(200, pattern)), "compiled patterns"),
        (json!({"type": "string", "allOf": vec![json!({}); 150_000]}), "bytes of memory"),
        (json!({"type": "string", "maxLength": 1, "x-kubernetes-validations": vec![rule; 1000]}), "CEL expressions"),
        (object_of(Map::from_iter([("k".repeat(10_000), json!({"type": "string"}))])), "path to a field"),
        (nested_defaults, "nested defaults"),
    ] {
        let message = create(&harness, CRDS, crd(spec)).await.expect_error(422, "Invalid");
        assert!(message.contains(cause), "{cause}: {message}");
    }
    create(&harness, CRDS, crd(object_of(numbered(200, |_| pattern(0))))).await.expect(201);
}

#[tokio::test]
async fn printer_columns_do_not_multiply_an_object() {
    let harness = Harness::new().await;
    let mut definition = crd(list_with(large_default()));
    let column = json!({"name": "Text", "type": "string", "jsonPath": ".spec[0].text"});
    definition["spec"]["versions"][0]["additionalPrinterColumns"] = vec![column; 1000].into();
    create(&harness, CRDS, definition).await.expect(201);
    create(&harness, THINGS, thing("x", 1)).await.expect(201);
    let accept = [("accept", "application/json;as=Table;v=v1;g=meta.k8s.io")];
    let table = harness.send("a", &format!("list {THINGS}"), &accept, Vec::new()).await.expect(200);
    assert!(table["rows"][0]["cells"][1].is_string() && table.to_string().len() < 400_000);
}

#[tokio::test]
async fn apply_below_a_long_key_stays_linear_and_reports_a_bounded_conflict() {
    let harness = Harness::new().await;
    create(&harness, CRDS, crd(json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true})))
        .await
        .expect(201);
    let apply = async |manager: &str, value: u8| {
        let mut object = thing("x", 0);
        object["spec"] = json!({"k".repeat(100_000): numbered(5000, |_| value.into())});
        harness.patch("a", &format!("{THINGS}/x?fieldManager={manager}"), "apply", object).await
    };
    apply("one", 1).await.expect(201);
    let message = apply("two", 2).await.expect_error(409, "Conflict");
    assert!(message.starts_with("Apply failed with 5000 conflicts") && message.len() < 100_000);
}

#[tokio::test]
async fn patches_that_repeat_expensive_steps_get_422() {
    let harness = Harness::new().await;
    create(&harness, CRDS, crd(json!({"x-kubernetes-preserve-unknown-fields": true}))).await.expect(201);
    let mut object = thing("x", 0);
    object["spec"] = json!({"numbers": vec![0; 20_000], "objects": vec![json!({"a": 1}); 1000]});
    create(&harness, THINGS, object).await.expect(201);
    for (operation, count, cause) in [
        (json!({"op": "copy", "from": "/spec/objects", "path": "/spec/numbers/-"}), 100, "accumulated size"),
        (json!({"op": "add", "path": "/spec/numbers/0", "value": 0}), 10_000, "too complex"),
    ] {
        let error = harness.patch("a", &format!("{THINGS}/x"), "json", vec![operation; count].into()).await.expect(422);
        assert!(error.to_string().contains(cause), "{error}");
    }
    create(&harness, DEPLOYMENTS, deployment("d")).await.expect(201);
    let mut containers = vec![json!({"name": "c", "env": [{"name": "A"}]}); 1000];
    containers[0]["env"][0]["value"] = "x".repeat(100_000).into();
    let patch = json!({"spec": {"template": {"spec": {"containers": containers}}}});
    let error = harness.patch("a", &format!("{DEPLOYMENTS}/d"), "strategic", patch).await.expect(422);
    assert!(error.to_string().contains("have the same name"), "{error}");
}

#[tokio::test]
async fn limit_ranges_do_not_multiply_containers() {
    let harness = Harness::new().await;
    let defaults: Map<_, _> = (0..1000).map(|index| (format!("example.com/r{index}"), json!("1"))).collect();
    let range = json!({"metadata": {"name": "r"}, "spec": {"limits": [{"type": "Container", "default": defaults}]}});
    create(&harness, "/api/v1/namespaces/default/limitranges", range).await.expect(201);
    let mut object = pod("many");
    object["spec"]["containers"] = (0..1000).map(|index| json!({"name": format!("c{index}"), "image": "i"})).collect();
    assert!(create(&harness, PODS, object).await.expect_error(403, "Forbidden").contains("their product"));
}

#[tokio::test]
async fn mutating_policies_cannot_grow_an_object_without_limit() {
    const GROUP: &str = "/apis/admissionregistration.k8s.io/v1";
    let harness = Harness::new().await;
    let copy = |index: usize| {
        let expression = format!("[JSONPatch{{op: 'copy', from: '/data/k', path: '/data/k{index}'}}]");
        json!({"patchType": "JSONPatch", "jsonPatch": {"expression": expression}})
    };
    let rule = json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]});
    let spec = json!({
        "matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never",
        "mutations": (0..100).map(copy).collect::<Vec<_>>(),
    });
    let named = |spec: Value| json!({"metadata": {"name": "p"}, "spec": spec});
    create(&harness, &format!("{GROUP}/mutatingadmissionpolicies"), named(spec)).await.expect(201);
    let binding = named(json!({"policyName": "p"}));
    create(&harness, &format!("{GROUP}/mutatingadmissionpolicybindings"), binding).await.expect(201);
    let mut object = config_map("x");
    object["data"]["k"] = "x".repeat(900_000).into();
    let message = create(&harness, CONFIG_MAPS, object).await.expect_error(413, "RequestEntityTooLarge");
    assert!(message.contains("mutating admission"), "{message}");
}
