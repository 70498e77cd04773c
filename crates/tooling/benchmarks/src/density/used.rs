//! `density --used`: measures clusters that hold objects but are idle, once they have hibernated.
//!
//! Each cluster has five stopped applications: a Deployment at zero replicas, a Service, a ConfigMap and a Secret.

use super::{POLL_INTERVAL, SETTLE_TIME, WAIT_TIMEOUT, cluster_name, create_clusters, millis, settled_usage};
use crate::process::{cpu_time, memory_kib};
use crate::server::Server;
use anyhow::{Context, Result, ensure};
use api::Cluster;
use controller_runtime::{ApiKind, Client, ListOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use serde_json::{Value, json};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::{Duration, Instant};

const APPLICATIONS: usize = 5;
const PAYLOAD_BYTES: usize = 4000;

/// Fills clusters up to each of `cluster_counts`, and prints the server's resource usage after they have hibernated.
/// Then measures a restart after a crash, and the time from a write until a controller has reacted to it.
pub(crate) async fn run(
    program: &Path,
    cluster_counts: &[usize],
    concurrency: usize,
    hibernate_after: &str,
) -> Result<()> {
    let (state_dir, flags) = (tempfile::tempdir()?, ["--hibernate-after", hibernate_after]);
    let server = Server::start_with_flags(program, state_dir.path(), &flags).await?;
    // The first cluster is part of the baseline, together with all one-time initialisation.
    fill_clusters(&server.client, 0..1, 1).await?;
    wait_until_hibernated(&server.client, 1).await?;
    let baseline = settled_usage(&server).await?;
    let baseline_kib = anonymous_kib(&server)?;
    println!("baseline with one used cluster: {baseline}; {baseline_kib} KiB anonymous");

    let mut previous_count = 1;
    for &count in cluster_counts {
        ensure!(count > previous_count, "--clusters must be greater than 1 and in ascending order");
        fill_clusters(&server.client, previous_count..count, concurrency).await?;
        wait_until_hibernated(&server.client, count).await?;
        // Wait longer than usual, because idle threads and caches have their own expiry timers.
        tokio::time::sleep(SETTLE_TIME * 8).await;
        let usage = settled_usage(&server).await?;
        let used_kib = anonymous_kib(&server)?;
        let per_cluster = (used_kib - baseline_kib) / (count - 1) as f64;
        println!("{count} used idle clusters: {usage}; {used_kib} KiB anonymous, {per_cluster:.1} KiB per cluster");
        let disk_per_cluster = store_kib(state_dir.path())? / count as f64;
        println!("{count} used idle clusters: {disk_per_cluster:.0} KiB of the store's data file per cluster");
        previous_count = count;
    }

    server.kill()?;
    let server = Server::start_with_flags(program, state_dir.path(), &flags).await?;
    let usage = settled_usage(&server).await?;
    println!(
        "restart with {previous_count} used idle clusters: ready after {:.1} ms, {:.0} ms of CPU in {SETTLE_TIME:?}; {usage}",
        millis(server.ready_after),
        millis(cpu_time(server.id())?)
    );
    println!("after the restart: {} KiB anonymous", anonymous_kib(&server)?);
    println!("a write to a hibernated cluster is reconciled after {:.1} ms", millis(time_wake(&server.client).await?));
    Ok(())
}

async fn fill_clusters(client: &Client, indexes: Range<usize>, concurrency: usize) -> Result<()> {
    create_clusters(client, indexes.clone(), concurrency).await?;
    let fill = async |index| {
        let tenant = tenant_client(client, index).await?;
        for (path, object) in (0..APPLICATIONS).flat_map(application) {
            tenant.post_json::<Value>(path, &object).await.with_context(|| format!("cluster {index}"))?;
        }
        anyhow::Ok(())
    };
    stream::iter(indexes).map(fill).buffer_unordered(concurrency).try_collect().await
}

/// Waits until a cluster is Ready, and returns its administrator's client.
pub(crate) async fn tenant_client(client: &Client, index: usize) -> Result<Client> {
    let (name, clusters, started) = (cluster_name(index), client.dynamic(ApiKind::of::<Cluster>()), Instant::now());
    while clusters.get("", &name).await?.is_none_or(|cluster| cluster["status"]["phase"] != "Ready") {
        ensure!(started.elapsed() < WAIT_TIMEOUT, "cluster {name} is not Ready after {WAIT_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let response = clusters.create_subresource("", &name, api::KUBECONFIG, &json!({})).await?;
    crate::server::client(response["status"]["kubeconfig"].as_str().context("the response contains no kubeconfig")?)
}

/// The objects of one application, each with the path of its collection.
fn application(number: usize) -> [(&'static str, Value); 4] {
    let name = format!("app-{number}");
    let (labels, data) = (json!({"app": name}), json!({"payload": "x".repeat(PAYLOAD_BYTES)}));
    let object = |api_version: &str, kind: &str, field: &str, value: &Value| json!({"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, field: value});
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": [{"name": "main", "image": "app"}]}});
    let deployment = json!({"replicas": 0, "selector": {"matchLabels": labels}, "template": template});
    let service = json!({"selector": labels, "ports": [{"port": 80}]});
    [
        ("/apis/apps/v1/namespaces/default/deployments", object("apps/v1", "Deployment", "spec", &deployment)),
        ("/api/v1/namespaces/default/services", object("v1", "Service", "spec", &service)),
        ("/api/v1/namespaces/default/configmaps", object("v1", "ConfigMap", "data", &data)),
        ("/api/v1/namespaces/default/secrets", object("v1", "Secret", "stringData", &data)),
    ]
}

async fn wait_until_hibernated(client: &Client, count: usize) -> Result<()> {
    let (started, timeout) = (Instant::now(), 3 * WAIT_TIMEOUT);
    loop {
        let clusters: Vec<Cluster> = client.list("", &ListOptions::default()).await?;
        let conditions = clusters.iter().flat_map(|cluster| &cluster.status.conditions);
        let hibernated_count = conditions.filter(|condition| condition.type_ == "Hibernated").count();
        if hibernated_count == count {
            return Ok(());
        }
        ensure!(started.elapsed() < timeout, "{hibernated_count} of {count} clusters hibernated within {timeout:?}");
        tokio::time::sleep(10 * POLL_INTERVAL).await;
    }
}

/// Creates a Service, and returns the time until its Endpoints exist.
async fn time_wake(client: &Client) -> Result<Duration> {
    let (tenant, [_, (path, service), ..]) = (tenant_client(client, 0).await?, application(APPLICATIONS));
    let endpoints_path = format!("/api/v1/namespaces/default/endpoints/app-{APPLICATIONS}");
    let started = Instant::now();
    tenant.post_json::<Value>(path, &service).await?;
    while let Err(error) = tenant.get_text(&endpoints_path).await {
        ensure!(error.is_not_found() && started.elapsed() < WAIT_TIMEOUT, "no Endpoints were created: {error}");
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    Ok(started.elapsed())
}

/// The server's resident memory without the pages of its executable, which the kernel may drop at any time.
fn anonymous_kib(server: &Server) -> Result<f64> {
    Ok(memory_kib(server.id(), "RssAnon")? as f64)
}

/// The disk space of the store's data file, which can be sparse.
fn store_kib(state_dir: &Path) -> Result<f64> {
    let file = state_dir.join("store/store.redb");
    let metadata = file.metadata().with_context(|| format!("cannot read the size of {}", file.display()))?;
    Ok(metadata.blocks() as f64 * 512.0 / 1024.0)
}
