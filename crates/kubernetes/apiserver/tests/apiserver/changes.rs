//! Tells which clusters have had no write since a revision, with and without the store's history.

use crate::support::{TestServer, post, start_pair};
use apimachinery::auth::GROUP_MASTERS;
use serde_json::json;
use std::collections::HashSet;
use std::sync::Arc;
use store::Store;

const CLUSTERS: [&str; 4] = ["active", "changed", "hibernated", "woken"];

async fn write(server: &TestServer, cluster: &str) {
    let path = format!("/clusters/{cluster}/api/v1/namespaces/default/configmaps");
    let response = post(&server.local(&[GROUP_MASTERS]), &path, json!({"metadata": {"name": "new"}})).await;
    assert_eq!(response.status, 201);
}

async fn hibernate(server: &TestServer, cluster: &str) {
    let markers = server.server.hibernation_store();
    let prepared_at = markers.prepare(cluster).await.unwrap().unwrap();
    assert!(markers.commit(cluster, prepared_at, None).await.unwrap());
}

async fn unchanged(server: &TestServer, since: u64) -> Vec<&'static str> {
    let mut clusters = HashSet::from(CLUSTERS.map(str::to_owned));
    server.server.accounts().retain_unchanged(&mut clusters, since).await.unwrap();
    CLUSTERS.into_iter().filter(|name| clusters.contains(*name)).collect()
}

#[tokio::test]
async fn a_cluster_with_a_write_of_another_server_is_never_unchanged() {
    let store: Arc<dyn Store> = Arc::new(store::Memory::default());
    let [reader, writer] = start_pair(&store).await;
    for cluster in CLUSTERS {
        writer.create_cluster(cluster).await;
    }
    hibernate(&writer, "hibernated").await;
    hibernate(&writer, "woken").await;
    let since = reader.server.accounts().retain_unchanged(&mut HashSet::new(), 0).await.unwrap();
    assert_eq!(unchanged(&reader, since).await, CLUSTERS);

    write(&writer, "changed").await;
    write(&writer, "woken").await;
    hibernate(&writer, "woken").await;
    assert_eq!(unchanged(&reader, since).await, ["active", "hibernated"]);
    store.compact(store.revision()).await.unwrap();
    assert_eq!(unchanged(&reader, since).await, ["hibernated"]);
    assert_eq!(unchanged(&reader, u64::MAX).await, [""; 0]);
}
