//! Creating and purging logical clusters.
//!
//! A logical cluster is the isolated Kubernetes API behind a Cluster object. The harness starts with `a`, `b` and
//! `root`, which holds the Cluster objects. Purging deletes all data of a logical cluster.

use crate::support::*;
use apiserver::pki;
use apiserver::registry::LogicalClusterKind;
use serde_json::{Value, json};
use store::{KeyRange, RangeOptions, Store as _};

const CLUSTERS: &str = "/apis/socialweb.computer/v1alpha1/clusters";

/// Creates a Cluster with a client-chosen `status.logicalCluster`, which the server should ignore.
async fn create(harness: &Harness, name: &str) -> Value {
    let cluster = json!({"metadata": {"name": name}, "spec": {}, "status": {"logicalCluster": "chosen"}});
    harness.call("root", &format!("create {CLUSTERS}"), cluster).await.expect(201)
}

#[tokio::test]
async fn cluster_object_creates_its_logical_cluster() {
    let harness = Harness::new().await;
    let initial_revision = harness.store.revision().0;
    let created = create(&harness, "demo").await;
    assert_eq!(harness.store.revision().0, initial_revision + 1, "the create should take one transaction");
    assert_eq!(created["metadata"]["finalizers"], json!([api::CLUSTER_FINALIZER]));
    let logical_name = created["status"]["logicalCluster"].as_str().unwrap().to_owned();
    let suffix = logical_name.strip_prefix("demo-").unwrap();
    assert!(suffix.len() == 8 && suffix.chars().all(|c| c.is_ascii_hexdigit()), "{logical_name}");
    let record = harness.registry.logical_cluster(&logical_name).await.unwrap().unwrap();
    assert_eq!((record.name.as_str(), record.kind), (logical_name.as_str(), LogicalClusterKind::Cluster));
    let namespaces = harness.call(&logical_name, "list /api/v1/namespaces", Value::Null).await.expect(200);
    assert_eq!(namespaces["items"].as_array().unwrap().len(), 4);
    // `status.logicalCluster` is immutable.
    let status = json!({"status": {"phase": "Ready", "logicalCluster": "other"}});
    let updated = harness.patch("root", &format!("{CLUSTERS}/demo/status"), "merge", status).await.expect(200);
    assert_eq!(
        (updated["status"]["logicalCluster"].as_str(), updated["status"]["phase"].as_str()),
        (Some(logical_name.as_str()), Some("Ready"))
    );
    let initial_revision = harness.store.revision();
    let cluster = json!({"metadata": {"name": "dry"}, "spec": {}});
    harness.call("root", &format!("create {CLUSTERS}?dryRun=All"), cluster.clone()).await.expect(201);
    assert_eq!(harness.store.revision(), initial_revision);
    let mut invalid = cluster;
    invalid["metadata"]["name"] = "a.b".into();
    harness.call("root", &format!("create {CLUSTERS}"), invalid).await.expect_error(422, "Invalid");
}

#[tokio::test]
async fn purge_removes_all_data_and_prevents_name_reuse() {
    let harness = Harness::with(
        apiserver::registry::Options { purge_entries: 3, ..options() },
        store::memory::Options::default(),
    )
    .await;
    let logical_name = create(&harness, "demo").await["status"]["logicalCluster"].as_str().unwrap().to_owned();
    let other = create(&harness, "other").await["status"]["logicalCluster"].as_str().unwrap().to_owned();
    for cluster in [&logical_name, &other] {
        for n in 0..10 {
            harness.call(cluster, &format!("create {CONFIG_MAPS}"), config_map(&format!("x{n}"))).await.expect(201);
        }
        let service = json!({"metadata": {"name": "s"}, "spec": {"ports": [{"port": 80}]}});
        harness.call(cluster, "create /api/v1/namespaces/default/services", service).await.expect(201);
    }
    let mut watch = harness.watch(&logical_name, &format!("{CONFIG_MAPS}?fieldSelector=metadata.name=x0")).await;
    assert_eq!(watch.next_summary().await, "ADDED x0");
    for _ in 0..2 {
        harness.registry.purge_logical_cluster(&logical_name).await.unwrap();
        assert!(harness.registry.logical_cluster(&logical_name).await.unwrap().is_none());
        assert!(!harness.registry.has_logical_cluster(&logical_name).await.unwrap());
    }
    assert_eq!(watch.next_summary().await, "DELETED x0");
    harness.call(&logical_name, &format!("get {CONFIG_MAPS}/x1"), Value::Null).await.expect_error(404, "NotFound");
    harness.call(&logical_name, &format!("create {CONFIG_MAPS}"), config_map("y")).await.expect_error(404, "NotFound");
    let everything = harness.store.range(&KeyRange::prefix(""), RangeOptions::default()).await.unwrap();
    let remaining_keys: Vec<String> = everything
        .entries
        .iter()
        .map(|entry| String::from_utf8_lossy(&entry.key).into_owned())
        .filter(|key| key.contains(&logical_name))
        .collect();
    // Only the marker that prevents reuse of the name remains.
    assert_eq!(remaining_keys, [format!("deny/{logical_name}")]);
    let other_objects = harness.call(&other, &format!("list {CONFIG_MAPS}"), Value::Null).await.expect(200);
    assert_eq!(other_objects["items"].as_array().unwrap().len(), 11);
    let ca = pki::new_client_authority(&logical_name).unwrap();
    let again = harness.registry.create_logical_cluster(&logical_name, LogicalClusterKind::Cluster, ca).await;
    assert_eq!(again.unwrap_err().code, 409);
    // Purging a cluster that never existed succeeds.
    harness.registry.purge_logical_cluster("never").await.unwrap();
}

#[tokio::test]
async fn logical_cluster_creation_is_idempotent() {
    let harness = Harness::new().await;
    let ca = pki::new_client_authority("a").unwrap();
    let initial = harness.registry.logical_cluster("a").await.unwrap().unwrap();
    let again = harness.registry.create_logical_cluster("a", LogicalClusterKind::Workspace, ca).await.unwrap();
    assert_eq!(again, initial);
    let records = harness.registry.logical_clusters().await.unwrap();
    assert_eq!(records.iter().map(|record| record.name.as_str()).collect::<Vec<_>>(), ["a", "b", "root"]);
    let ca = pki::new_client_authority("x").unwrap();
    assert_eq!(
        harness.registry.create_logical_cluster("x/y", LogicalClusterKind::Cluster, ca).await.unwrap_err().code,
        400
    );
}
