//! Isolation between clusters, and wildcard reads across all clusters.
//!
//! The harness has the tenant clusters `a` and `b`, and the *workspace* `root`, which serves management kinds such as
//! Cluster. The *base layer* is the default objects that each cluster serves without storing them.

use crate::support::*;
use serde_json::{Value, json};

#[tokio::test]
async fn objects_with_the_same_name_in_two_clusters_are_independent() {
    let harness = Harness::new().await;
    let mut watch = harness.watch("a", &format!("{CONFIG_MAPS}?labelSelector=app")).await;
    let a = harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map("x", "a")).await.expect(201);
    let b = harness.call("b", &format!("create {CONFIG_MAPS}"), labelled_config_map("x", "b")).await.expect(201);
    assert_ne!(a["metadata"]["uid"], b["metadata"]["uid"]);
    let fetched = harness.call("b", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    assert_eq!(fetched["metadata"]["labels"]["app"], "b");
    harness.call("b", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    harness.call("b", &format!("deletecollection {CONFIG_MAPS}"), Value::Null).await.expect(200);
    let list = harness.call("a", &format!("list {CONFIG_MAPS}?labelSelector=app"), Value::Null).await.expect(200);
    assert_eq!(names(&list), ["x"]);
    harness.call("a", &format!("delete {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    // The watch of one cluster saw nothing of the other.
    assert_eq!(watch.next_summary().await, "ADDED x");
    let event = watch.next().await.unwrap();
    assert_eq!(
        (event["type"].as_str(), event["object"]["metadata"]["labels"]["app"].as_str()),
        (Some("DELETED"), Some("a"))
    );
}

#[tokio::test]
async fn wildcard_list_and_watch_span_all_clusters() {
    let harness = Harness::new().await;
    let mut watch = harness.watch("*", "/api/v1/configmaps").await;
    let mut annotated = labelled_config_map("y", "b");
    annotated["metadata"]["annotations"] = json!({"x": "y"});
    harness.call("a", &format!("create {CONFIG_MAPS}"), labelled_config_map("x", "a")).await.expect(201);
    harness.call("b", &format!("create {CONFIG_MAPS}"), annotated).await.expect(201);
    let list = harness.call("*", "list /api/v1/configmaps", Value::Null).await.expect(200);
    // Wildcard lists contain only stored objects, not the base layer.
    assert_eq!(names(&list), ["x", "y"]);
    let annotations = |object: &Value| object["metadata"]["annotations"].clone();
    assert_eq!(annotations(&list["items"][0]), json!({"kcp.io/cluster": "a"}));
    assert_eq!(annotations(&list["items"][1]), json!({"kcp.io/cluster": "b", "x": "y"}));
    for expected in ["a", "b"] {
        let event = watch.next().await.unwrap();
        assert_eq!(event["object"]["metadata"]["annotations"]["kcp.io/cluster"], expected);
    }
    // The annotation is dropped when a controller writes the object back.
    let mut update = list["items"][0].clone();
    update["data"]["k"] = "2".into();
    let stored = harness.call("a", &format!("update {CONFIG_MAPS}/x"), update).await.expect(200);
    assert!(annotations(&stored).get("kcp.io/cluster").is_none(), "{stored}");
    let fetched = harness.call("a", &format!("get {CONFIG_MAPS}/x"), Value::Null).await.expect(200);
    assert!(fetched["metadata"].get("annotations").is_none());
    let page = harness.call("*", "list /api/v1/configmaps?limit=1", Value::Null).await.expect(200);
    let token = page["metadata"]["continue"].as_str().unwrap();
    let next_page =
        harness.call("*", &format!("list /api/v1/configmaps?limit=1&continue={token}"), Value::Null).await.expect(200);
    assert_eq!(names(&next_page), ["y"]);
    let filtered = harness.call("*", "list /api/v1/configmaps?labelSelector=app=b", Value::Null).await.expect(200);
    assert_eq!(names(&filtered), ["y"]);
    for request_line in
        [format!("create {CONFIG_MAPS}"), format!("get {CONFIG_MAPS}/x"), format!("delete {CONFIG_MAPS}/x")]
    {
        harness.call("*", &request_line, config_map("x")).await.expect_error(405, "MethodNotAllowed");
    }
}

#[tokio::test]
async fn cluster_kind_is_served_only_in_workspaces() {
    let harness = Harness::new().await;
    harness.call("root", "list /apis/socialweb.computer/v1alpha1/clusters", Value::Null).await.expect(200);
    harness
        .call("a", "list /apis/socialweb.computer/v1alpha1/clusters", Value::Null)
        .await
        .expect_error(404, "NotFound");
    harness.call("nowhere", &format!("list {CONFIG_MAPS}"), Value::Null).await.expect_error(404, "NotFound");
    harness.call("no/where", &format!("list {CONFIG_MAPS}"), Value::Null).await.expect_error(404, "NotFound");
}

/// Controllers trust objects of these resources in every cluster, so tenants must not be able to redefine them.
#[tokio::test]
async fn reserved_groups_and_resources_cannot_be_redefined() {
    const CRDS: &str = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions";
    let harness = Harness::new().await;
    let crd = |plural: &str, group: &str| {
        json!({
            "metadata": {
                "name": format!("{plural}.{group}"), "annotations": {"api-approved.kubernetes.io": "https://example.com"},
            },
            "spec": {
                "group": group, "scope": "Cluster", "names": {"plural": plural, "kind": "Thing"},
                "versions": [{
                    "name": "v9", "served": true, "storage": true,
                    "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}},
                }],
            },
        })
    };
    for cluster in ["root", "a"] {
        for (plural, group) in [
            ("nodeclaims", "socialweb.computer"),
            ("things", "socialweb.computer"),
            ("things", "apis.socialweb.computer"),
            ("ingresses", "networking.k8s.io"),
        ] {
            let response = harness.call(cluster, &format!("create {CRDS}"), crd(plural, group)).await;
            response.expect_error(422, "Invalid");
        }
        let service = json!({
            "metadata": {"name": "v9.socialweb.computer"},
            "spec": {
                "group": "socialweb.computer", "version": "v9", "groupPriorityMinimum": 1, "versionPriority": 1,
                "service": {"name": "s", "namespace": "default"}, "insecureSkipTLSVerify": true,
            },
        });
        harness
            .call(cluster, "create /apis/apiregistration.k8s.io/v1/apiservices", service)
            .await
            .expect_error(422, "Invalid");
    }
    for (plural, group) in [("things", "networking.k8s.io"), ("nodeclaims", "notsocialweb.computer")] {
        harness.call("a", &format!("create {CRDS}"), crd(plural, group)).await.expect(201);
    }
}
