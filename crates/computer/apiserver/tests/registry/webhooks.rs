//! Webhooks change, judge and see what is written, as their configurations say.

use crate::hook::Hook;
use crate::support::*;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use std::net::{Ipv4Addr, TcpListener};

const CONFIGURATIONS: &str = "/apis/admissionregistration.k8s.io/v1";

/// A webhook that wants to see `operations` on `resource` of any group; `more` overrides its fields.
fn webhook(client: Value, operations: &[&str], resource: &str, more: Value) -> Value {
    let mut webhook = json!({
        "name": "w.example.com", "clientConfig": client, "sideEffects": "None", "admissionReviewVersions": ["v1"],
        "rules": [{"operations": operations, "apiGroups": ["*"], "apiVersions": ["*"], "resources": [resource]}],
    });
    for (field, value) in more.as_object().into_iter().flatten() {
        webhook[field] = value.clone();
    }
    webhook
}

async fn configure(h: &Harness, kind: &str, name: &str, webhook: Value) {
    let configuration = json!({"metadata": {"name": name}, "webhooks": [webhook]});
    h.call("a", &format!("create {CONFIGURATIONS}/{kind}webhookconfigurations"), configuration).await.expect(201);
}

fn allowed(_: &Value) -> Value {
    json!({"allowed": true})
}

fn patching(patch: &Value) -> Value {
    json!({"allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
}

/// Adds `letter` to the label `order`.
fn signing(letter: &'static str) -> impl Fn(&Value) -> Value {
    move |request| {
        let labels = &request["object"]["metadata"]["labels"];
        let order = format!("{}{letter}", labels["order"].as_str().unwrap_or_default());
        patching(&json!([{"op": "add", "path": "/metadata/labels", "value": {"order": order}}]))
    }
}

#[tokio::test]
async fn a_refusal_names_the_webhook_and_everything_is_shown() {
    let h = Harness::new().await;
    let hook = Hook::start(|request| match request["operation"].as_str() {
        Some("DELETE") => json!({"allowed": false}),
        _ => json!({"allowed": request["object"]["data"]["k"] != "bad", "status": {"message": "no k"}, "warnings": ["hm"]}),
    })
    .await;
    let operations = ["CREATE", "UPDATE", "DELETE"];
    configure(&h, "validating", "v", webhook(hook.client(), &operations, "configmaps", json!({}))).await;
    let created = h.call("a", &format!("create {MAPS}?fieldManager=me"), config_map("x")).await;
    assert_eq!(created.warnings, ["299 - \"hm\""]);
    let created = created.expect(201);
    let mut request = hook.asked().remove(0);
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
    let refused = h.patch("a", &format!("{MAPS}/x"), "merge", bad).await;
    assert_eq!((refused.code, &refused.body["message"]), (400, &json!(format!("{denied}: no k"))));
    let request = hook.asked().remove(0);
    let value = |object: &str| request[object]["data"]["k"].as_str().unwrap().to_owned();
    assert_eq!((value("oldObject"), value("object")), ("v".into(), "bad".into()));
    let refused = h.call("a", &format!("delete {MAPS}/x"), Value::Null).await;
    assert_eq!((refused.code, &refused.body["message"]), (400, &json!(format!("{denied} without explanation"))));
    let request = hook.asked().remove(0);
    assert_eq!((&request["object"], &request["oldObject"]["data"]), (&Value::Null, &json!({"k": "v"})));
    assert_eq!(request["options"]["kind"], "DeleteOptions");
    let refused = h.call("a", &format!("deletecollection {MAPS}"), Value::Null).await;
    assert_eq!((refused.code, hook.asked().len()), (400, 1));

    // Nobody else is concerned, and nobody is when it has gone.
    h.call("b", &format!("create {MAPS}"), config_map("x")).await.expect(201);
    h.call("a", &format!("delete {CONFIGURATIONS}/validatingwebhookconfigurations/v"), Value::Null).await.expect(200);
    h.call("a", &format!("delete {MAPS}/x"), Value::Null).await.expect(200);
    assert!(hook.asked().is_empty());
}

#[tokio::test]
async fn changes_are_made_in_order_and_seen_again() {
    let h = Harness::new().await;
    let (first, second) = (Hook::start(signing("a")).await, Hook::start(signing("b")).await);
    let if_needed = json!({"reinvocationPolicy": "IfNeeded"});
    configure(&h, "mutating", "2", webhook(second.client(), &["*"], "configmaps", json!({}))).await;
    configure(&h, "mutating", "1", webhook(first.client(), &["*"], "configmaps", if_needed)).await;
    let created = h.call("a", &format!("create {MAPS}"), config_map("x")).await.expect(201);
    assert_eq!(created["metadata"]["labels"], json!({"order": "aba"}));
    let updated = h.patch("a", &format!("{MAPS}/x"), "merge", json!({"data": {"k": "w"}})).await.expect(200);
    assert_eq!((&updated["metadata"]["labels"]["order"], &updated["data"]["k"]), (&json!("abaaba"), &json!("w")));
    let managed = updated["metadata"]["managedFields"].to_string();
    assert!(!managed.contains("f:order"), "what admission sets is nobody's: {managed}");
    let headers = [("content-type", "application/apply-patch+yaml")];
    let body = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "y"}, "data": {"k": "1"}});
    for (code, order) in [(201, "aba"), (200, "abaaba")] {
        let path = format!("patch {MAPS}/y?fieldManager=me");
        let applied = h.send("a", &path, &headers, body.to_string()).await.expect(code);
        assert_eq!(applied["metadata"]["labels"]["order"], order);
    }
}

#[tokio::test]
async fn what_is_injected_is_completed_and_checked() {
    let h = Harness::new().await;
    let hook = Hook::start(|_| {
        let container = json!({"name": "side", "image": "busybox"});
        patching(&json!([
            {"op": "add", "path": "/spec/containers/-", "value": container},
            {"op": "replace", "path": "/metadata/uid", "value": "mine"},
            {"op": "add", "path": "/status", "value": {"phase": "Running"}},
        ]))
    })
    .await;
    configure(&h, "mutating", "m", webhook(hook.client(), &["CREATE"], "pods", json!({}))).await;
    let created = h.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    let side = &created["spec"]["containers"][1];
    assert_eq!((&side["imagePullPolicy"], side["volumeMounts"].as_array().map(Vec::len)), (&json!("Always"), Some(1)));
    assert_eq!(created["status"]["phase"], "Pending");
    assert_ne!(created["metadata"]["uid"], "mine");

    let wrong = Hook::start(|_| patching(&json!([{"op": "replace", "path": "/spec/containers", "value": 1}]))).await;
    configure(&h, "mutating", "z", webhook(wrong.client(), &["CREATE"], "pods", json!({}))).await;
    let why = h.call("a", &format!("create {PODS}"), pod("y")).await.refused(500, "InternalError");
    assert!(why.starts_with("Internal error occurred: "), "{why}");
}

#[tokio::test]
async fn failures_count_as_the_policy_says() {
    let h = Harness::new().await;
    let free = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap().local_addr().unwrap();
    let nobody = json!({"url": format!("https://{free}/hook")});
    let stranger = Hook::start(allowed).await;
    let untrusted = json!({"url": stranger.client()["url"]});
    let service = json!({"service": {"namespace": "default", "name": "s", "path": "/hook"}});
    let ignore = |client: &Value| webhook(client.clone(), &["*"], "configmaps", json!({"failurePolicy": "Ignore"}));
    configure(&h, "mutating", "ignored", ignore(&nobody)).await;
    configure(&h, "validating", "ignored", ignore(&untrusted)).await;
    h.call("a", &format!("create {MAPS}"), config_map("x")).await.expect(201);

    let called = "Internal error occurred: failed calling webhook \"w.example.com\": failed to call webhook: Post";
    for (client, url, why) in [
        (nobody, format!("https://{free}/hook"), format!("dial tcp {free}: connect: connection refused")),
        (
            untrusted,
            stranger.client()["url"].as_str().unwrap().to_owned(),
            "tls: failed to verify certificate: x509: certificate signed by unknown authority".into(),
        ),
        (service, "https://s.default.svc:443/hook".into(), "service \"s\" not found".into()),
    ] {
        configure(&h, "validating", "v", webhook(client, &["*"], "configmaps", json!({"timeoutSeconds": 5}))).await;
        let said = h.call("a", &format!("create {MAPS}"), config_map("y")).await.refused(500, "InternalError");
        assert_eq!(said, format!("{called} \"{url}?timeout=5s\": {why}"));
        let path = format!("delete {CONFIGURATIONS}/validatingwebhookconfigurations/v");
        h.call("a", &path, Value::Null).await.expect(200);
    }
    assert!(stranger.asked().is_empty(), "nothing is told to a stranger");
}

#[tokio::test]
async fn only_what_is_selected_is_shown_and_in_the_version_that_is_asked_for() {
    let h = Harness::new().await;
    let hook = Hook::start(allowed).await;
    let rules = json!([{
        "operations": ["*"], "apiGroups": ["autoscaling"], "apiVersions": ["v1"], "resources": ["horizontalpodautoscalers"],
    }]);
    let selector = json!({"matchLabels": {"seen": "yes"}});
    let more = json!({"rules": rules, "objectSelector": selector});
    configure(&h, "validating", "v", webhook(hook.client(), &[], "", more)).await;
    let scalers = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers";
    let scaler = |name: &str, seen: &str| {
        let target = json!({"kind": "Deployment", "name": "d", "apiVersion": "apps/v1"});
        let cpu = json!({"name": "cpu", "target": {"type": "Utilization", "averageUtilization": 50}});
        json!({
            "metadata": {"name": name, "labels": {"seen": seen}},
            "spec": {"maxReplicas": 3, "scaleTargetRef": target, "metrics": [{"type": "Resource", "resource": cpu}]},
        })
    };
    h.call("a", &format!("create {scalers}"), scaler("x", "no")).await.expect(201);
    assert!(hook.asked().is_empty());
    h.call("a", &format!("create {scalers}"), scaler("y", "yes")).await.expect(201);
    let request = hook.asked().remove(0);
    assert_eq!((&request["kind"]["version"], &request["requestKind"]["version"]), (&json!("v1"), &json!("v2")));
    assert_eq!(request["object"]["spec"]["targetCPUUtilizationPercentage"], 50);
}

#[tokio::test]
async fn conditions_decide_who_is_asked() {
    let h = Harness::new().await;
    let hook = Hook::start(allowed).await;
    let condition = |expression: &str| json!({"matchConditions": [{"name": "c", "expression": expression}]});
    let large = condition("object.data.k.size() > 3 && request.operation == 'CREATE'");
    configure(&h, "validating", "v", webhook(hook.client(), &["*"], "configmaps", large)).await;
    let with = |name: &str, data: Value| json!({"metadata": {"name": name}, "data": data});
    for (name, text, asked) in [("x", "abc", 0), ("y", "abcd", 1)] {
        h.call("a", &format!("create {MAPS}"), with(name, json!({"k": text}))).await.expect(201);
        assert_eq!(hook.asked().len(), asked, "{text}");
    }
    let why = h.call("a", &format!("create {MAPS}"), with("z", json!({"l": "a"}))).await.refused(403, "Forbidden");
    assert!(why.starts_with("configmaps \"z\" is forbidden: expression 'object.data.k"), "{why}");
}

#[tokio::test]
async fn subresources_are_shown_as_what_they_take() {
    let h = Harness::new().await;
    h.call("a", &format!("create {PODS}"), pod("x")).await.expect(201);
    h.call("a", &format!("create {DEPLOYMENTS}"), deployment("d")).await.expect(201);
    let hook = Hook::start(allowed).await;
    configure(&h, "validating", "v", webhook(hook.client(), &["*"], "*/*", json!({}))).await;
    let binding = json!({"target": {"kind": "Node", "name": "n"}});
    h.call("a", &format!("create {PODS}/x/binding"), binding).await.expect(201);
    h.patch("a", &format!("{DEPLOYMENTS}/d/scale"), "merge", json!({"spec": {"replicas": 4}})).await.expect(200);
    h.patch("a", &format!("{PODS}/x/status"), "merge", json!({"status": {"phase": "Running"}})).await.expect(200);
    h.call("a", &format!("create {PODS}/x/eviction"), json!({"metadata": {"name": "x"}})).await.expect(201);
    let seen: Vec<String> = hook
        .asked()
        .iter()
        .map(|request| {
            let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
            let (of, sub) = (text(&request["resource"]["resource"]), text(&request["subResource"]));
            format!("{} {of}/{sub} {}", text(&request["operation"]), text(&request["kind"]["kind"]))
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
async fn dry_runs_are_told_and_cost_nothing_else() {
    let h = Harness::new().await;
    let hook = Hook::start(allowed).await;
    configure(&h, "validating", "v", webhook(hook.client(), &["*"], "*", json!({}))).await;
    h.call("a", &format!("create {MAPS}?dryRun=All"), config_map("x")).await.expect(201);
    let request = hook.asked().remove(0);
    assert_eq!((&request["dryRun"], &request["options"]["dryRun"]), (&json!(true), &json!(["All"])));
    // What configures admission is not subject to it.
    let path = format!("{CONFIGURATIONS}/validatingwebhookconfigurations/v");
    h.patch("a", &path, "merge", json!({"metadata": {"labels": {"a": "b"}}})).await.expect(200);
    assert!(hook.asked().is_empty());
}

#[tokio::test]
async fn webhooks_are_not_in_the_networks_of_the_host() {
    let options = apiserver::registry::Options { webhook_networks: Vec::new(), ..options() };
    let h = Harness::with(options, store::memory::Options::default()).await;
    let hook = Hook::start(allowed).await;
    let client = hook.client();
    let url = client["url"].as_str().unwrap();
    for (name, url) in [("address", url.to_owned()), ("name", url.replace("127.0.0.1", "localhost"))] {
        let client = json!({"url": url, "caBundle": client["caBundle"]});
        configure(&h, "validating", name, webhook(client, &["CREATE"], "configmaps", json!({}))).await;
        let why = h.call("a", &format!("create {MAPS}"), config_map("x")).await.refused(500, "InternalError");
        assert!(why.contains("--webhook-allow-network"), "{why}");
        h.call("a", &format!("delete {CONFIGURATIONS}/validatingwebhookconfigurations/{name}"), Value::Null)
            .await
            .expect(200);
    }
    assert!(hook.asked().is_empty());
}
