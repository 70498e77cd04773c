//! Server-side apply and managed fields.

use crate::support::*;
use serde_json::{Value, json};

async fn apply(h: &Harness, path: &str, query: &str, body: Value) -> TestResponse {
    let body = serde_yaml_ng::to_string(&body).unwrap();
    h.send("a", &format!("patch {path}?{query}"), &[("content-type", "application/apply-patch+yaml")], body).await
}

fn map(data: Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m"}, "data": data})
}

fn path() -> String {
    format!("{MAPS}/m")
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

fn owns(manager: &str, fields: Value) -> (String, Value) {
    (manager.to_owned(), fields)
}

#[tokio::test]
async fn apply_creates_then_merges() {
    let h = Harness::new().await;
    let created = apply(&h, &path(), "fieldManager=one", map(json!({"a": "1"}))).await.expect(201);
    assert_eq!(managers(&created), [owns("one Apply", json!({"f:data": {"f:a": {}}}))]);
    assert_eq!(created["metadata"]["managedFields"][0]["apiVersion"], "v1");

    let both = apply(&h, &path(), "fieldManager=two", map(json!({"b": "2"}))).await.expect(200);
    assert_eq!(both["data"], json!({"a": "1", "b": "2"}));
    assert_eq!(
        managers(&both),
        [owns("one Apply", json!({"f:data": {"f:a": {}}})), owns("two Apply", json!({"f:data": {"f:b": {}}}))]
    );
    let read = h.call("a", &format!("get {}", path()), Value::Null).await.expect(200);
    assert_eq!(read, both);

    // Reapplying is a no-op. Omitting a field removes it, but leaves the other manager's field.
    let before = h.disk_revision();
    let again = apply(&h, &path(), "fieldManager=two", map(json!({"b": "2"}))).await.expect(200);
    assert_eq!((again, h.disk_revision()), (both, before));
    let reduced = apply(&h, &path(), "fieldManager=one", map(json!({}))).await.expect(200);
    assert_eq!(reduced["data"], json!({"b": "2"}));
}

#[tokio::test]
async fn last_label_can_be_removed() {
    let h = Harness::new().await;
    let labelled = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "m", "labels": {"a": "b"}}});
    apply(&h, &path(), "fieldManager=one", labelled).await.expect(201);
    let bare = apply(&h, &path(), "fieldManager=one", map(json!({"a": "1"}))).await.expect(200);
    assert_eq!((&bare["metadata"]["name"], bare["metadata"].get("labels")), (&json!("m"), None));
    assert_eq!(managers(&bare), [owns("one Apply", json!({"f:data": {"f:a": {}}}))]);
}

#[tokio::test]
async fn a_dry_run_applies_nothing() {
    let h = Harness::new().await;
    let result = apply(&h, &path(), "fieldManager=one&dryRun=All", map(json!({"a": "1"}))).await.expect(201);
    assert_eq!(result["data"], json!({"a": "1"}));
    h.call("a", &format!("get {}", path()), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn conflict_names_the_manager_and_force_takes_ownership() {
    let h = Harness::new().await;
    apply(&h, &path(), "fieldManager=one", map(json!({"a": "1"}))).await.expect(201);
    let response = apply(&h, &path(), "fieldManager=two", map(json!({"a": "2"}))).await;
    let causes = response.body["details"]["causes"].clone();
    assert_eq!(response.expect_error(409, "Conflict"), "Apply failed with 1 conflict: conflict with \"one\": .data.a");
    assert_eq!(
        causes,
        json!([{"reason": "FieldManagerConflict", "message": "conflict with \"one\"", "field": ".data.a"}])
    );
    let taken = apply(&h, &path(), "fieldManager=two&force=true", map(json!({"a": "2"}))).await.expect(200);
    assert_eq!(managers(&taken), [owns("two Apply", json!({"f:data": {"f:a": {}}}))]);
}

#[tokio::test]
async fn updates_record_their_field_manager() {
    let h = Harness::new().await;
    let headers = [("content-type", "application/json"), ("user-agent", "kubectl/v1.36.0 (linux/amd64)")];
    let created = h.send("a", &format!("create {DEPLOYMENTS}"), &headers, deployment("web").to_string()).await;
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

    let scaled = h
        .patch("a", &format!("{DEPLOYMENTS}/web/scale?fieldManager=scaler"), "merge", json!({"spec": {"replicas": 7}}))
        .await
        .expect(200);
    assert_eq!(scaled["spec"]["replicas"], 7);
    let status = json!({"status": {"replicas": 7}});
    let changed =
        h.patch("a", &format!("{DEPLOYMENTS}/web/status?fieldManager=loop"), "merge", status).await.expect(200);
    let managers = managers(&changed);
    assert!(managers.contains(&owns("scaler Update scale", json!({"f:spec": {"f:replicas": {}}}))), "{managers:?}");
    assert!(managers.contains(&owns("loop Update status", json!({"f:status": {"f:replicas": {}}}))), "{managers:?}");
    let (_, fields) = managers.iter().find(|(manager, _)| manager == "kubectl Update").unwrap();
    assert!(fields["f:spec"].get("f:replicas").is_none(), "ownership moved to the scaler: {fields}");

    // Omitting `managedFields` in an update preserves them. Only `[{}]` resets them.
    let mut same = changed.clone();
    same["metadata"].as_object_mut().unwrap().remove("managedFields");
    let kept = h.call("a", &format!("update {DEPLOYMENTS}/web"), same).await.expect(200);
    assert_eq!(kept, changed);
    let reset = json!([{"op": "replace", "path": "/metadata/managedFields", "value": [{}]}]);
    let reset = h.patch("a", &format!("{DEPLOYMENTS}/web"), "json", reset).await.expect(200);
    assert!(reset["metadata"].get("managedFields").is_none(), "{reset}");
}

#[tokio::test]
async fn secret_string_data_is_tracked_as_data() {
    let h = Harness::new().await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = |value: &str| json!({"metadata": {"name": "s"}, "stringData": {"k": value}});
    let expected = owns("m Update", json!({"f:data": {".": {}, "f:k": {}}, "f:type": {}}));
    let created = h.call("a", &format!("create {secrets}?fieldManager=m"), secret("a")).await.expect(201);
    assert_eq!(managers(&created), [expected]);
    let changed = h.call("a", &format!("update {secrets}/s?fieldManager=n"), secret("b")).await.expect(200);
    assert!(managers(&changed).contains(&owns("n Update", json!({"f:data": {"f:k": {}}}))), "{changed}");
}

#[tokio::test]
async fn status_subresource_can_be_applied() {
    let h = Harness::new().await;
    h.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
    let status = json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "status": {"conditions": [{"type": "Mine", "status": "True"}]},
    });
    let applied = apply(&h, &format!("{DEPLOYMENTS}/web/status"), "fieldManager=me", status.clone()).await.expect(200);
    assert_eq!(applied["status"]["conditions"][0]["type"], "Mine");
    let key = "k:{\"type\":\"Mine\"}";
    let fields = json!({"f:status": {"f:conditions": {key: {".": {}, "f:status": {}, "f:type": {}}}}});
    assert!(managers(&applied).contains(&owns("me Apply status", fields)), "{:?}", managers(&applied));
    let absent = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "none"}});
    apply(&h, &format!("{DEPLOYMENTS}/none/status"), "fieldManager=me", absent).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn a_container_without_a_name_is_invalid() {
    let h = Harness::new().await;
    let mut nameless = deployment("web");
    (nameless["apiVersion"], nameless["kind"]) = ("apps/v1".into(), "Deployment".into());
    nameless["spec"]["template"]["spec"]["containers"] = json!([{"image": "i"}]);
    let error_text =
        apply(&h, &format!("{DEPLOYMENTS}/web"), "fieldManager=me", nameless).await.expect_error(422, "Invalid");
    assert!(error_text.contains("spec.template.spec.containers[0].name: Required value"), "{error_text}");
}

#[tokio::test]
async fn an_exported_manifest_is_applied_without_its_status() {
    let h = Harness::new().await;
    let created = h.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
    let path = format!("{DEPLOYMENTS}/web");
    let status = json!({"status": {"replicas": 3}});
    h.patch("a", &format!("{path}/status"), "merge", status).await.expect(200);
    let manifest = json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": created["spec"], "status": {"replicas": 1}});
    let applied = apply(&h, &path, "fieldManager=me", manifest).await.expect(200);
    assert_eq!(applied["status"]["replicas"], 3);
}

#[tokio::test]
async fn reset_managed_fields_stay_empty_until_the_next_apply() {
    let h = Harness::new().await;
    apply(&h, &path(), "fieldManager=one", map(json!({"a": "1"}))).await.expect(201);
    let reset = json!({"metadata": {"managedFields": [{}]}});
    h.patch("a", &path(), "merge", reset).await.expect(200);
    let changed = h.patch("a", &path(), "merge", json!({"data": {"a": "2"}})).await.expect(200);
    assert_eq!(managers(&changed), []);
    let conflict = apply(&h, &path(), "fieldManager=one", map(json!({"a": "3"}))).await;
    let error_text = conflict.expect_error(409, "Conflict");
    assert!(error_text.contains("conflict with \"before-first-apply\" using v1: .data.a"), "{error_text}");
}

#[tokio::test]
async fn invalid_apply_requests_are_rejected() {
    let h = Harness::new().await;
    let valid = || map(json!({"a": "1"}));
    let mut managed = valid();
    managed["metadata"]["managedFields"] = json!([]);
    let mut unknown = valid();
    unknown["nonsense"] = 1.into();
    let mut other = valid();
    other["apiVersion"] = "v2".into();
    let mut uid = valid();
    uid["metadata"]["uid"] = "x".into();
    let long = "x".repeat(129);
    let table = [
        (
            "",
            valid(),
            422,
            "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Required value: is required for apply patch",
        ),
        (
            &*format!("fieldManager={long}"),
            valid(),
            422,
            "PatchOptions.meta.k8s.io \"\" is invalid: fieldManager: Too long: may not be more than 128 bytes",
        ),
        ("fieldManager=m", managed, 400, "metadata.managedFields must be nil"),
        (
            "fieldManager=m",
            unknown,
            500,
            "failed to create typed patch object (default/m; /v1, Kind=ConfigMap): .nonsense: field not declared in schema",
        ),
        (
            "fieldManager=m",
            other,
            400,
            "Incorrect version specified in apply patch. Specified patch version: v2, expected: v1",
        ),
        (
            "fieldManager=m",
            uid,
            409,
            "Operation cannot be fulfilled on configmaps \"m\": uid mismatch: the provided object specified uid x, and no existing object was found",
        ),
    ];
    for (query, body, code, message) in table {
        let response = apply(&h, &path(), query, body).await;
        assert_eq!((response.code, response.body["message"].as_str()), (code, Some(message)), "{query}");
    }
    h.call("a", &format!("create {MAPS}"), valid()).await.expect(201);
    let forced = h.patch("a", &format!("{}?force=true", path()), "merge", json!({})).await;
    assert!(
        forced.expect_error(422, "Invalid").ends_with("force: Forbidden: may not be specified for non-apply patch")
    );
    let malformed = h
        .send(
            "a",
            &format!("patch {}?fieldManager=m", path()),
            &[("content-type", "application/apply-patch+yaml")],
            "a: [",
        )
        .await;
    assert!(malformed.expect_error(400, "BadRequest").starts_with("error decoding YAML"));
}

#[tokio::test]
async fn scale_subresource_can_be_applied() {
    let h = Harness::new().await;
    h.call("a", &format!("create {DEPLOYMENTS}?fieldManager=creator"), deployment("web")).await.expect(201);
    let scale = |replicas: Value| {
        json!({"apiVersion": "autoscaling/v1", "kind": "Scale", "metadata": {"name": "web"},
               "spec": {"replicas": replicas}})
    };
    let path = format!("{DEPLOYMENTS}/web/scale");
    let rejected = apply(&h, &path, "fieldManager=scaler", scale(json!(5))).await.expect_error(409, "Conflict");
    assert!(
        rejected.contains("conflict with \"creator\" using apps/v1") && rejected.ends_with(": .spec.replicas"),
        "{rejected}"
    );
    let scaled = apply(&h, &path, "fieldManager=scaler&force=true", scale(json!(5))).await.expect(200);
    assert_eq!((&scaled["kind"], &scaled["spec"]["replicas"]), (&json!("Scale"), &json!(5)));
    let object = h.call("a", &format!("get {DEPLOYMENTS}/web"), Value::Null).await.expect(200);
    assert_eq!(object["spec"]["replicas"], 5);
    let managed = object["metadata"]["managedFields"].as_array().unwrap();
    let own = managed.iter().find(|entry| entry["manager"] == "scaler").unwrap();
    assert_eq!((&own["operation"], &own["subresource"]), (&json!("Apply"), &json!("scale")));
    assert_eq!(own["fieldsV1"], json!({"f:spec": {"f:replicas": {}}}));
    apply(&h, &path, "fieldManager=scaler", scale(json!(-1))).await.expect_error(422, "Invalid");
    apply(&h, &path, "fieldManager=scaler", scale(json!("x"))).await.expect_error(400, "BadRequest");
}

#[tokio::test]
async fn kubectl_migrates_from_client_side_apply() {
    let h = Harness::new().await;
    let mut first = map(json!({"a": "1", "b": "1"}));
    let last = "kubectl.kubernetes.io/last-applied-configuration";
    first["metadata"]["annotations"] = json!({last: map(json!({"a": "1", "b": "1"})).to_string()});
    let headers = [("content-type", "application/json")];
    let line = format!("create {MAPS}?fieldManager=kubectl-client-side-apply");
    h.send("a", &line, &headers, first.to_string()).await.expect(201);
    // Another applier does conflict; kubectl does not.
    apply(&h, &path(), "fieldManager=other", map(json!({"a": "2"}))).await.expect_error(409, "Conflict");
    let applied = apply(&h, &path(), "fieldManager=kubectl", map(json!({"a": "2", "b": "1"}))).await.expect(200);
    assert_eq!(applied["data"], json!({"a": "2", "b": "1"}));
    let kept = applied["metadata"]["annotations"][last].as_str().unwrap();
    assert_eq!(serde_json::from_str::<Value>(kept).unwrap(), map(json!({"a": "2", "b": "1"})));
    // A field that another manager has changed since does conflict, even for kubectl.
    apply(&h, &path(), "fieldManager=other&force=true", map(json!({"b": "5"}))).await.expect(200);
    let response = apply(&h, &path(), "fieldManager=kubectl", map(json!({"a": "2", "b": "6"}))).await;
    assert!(response.expect_error(409, "Conflict").ends_with("conflict with \"other\": .data.b"));
    h.patch("a", &format!("{}?fieldManager=editor", path()), "merge", json!({"data": {"c": "3"}})).await.expect(200);
    let response = apply(&h, &path(), "fieldManager=kubectl", map(json!({"a": "2", "b": "5", "c": "4"}))).await;
    assert!(response.expect_error(409, "Conflict").contains("conflict with \"editor\" using v1"));
}

#[tokio::test]
async fn namespace_is_cleared_on_cluster_scoped_objects() {
    let h = Harness::new().await;
    let roles = "/apis/rbac.authorization.k8s.io/v1/clusterroles";
    let role = |name: &str| {
        let metadata = json!({"name": name, "namespace": "default"});
        json!({"apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole", "metadata": metadata, "rules": []})
    };
    let created = h.call("a", &format!("create {roles}"), role("x")).await.expect(201);
    let updated = h.call("a", &format!("update {roles}/x"), role("x")).await.expect(200);
    let applied = apply(&h, &format!("{roles}/z"), "fieldManager=m", role("z")).await.expect(201);
    let again = apply(&h, &format!("{roles}/z"), "fieldManager=m", role("z")).await.expect(200);
    for object in [created, updated, applied, again] {
        assert!(object["metadata"].get("namespace").is_none(), "{object}");
    }
}

/// A zero value is omitted from the stored object, but still counts as applied.
#[tokio::test]
async fn applied_false_overrides_true() {
    let h = Harness::new().await;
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
    apply(&h, path, "fieldManager=people", deployment(true)).await.expect(201);
    apply(&h, path, "fieldManager=robot", deployment(false)).await.expect_error(409, "Conflict");
    let forced = apply(&h, path, "fieldManager=robot&force=true", deployment(false)).await.expect(200);
    assert_eq!(forced["spec"].get("paused"), None);
    let again = apply(&h, path, "fieldManager=robot", deployment(false)).await.expect(200);
    assert_eq!(again["metadata"]["resourceVersion"], forced["metadata"]["resourceVersion"]);
}
