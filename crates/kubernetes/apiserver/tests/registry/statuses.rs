//! Objects that an earlier release stored with a status that is invalid now, and copies of them.

use crate::support::{Harness, deployment, pod};
use apiserver::registry::{ClusterContent, NewCluster};
use serde_json::{Value, json};
use store::{KeyRange, Op, RangeOptions, Store as _, Txn};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const WEB: &str = "/apis/apps/v1/namespaces/default/deployments/web";

/// Replaces a valid count in JSON with a negative one of the same length.
fn with_negative_count(bytes: &[u8]) -> Vec<u8> {
    let (valid, negative) = (br#""unavailableReplicas":77"#, br#""unavailableReplicas":-7"#);
    let mut bytes = bytes.to_vec();
    let start = bytes.windows(valid.len()).position(|window| window == valid).unwrap();
    bytes[start..start + valid.len()].copy_from_slice(negative);
    bytes
}

async fn patch_status(harness: &Harness, status: Value) -> crate::support::TestResponse {
    harness.patch("a", &format!("{WEB}/status"), "merge", json!({"status": status})).await
}

async fn with_deployment() -> Harness {
    let harness = Harness::new().await;
    harness.call("a", &format!("create {DEPLOYMENTS}"), deployment("web")).await.expect(201);
    patch_status(&harness, json!({"replicas": 1, "unavailableReplicas": 77})).await.expect(200);
    harness
}

async fn store_negative_count(harness: &Harness) {
    let range = KeyRange::prefix("r/apps/deployments/");
    let entry = harness.store.range(&range, RangeOptions::default()).await.unwrap().entries.remove(0);
    let ops = vec![Op::Put { key: entry.key, value: with_negative_count(&entry.value).into() }];
    harness.store.commit(Txn { conditions: Vec::new(), ops }).await.unwrap();
}

async fn new_cluster(harness: &Harness, source: &ClusterContent) -> NewCluster {
    harness.registry.new_cluster("root", "copy", json!({}), source.base_uid()).await.unwrap()
}

/// Publishes the copy, and checks that it has the Deployment without the invalid count.
async fn assert_repaired(harness: &Harness, copy: NewCluster) {
    let name = copy.logical_cluster().to_owned();
    copy.stage().await.unwrap().publish().await.unwrap();
    let copied = harness.call(&name, &format!("get {WEB}"), Value::Null).await.expect(200);
    assert_eq!(copied["status"], json!({"replicas": 1, "unavailableReplicas": 0}));
}

#[tokio::test]
async fn a_stored_invalid_status_stays_readable_writable_and_deletable() {
    let harness = with_deployment().await;
    store_negative_count(&harness).await;
    let stored = harness.call("a", &format!("get {WEB}"), Value::Null).await.expect(200);
    assert_eq!(stored["status"]["unavailableReplicas"], -7);
    harness.patch("a", WEB, "merge", json!({"spec": {"paused": true}})).await.expect(200);
    harness.patch("a", &format!("{WEB}/scale"), "merge", json!({"spec": {"replicas": 2}})).await.expect(200);
    patch_status(&harness, json!({"replicas": 2})).await.expect(200);
    let message = patch_status(&harness, json!({"readyReplicas": 3})).await.expect_error(422, "Invalid");
    assert!(message.contains("status.readyReplicas") && !message.contains("unavailableReplicas"), "{message}");
    harness.call("a", &format!("delete {WEB}"), Value::Null).await.expect(200);
    harness.call("a", &format!("get {WEB}"), Value::Null).await.expect(404);
}

#[tokio::test]
async fn a_fork_resets_an_invalid_field() {
    let harness = with_deployment().await;
    store_negative_count(&harness).await;
    let source = harness.registry.read_cluster("a").await.unwrap();
    let mut copy = new_cluster(&harness, &source).await;
    copy.set_content(source);
    assert_repaired(&harness, copy).await;
}

#[tokio::test]
async fn an_import_resets_an_invalid_field() {
    let harness = with_deployment().await;
    let source = harness.registry.read_cluster("a").await.unwrap();
    let mut copy = new_cluster(&harness, &source).await;
    let (path, json) = source.export().map(Result::unwrap).find(|(path, _)| path.ends_with("/web")).unwrap();
    copy.import(path, &with_negative_count(&json)).await.unwrap();
    assert_repaired(&harness, copy).await;
}

#[tokio::test]
async fn a_pod_keeps_its_qos_class_if_a_status_omits_it() {
    let harness = Harness::new().await;
    harness.call("a", "create /api/v1/namespaces/default/pods", pod("web")).await.expect(201);
    let patch = json!({"status": {"qosClass": null, "phase": "Running"}});
    let updated = harness.patch("a", "/api/v1/namespaces/default/pods/web/status", "merge", patch).await.expect(200);
    assert_eq!(updated["status"]["qosClass"], "BestEffort");
}
