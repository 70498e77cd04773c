//! Create, update, patch and the status and scale subresources.

use crate::support::*;
use serde_json::{Value, json};

#[tokio::test]
async fn create_overwrites_server_managed_fields() {
    let harness = Harness::new().await;
    let mut manifest = deployment("web");
    manifest["metadata"]["uid"] = "mine".into();
    manifest["metadata"]["creationTimestamp"] = "2001-01-01T00:00:00Z".into();
    manifest["metadata"]["deletionTimestamp"] = "2001-01-01T00:00:00Z".into();
    manifest["metadata"]["generation"] = 7.into();
    manifest["status"] = json!({"replicas": 9});
    let created = harness.call("a", &format!("create {DEPLOYMENTS}"), manifest).await.expect(201);
    let meta = &created["metadata"];
    assert_eq!((meta["namespace"].as_str(), meta["generation"].as_i64()), (Some("default"), Some(1)));
    assert_ne!(meta["uid"], "mine");
    assert!(meta["creationTimestamp"].as_str().unwrap().ends_with('Z'));
    assert_ne!(meta["creationTimestamp"], "2001-01-01T00:00:00Z");
    assert!(meta.get("deletionTimestamp").is_none());
    assert_ne!(created["status"]["replicas"], 9);
    assert_eq!(created["spec"]["strategy"]["type"], "RollingUpdate");
    let fetched = harness.call("a", &format!("get {DEPLOYMENTS}/web"), Value::Null).await.expect(200);
    assert_eq!(fetched, created);
    let again = harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await;
    assert_eq!(again.expect_error(409, "AlreadyExists"), "deployments.apps \"web\" already exists");
}

#[tokio::test]
async fn base64_may_contain_newlines() {
    let harness = Harness::new().await;
    let secrets = "/api/v1/namespaces/default/secrets";
    let secret = json!({"metadata": {"name": "s"}, "data": {"k": "YWJj\n"}});
    let created = harness.call("a", &format!("create {secrets}"), secret).await.expect(201);
    assert_eq!(created["data"]["k"], "YWJj");
    let patch = json!({"data": {"k": "YW\r\nJj"}});
    let patched = harness.patch("a", &format!("{secrets}/s"), "merge", patch).await.expect(200);
    assert_eq!(patched, created, "nothing changes");
}

#[tokio::test]
async fn some_required_lists_default_to_empty() {
    let harness = Harness::new().await;
    for (path, spec, list) in [
        ("/api/v1/namespaces/default/limitranges", json!({}), "/spec/limits"),
        ("/apis/storage.k8s.io/v1/csinodes", json!({}), "/spec/drivers"),
    ] {
        let object = json!({"metadata": {"name": "x"}, "spec": spec});
        let created = harness.call("a", &format!("create {path}"), object).await.expect(201);
        assert_eq!(created.pointer(list), Some(&json!([])), "{path}");
    }
}

#[tokio::test]
async fn duplicate_list_items_are_accepted_as_upstream_does() {
    let harness = Harness::new().await;
    let container = json!({"name": "c", "image": "i", "ports": [{"containerPort": 1}, {"containerPort": 1}],
        "env": [{"name": "A", "value": "1"}, {"name": "A", "value": "2"}]});
    let spec = json!({"containers": [container], "imagePullSecrets": [{"name": "s"}, {"name": "s"}]});
    let created = harness.call("a", &format!("create {PODS}"), json!({"metadata": {"name": "x"}, "spec": spec})).await;
    assert_eq!(created.warnings.len(), 3, "{:?}", created.warnings);
    assert_eq!(created.expect(201)["spec"]["containers"][0]["env"][1]["value"], "2");
    let duplicate_containers = json!({"containers": [{"name": "c", "image": "i"}, {"name": "c", "image": "i"}]});
    harness
        .call("a", &format!("create {PODS}"), json!({"metadata": {"name": "y"}, "spec": duplicate_containers}))
        .await
        .expect(422);
}

#[tokio::test]
async fn names_are_generated() {
    let harness = Harness::new().await;
    let object = json!({"metadata": {"generateName": "it-"}});
    let mut seen = std::collections::BTreeSet::new();
    for _ in 0..20 {
        let created = harness.call("a", &format!("create {CONFIG_MAPS}"), object.clone()).await.expect(201);
        let name = created["metadata"]["name"].as_str().unwrap().to_owned();
        assert!(name.starts_with("it-") && name.len() == 8, "{name}");
        seen.insert(name);
    }
    assert_eq!(seen.len(), 20);
}

#[tokio::test]
async fn dry_runs_change_nothing() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("kept")).await.expect(201);
    let before = harness.store_revision();
    harness.call("a", &format!("create {CONFIG_MAPS}?dryRun=All"), config_map("x")).await.expect(201);
    let mut changed = config_map("kept");
    changed["data"]["k"] = "other".into();
    let response = harness.call("a", &format!("update {CONFIG_MAPS}/kept?dryRun=All"), changed).await.expect(200);
    assert_eq!(response["data"]["k"], "other");
    harness.patch("a", &format!("{CONFIG_MAPS}/kept?dryRun=All"), "merge", json!({"data": null})).await.expect(200);
    harness.call("a", &format!("delete {CONFIG_MAPS}/kept?dryRun=All"), Value::Null).await.expect(200);
    let body = json!({"kind": "DeleteOptions", "apiVersion": "v1", "dryRun": ["All"]});
    harness.call("a", &format!("delete {CONFIG_MAPS}/kept"), body).await.expect(200);
    assert_eq!(harness.store_revision(), before);
    harness.call("a", &format!("create {CONFIG_MAPS}?dryRun=Some"), config_map("x")).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn field_validation_modes_handle_unknown_and_duplicate_fields() {
    let harness = Harness::new().await;
    let body = br#"{"metadata":{"name":"x"},"data":{"k":"1","k":"2"},"nonsense":1}"#;
    for (mode, code, warnings) in [
        ("Strict", 400, vec![]),
        ("Warn", 201, vec!["299 - \"unknown field \\\"nonsense\\\"\"", "299 - \"duplicate field \\\"data.k\\\"\""]),
        ("Ignore", 201, vec![]),
        ("Other", 422, vec![]),
    ] {
        let request_line = format!("create {CONFIG_MAPS}?dryRun=All&fieldValidation={mode}");
        let response = harness.send("a", &request_line, &[], body.as_slice()).await;
        assert_eq!(
            (response.code, response.warnings.clone()),
            (code, warnings.iter().map(|w| (*w).to_owned()).collect()),
            "{mode} {}",
            response.body
        );
        if code == 201 {
            assert!(response.body.get("nonsense").is_none());
            assert_eq!(response.body["data"]["k"], "2");
        }
        if mode == "Strict" {
            assert_eq!(
                response.body["message"],
                "ConfigMap in version \"v1\" cannot be handled as a ConfigMap: strict decoding error: unknown field \
                 \"nonsense\", duplicate field \"data.k\""
            );
        }
    }
}

#[tokio::test]
async fn deprecated_node_selector_returns_a_warning() {
    let harness = Harness::new().await;
    let mut manifest = deployment("web");
    manifest["spec"]["template"]["spec"]["nodeSelector"] = json!({"beta.kubernetes.io/os": "linux"});
    let warning = "299 - \"spec.template.spec.nodeSelector[beta.kubernetes.io/os]: deprecated since v1.14; \
               use \\\"kubernetes.io/os\\\" instead\"";
    let created = harness.call("a", &format!("create {DEPLOYMENTS}"), manifest).await;
    assert_eq!((created.code, &created.warnings[..]), (201, &[warning.to_owned()][..]));
    for (patch, warnings) in [
        (json!({"metadata": {"labels": {"a": "b"}}}), vec![]),
        (json!({"spec": {"replicas": 3}}), vec![warning.to_owned()]),
    ] {
        let changed = harness.patch("a", &format!("{DEPLOYMENTS}/web"), "merge", patch).await;
        assert_eq!((changed.code, changed.warnings), (200, warnings));
    }
}

#[tokio::test]
async fn updates_use_optimistic_concurrency() {
    let harness = Harness::new().await;
    let first = harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    let mut edited = first.clone();
    edited["data"]["k"] = "mine".into();
    let second = harness.call("a", &format!("update {CONFIG_MAPS}/x"), edited.clone()).await.expect(200);
    assert_ne!(resource_version(&second), resource_version(&first));
    assert_eq!(
        harness.call("a", &format!("update {CONFIG_MAPS}/x"), edited.clone()).await.expect_error(409, "Conflict"),
        "Operation cannot be fulfilled on configmaps \"x\": the object has been modified; please apply your changes to \
         the latest version and try again"
    );
    // Nothing changed, so nothing is written.
    let unchanged = harness.call("a", &format!("update {CONFIG_MAPS}/x"), second.clone()).await.expect(200);
    assert_eq!(unchanged, second);
    // Without a resource version it is unconditional.
    edited["metadata"].as_object_mut().unwrap().remove("resourceVersion");
    edited["data"]["k"] = "third".into();
    harness.call("a", &format!("update {CONFIG_MAPS}/x"), edited.clone()).await.expect(200);
    edited["metadata"]["uid"] = "another".into();
    assert!(
        harness
            .call("a", &format!("update {CONFIG_MAPS}/x"), edited.clone())
            .await
            .expect_error(409, "Conflict")
            .contains("Precondition failed: UID in precondition: another, UID in object meta: ")
    );
    let missing = harness.call("a", &format!("update {CONFIG_MAPS}/y"), config_map("y")).await;
    assert_eq!(missing.expect_error(404, "NotFound"), "configmaps \"y\" not found");
    let other = harness.call("a", &format!("update {CONFIG_MAPS}/x"), config_map("z")).await;
    assert_eq!(
        other.expect_error(400, "BadRequest"),
        "the name of the object (z) does not match the name on the URL (x)"
    );
}

#[tokio::test]
async fn create_on_update_matches_upstream() {
    let harness = Harness::new().await;
    let spec = json!({"ports": [{"port": 80}]});
    let reference = json!({"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "view"});
    let event = json!({"involvedObject": {"namespace": "default"}});
    for (path, object) in [
        ("/api/v1/namespaces/default/services", json!({"spec": spec})),
        ("/api/v1/namespaces/default/endpoints", json!({})),
        ("/api/v1/namespaces/default/events", event),
        ("/api/v1/namespaces/default/limitranges", json!({"spec": {"limits": []}})),
        ("/apis/coordination.k8s.io/v1/namespaces/default/leases", json!({})),
        ("/apis/node.k8s.io/v1/runtimeclasses", json!({"handler": "fast"})),
        ("/apis/rbac.authorization.k8s.io/v1/clusterroles", json!({})),
        ("/apis/rbac.authorization.k8s.io/v1/namespaces/default/rolebindings", json!({"roleRef": reference})),
    ] {
        let mut object = object;
        // A client that read the object before its deletion sends a stale resource version.
        object["metadata"] = json!({"name": "new", "resourceVersion": "5"});
        let dry_run = harness.call("a", &format!("update {path}/new?dryRun=All"), object.clone()).await.expect(201);
        assert!(dry_run["metadata"].get("resourceVersion").is_none(), "{path}");
        let created = harness.call("a", &format!("update {path}/new"), object.clone()).await.expect(201);
        assert_eq!(harness.call("a", &format!("get {path}/new"), Value::Null).await.expect(200), created);
        assert_eq!(harness.call("a", &format!("update {path}/new"), created.clone()).await.expect(200), created);
        object["metadata"] = json!({"name": "other", "uid": "mine"});
        let rejected = harness.call("a", &format!("update {path}/other"), object).await.expect_error(409, "Conflict");
        assert!(rejected.ends_with("UID in precondition: mine, UID in object meta: "), "{rejected}");
    }
    let lease = json!({"metadata": {"name": "new"}});
    let unconditional =
        harness.call("a", "update /apis/coordination.k8s.io/v1/namespaces/default/leases/new", lease).await;
    assert!(unconditional.expect_error(422, "Invalid").ends_with("must be specified for an update"));
}

#[tokio::test]
async fn duplicate_environment_variables_are_preserved() {
    let harness = Harness::new().await;
    let variables = json!([{"name": "A", "value": "1"}, {"name": "B", "value": "2"}, {"name": "A", "value": "3"}]);
    let mut manifest = deployment("web");
    manifest["spec"]["template"]["spec"]["containers"][0]["env"] = variables.clone();
    let created = harness.call("a", &format!("create {DEPLOYMENTS}"), manifest.clone()).await;
    assert!(created.warnings[0].contains("env[2]: hides previous definition of"), "{:?}", created.warnings);
    let path = format!("{DEPLOYMENTS}/web");
    let variables_of = |object: &Value| object["spec"]["template"]["spec"]["containers"][0]["env"].clone();
    assert_eq!(variables_of(&created.expect(201)), variables);
    manifest["spec"]["replicas"] = 2.into();
    assert_eq!(variables_of(&harness.call("a", &format!("update {path}"), manifest).await.expect(200)), variables);
    for kind in ["merge", "strategic"] {
        let patch = json!({"metadata": {"labels": {"patched": kind}}});
        assert_eq!(variables_of(&harness.patch("a", &path, kind, patch).await.expect(200)), variables);
    }
    let applied =
        json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web", "labels": {"a": "b"}}});
    let apply = [("content-type", "application/apply-patch+yaml")];
    let applied = harness.send("a", &format!("patch {path}?fieldManager=me"), &apply, applied.to_string()).await;
    assert_eq!(variables_of(&applied.expect(200)), variables);
}

#[tokio::test]
async fn unqualified_finalizers_are_rejected() {
    let harness = Harness::new().await;
    let mut object = config_map("x");
    object["metadata"]["finalizers"] = json!(["abc"]);
    assert_eq!(
        harness.call("a", &format!("create {CONFIG_MAPS}"), object).await.expect_error(422, "Invalid"),
        "ConfigMap \"x\" is invalid: metadata.finalizers[0]: Invalid value: \"abc\": name is neither a standard finalizer \
         name nor is it fully qualified"
    );
    let lease = json!({"metadata": {"name": "x", "finalizers": ["abc"]}});
    harness.call("a", "create /apis/coordination.k8s.io/v1/namespaces/default/leases", lease).await.expect(201);
}

#[tokio::test]
async fn concurrent_updates_lose_nothing() {
    let harness = std::sync::Arc::new(Harness::new().await);
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    let tasks: Vec<_> = (0..8)
        .map(|n| {
            let harness = harness.clone();
            tokio::spawn(async move {
                loop {
                    let response = harness
                        .patch("a", &format!("{CONFIG_MAPS}/x"), "merge", json!({"data": {format!("n{n}"): "1"}}))
                        .await;
                    if response.code == 200 {
                        return;
                    }
                    response.expect_error(409, "Conflict");
                }
            })
        })
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let fetched = harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    assert_eq!(fetched["data"].as_object().unwrap().len(), 9);
}

#[tokio::test]
async fn generation_counts_spec_changes() {
    let harness = Harness::new().await;
    let generation = |object: &Value| object["metadata"]["generation"].as_i64().unwrap();
    let path = format!("{DEPLOYMENTS}/web");
    let created = harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
    assert_eq!(generation(&created), 1);
    let labelled = harness.patch("a", &path, "merge", json!({"metadata": {"labels": {"x": "y"}}})).await.expect(200);
    assert_eq!(generation(&labelled), 1);
    let scaled = harness.patch("a", &path, "merge", json!({"spec": {"replicas": 3}})).await.expect(200);
    assert_eq!(generation(&scaled), 2);
    // The main resource ignores status changes, and the status subresource ignores spec changes.
    let ignored = harness.patch("a", &path, "merge", json!({"status": {"replicas": 3}})).await.expect(200);
    assert_ne!(ignored["status"]["replicas"], 3);
    let status = json!({"spec": {"replicas": 9}, "status": {"replicas": 3, "observedGeneration": 2}});
    let status = harness.patch("a", &format!("{path}/status"), "merge", status).await.expect(200);
    assert_eq!((generation(&status), status["spec"]["replicas"].as_i64()), (2, Some(3)));
    assert_eq!(status["status"]["replicas"], 3);
    let mut put = status.clone();
    put["status"]["replicas"] = 2.into();
    let put = harness.call("a", &format!("update {path}/status"), put).await.expect(200);
    assert_eq!(put["status"]["replicas"], 2);
    harness
        .call("a", &format!("update {CONFIG_MAPS}/kube-root-ca.crt/status"), config_map("kube-root-ca.crt"))
        .await
        .expect_error(404, "NotFound");
}

#[tokio::test]
async fn json_merge_and_strategic_patches_are_applied() {
    let harness = Harness::new().await;
    let path = format!("{DEPLOYMENTS}/web");
    harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
    let containers = |object: &Value| object["spec"]["template"]["spec"]["containers"].as_array().unwrap().len();
    let sidecar = json!({"spec": {"template": {"spec": {"containers": [{"name": "d", "image": "e"}]}}}});
    let merged = harness.patch("a", &path, "strategic", sidecar.clone()).await.expect(200);
    assert_eq!(containers(&merged), 2);
    let replaced = harness.patch("a", &path, "merge", sidecar).await.expect(200);
    assert_eq!(containers(&replaced), 1);
    let json_patch = json!([
        {"op": "test", "path": "/spec/replicas", "value": 1},
        {"op": "replace", "path": "/spec/replicas", "value": 4},
    ]);
    let patched = harness.patch("a", &path, "json", json_patch).await.expect(200);
    assert_eq!(patched["spec"]["replicas"], 4);
    let stale = json!({"metadata": {"resourceVersion": "1"}, "spec": {"replicas": 5}});
    harness.patch("a", &path, "merge", stale).await.expect_error(409, "Conflict");
    let renamed = json!({"metadata": {"name": "other"}});
    harness.patch("a", &path, "merge", renamed).await.expect_error(400, "BadRequest");
    harness.patch("a", &format!("{DEPLOYMENTS}/none"), "merge", json!({})).await.expect_error(404, "NotFound");
    let invalid = json!({"spec": {"replicas": -1}});
    harness.patch("a", &path, "merge", invalid).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn scale_subresource_reads_and_sets_replicas() {
    let harness = Harness::new().await;
    let path = format!("{DEPLOYMENTS}/web/scale");
    harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
    let mut scale = harness.call("a", &format!("get {path}"), Value::Null).await.expect(200);
    assert_eq!((scale["kind"].as_str(), scale["apiVersion"].as_str()), (Some("Scale"), Some("autoscaling/v1")));
    assert_eq!((scale["spec"]["replicas"].as_i64(), scale["status"]["selector"].as_str()), (Some(1), Some("app=x")));
    scale["spec"]["replicas"] = 5.into();
    let updated = harness.call("a", &format!("update {path}"), scale.clone()).await.expect(200);
    assert_eq!(updated["spec"]["replicas"], 5);
    harness.call("a", &format!("update {path}"), scale).await.expect_error(409, "Conflict");
    let patched = harness.patch("a", &path, "merge", json!({"spec": {"replicas": 2}})).await.expect(200);
    assert_eq!(patched["spec"]["replicas"], 2);
    let fetched = harness.call("a", &format!("get {DEPLOYMENTS}/web"), Value::Null).await.expect(200);
    assert_eq!((fetched["spec"]["replicas"].as_i64(), fetched["metadata"]["generation"].as_i64()), (Some(2), Some(3)));
    harness.patch("a", &path, "merge", json!({"spec": {"replicas": -1}})).await.expect_error(422, "Invalid");
    harness
        .call("a", &format!("get {CONFIG_MAPS}/kube-root-ca.crt/scale"), Value::Null)
        .await
        .expect_error(404, "NotFound");
}

#[tokio::test]
async fn a_nearly_full_disk_refuses_new_objects_and_large_updates() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("old")).await.expect(201);
    harness.registry.set_disk_check(|| true);

    let created = harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("new")).await;
    assert!(created.expect_error(507, "InsufficientStorage").contains("nearly full"));
    for (value_bytes, code) in [(100_000, 507), (100, 200)] {
        let mut object = config_map("old");
        object["data"] = json!({"value": "x".repeat(value_bytes)});
        harness.call("a", &format!("update {CONFIG_MAPS}/old"), object).await.expect(code);
    }
    harness.call("a", &format!("delete {CONFIG_MAPS}/old"), Value::Null).await.expect(200);
}
