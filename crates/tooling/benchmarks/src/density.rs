//! `density`: measures the resource usage of idle clusters.
//!
//! One server process hosts many virtual Kubernetes clusters, each defined by a `Cluster` object. An idle cluster has
//! no nodes, so the benchmark samples only the server process.

pub(crate) mod used;

use crate::server::{Server, Usage};
use anyhow::{Context, Result, ensure};
use api::{API_VERSION, Cluster, ClusterPhase};
use controller_runtime::{Client, DeleteOptions, ListOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::path::Path;
use std::time::{Duration, Instant};
use test_artifacts::{Bound, Figure};

/// How long controllers and the allocator get to settle before memory is sampled.
const SETTLE_TIME: Duration = Duration::from_secs(8);
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const TARGET_KIB_PER_CLUSTER: f64 = 32.0;
const TARGET_CREATES_PER_SECOND: f64 = 500.0;

/// Creates clusters up to each of `cluster_counts` and prints the server's resource usage. Then measures their
/// deletion, and a restart after a crash.
pub(crate) async fn run(program: &Path, cluster_counts: &[usize], concurrency: usize) -> Result<()> {
    let state_dir = tempfile::tempdir()?;
    let server = Server::start(program, state_dir.path()).await?;
    println!("empty server: ready after {:.1} ms", millis(server.ready_after));
    println!("empty server: {}", settled_usage(&server).await?);
    // Warm up, so that one-time initialisation is part of the baseline.
    create_clusters(&server.client, 0..1, 1).await?;
    wait_until_ready(&server.client, 1).await?;
    delete_clusters(&server.client, 1, 1).await?;
    let baseline = settled_usage(&server).await?;
    println!("baseline after creating and deleting one cluster: {baseline}");

    let (mut previous_count, mut previous_usage) = (0, baseline);
    for &count in cluster_counts {
        ensure!(count > previous_count, "--clusters must be in ascending order");
        let (elapsed, mut latencies) = create_clusters(&server.client, previous_count..count, concurrency).await?;
        latencies.sort();
        wait_until_ready(&server.client, count).await?;
        let usage = settled_usage(&server).await?;
        let rate = (count - previous_count) as f64 / elapsed.as_secs_f64();
        println!(
            "{count} clusters: {rate:.0} creates/s, create p50 {:.2} ms, p99 {:.2} ms",
            millis(latencies[latencies.len() / 2]),
            millis(latencies[latencies.len() * 99 / 100])
        );
        let kib_per_cluster = (usage.rss_kib as f64 - previous_usage.rss_kib as f64) / (count - previous_count) as f64;
        println!("{count} clusters: {usage}; {kib_per_cluster:.1} KiB per added cluster");
        let figure = |quantity, value| Figure::new(&format!("{count}/{quantity}"), value);
        figure("rate", rate).with_target(Bound::AtLeast(TARGET_CREATES_PER_SECOND)).record()?;
        figure("memory", kib_per_cluster).with_target(Bound::AtMost(TARGET_KIB_PER_CLUSTER)).record()?;
        figure("threads", usage.threads as f64 - previous_usage.threads as f64).record()?;
        figure("tasks", usage.tasks as f64 - previous_usage.tasks as f64).record()?;
        figure("sockets", usage.sockets as f64 - previous_usage.sockets as f64).record()?;
        (previous_count, previous_usage) = (count, usage);
    }

    let (max_count, peak_usage) = (previous_count, previous_usage);
    let elapsed = delete_clusters(&server.client, max_count, concurrency).await?;
    // Wait longer than usual, because idle threads and caches have their own expiry timers.
    tokio::time::sleep(SETTLE_TIME * 5).await;
    let usage_after_deletion = settled_usage(&server).await?;
    let growth_kib = peak_usage.rss_kib.saturating_sub(baseline.rss_kib).max(1);
    let released_kib = peak_usage.rss_kib.saturating_sub(usage_after_deletion.rss_kib);
    println!("deleting {max_count} clusters: {:.1} s", elapsed.as_secs_f64());
    println!(
        "after deletion: {usage_after_deletion}; {:.0} % of the added memory was released",
        100.0 * released_kib as f64 / growth_kib as f64
    );

    create_clusters(&server.client, 0..max_count, concurrency).await?;
    server.kill()?;
    let server = Server::start(program, state_dir.path()).await?;
    println!("restart with {max_count} clusters after a crash: ready after {:.1} ms", millis(server.ready_after));
    wait_until_ready(&server.client, max_count).await?;
    println!("restarted with {max_count} clusters: {}", settled_usage(&server).await?);
    Ok(())
}

async fn settled_usage(server: &Server) -> Result<Usage> {
    tokio::time::sleep(SETTLE_TIME).await;
    server.usage().await
}

/// Creates clusters, and returns the total time and each request's latency.
async fn create_clusters(
    client: &Client,
    indexes: std::ops::Range<usize>,
    concurrency: usize,
) -> Result<(Duration, Vec<Duration>)> {
    let started = Instant::now();
    let latencies = stream::iter(indexes)
        .map(|index| async move {
            let cluster = Cluster {
                api_version: API_VERSION.to_owned(),
                kind: "Cluster".to_owned(),
                metadata: ObjectMeta { name: Some(cluster_name(index)), ..ObjectMeta::default() },
                ..Cluster::default()
            };
            let started = Instant::now();
            client.create(&cluster).await.with_context(|| format!("cluster {index}"))?;
            anyhow::Ok(started.elapsed())
        })
        .buffer_unordered(concurrency)
        .try_collect()
        .await?;
    Ok((started.elapsed(), latencies))
}

async fn wait_until_ready(client: &Client, count: usize) -> Result<()> {
    let started = Instant::now();
    loop {
        let clusters: Vec<Cluster> = client.list("", &ListOptions::default()).await?;
        let ready_count = clusters.iter().filter(|cluster| cluster.status.phase == ClusterPhase::Ready).count();
        if ready_count == count {
            return Ok(());
        }
        ensure!(started.elapsed() < WAIT_TIMEOUT, "{ready_count} of {count} clusters are Ready after {WAIT_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Deletes clusters and returns how long it took until all were gone.
async fn delete_clusters(client: &Client, count: usize, concurrency: usize) -> Result<Duration> {
    let started = Instant::now();
    stream::iter(0..count)
        .map(|index| async move { client.delete::<Cluster>("", &cluster_name(index), &DeleteOptions::default()).await })
        .buffer_unordered(concurrency)
        .try_collect::<Vec<()>>()
        .await?;
    loop {
        let remaining: Vec<Cluster> = client.list("", &ListOptions::default()).await?;
        if remaining.is_empty() {
            return Ok(started.elapsed());
        }
        ensure!(started.elapsed() < WAIT_TIMEOUT, "{} clusters are left after {WAIT_TIMEOUT:?}", remaining.len());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(crate) fn cluster_name(index: usize) -> String {
    format!("density-{index}")
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
