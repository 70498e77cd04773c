//! The *markers* in the store that record which clusters are hibernated, and how informers follow them.

use super::fixture::{ApiServer, Controllers, apply};
use anyhow::{Context, Result, ensure};
use controller_runtime::{Client, ListOptions};
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::json;

async fn write_config_map(client: &Client, name: &str) -> Result<()> {
    let object = json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}});
    let status = apply(client, &format!("/api/v1/namespaces/default/configmaps/{name}"), &object).await?;
    ensure!(status.is_success(), "the write failed with {status}");
    Ok(())
}

/// The cluster of each cached ConfigMap.
fn cached(controllers: &Controllers) -> Vec<String> {
    let config_maps = controllers.informers.of::<ConfigMap>().store().all();
    config_maps.iter().map(|(key, _)| key.cluster.to_string()).collect()
}

#[tokio::test(start_paused = true)]
async fn every_process_caches_exactly_the_active_clusters() -> Result<()> {
    let api = ApiServer::open().await?;
    // The key order of these clusters' objects differs from the order of their names.
    let (active, hibernated) = (["a-b", "c", "e"], ["a", "a-a", "a0", "b", "d"]);
    for cluster in active.iter().chain(&hibernated) {
        let client = api.create_cluster(cluster).await?;
        for name in ["x", "y", "z"] {
            write_config_map(&client, name).await?;
        }
    }
    let three_of_each =
        |clusters: &[&'static str]| -> Vec<&str> { clusters.iter().flat_map(|name| [*name; 3]).collect() };
    let first = api.start_controllers();
    api.settle().await?;
    assert_eq!(first.hibernate(&hibernated).await?, hibernated.len());
    let second = api.start_controllers();
    api.settle().await?;
    assert_eq!(cached(&first), three_of_each(&active));
    assert_eq!(cached(&second), three_of_each(&active));

    // The API still serves all objects, and reading them wakes nothing.
    let all = ListOptions::default();
    assert_eq!(api.client.list::<ConfigMap>("", &all).await?.len(), 3 * (active.len() + hibernated.len()));
    ensure!(api.client.cluster("a").get::<ConfigMap>("default", "x").await?.is_some());
    api.client.cluster("b").delete::<ConfigMap>("default", "x", &Default::default()).await?;
    write_config_map(&api.client.cluster("b"), "w").await?;
    api.server.registry().purge_logical_cluster("d").await?;
    api.settle().await?;
    assert_eq!(cached(&first), three_of_each(&["a-b", "b", "c", "e"]));
    assert_eq!(cached(&second), cached(&first));
    let snapshot = api.server.hibernation_store().snapshot().await.map_err(anyhow::Error::from_boxed)?;
    assert_eq!(snapshot.markers.iter().map(|(name, _)| &**name).collect::<Vec<_>>(), ["a", "a-a", "a0"]);
    first.stop().await?;
    second.stop().await
}

#[tokio::test(start_paused = true)]
async fn a_write_after_the_preparation_prevents_hibernation() -> Result<()> {
    let api = ApiServer::open().await?;
    let (client, store) = (api.create_cluster("a").await?, api.server.hibernation_store());
    for has_write in [true, false] {
        let revision = store.prepare("a").await.map_err(anyhow::Error::from_boxed)?.context("no such cluster")?;
        // A crash at this point must leave the cluster active.
        ensure!(store.snapshot().await.map_err(anyhow::Error::from_boxed)?.markers.is_empty());
        if has_write {
            write_config_map(&client, "x").await?;
        }
        assert_eq!(store.commit("a", revision, None).await.map_err(anyhow::Error::from_boxed)?, !has_write);
    }
    assert_eq!(store.prepare("missing").await.map_err(anyhow::Error::from_boxed)?, None);
    Ok(())
}
