//! The base layer: default objects that every cluster serves without storing them.
//!
//! The harness has the clusters `a` and `b`. The cluster name `*` reads across all clusters, and sees only stored
//! objects.

use crate::support::*;
use serde_json::{Value, json};
use store::Store as _;

const NAMESPACES: &str = "/api/v1/namespaces";

#[tokio::test]
async fn base_objects_are_served_without_writes() {
    let harness = Harness::new().await;
    let initial_revision = harness.store.revision();
    let list = harness.call("a", &format!("list {NAMESPACES}"), Value::Null).await.expect(200);
    assert_eq!(names(&list), ["default", "kube-node-lease", "kube-public", "kube-system"]);
    let in_cluster_a = harness.call("a", &format!("get {NAMESPACES}/default"), Value::Null).await.expect(200);
    assert_eq!(in_cluster_a, list["items"][0]);
    let again = harness.call("a", &format!("get {NAMESPACES}/default"), Value::Null).await.expect(200);
    assert_eq!(in_cluster_a, again);
    let in_cluster_b = harness.call("b", &format!("get {NAMESPACES}/default"), Value::Null).await.expect(200);
    assert_ne!(in_cluster_a["metadata"]["uid"], in_cluster_b["metadata"]["uid"]);
    assert!(in_cluster_a["metadata"]["creationTimestamp"].is_string());
    assert!(resource_version(&in_cluster_a).parse::<u64>().unwrap() > 0);
    let get_admin_role = "get /apis/rbac.authorization.k8s.io/v1/clusterroles/cluster-admin";
    harness.call("a", get_admin_role, Value::Null).await.expect(200);
    let dns = harness.call("a", "get /api/v1/namespaces/kube-system/services/kube-dns", Value::Null).await.expect(200);
    assert_eq!(dns["spec"]["clusterIP"], "10.96.0.10");
    assert_eq!(harness.store.revision(), initial_revision);
}

#[tokio::test]
async fn the_first_change_stores_an_override() {
    let harness = Harness::new().await;
    let mut watch = harness.watch("a", &format!("{CONFIG_MAPS}?resourceVersion={}", harness.store.revision())).await;
    let mut wildcard = harness.watch("*", "/api/v1/configmaps").await;
    let path = format!("{CONFIG_MAPS}/kube-root-ca.crt");
    let base = harness.call("a", &format!("get {path}"), Value::Null).await.expect(200);
    let changed = harness.patch("a", &path, "merge", json!({"data": {"more": "x"}})).await.expect(200);
    assert_eq!(changed["metadata"]["uid"], base["metadata"]["uid"]);
    assert_eq!(changed["metadata"]["creationTimestamp"], base["metadata"]["creationTimestamp"]);
    assert_ne!(resource_version(&changed), resource_version(&base));
    assert_eq!(watch.next_summary().await, "MODIFIED kube-root-ca.crt");
    assert_eq!(wildcard.next_summary().await, "ADDED kube-root-ca.crt");
    let list = harness.call("a", &format!("list {CONFIG_MAPS}"), Value::Null).await.expect(200);
    assert_eq!(list["items"], json!([changed]));
    let other = harness.call("b", &format!("get {path}"), Value::Null).await.expect(200);
    assert!(other["data"].get("more").is_none());
    // A stale update conflicts, as it does for stored objects.
    harness.call("a", &format!("update {path}"), base).await.expect_error(409, "Conflict");
}

#[tokio::test]
async fn the_first_deletion_leaves_a_tombstone() {
    let harness = Harness::new().await;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    let path = format!("{classes}/system-node-critical");
    let class = || json!({"metadata": {"name": "system-node-critical"}, "value": 2_000_001_000});
    let mut watch = harness.watch("a", &format!("{classes}?resourceVersion={}", harness.store.revision())).await;
    harness.call("a", &format!("create {classes}"), class()).await.expect_error(409, "AlreadyExists");
    harness.call("a", &format!("delete {path}"), Value::Null).await.expect(200);
    harness.call("a", &format!("get {path}"), Value::Null).await.expect_error(404, "NotFound");
    harness.call("a", &format!("delete {path}"), Value::Null).await.expect_error(404, "NotFound");
    let list = harness.call("a", &format!("list {classes}"), Value::Null).await.expect(200);
    assert_eq!(names(&list), ["system-cluster-critical"]);
    harness.call("b", &format!("get {path}"), Value::Null).await.expect(200);
    harness.call("a", &format!("create {classes}"), class()).await.expect(201);
    harness.call("a", &format!("delete {path}"), Value::Null).await.expect(200);
    harness.call("a", &format!("get {path}"), Value::Null).await.expect_error(404, "NotFound");
    for expected in ["DELETED system-node-critical", "ADDED system-node-critical", "DELETED system-node-critical"] {
        assert_eq!(watch.next_summary().await, expected);
    }
    let wildcard = harness.call("*", &format!("list {classes}"), Value::Null).await.expect(200);
    assert_eq!(names(&wildcard), Vec::<String>::new());
}

#[tokio::test]
async fn essential_objects_are_recreated_after_deletion() {
    let harness = Harness::new().await;
    for path in [
        "/api/v1/namespaces/default/configmaps/kube-root-ca.crt",
        "/api/v1/namespaces/default/serviceaccounts/default",
        "/api/v1/namespaces/default/services/kubernetes",
        "/api/v1/namespaces/default/endpoints/kubernetes",
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes",
    ] {
        let mut previous = harness.call("a", &format!("get {path}"), Value::Null).await.expect(200);
        for _ in 0..2 {
            harness.call("a", &format!("delete {path}"), Value::Null).await.expect(200);
            let recreated = harness.call("a", &format!("get {path}"), Value::Null).await.expect(200);
            assert_ne!(recreated["metadata"]["uid"], previous["metadata"]["uid"], "{path}");
            for field in ["data", "spec", "subsets", "endpoints"] {
                assert_eq!(recreated[field], previous[field], "{path}");
            }
            previous = recreated;
        }
    }
}

#[tokio::test]
async fn base_namespace_can_be_deleted() {
    let harness = Harness::new().await;
    let path = format!("{NAMESPACES}/kube-node-lease");
    let mut terminating = harness.call("a", &format!("delete {path}"), Value::Null).await.expect(200);
    assert_eq!(terminating["status"]["phase"], "Terminating");
    terminating["spec"]["finalizers"] = json!([]);
    harness.call("a", &format!("update {path}/finalize"), terminating).await.expect(200);
    harness.call("a", &format!("get {path}"), Value::Null).await.expect_error(404, "NotFound");
}
