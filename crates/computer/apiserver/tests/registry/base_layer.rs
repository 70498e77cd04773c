//! The base layer: default objects that every cluster serves without storing them.

use crate::support::*;
use serde_json::{Value, json};
use store::Store as _;

const NAMESPACES: &str = "/api/v1/namespaces";

#[tokio::test]
async fn base_objects_are_served_without_writes() {
    let h = Harness::new().await;
    let before = h.disk.revision();
    let list = h.call("a", &format!("list {NAMESPACES}"), Value::Null).await.expect(200);
    assert_eq!(names(&list), ["default", "kube-node-lease", "kube-public", "kube-system"]);
    let a = h.call("a", &format!("get {NAMESPACES}/default"), Value::Null).await.expect(200);
    assert_eq!(a, list["items"][0]);
    let again = h.call("a", &format!("get {NAMESPACES}/default"), Value::Null).await.expect(200);
    assert_eq!(a, again);
    let b = h.call("b", &format!("get {NAMESPACES}/default"), Value::Null).await.expect(200);
    assert_ne!(a["metadata"]["uid"], b["metadata"]["uid"]);
    assert!(a["metadata"]["creationTimestamp"].is_string());
    assert!(version(&a).parse::<u64>().unwrap() > 0);
    let admin = "get /apis/rbac.authorization.k8s.io/v1/clusterroles/cluster-admin";
    h.call("a", admin, Value::Null).await.expect(200);
    let dns = h.call("a", "get /api/v1/namespaces/kube-system/services/kube-dns", Value::Null).await.expect(200);
    assert_eq!(dns["spec"]["clusterIP"], "10.96.0.10");
    assert_eq!(h.disk.revision(), before);
}

#[tokio::test]
async fn the_first_change_stores_an_override() {
    let h = Harness::new().await;
    let mut watch = h.watch("a", &format!("{MAPS}?resourceVersion={}", h.disk.revision())).await;
    let mut wildcard = h.watch("*", "/api/v1/configmaps").await;
    let path = format!("{MAPS}/kube-root-ca.crt");
    let base = h.call("a", &format!("get {path}"), Value::Null).await.expect(200);
    let changed = h.patch("a", &path, "merge", json!({"data": {"more": "x"}})).await.expect(200);
    assert_eq!(changed["metadata"]["uid"], base["metadata"]["uid"]);
    assert_eq!(changed["metadata"]["creationTimestamp"], base["metadata"]["creationTimestamp"]);
    assert_ne!(version(&changed), version(&base));
    assert_eq!(watch.line().await, "MODIFIED kube-root-ca.crt");
    assert_eq!(wildcard.line().await, "ADDED kube-root-ca.crt");
    let list = h.call("a", &format!("list {MAPS}"), Value::Null).await.expect(200);
    assert_eq!(list["items"], json!([changed]));
    let other = h.call("b", &format!("get {path}"), Value::Null).await.expect(200);
    assert!(other["data"].get("more").is_none());
    // A stale update conflicts, as it does for stored objects.
    h.call("a", &format!("update {path}"), base).await.expect_error(409, "Conflict");
}

#[tokio::test]
async fn the_first_deletion_leaves_a_tombstone() {
    let h = Harness::new().await;
    let classes = "/apis/scheduling.k8s.io/v1/priorityclasses";
    let path = format!("{classes}/system-node-critical");
    let class = || json!({"metadata": {"name": "system-node-critical"}, "value": 2_000_001_000});
    let mut watch = h.watch("a", &format!("{classes}?resourceVersion={}", h.disk.revision())).await;
    h.call("a", &format!("create {classes}"), class()).await.expect_error(409, "AlreadyExists");
    h.call("a", &format!("delete {path}"), Value::Null).await.expect(200);
    h.call("a", &format!("get {path}"), Value::Null).await.expect_error(404, "NotFound");
    h.call("a", &format!("delete {path}"), Value::Null).await.expect_error(404, "NotFound");
    let list = h.call("a", &format!("list {classes}"), Value::Null).await.expect(200);
    assert_eq!(names(&list), ["system-cluster-critical"]);
    h.call("b", &format!("get {path}"), Value::Null).await.expect(200);
    h.call("a", &format!("create {classes}"), class()).await.expect(201);
    h.call("a", &format!("delete {path}"), Value::Null).await.expect(200);
    h.call("a", &format!("get {path}"), Value::Null).await.expect_error(404, "NotFound");
    for line in ["DELETED system-node-critical", "ADDED system-node-critical", "DELETED system-node-critical"] {
        assert_eq!(watch.line().await, line);
    }
    let wildcard = h.call("*", &format!("list {classes}"), Value::Null).await.expect(200);
    assert_eq!(names(&wildcard), Vec::<String>::new());
}

#[tokio::test]
async fn essential_objects_are_recreated_after_deletion() {
    let h = Harness::new().await;
    for path in [
        "/api/v1/namespaces/default/configmaps/kube-root-ca.crt",
        "/api/v1/namespaces/default/serviceaccounts/default",
        "/api/v1/namespaces/default/services/kubernetes",
        "/api/v1/namespaces/default/endpoints/kubernetes",
        "/apis/discovery.k8s.io/v1/namespaces/default/endpointslices/kubernetes",
    ] {
        let mut last = h.call("a", &format!("get {path}"), Value::Null).await.expect(200);
        for _ in 0..2 {
            h.call("a", &format!("delete {path}"), Value::Null).await.expect(200);
            let next = h.call("a", &format!("get {path}"), Value::Null).await.expect(200);
            assert_ne!(next["metadata"]["uid"], last["metadata"]["uid"], "{path}");
            for contents in ["data", "spec", "subsets", "endpoints"] {
                assert_eq!(next[contents], last[contents], "{path}");
            }
            last = next;
        }
    }
}

#[tokio::test]
async fn base_namespace_can_be_deleted() {
    let h = Harness::new().await;
    let path = format!("{NAMESPACES}/kube-node-lease");
    let mut marked = h.call("a", &format!("delete {path}"), Value::Null).await.expect(200);
    assert_eq!(marked["status"]["phase"], "Terminating");
    marked["spec"]["finalizers"] = json!([]);
    h.call("a", &format!("update {path}/finalize"), marked).await.expect(200);
    h.call("a", &format!("get {path}"), Value::Null).await.expect_error(404, "NotFound");
}
