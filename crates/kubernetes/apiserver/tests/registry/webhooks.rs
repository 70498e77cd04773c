//! Mutating and validating admission webhooks.

use crate::hook::MockWebhook;
use crate::support::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1";

/// Returns a webhook that matches `operations` on `resource` in any group. `overrides` overrides its fields.
fn webhook(client_config: Value, operations: &[&str], resource: &str, overrides: Value) -> Value {
    let mut webhook = json!({
        "name": "w.example.com", "clientConfig": client_config,
        "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "rules": [{"operations": operations, "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]}],
    });
    for (field, value) in overrides.as_object().into_iter().flatten() {
        webhook[field] = value.clone();
    }
    webhook
}

async fn register_webhook(harness: &Harness, kind: &str, name: &str, webhook: Value) {
    let configuration = json!({"metadata": {"name": name}, "webhooks": [webhook]});
    harness.call("a", &format!("create {CONFIGURATIONS}/{kind}webhookconfigurations"), configuration).await.expect(201);
}

fn allow_all(_: &Value) -> Value {
    json!({"allowed": true})
}

fn patch_response(patch: &Value) -> Value {
    json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
}

/// Adds `letter` to the label `order`.
fn append_label(letter: &'static str) -> impl Fn(&Value) -> Value {
    move |request| {
        let labels = &request["object"]["metadata"]["labels"];
        let order = format!("{}{letter}", labels["order"].as_str().unwrap_or_default());
        patch_response(&json!([{"op": "add", "path": "/metadata/labels", "value": {"order": order}}]))
    }
}

#[tokio::test]
async fn webhook_receives_the_full_review_and_can_deny() {
    let harness = Harness::new().await;
    let hook = MockWebhook::start(|request| match request["operation"].as_str() {
        Some("DELETE") => json!({"allowed": false}),
        _ => json!({"allowed": request["object"]["data"]["k"] != "bad", "status": {"message": "no k"}, "warnings": ["hm"]}),
    })
    .await;
    let operations = ["CREATE", "UPDATE", "DELETE"];
    register_webhook(&harness, "validating", "v", webhook(hook.client_config(), &operations, "configmaps", json!({})))
        .await;
    let created = harness.call("a", &format!("create {CONFIG_MAPS}?fieldManager=me"), config_map("x")).await;
    assert_eq!(created.warnings, ["299 - \"hm\""]);
    let created = created.expect(201);
    let mut request = hook.take_requests().remove(0);
    assert!(request["uid"].take().is_string());
    assert_eq!(request["object"].take()["metadata"]["uid"], created["metadata"]["uid"]);
    let kind = json!({"group": "", "version": "v1", "kind": "ConfigMap"});
    let resource = json!({"group": "", "version": "v1", "resource": "configmaps"});
    let expected = json!({
        "uid": null, "kind": kind, "resource": resource, "requestKind": kind, "requestResource": resource,
        "name": "x", "namespace": "default", "operation": "CREATE",
        "userInfo": {"username": "system:anonymous", "groups": ["system:unauthenticated"]},
        "object": null, "oldObject": null, "dryRun": false,
        "options": {"kind": "CreateOptions", "apiVersion": "meta.k8s.io/v1", "fieldManager": "me"},
    });
    assert_eq!(request, expected);

    let bad = json!({"data": {"k": "bad"}});
    let denied = "admission webhook \"w.example.com\" denied the request";
    let rejected = harness.patch("a", &format!("{CONFIG_MAPS}/x"), "merge", bad).await;
    assert_eq!((rejected.code, &rejected.body["message"]), (400, &json!(format!("{denied}: no k"))));
    let request = hook.take_requests().remove(0);
    let value = |object: &str| request[object]["data"]["k"].as_str().unwrap().to_owned();
    assert_eq!((value("oldObject"), value("object")), ("v".into(), "bad".into()));
    let rejected = harness.call("a", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await;
    assert_eq!((rejected.code, &rejected.body["message"]), (400, &json!(format!("{denied} without explanation"))));
    let request = hook.take_requests().remove(0);
    assert_eq!((&request["object"], &request["oldObject"]["data"]), (&Value::Null, &json!({"k": "v"})));
    assert_eq!(request["options"]["kind"], "DeleteOptions");
    let rejected = harness.call("a", &format!("deletecollection {CONFIG_MAPS}"), Value::Null).await;
    assert_eq!((rejected.code, hook.take_requests().len()), (400, 1));

    // The webhook is not called for other clusters, or after its configuration is deleted.
    harness.call("b", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    harness
        .call("a", &format!("delete {CONFIGURATIONS}/validatingwebhookconfigurations/v"), Value::Null)
        .await
        .expect(200);
    harness.call("a", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    assert!(hook.take_requests().is_empty());
}

#[tokio::test]
async fn mutating_webhooks_run_in_order_and_are_reinvoked() {
    let harness = Harness::new().await;
    let (first, second) = (MockWebhook::start(append_label("a")).await, MockWebhook::start(append_label("b")).await);
    let if_needed = json!({"reinvocationPolicy": "IfNeeded"});
    register_webhook(&harness, "mutating", "2", webhook(second.client_config(), &["*"], "configmaps", json!({}))).await;
    register_webhook(&harness, "mutating", "1", webhook(first.client_config(), &["*"], "configmaps", if_needed)).await;
    let created = harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    assert_eq!(created["metadata"]["labels"], json!({"order": "aba"}));
    let updated =
        harness.patch("a", &format!("{CONFIG_MAPS}/x"), "merge", json!({"data": {"k": "w"}})).await.expect(200);
    assert_eq!((&updated["metadata"]["labels"]["order"], &updated["data"]["k"]), (&json!("abaaba"), &json!("w")));
    let managed = updated["metadata"]["managedFields"].to_string();
    assert!(!managed.contains("f:order"), "fields set by admission have no manager: {managed}");
    let headers = [("content-type", "application/apply-patch+yaml")];
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "y"}, "data": {"k": "1"}});
    for (code, order) in [(201, "aba"), (200, "abaaba")] {
        let path = format!("patch {CONFIG_MAPS}/y?fieldManager=me");
        let applied = harness.send("a", &path, &headers, body.to_string()).await.expect(code);
        assert_eq!(applied["metadata"]["labels"]["order"], order);
    }
}

#[tokio::test]
async fn mutations_are_defaulted_and_validated() {
    let harness = Harness::new().await;
    let hook = MockWebhook::start(|_| {
        let container = json!({"name": "side", "image": "busybox"});
        patch_response(&json!([
            {"op": "add", "path": "/spec/containers/-", "value": container},
            {"op": "replace", "path": "/metadata/uid", "value": "mine"},
            {"op": "add", "path": "/status", "value": {"phase": "Running"}},
        ]))
    })
    .await;
    register_webhook(&harness, "mutating", "m", webhook(hook.client_config(), &["CREATE"], "pods", json!({}))).await;
    let created = harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let sidecar = &created["spec"]["containers"][1];
    assert_eq!(
        (&sidecar["imagePullPolicy"], sidecar["volumeMounts"].as_array().map(Vec::len)),
        (&json!("Always"), Some(1))
    );
    assert_eq!(created["status"]["phase"], "Pending");
    assert_ne!(created["metadata"]["uid"], "mine");

    let invalid_patch_hook =
        MockWebhook::start(|_| patch_response(&json!([{"op": "replace", "path": "/spec/containers", "value": 1}])))
            .await;
    register_webhook(
        &harness,
        "mutating",
        "z",
        webhook(invalid_patch_hook.client_config(), &["CREATE"], "pods", json!({})),
    )
    .await;
    let error_text = harness.call("a", &format!("create {PODS}"), pod("y")).await.expect_error(500, "InternalError");
    assert!(error_text.starts_with("Internal error occurred: "), "{error_text}");
}

#[tokio::test]
async fn call_errors_follow_the_failure_policy() {
    let harness = Harness::new().await;
    let closed_port = test_support::reserve_ports(1);
    let unreachable = json!({"url": format!("https://127.0.0.1:{closed_port}/hook")});
    let untrusted_hook = MockWebhook::start(allow_all).await;
    let untrusted = json!({"url": untrusted_hook.client_config()["url"]});
    let service = json!({"service": {"namespace": "default", "name": "s", "path": "/hook"}});
    let ignore = |client_config: &Value| {
        webhook(client_config.clone(), &["*"], "configmaps", json!({"failurePolicy": "Ignore"}))
    };
    register_webhook(&harness, "mutating", "ignored", ignore(&unreachable)).await;
    register_webhook(&harness, "validating", "ignored", ignore(&untrusted)).await;
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);

    let prefix = "Internal error occurred: failed calling webhook \"w.example.com\": failed to call webhook: Post";
    for (client_config, url, error_text) in [
        (
            unreachable,
            format!("https://127.0.0.1:{closed_port}/hook"),
            format!("dial tcp 127.0.0.1:{closed_port}: connect: connection refused"),
        ),
        (
            untrusted,
            untrusted_hook.client_config()["url"].as_str().unwrap().to_owned(),
            "tls: failed to verify certificate: x509: certificate signed by unknown authority".into(),
        ),
        (service, "https://s.default.svc:443/hook".into(), "service \"s\" not found".into()),
    ] {
        register_webhook(
            &harness,
            "validating",
            "v",
            webhook(client_config, &["*"], "configmaps", json!({"timeoutSeconds": 5})),
        )
        .await;
        let message = harness
            .call("a", &format!("create {CONFIG_MAPS}"), config_map("y"))
            .await
            .expect_error(500, "InternalError");
        assert_eq!(message, format!("{prefix} \"{url}?timeout=5s\": {error_text}"));
        let path = format!("delete {CONFIGURATIONS}/validatingwebhookconfigurations/v");
        harness.call("a", &path, Value::Null).await.expect(200);
    }
    assert!(untrusted_hook.take_requests().is_empty(), "an untrusted server receives no request");
}

#[tokio::test]
async fn selected_objects_are_sent_in_the_requested_version() {
    let harness = Harness::new().await;
    let hook = MockWebhook::start(allow_all).await;
    let rules = json!([{
        "operations": ["*"], "apiGroups": ["autoscaling"], "apiVersions": ["v1"], "resources": ["horizontalpodautoscalers"],
    }]);
    let selector = json!({"matchLabels": {"seen": "yes"}});
    let overrides = json!({"rules": rules, "objectSelector": selector});
    register_webhook(&harness, "validating", "v", webhook(hook.client_config(), &[], "", overrides)).await;
    let scalers = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let scaler = |name: &str, seen: &str| {
        let target = json!({"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"});
        let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}});
        json!({
            "metadata": {"name": name, "labels": {"seen": seen}},
            "spec": {"maxReplicas": 3, "scaleTargetRef": target, "metrics": [{"type": "Resource", "resource": cpu}]},
        })
    };
    harness.call("a", &format!("create {scalers}"), scaler("x", "no")).await.expect(201);
    assert!(hook.take_requests().is_empty());
    harness.call("a", &format!("create {scalers}"), scaler("y", "yes")).await.expect(201);
    let request = hook.take_requests().remove(0);
    assert_eq!((&request["kind"]["version"], &request["requestKind"]["version"]), (&json!("v1"), &json!("v2")));
    assert_eq!(request["object"]["spec"]["targetCPUUtilizationPercentage"], 50);
}

#[tokio::test]
async fn match_conditions_filter_requests() {
    let harness = Harness::new().await;
    let hook = MockWebhook::start(allow_all).await;
    let condition = |expression: &str| json!({"matchConditions": [{"name": "c", "expression": expression}]});
    let long_values_only = condition("object.data.k.size() > 3 && request.operation == 'CREATE'");
    register_webhook(
        &harness,
        "validating",
        "v",
        webhook(hook.client_config(), &["*"], "configmaps", long_values_only),
    )
    .await;
    let config_map_with = |name: &str, data: Value| json!({"metadata": {"name": name}, "data": data});
    for (name, text, calls) in [("x", "abc", 0), ("y", "abcd", 1)] {
        harness
            .call("a", &format!("create {CONFIG_MAPS}"), config_map_with(name, json!({"k": text})))
            .await
            .expect(201);
        assert_eq!(hook.take_requests().len(), calls, "{text}");
    }
    let error_text = harness
        .call("a", &format!("create {CONFIG_MAPS}"), config_map_with("z", json!({"l": "a"})))
        .await
        .expect_error(403, "Forbidden");
    assert!(error_text.starts_with("configmaps \"z\" is forbidden: expression 'object.data.k"), "{error_text}");
}

#[tokio::test]
async fn subresource_reviews_use_the_subresource_kind() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("d")).await.expect(201);
    let hook = MockWebhook::start(allow_all).await;
    register_webhook(&harness, "validating", "v", webhook(hook.client_config(), &["*"], "*/*", json!({}))).await;
    let binding = json!({"target": {"kind": "Node", "name": "n"}});
    harness.call("a", &format!("create {PODS}/x/binding"), binding).await.expect(201);
    harness.patch("a", &format!("{DEPLOYMENTS}/d/scale"), "merge", json!({"spec": {"replicas": 4}})).await.expect(200);
    harness.patch("a", &format!("{PODS}/x/status"), "merge", json!({"status": {"phase": "Running"}})).await.expect(200);
    harness.call("a", &format!("create {PODS}/x/eviction"), json!({"metadata": {"name": "x"}})).await.expect(201);
    let seen: Vec<String> = hook
        .take_requests()
        .iter()
        .map(|request| {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let (resource, sub) = (text(&request["resource"]["resource"]), text(&request["subResource"]));
            format!("{} {resource}/{sub} {}", text(&request["operation"]), text(&request["kind"]["kind"]))
        })
        .collect();
    let expected = [
        "CREATE pods/binding Binding",
        "UPDATE deployments/scale Scale",
        "UPDATE pods/status Pod",
        "CREATE pods/eviction Eviction",
    ];
    assert_eq!(seen, expected);
}

#[tokio::test]
async fn dry_run_is_forwarded_and_webhook_configurations_are_exempt() {
    let harness = Harness::new().await;
    let hook = MockWebhook::start(allow_all).await;
    register_webhook(&harness, "validating", "v", webhook(hook.client_config(), &["*"], "*", json!({}))).await;
    harness.call("a", &format!("create {CONFIG_MAPS}?dryRun=All"), config_map("x")).await.expect(201);
    let request = hook.take_requests().remove(0);
    assert_eq!((&request["dryRun"], &request["options"]["dryRun"]), (&json!(true), &json!(["All"])));
    // Webhook configurations are exempt from admission webhooks.
    let path = format!("{CONFIGURATIONS}/validatingwebhookconfigurations/v");
    harness.patch("a", &path, "merge", json!({"metadata": {"labels": {"a": "b"}}})).await.expect(200);
    assert!(hook.take_requests().is_empty());
}

#[tokio::test]
async fn webhooks_on_host_networks_are_blocked() {
    let options = apiserver::registry::Options { webhook_networks: Vec::new(), ..options() };
    let harness = Harness::with(options, store::memory::Options::default()).await;
    let hook = MockWebhook::start(allow_all).await;
    let client_config = hook.client_config();
    let url = client_config["url"].as_str().unwrap();
    for (name, url) in [("address", url.to_owned()), ("name", url.replace("127.0.0.1", "localhost"))] {
        let client_config = json!({"url": url, "caBundle": client_config["caBundle"]});
        register_webhook(&harness, "validating", name, webhook(client_config, &["CREATE"], "configmaps", json!({})))
            .await;
        let error_text = harness
            .call("a", &format!("create {CONFIG_MAPS}"), config_map("x"))
            .await
            .expect_error(500, "InternalError");
        assert!(error_text.contains("--webhook-allow-network"), "{error_text}");
        harness
            .call("a", &format!("delete {CONFIGURATIONS}/validatingwebhookconfigurations/{name}"), Value::Null)
            .await
            .expect(200);
    }
    assert!(hook.take_requests().is_empty());
}
