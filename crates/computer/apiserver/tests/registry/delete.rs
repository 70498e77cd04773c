//! Delete and deletecollection.

use crate::support::*;
use serde_json::{Value, json};

#[tokio::test]
async fn delete_returns_a_status_and_removes_the_object() {
    let h = Harness::new().await;
    let created = h.call("a", &format!("create {MAPS}"), config_map("x")).await.expect(201);
    let status = h.call("a", &format!("delete {MAPS}/x"), Value::Null).await.expect(200);
    assert_eq!(status["status"], "Success");
    assert_eq!(status["details"], json!({"name": "x", "kind": "configmaps", "uid": created["metadata"]["uid"]}));
    h.call("a", &format!("get {MAPS}/x"), Value::Null).await.expect_error(404, "NotFound");
    h.call("a", &format!("delete {MAPS}/x"), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn preconditions() {
    let h = Harness::new().await;
    let created = h.call("a", &format!("create {MAPS}"), config_map("x")).await.expect(201);
    let with =
        |preconditions: Value| json!({"kind": "DeleteOptions", "apiVersion": "v1", "preconditions": preconditions});
    let line = format!("delete {MAPS}/x");
    h.call("a", &line, with(json!({"uid": "another"}))).await.expect_error(409, "Conflict");
    h.call("a", &line, with(json!({"resourceVersion": "1"}))).await.expect_error(409, "Conflict");
    let right = json!({"uid": created["metadata"]["uid"], "resourceVersion": version(&created)});
    h.call("a", &line, with(right)).await.expect(200);
}

#[tokio::test]
async fn finalizers_block_deletion() {
    let h = Harness::new().await;
    let mut map = config_map("x");
    map["metadata"]["finalizers"] = json!(["example.com/hold"]);
    h.call("a", &format!("create {MAPS}"), map).await.expect(201);
    let mut marked = h.call("a", &format!("delete {MAPS}/x"), Value::Null).await.expect(200);
    assert!(marked["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(marked["metadata"]["deletionGracePeriodSeconds"], 0);
    // A second deletion changes nothing.
    let again = h.call("a", &format!("delete {MAPS}/x"), Value::Null).await.expect(200);
    assert_eq!(again, marked);
    marked["metadata"]["finalizers"] = json!(["example.com/hold", "example.com/more"]);
    let message = h.call("a", &format!("update {MAPS}/x"), marked.clone()).await.expect_error(422, "Invalid");
    assert!(message.contains("no new finalizers can be added if the object is being deleted"), "{message}");
    // Omitting `deletionTimestamp` does not cancel the deletion.
    marked["metadata"]["finalizers"] = json!(["example.com/hold"]);
    marked["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
    let kept = h.call("a", &format!("update {MAPS}/x"), marked).await.expect(200);
    assert!(kept["metadata"]["deletionTimestamp"].is_string());
    h.patch("a", &format!("{MAPS}/x"), "merge", json!({"metadata": {"finalizers": null}})).await.expect(200);
    h.call("a", &format!("get {MAPS}/x"), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn propagation() {
    let h = Harness::new().await;
    for (query, body, finalizer) in [
        ("?propagationPolicy=Foreground", Value::Null, Some("foregroundDeletion")),
        ("", json!({"propagationPolicy": "Orphan"}), Some("orphan")),
        ("", json!({"orphanDependents": true}), Some("orphan")),
        ("?propagationPolicy=Background", Value::Null, None),
        ("", Value::Null, None),
    ] {
        h.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
        let response = h.call("a", &format!("delete {DEPLOYMENTS}/web{query}"), body.clone()).await.expect(200);
        match finalizer {
            Some(finalizer) => {
                assert_eq!(response["metadata"]["finalizers"], json!([finalizer]), "{query} {body}");
                let remove_finalizers = json!({"metadata": {"finalizers": []}});
                h.patch("a", &format!("{DEPLOYMENTS}/web"), "merge", remove_finalizers).await.expect(200);
            }
            None => assert_eq!(response["status"], "Success", "{query} {body}"),
        }
        h.call("a", &format!("get {DEPLOYMENTS}/web"), Value::Null).await.expect_error(404, "NotFound");
    }
    // Events have no dependents, so propagation policies do not apply.
    let events = "/api/v1/namespaces/default/events";
    for policy in ["Foreground", "Orphan"] {
        let metadata = json!({"name": "e", "namespace": "default", "finalizers": ["foregroundDeletion"]});
        let event = json!({"metadata": metadata, "involvedObject": {"namespace": "default"}});
        h.call("a", &format!("create {events}"), event).await.expect(201);
        h.call("a", &format!("delete {events}/e?propagationPolicy={policy}"), Value::Null).await.expect(200);
        h.call("a", &format!("get {events}/e"), Value::Null).await.expect_error(404, "NotFound");
    }
    let bad = h.call("a", &format!("delete {MAPS}/x?propagationPolicy=Sideways"), Value::Null).await;
    bad.expect_error(422, "Invalid");
}

#[tokio::test]
async fn jobs_orphan_their_pods_by_default() {
    let h = Harness::new().await;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let container = json!({"name": "c", "image": "i"});
    let spec = json!({"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}});
    for (query, orphans, warnings) in [("", true, 1), ("?propagationPolicy=Background", false, 0)] {
        let job = json!({"metadata": {"name": "x", "finalizers": ["example.com/x"]}, "spec": spec});
        h.call("a", &format!("create {jobs}"), job).await.expect(201);
        let deleted = h.call("a", &format!("delete {jobs}/x{query}"), Value::Null).await;
        assert_eq!(deleted.warnings.len(), warnings, "{:?}", deleted.warnings);
        let finalizers = deleted.expect(200)["metadata"]["finalizers"].as_array().unwrap().clone();
        assert_eq!(finalizers.contains(&json!("orphan")), orphans);
        h.patch("a", &format!("{jobs}/x"), "merge", json!({"metadata": {"finalizers": null}})).await.expect(200);
    }
}

#[tokio::test]
async fn repeated_job_deletion_keeps_the_first_propagation_policy() {
    let h = Harness::new().await;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let spec = json!({"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}});
    h.call("a", &format!("create {jobs}"), json!({"metadata": {"name": "x"}, "spec": spec})).await.expect(201);
    for query in ["?propagationPolicy=Foreground", ""] {
        let deleted = h.call("a", &format!("delete {jobs}/x{query}"), Value::Null).await.expect(200);
        assert!(deleted["metadata"]["finalizers"].to_string().contains("foregroundDeletion"), "{deleted}");
    }
}

#[tokio::test]
async fn empty_dry_run_value_is_invalid() {
    let h = Harness::new().await;
    h.call("a", &format!("create {MAPS}"), config_map("x")).await.expect(201);
    h.call("a", &format!("delete {MAPS}/x?dryRun="), Value::Null).await.expect_error(422, "Invalid");
    h.call("a", &format!("delete {MAPS}/x"), json!({"dryRun": [""]})).await.expect_error(422, "Invalid");
    h.call("a", &format!("get {MAPS}/x"), Value::Null).await.expect(200);
}

#[tokio::test]
async fn collections() {
    let h = Harness::new().await;
    for (name, app) in [("a1", "a"), ("a2", "a"), ("b1", "b")] {
        h.call("a", &format!("create {MAPS}"), labelled(name, app)).await.expect(201);
    }
    let deleted =
        h.call("a", &format!("deletecollection {MAPS}?labelSelector=app in (a)"), Value::Null).await.expect(200);
    assert_eq!((deleted["kind"].as_str(), names(&deleted)), (Some("ConfigMapList"), vec!["a1".into(), "a2".into()]));
    let left = h.call("a", &format!("list {MAPS}?labelSelector=app"), Value::Null).await.expect(200);
    assert_eq!(names(&left), ["b1"]);
    h.call("a", "deletecollection /api/v1/configmaps", Value::Null).await.expect_error(405, "MethodNotAllowed");
    h.call("a", "deletecollection /api/v1/namespaces", Value::Null).await.expect_error(405, "MethodNotAllowed");
}

#[tokio::test]
async fn namespace_terminates_until_finalized() {
    let h = Harness::new().await;
    let ns = "/api/v1/namespaces";
    let namespace = json!({"metadata": {"name": "team"}});
    let created = h.call("a", &format!("create {ns}"), namespace).await.expect(201);
    assert_eq!(created["spec"]["finalizers"], json!(["kubernetes"]));
    h.call("a", "create /api/v1/namespaces/team/configmaps", config_map("x")).await.expect(201);
    let marked = h.call("a", &format!("delete {ns}/team"), Value::Null).await.expect(200);
    assert_eq!(marked["status"]["phase"], "Terminating");
    let rejected = h.call("a", "create /api/v1/namespaces/team/configmaps", config_map("y")).await;
    assert_eq!(rejected.body["details"]["causes"][0]["reason"], "NamespaceTerminating");
    assert_eq!(
        rejected.expect_error(403, "Forbidden"),
        "configmaps \"y\" is forbidden: unable to create new content in namespace team because it is being terminated"
    );
    // An ordinary update cannot remove `spec.finalizers`.
    let mut update = marked.clone();
    update["spec"]["finalizers"] = json!([]);
    h.call("a", &format!("update {ns}/team"), update.clone()).await.expect(200);
    let kept = h.call("a", &format!("get {ns}/team"), Value::Null).await.expect(200);
    assert_eq!(kept["spec"]["finalizers"], json!(["kubernetes"]));
    update["metadata"]["resourceVersion"] = kept["metadata"]["resourceVersion"].clone();
    h.call("a", &format!("update {ns}/team/finalize"), update).await.expect(200);
    h.call("a", &format!("get {ns}/team"), Value::Null).await.expect_error(404, "NotFound");
    let none = h.call("a", "create /api/v1/namespaces/team/configmaps", config_map("y")).await;
    assert_eq!(none.expect_error(404, "NotFound"), "namespaces \"team\" not found");
    for name in ["default", "kube-system", "kube-public"] {
        h.call("a", &format!("delete {ns}/{name}"), Value::Null).await.expect_error(403, "Forbidden");
    }
}
