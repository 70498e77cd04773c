//! Server-side apply and managed fields.

use crate::support::*;
use serde_json::{Value, json};

async fn apply(harness: &Harness, path: &str, query: &str, body: Value) -> TestResponse {
    let body = yaml_serde::to_string(&body).unwrap();
    harness.send("a", &format!("patch {path}?{query}"), &[("content-type", "application/apply-patch+yaml")], body).await
}

fn config_map_with(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data})
}

fn config_map_path() -> String {
    format!("{CONFIG_MAPS}/m")
}

/// Returns each `managedFields` entry as `"manager operation subresource"` and its `fieldsV1`.
fn managers(object: &Value) -> Vec<(String, Value)> {
    let entries = object["metadata"]["managedFields"].as_array().cloned().unwrap_or_default();
    let text = |entry: &Value, field: &str| entry[field].as_str().unwrap_or_default().to_owned();
    let describe = |entry: &Value| {
        assert_eq!(entry["fieldsType"], "FieldsV1");
        assert!(entry["time"].is_string());
        let label = [text(entry, "manager"), text(entry, "operation"), text(entry, "subresource")].join(" ");
        (label.trim_end().to_owned(), entry["fieldsV1"].clone())
    };
    entries.iter().map(describe).collect()
}

fn manager_entry(manager: &str, fields: Value) -> (String, Value) {
    (manager.to_owned(), fields)
}

#[tokio::test]
async fn apply_creates_then_merges() {
    let harness = Harness::new().await;
    let created =
        apply(&harness, &config_map_path(), "fieldManager=one", config_map_with(json!({"a": "1"}))).await.expect(201);
    assert_eq!(managers(&created), [manager_entry("one Apply", json!({"f:data": {"f:a": {}}}))]);
    assert_eq!(created["metadata"]["managedFields"][0]["apiVersion"], "v1");

    let merged =
        apply(&harness, &config_map_path(), "fieldManager=two", config_map_with(json!({"b": "2"}))).await.expect(200);
    assert_eq!(merged["data"], json!({"a": "1", "b": "2"}));
    assert_eq!(
        managers(&merged),
        [
            manager_entry("one Apply", json!({"f:data": {"f:a": {}}})),
            manager_entry("two Apply", json!({"f:data": {"f:b": {}}}))
        ]
    );
    let fetched = harness.call("a", &format!("get {}", config_map_path()), Value::Null).await.expect(200);
    assert_eq!(fetched, merged);

    // Reapplying is a no-op. Omitting a field removes it, but leaves the other manager's field.
    let before = harness.store_revision();
    let again =
        apply(&harness, &config_map_path(), "fieldManager=two", config_map_with(json!({"b": "2"}))).await.expect(200);
    assert_eq!((again, harness.store_revision()), (merged, before));
    let reduced = apply(&harness, &config_map_path(), "fieldManager=one", config_map_with(json!({}))).await.expect(200);
    assert_eq!(reduced["data"], json!({"b": "2"}));
}

#[tokio::test]
async fn last_label_can_be_removed() {
    let harness = Harness::new().await;
    let labelled = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m", "labels": {"a": "b"}}});
    apply(&harness, &config_map_path(), "fieldManager=one", labelled).await.expect(201);
    let unlabelled =
        apply(&harness, &config_map_path(), "fieldManager=one", config_map_with(json!({"a": "1"}))).await.expect(200);
    assert_eq!((&unlabelled["metadata"]["name"], unlabelled["metadata"].get("labels")), (&json!("m"), None));
    assert_eq!(managers(&unlabelled), [manager_entry("one Apply", json!({"f:data": {"f:a": {}}}))]);
}

#[tokio::test]
async fn a_dry_run_applies_nothing() {
    let harness = Harness::new().await;
    let result = apply(&harness, &config_map_path(), "fieldManager=one&dryRun=All", config_map_with(json!({"a": "1"})))
        .await
        .expect(201);
    assert_eq!(result["data"], json!({"a": "1"}));
    harness.call("a", &format!("get {}", config_map_path()), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn conflict_names_the_manager_and_force_takes_ownership() {
    let harness = Harness::new().await;
    apply(&harness, &config_map_path(), "fieldManager=one", config_map_with(json!({"a": "1"}))).await.expect(201);
    let response = apply(&harness, &config_map_path(), "fieldManager=two", config_map_with(json!({"a": "2"}))).await;
    let causes = response.body["details"]["causes"].clone();
    assert_eq!(response.expect_error(409, "Conflict"), "Apply failed with 1 conflict: conflict with \"one\": .data.a");
    assert_eq!(
        causes,
        json!([{"reason": "FieldManagerConflict", "message": "conflict with \"one\"", "field": ".data.a"}])
    );
    let forced = apply(&harness, &config_map_path(), "fieldManager=two&force=true", config_map_with(json!({"a": "2"})))
        .await
        .expect(200);
    assert_eq!(managers(&forced), [manager_entry("two Apply", json!({"f:data": {"f:a": {}}}))]);
}

#[tokio::test]
async fn updates_record_their_field_manager() {
    let harness = Harness::new().await;
    let headers = [("content-type", "application/json"), ("user-agent", "kubectl/v1.36.0 (linux/amd64)")];
    let created = harness.send("a", &format!("create {DEPLOYMENTS}"), &headers, deployment("web").to_string()).await;
    let created = created.expect(201);
    let [(manager, fields)] = &managers(&created)[..] else { panic!("{created}") };
    assert_eq!(manager, "kubectl Update");
    // Matches upstream exactly: includes defaults, and excludes the status and identifying metadata.
    let container = json!({
        ".": {}, "f:image": {}, "f:imagePullPolicy": {}, "f:name": {}, "f:resources": {},
        "f:terminationMessagePath": {}, "f:terminationMessagePolicy": {},
    });
    let pod = json!({
        "f:containers": {"k:{\"name\":\"c\"}": container}, "f:dnsPolicy": {}, "f:restartPolicy": {},
        "f:schedulerName": {}, "f:securityContext": {}, "f:terminationGracePeriodSeconds": {},
    });
    let rolling = json!({".": {}, "f:maxSurge": {}, "f:maxUnavailable": {}});
    let expected = json!({"f:spec": {
        "f:progressDeadlineSeconds": {}, "f:replicas": {}, "f:revisionHistoryLimit": {}, "f:selector": {},
        "f:strategy": {"f:rollingUpdate": rolling, "f:type": {}},
        "f:template": {"f:metadata": {"f:labels": {".": {}, "f:app": {}}}, "f:spec": pod},
    }});
    assert_eq!((manager.as_str(), fields), ("kubectl Update", &expected));

    let scaled = harness
        .patch("a", &format!("{DEPLOYMENTS}/web/scale?fieldManager=scaler"), "merge", json!({"spec": {"replicas": 7}}))
        .await
        .expect(200);
    assert_eq!(scaled["spec"]["replicas"], 7);
    let status = json!({"status": {"replicas": 7}});
    let changed =
        harness.patch("a", &format!("{DEPLOYMENTS}/web/status?fieldManager=loop"), "merge", status).await.expect(200);
    let managers = managers(&changed);
    assert!(
        managers.contains(&manager_entry("scaler Update scale", json!({"f:spec": {"f:replicas": {}}}))),
        "{managers:?}"
    );
    assert!(
        managers.contains(&manager_entry("loop Update status", json!({"f:status": {"f:replicas": {}}}))),
        "{managers:?}"
    );
    let (_, fields) = managers.iter().find(|(manager, _)| manager == "kubectl Update").unwrap();
    assert!(fields["f:spec"].get("f:replicas").is_none(), "ownership moved to the scaler: {fields}");

    // Omitting `managedFields` in an update preserves them. Only `[{}]` resets them.
    let mut without_managers = changed.clone();
    without_managers["metadata"].as_object_mut().unwrap().remove("managedFields");
    let updated = harness.call("a", &format!("update {DEPLOYMENTS}/web"), without_managers).await.expect(200);
    assert_eq!(updated, changed);
    let reset = json!([{"op": "replace", "path": "/metadata/managedFields", "value": [{}]}]);
    let reset = harness.patch("a", &format!("{DEPLOYMENTS}/web"), "json", reset).await.expect(200);
    assert!(reset["metadata"].get("managedFields").is_none(), "{reset}");
}

#[tokio::test]
async fn secret_string_data_is_tracked_as_data() {
    let harness = Harness::new().await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = |value: &str| json!({"metadata": {"name": "s"}, "stringData": {"k": value}});
    let expected = manager_entry("m Update", json!({"f:data": {".": {}, "f:k": {}}, "f:type": {}}));
    let created = harness.call("a", &format!("create {secrets}?fieldManager=m"), secret("a")).await.expect(201);
    assert_eq!(managers(&created), [expected]);
    let changed = harness.call("a", &format!("update {secrets}/s?fieldManager=n"), secret("b")).await.expect(200);
    assert!(managers(&changed).contains(&manager_entry("n Update", json!({"f:data": {"f:k": {}}}))), "{changed}");
}

#[tokio::test]
async fn status_subresource_can_be_applied() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
    let status = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "status": {"conditions": [{"type": "Mine", "status": "True"}]},
    });
    let applied =
        apply(&harness, &format!("{DEPLOYMENTS}/web/status"), "fieldManager=me", status.clone()).await.expect(200);
    assert_eq!(applied["status"]["conditions"][0]["type"], "Mine");
    let key = "k:{\"type\":\"Mine\"}";
    let fields = json!({"f:status": {"f:conditions": {key: {".": {}, "f:status": {}, "f:type": {}}}}});
    assert!(managers(&applied).contains(&manager_entry("me Apply status", fields)), "{:?}", managers(&applied));
    let absent = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "none"}});
    apply(&harness, &format!("{DEPLOYMENTS}/none/status"), "fieldManager=me", absent)
        .await
        .expect_error(404, "NotFound");
}

#[tokio::test]
async fn a_container_without_a_name_is_invalid() {
    let harness = Harness::new().await;
    let mut nameless = deployment("web");
    (nameless["apiVersion"], nameless["kind"]) = ("apps/v1".into(), "Deployment".into());
    nameless["spec"]["template"]["spec"]["containers"] = json!([{"image": "i"}]);
    let error_text =
        apply(&harness, &format!("{DEPLOYMENTS}/web"), "fieldManager=me", nameless).await.expect_error(422, "Invalid");
    assert!(error_text.contains("spec.template.spec.containers[0].name: Required value"), "{error_text}");
}

#[tokio::test]
async fn an_exported_manifest_is_applied_without_its_status() {
    let harness = Harness::new().await;
    let created = harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
    let path = format!("{DEPLOYMENTS}/web");
    let status = json!({"status": {"replicas": 3}});
    harness.patch("a", &format!("{path}/status"), "merge", status).await.expect(200);
    let manifest = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": created["spec"], "status": {"replicas": 1}});
    let applied = apply(&harness, &path, "fieldManager=me", manifest).await.expect(200);
    assert_eq!(applied["status"]["replicas"], 3);
}

#[tokio::test]
async fn reset_managed_fields_stay_empty_until_the_next_apply() {
    let harness = Harness::new().await;
    apply(&harness, &config_map_path(), "fieldManager=one", config_map_with(json!({"a": "1"}))).await.expect(201);
    let reset = json!({"metadata": {"managedFields": [{}]}});
    harness.patch("a", &config_map_path(), "merge", reset).await.expect(200);
    let changed = harness.patch("a", &config_map_path(), "merge", json!({"data": {"a": "2"}})).await.expect(200);
    assert_eq!(managers(&changed), []);
    let conflict = apply(&harness, &config_map_path(), "fieldManager=one", config_map_with(json!({"a": "3"}))).await;
    let error_text = conflict.expect_error(409, "Conflict");
    assert!(error_text.contains("conflict with \"before-first-apply\" using v1: .data.a"), "{error_text}");
}

#[tokio::test]
async fn invalid_apply_requests_are_rejected() {
    let harness = Harness::new().await;
    let valid = || config_map_with(json!({"a": "1"}));
    let mut with_managers = valid();
    with_managers["metadata"]["managedFields"] = json!([]);
    let mut unknown_field = valid();
    unknown_field["nonsense"] = 1.into();
    let mut wrong_version = valid();
    wrong_version["apiVersion"] = "v2".into();
    let mut with_uid = valid();
    with_uid["metadata"]["uid"] = "x".into();
    let long_name = "x".repeat(129);
    let table = [
        (
            "",
            valid(),
            422,
            "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required for apply patch",
        ),
        (
            &*format!("fieldManager={long_name}"),
            valid(),
            422,
            "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Too long: may not be more than 128 bytes",
        ),
        ("fieldManager=m", with_managers, 400, "metadata.managedFields must be nil"),
        (
            "fieldManager=m",
            unknown_field,
            500,
            "failed to create typed patch object (default/m; /v1, Kind=ConfigMap): .nonsense: field not declared in schema",
        ),
        (
            "fieldManager=m",
            wrong_version,
            400,
            "Incorrect version specified in apply patch. Specified patch version: v2, expected: v1",
        ),
        (
            "fieldManager=m",
            with_uid,
            409,
            "Operation cannot be fulfilled on configmaps \"m\": uid mismatch: the provided object specified uid x, and no existing object was found",
        ),
    ];
    for (query, body, code, message) in table {
        let response = apply(&harness, &config_map_path(), query, body).await;
        assert_eq!((response.code, response.body["message"].as_str()), (code, Some(message)), "{query}");
    }
    harness.call("a", &format!("create {CONFIG_MAPS}"), valid()).await.expect(201);
    let forced = harness.patch("a", &format!("{}?force=true", config_map_path()), "merge", json!({})).await;
    assert!(
        forced.expect_error(422, "Invalid").ends_with("force: Forbidden: may not be specified for non-apply patch")
    );
    let malformed = harness
        .send(
            "a",
            &format!("patch {}?fieldManager=m", config_map_path()),
            &[("content-type", "application/apply-patch+yaml")],
            "a: [",
        )
        .await;
    assert!(malformed.expect_error(400, "BadRequest").starts_with("error decoding YAML"));
}

#[tokio::test]
async fn scale_subresource_can_be_applied() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {DEPLOYMENTS}?fieldManager=creator"), deployment("web")).await.expect(201);
    let scale = |replicas: Value| {
        json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"},
               "spec": {"replicas": replicas}})
    };
    let path = format!("{DEPLOYMENTS}/web/scale");
    let rejected = apply(&harness, &path, "fieldManager=scaler", scale(json!(5))).await.expect_error(409, "Conflict");
    assert!(
        rejected.contains("conflict with \"creator\" using apps/v1") && rejected.ends_with(": .spec.replicas"),
        "{rejected}"
    );
    let scaled = apply(&harness, &path, "fieldManager=scaler&force=true", scale(json!(5))).await.expect(200);
    assert_eq!((&scaled["kind"], &scaled["spec"]["replicas"]), (&json!("Scale"), &json!(5)));
    let object = harness.call("a", &format!("get {DEPLOYMENTS}/web"), Value::Null).await.expect(200);
    assert_eq!(object["spec"]["replicas"], 5);
    let entries = object["metadata"]["managedFields"].as_array().unwrap();
    let scaler_entry = entries.iter().find(|entry| entry["manager"] == "scaler").unwrap();
    assert_eq!((&scaler_entry["operation"], &scaler_entry["subresource"]), (&json!("Apply"), &json!("scale")));
    assert_eq!(scaler_entry["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
    apply(&harness, &path, "fieldManager=scaler", scale(json!(-1))).await.expect_error(422, "Invalid");
    apply(&harness, &path, "fieldManager=scaler", scale(json!("x"))).await.expect_error(400, "BadRequest");
}

#[tokio::test]
async fn kubectl_migrates_from_client_side_apply() {
    let harness = Harness::new().await;
    let mut first = config_map_with(json!({"a": "1", "b": "1"}));
    let last_applied_key = "kubectl.kubernetes.io/last-applied-configuration";
    first["metadata"]["annotations"] =
        json!({last_applied_key: config_map_with(json!({"a": "1", "b": "1"})).to_string()});
    let headers = [("content-type", "application/json")];
    let request_line = format!("create {CONFIG_MAPS}?fieldManager=kubectl-client-side-apply");
    harness.send("a", &request_line, &headers, first.to_string()).await.expect(201);
    // Another applier does conflict; kubectl does not.
    apply(&harness, &config_map_path(), "fieldManager=other", config_map_with(json!({"a": "2"})))
        .await
        .expect_error(409, "Conflict");
    let applied =
        apply(&harness, &config_map_path(), "fieldManager=kubectl", config_map_with(json!({"a": "2", "b": "1"})))
            .await
            .expect(200);
    assert_eq!(applied["data"], json!({"a": "2", "b": "1"}));
    let last_applied = applied["metadata"]["annotations"][last_applied_key].as_str().unwrap();
    assert_eq!(serde_json::from_str::<Value>(last_applied).unwrap(), config_map_with(json!({"a": "2", "b": "1"})));
    // A field that another manager has changed since does conflict, even for kubectl.
    apply(&harness, &config_map_path(), "fieldManager=other&force=true", config_map_with(json!({"b": "5"})))
        .await
        .expect(200);
    let response =
        apply(&harness, &config_map_path(), "fieldManager=kubectl", config_map_with(json!({"a": "2", "b": "6"}))).await;
    assert!(response.expect_error(409, "Conflict").ends_with("conflict with \"other\": .data.b"));
    harness
        .patch("a", &format!("{}?fieldManager=editor", config_map_path()), "merge", json!({"data": {"c": "3"}}))
        .await
        .expect(200);
    let response = apply(
        &harness,
        &config_map_path(),
        "fieldManager=kubectl",
        config_map_with(json!({"a": "2", "b": "5", "c": "4"})),
    )
    .await;
    assert!(response.expect_error(409, "Conflict").contains("conflict with \"editor\" using v1"));
}

#[tokio::test]
async fn namespace_is_cleared_on_cluster_scoped_objects() {
    let harness = Harness::new().await;
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let role = |name: &str| {
        let metadata = json!({"name": name, "namespace": "default"});
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": metadata, "rules": []})
    };
    let created = harness.call("a", &format!("create {roles}"), role("x")).await.expect(201);
    let updated = harness.call("a", &format!("update {roles}/x"), role("x")).await.expect(200);
    let applied = apply(&harness, &format!("{roles}/z"), "fieldManager=m", role("z")).await.expect(201);
    let again = apply(&harness, &format!("{roles}/z"), "fieldManager=m", role("z")).await.expect(200);
    for object in [created, updated, applied, again] {
        assert!(object["metadata"].get("namespace").is_none(), "{object}");
    }
}

/// A zero value is omitted from the stored object, but still counts as applied.
#[tokio::test]
async fn applied_false_overrides_true() {
    let harness = Harness::new().await;
    let deployment = |paused: bool| {
        json!({
            "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
            "spec": {
                "paused": paused, "selector": {"matchLabels": {"app": "web"}},
                "template": {
                    "metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]},
                },
            },
        })
    };
    let path = "/apis/apps/v1/namespaces/default/deployments/web";
    apply(&harness, path, "fieldManager=people", deployment(true)).await.expect(201);
    apply(&harness, path, "fieldManager=robot", deployment(false)).await.expect_error(409, "Conflict");
    let forced = apply(&harness, path, "fieldManager=robot&force=true", deployment(false)).await.expect(200);
    assert_eq!(forced["spec"].get("paused"), None);
    let again = apply(&harness, path, "fieldManager=robot", deployment(false)).await.expect(200);
    assert_eq!(again["metadata"]["resourceVersion"], forced["metadata"]["resourceVersion"]);
}
