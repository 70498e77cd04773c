//! Invalid requests return clear errors and leave the store unchanged.

use crate::support::*;
use serde_json::{Value, json};
use store::Store as _;

#[tokio::test]
async fn malformed_bodies_are_rejected() {
    let harness = Harness::new().await;
    let initial_revision = harness.store.revision();
    let json_type = "application/json";
    let deeply_nested = format!("{{\"metadata\":{}1{}}}", "[".repeat(400), "]".repeat(400));
    for (media_type, body, code, reason, message) in [
        (json_type, "", 400, "BadRequest", "(must be of type ConfigMap): couldn't get version/kind; json parse error"),
        (json_type, "{", 400, "BadRequest", "unexpected end of JSON input"),
        (json_type, "{]", 400, "BadRequest", "invalid character ']'"),
        (json_type, "[]", 400, "BadRequest", "unrecognized"),
        (json_type, "null", 400, "BadRequest", "unrecognized"),
        (json_type, "\"x\"", 400, "BadRequest", "unrecognized"),
        (json_type, "{} {}", 400, "BadRequest", "after top-level value"),
        (json_type, "{\"metadata\":[]}", 400, "BadRequest", ""),
        (json_type, "{\"metadata\":{\"name\":1}}", 400, "BadRequest", "cannot unmarshal number into Go struct field"),
        (json_type, "{\"data\":{\"k\":{}}}", 400, "BadRequest", "cannot unmarshal object into Go struct field"),
        (json_type, "{\"metadata\":{\"labels\":{\"a b\":\"c\"},\"name\":\"x\"}}", 422, "Invalid", "metadata.labels"),
        (json_type, "{}", 422, "Invalid", "name or generateName is required"),
        (json_type, "{\"metadata\":{\"name\":\"A_\"}}", 422, "Invalid", "metadata.name"),
        (json_type, deeply_nested.as_str(), 400, "BadRequest", "exceeded max depth"),
        ("application/x-www-form-urlencoded", "a=b", 415, "UnsupportedMediaType", "application/json"),
        ("application/vnd.kubernetes.protobuf", "k8s\0", 415, "UnsupportedMediaType", "application/json"),
    ] {
        let response =
            harness.send("a", &format!("create {CONFIG_MAPS}"), &[("content-type", media_type)], body.to_owned()).await;
        let actual = response.expect_error(code, reason);
        assert!(actual.contains(message), "{body:.40}: {actual}");
    }
    // A body that is not UTF-8.
    let binary = harness.send("a", &format!("create {CONFIG_MAPS}"), &[], vec![0xff_u8, 0xfe, 0x00]).await;
    binary.expect_error(400, "BadRequest");
    assert_eq!(harness.store.revision(), initial_revision);
}

#[tokio::test]
async fn wrong_kinds_and_paths_are_rejected() {
    let harness = Harness::new().await;
    let mut wrong_namespace = config_map("x");
    wrong_namespace["metadata"]["namespace"] = "kube-system".into();
    let mut with_version = config_map("x");
    with_version["metadata"]["resourceVersion"] = "5".into();
    for (request_line, body, code, reason, message) in [
        (
            format!("create {CONFIG_MAPS}"),
            pod("x"),
            400,
            "BadRequest",
            "Pod in version \"v1\" cannot be handled as a ConfigMap",
        ),
        (
            format!("create {CONFIG_MAPS}"),
            deployment("x"),
            400,
            "BadRequest",
            "the API version in the data (apps/v1) does not match the expected API version (v1)",
        ),
        (
            format!("create {CONFIG_MAPS}"),
            wrong_namespace,
            400,
            "BadRequest",
            "the namespace of the provided object does not match the namespace sent on the request",
        ),
        (format!("create {CONFIG_MAPS}"), with_version, 400, "BadRequest", "resourceVersion should not be set"),
        (
            "create /api/v1/namespaces/none/configmaps".into(),
            config_map("x"),
            404,
            "NotFound",
            "namespaces \"none\" not found",
        ),
        ("create /api/v1/configmaps".into(), config_map("x"), 405, "MethodNotAllowed", ""),
        ("create /api/v1/namespaces/default/nodes".into(), json!({}), 404, "NotFound", ""),
        ("create /api/v1/namespaces/default/nonsense".into(), json!({}), 404, "NotFound", ""),
        ("create /apis/apps/v9/namespaces/default/deployments".into(), json!({}), 404, "NotFound", ""),
        (
            "update /api/v1/namespaces/default/configmaps/kube-root-ca.crt".into(),
            json!({}),
            400,
            "BadRequest",
            "name must be provided",
        ),
    ] {
        let actual = harness.call("a", &request_line, body).await.expect_error(code, reason);
        assert!(actual.contains(message), "{request_line}: {actual}");
    }
}

#[tokio::test]
async fn oversized_bodies_are_rejected() {
    let options = apiserver::registry::Options { max_body_bytes: 1000, ..options() };
    let harness = Harness::with(options, store::memory::Options::default()).await;
    let mut oversized = config_map("x");
    oversized["data"]["k"] = "x".repeat(1000).into();
    for request_line in [format!("create {CONFIG_MAPS}"), format!("update {CONFIG_MAPS}/x")] {
        assert_eq!(
            harness.call("a", &request_line, oversized.clone()).await.expect_error(413, "RequestEntityTooLarge"),
            "Request entity too large: limit is 1000"
        );
    }
    harness
        .patch("a", &format!("{CONFIG_MAPS}/kube-root-ca.crt"), "merge", oversized)
        .await
        .expect_error(413, "RequestEntityTooLarge");
}

/// The store's size limit is reported as HTTP 413.
#[tokio::test]
async fn objects_over_the_store_size_limit_are_rejected() {
    let store_options = store::memory::Options { max_entry_bytes: 2000, ..store::memory::Options::default() };
    let harness = Harness::with(options(), store_options).await;
    let mut oversized = config_map("x");
    oversized["data"]["k"] = "x".repeat(2000).into();
    let actual =
        harness.call("a", &format!("create {CONFIG_MAPS}"), oversized).await.expect_error(413, "RequestEntityTooLarge");
    assert_eq!(actual, "Request entity too large: limit is 2000");
}

#[tokio::test]
async fn missing_template_reports_only_labels_and_containers() {
    let harness = Harness::new().await;
    let mut without_template = deployment("bare");
    without_template["spec"].as_object_mut().unwrap().remove("template");
    let response = harness.call("a", &format!("create {DEPLOYMENTS}"), without_template).await;
    let causes: Vec<&str> = response.body["details"]["causes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|cause| cause["field"].as_str().unwrap())
        .collect();
    assert_eq!(causes, ["spec.template.metadata.labels", "spec.template.spec.containers"]);
    response.expect_error(422, "Invalid");
}

#[tokio::test]
async fn ingresses_and_network_policies_are_validated() {
    let harness = Harness::new().await;
    let networking = "/apis/networking.k8s.io/v1";
    let path = |kind: &str, path: &str, backend: Value| json!({"http": {"paths": [{"path": path, "pathType": kind, "backend": backend}]}});
    let web = json!({"service": {"name": "web", "port": {"number": 80}}});
    let ingress = |rule: Value| json!({"metadata": {"name": "i"}, "spec": {"rules": [rule]}});
    let policy = |spec: Value| json!({"metadata": {"name": "p"}, "spec": spec});
    for (resource, object, expected) in [
        (
            "ingresses",
            json!({"metadata": {"name": "i"}, "spec": {}}),
            "either `defaultBackend` or `rules` must be specified",
        ),
        (
            "ingresses",
            ingress(path("Prefix", "web", web.clone())),
            "spec.rules[0].http.paths[0].path: Invalid value: \"web\": must be an absolute path",
        ),
        ("ingresses", ingress(path("Exact", "/a//b", web.clone())), "must not contain '//'"),
        (
            "ingresses",
            ingress(path("Some", "/", web)),
            "supported values: \"Exact\", \"ImplementationSpecific\", \"Prefix\"",
        ),
        (
            "ingresses",
            ingress(path("Prefix", "/", json!({}))),
            "backend: Required value: resource or service backend is required",
        ),
        (
            "ingresses",
            ingress(path("Prefix", "/", json!({"service": {"name": "web"}}))),
            "port name or number is required",
        ),
        ("ingresses", ingress(json!({"host": "10.0.0.1"})), "must be a DNS name, not an IP address"),
        ("networkpolicies", policy(json!({"policyTypes": ["Both"]})), "supported values: \"Egress\", \"Ingress\""),
        (
            "networkpolicies",
            policy(json!({"ingress": [{"from": [{}]}]})),
            "spec.ingress[0].from[0]: Required value: must specify a peer",
        ),
        (
            "networkpolicies",
            policy(json!({"egress": [{"to": [{"ipBlock": {"cidr": "10.0.0.0"}}]}]})),
            "must be a valid CIDR value",
        ),
        (
            "networkpolicies",
            policy(json!({"ingress": [{"ports": [{"endPort": 5}]}]})),
            "may not be specified when `port` is not specified",
        ),
    ] {
        let response = harness.call("a", &format!("create {networking}/namespaces/default/{resource}"), object).await;
        let error_text = response.expect_error(422, "Invalid");
        assert!(error_text.contains(expected), "{error_text}");
    }
    let class = json!({"metadata": {"name": "c"}, "spec": {"controller": "nginx"}});
    let error_text =
        harness.call("a", &format!("create {networking}/ingressclasses"), class).await.expect_error(422, "Invalid");
    assert!(error_text.contains("must be a domain-prefixed path"), "{error_text}");
    let egress = policy(json!({"podSelector": {}, "egress": [{"ports": [{"port": 53}]}]}));
    let created =
        harness.call("a", &format!("create {networking}/namespaces/default/networkpolicies"), egress).await.expect(201);
    assert_eq!(created["spec"]["policyTypes"], json!(["Ingress", "Egress"]));
    assert_eq!(created["spec"]["egress"][0]["ports"][0]["protocol"], "TCP");
    assert_eq!(created["metadata"]["generation"], 1);
}

#[tokio::test]
async fn invalid_patches_are_rejected() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    let initial_revision = harness.store.revision();
    for (media_type, body, code, reason) in [
        ("application/apply-patch+cbor", "{}", 415, "UnsupportedMediaType"),
        ("application/apply-patch+yaml", "{}", 422, "Invalid"),
        ("application/json", "{}", 415, "UnsupportedMediaType"),
        ("", "{}", 415, "UnsupportedMediaType"),
        ("application/merge-patch+json", "{", 400, "BadRequest"),
        ("application/merge-patch+json", "[]", 400, "BadRequest"),
        ("application/merge-patch+json", "{\"data\":{\"k\":1}}", 422, "Invalid"),
        ("application/json-patch+json", "{}", 400, "BadRequest"),
        ("application/json-patch+json", "[{\"op\":\"test\",\"path\":\"/data/k\",\"value\":\"no\"}]", 422, "Invalid"),
        ("application/strategic-merge-patch+json", "[]", 400, "BadRequest"),
    ] {
        let request_line = format!("patch {CONFIG_MAPS}/x");
        let response = harness.send("a", &request_line, &[("content-type", media_type)], body).await;
        assert_eq!(
            (response.code, response.body["reason"].as_str()),
            (code, Some(reason)),
            "{media_type} {body}: {}",
            response.body
        );
    }
    // Like a custom resource, the server's own Cluster kind does not support strategic merge patch.
    let custom = "/apis/socialweb.computer/v1alpha1/clusters";
    harness.call("root", &format!("create {custom}"), json!({"metadata": {"name": "x"}, "spec": {}})).await.expect(201);
    let strategic = harness.patch("root", &format!("{custom}/x"), "strategic", json!({})).await;
    strategic.expect_error(415, "UnsupportedMediaType");
    let request_line = format!("patch {CONFIG_MAPS}/x?fieldValidation=Strict");
    let strict =
        harness.send("a", &request_line, &[("content-type", "application/merge-patch+json")], "{\"nonsense\":1}").await;
    strict.expect_error(422, "Invalid");
    let fetched = harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    assert_eq!(fetched["data"], json!({"k": "v"}));
    assert!(resource_version(&fetched).parse::<u64>().unwrap() <= initial_revision.0);
}

#[tokio::test]
async fn a_full_disk_loses_nothing() {
    let harness = Harness::new().await;
    let created = harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    let mut watch = harness.watch("a", &format!("{CONFIG_MAPS}?fieldSelector=metadata.name=x")).await;
    assert_eq!(watch.next_summary().await, "ADDED x");
    harness.store.set_full(true);
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("y")).await.expect_error(507, "InsufficientStorage");
    harness
        .patch("a", &format!("{CONFIG_MAPS}/x"), "merge", json!({"data": {"k": "2"}}))
        .await
        .expect_error(507, "InsufficientStorage");
    harness.call("a", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await.expect_error(507, "InsufficientStorage");
    let cluster = json!({"metadata": {"name": "demo"}, "spec": {}});
    let cluster = harness.call("root", "create /apis/socialweb.computer/v1alpha1/clusters", cluster).await;
    cluster.expect_error(507, "InsufficientStorage");
    assert_eq!(harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect(200), created);
    harness.store.set_full(false);
    harness.patch("a", &format!("{CONFIG_MAPS}/x"), "merge", json!({"data": {"k": "2"}})).await.expect(200);
    assert_eq!(watch.next_summary().await, "MODIFIED x");
}
