//! Delete and deletecollection.

use crate::support::*;
use serde_json::{Value, json};

#[tokio::test]
async fn delete_returns_a_status_and_removes_the_object() {
    let harness = Harness::new().await;
    let created = harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    let status = harness.call("a", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    assert_eq!(status["status"], "Success");
    assert_eq!(status["details"], json!({"name": "x", "kind": "configmaps", "uid": created["metadata"]["uid"]}));
    harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect_error(404, "NotFound");
    harness.call("a", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn delete_checks_uid_and_version_preconditions() {
    let harness = Harness::new().await;
    let created = harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    let delete_options =
        |preconditions: Value| json!({"kind": "DeleteOptions", "apiVersion": "v1", "preconditions": preconditions});
    let request_line = format!("delete {CONFIG_MAPS}/x");
    harness.call("a", &request_line, delete_options(json!({"uid": "another"}))).await.expect_error(409, "Conflict");
    harness
        .call("a", &request_line, delete_options(json!({"resourceVersion": "1"})))
        .await
        .expect_error(409, "Conflict");
    let matching = json!({"uid": created["metadata"]["uid"], "resourceVersion": resource_version(&created)});
    harness.call("a", &request_line, delete_options(matching)).await.expect(200);
}

#[tokio::test]
async fn finalizers_block_deletion() {
    let harness = Harness::new().await;
    let mut object = config_map("x");
    object["metadata"]["finalizers"] = json!(["example.com/hold"]);
    harness.call("a", &format!("create {CONFIG_MAPS}"), object).await.expect(201);
    let mut terminating = harness.call("a", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    assert!(terminating["metadata"]["deletionTimestamp"].is_string());
    assert_eq!(terminating["metadata"]["deletionGracePeriodSeconds"], 0);
    // A second deletion changes nothing.
    let again = harness.call("a", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    assert_eq!(again, terminating);
    terminating["metadata"]["finalizers"] = json!(["example.com/hold", "example.com/more"]);
    let message =
        harness.call("a", &format!("update {CONFIG_MAPS}/x"), terminating.clone()).await.expect_error(422, "Invalid");
    assert!(message.contains("no new finalizers can be added if the object is being deleted"), "{message}");
    // Omitting `deletionTimestamp` does not cancel the deletion.
    terminating["metadata"]["finalizers"] = json!(["example.com/hold"]);
    terminating["metadata"].as_object_mut().unwrap().remove("deletionTimestamp");
    let unchanged = harness.call("a", &format!("update {CONFIG_MAPS}/x"), terminating).await.expect(200);
    assert!(unchanged["metadata"]["deletionTimestamp"].is_string());
    harness
        .patch("a", &format!("{CONFIG_MAPS}/x"), "merge", json!({"metadata": {"finalizers": null}}))
        .await
        .expect(200);
    harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect_error(404, "NotFound");
}

#[tokio::test]
async fn propagation_policy_selects_the_finalizer() {
    let harness = Harness::new().await;
    for (query, body, finalizer) in [
        ("?propagationPolicy=Foreground", Value::Null, Some("foregroundDeletion")),
        ("", json!({"propagationPolicy": "Orphan"}), Some("orphan")),
        ("", json!({"orphanDependents": true}), Some("orphan")),
        ("?propagationPolicy=Background", Value::Null, None),
        ("", Value::Null, None),
    ] {
        harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
        let response = harness.call("a", &format!("delete {DEPLOYMENTS}/web{query}"), body.clone()).await.expect(200);
        match finalizer {
            Some(finalizer) => {
                assert_eq!(response["metadata"]["finalizers"], json!([finalizer]), "{query} {body}");
                let remove_finalizers = json!({"metadata": {"finalizers": []}});
                harness.patch("a", &format!("{DEPLOYMENTS}/web"), "merge", remove_finalizers).await.expect(200);
            }
            None => assert_eq!(response["status"], "Success", "{query} {body}"),
        }
        harness.call("a", &format!("get {DEPLOYMENTS}/web"), Value::Null).await.expect_error(404, "NotFound");
    }
    // Events have no dependents, so propagation policies do not apply.
    let events = "/api/v1/namespaces/default/events";
    for policy in ["Foreground", "Orphan"] {
        let metadata = json!({"name": "e", "namespace": "default", "finalizers": ["foregroundDeletion"]});
        let event = json!({"metadata": metadata, "involvedObject": {"namespace": "default"}});
        harness.call("a", &format!("create {events}"), event).await.expect(201);
        harness.call("a", &format!("delete {events}/e?propagationPolicy={policy}"), Value::Null).await.expect(200);
        harness.call("a", &format!("get {events}/e"), Value::Null).await.expect_error(404, "NotFound");
    }
    let invalid_policy =
        harness.call("a", &format!("delete {CONFIG_MAPS}/x?propagationPolicy=Sideways"), Value::Null).await;
    invalid_policy.expect_error(422, "Invalid");
}

#[tokio::test]
async fn jobs_orphan_their_pods_by_default() {
    let harness = Harness::new().await;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let container = json!({"name": "c", "image": "i"});
    let spec = json!({"template": {"spec": {"restartPolicy": "Never", "containers": [container]}}});
    for (query, orphans, warning_count) in [("", true, 1), ("?propagationPolicy=Background", false, 0)] {
        let job = json!({"metadata": {"name": "x", "finalizers": ["example.com/x"]}, "spec": spec});
        harness.call("a", &format!("create {jobs}"), job).await.expect(201);
        let deleted = harness.call("a", &format!("delete {jobs}/x{query}"), Value::Null).await;
        assert_eq!(deleted.warnings.len(), warning_count, "{:?}", deleted.warnings);
        let finalizers = deleted.expect(200)["metadata"]["finalizers"].as_array().unwrap().clone();
        assert_eq!(finalizers.contains(&json!("orphan")), orphans);
        harness.patch("a", &format!("{jobs}/x"), "merge", json!({"metadata": {"finalizers": null}})).await.expect(200);
    }
}

#[tokio::test]
async fn repeated_job_deletion_keeps_the_first_propagation_policy() {
    let harness = Harness::new().await;
    let jobs = "/apis/batch/v1/namespaces/default/jobs";
    let spec = json!({"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}}});
    harness.call("a", &format!("create {jobs}"), json!({"metadata": {"name": "x"}, "spec": spec})).await.expect(201);
    for query in ["?propagationPolicy=Foreground", ""] {
        let deleted = harness.call("a", &format!("delete {jobs}/x{query}"), Value::Null).await.expect(200);
        assert!(deleted["metadata"]["finalizers"].to_string().contains("foregroundDeletion"), "{deleted}");
    }
}

#[tokio::test]
async fn empty_dry_run_value_is_invalid() {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {CONFIG_MAPS}"), config_map("x")).await.expect(201);
    harness.call("a", &format!("delete {CONFIG_MAPS}/x?dryRun="), Value::Null).await.expect_error(422, "Invalid");
    harness.call("a", &format!("delete {CONFIG_MAPS}/x"), json!({"dryRun": [""]})).await.expect_error(422, "Invalid");
    harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
}

#[tokio::test]
async fn delete_collection_removes_the_selected_objects() {
    let harness = Harness::new().await;
    for (name, app) in [("a1", "a"), ("a2", "a"), ("b1", "b")] {
        harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map(name, app)).await.expect(201);
    }
    let deleted = harness
        .call("a", &format!("deletecollection {CONFIG_MAPS}?labelSelector=app in (a)"), Value::Null)
        .await
        .expect(200);
    assert_eq!((deleted["kind"].as_str(), names(&deleted)), (Some("ConfigMapList"), vec!["a1".into(), "a2".into()]));
    let remaining = harness.call("a", &format!("list {CONFIG_MAPS}?labelSelector=app"), Value::Null).await.expect(200);
    assert_eq!(names(&remaining), ["b1"]);
    harness.call("a", "deletecollection /api/v1/configmaps", Value::Null).await.expect_error(405, "MethodNotAllowed");
    harness.call("a", "deletecollection /api/v1/namespaces", Value::Null).await.expect_error(405, "MethodNotAllowed");
}

#[tokio::test]
async fn namespace_terminates_until_finalized() {
    let harness = Harness::new().await;
    let namespaces = "/api/v1/namespaces";
    let namespace = json!({"metadata": {"name": "team"}});
    let created = harness.call("a", &format!("create {namespaces}"), namespace).await.expect(201);
    assert_eq!(created["spec"]["finalizers"], json!(["kubernetes"]));
    harness.call("a", "create /api/v1/namespaces/team/configmaps", config_map("x")).await.expect(201);
    let terminating = harness.call("a", &format!("delete {namespaces}/team"), Value::Null).await.expect(200);
    assert_eq!(terminating["status"]["phase"], "Terminating");
    let rejected = harness.call("a", "create /api/v1/namespaces/team/configmaps", config_map("y")).await;
    assert_eq!(rejected.body["details"]["causes"][0]["reason"], "NamespaceTerminating");
    assert_eq!(
        rejected.expect_error(403, "Forbidden"),
        "configmaps \"y\" is forbidden: unable to create new content in namespace team because it is being terminated"
    );
    // An ordinary update cannot remove `spec.finalizers`.
    let mut update = terminating.clone();
    update["spec"]["finalizers"] = json!([]);
    harness.call("a", &format!("update {namespaces}/team"), update.clone()).await.expect(200);
    let unchanged = harness.call("a", &format!("get {namespaces}/team"), Value::Null).await.expect(200);
    assert_eq!(unchanged["spec"]["finalizers"], json!(["kubernetes"]));
    update["metadata"]["resourceVersion"] = unchanged["metadata"]["resourceVersion"].clone();
    harness.call("a", &format!("update {namespaces}/team/finalize"), update).await.expect(200);
    harness.call("a", &format!("get {namespaces}/team"), Value::Null).await.expect_error(404, "NotFound");
    let not_found = harness.call("a", "create /api/v1/namespaces/team/configmaps", config_map("y")).await;
    assert_eq!(not_found.expect_error(404, "NotFound"), "namespaces \"team\" not found");
    for name in ["default", "kube-system", "kube-public"] {
        harness.call("a", &format!("delete {namespaces}/{name}"), Value::Null).await.expect_error(403, "Forbidden");
    }
}
