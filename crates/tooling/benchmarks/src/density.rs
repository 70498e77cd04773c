//! `density`: measures the resource usage of idle clusters.

use crate::server::{Server, Usage};
use anyhow::{Context, Result, ensure};
use api::{API_VERSION, Cluster, ClusterPhase};
use controller_runtime::{Client, DeleteOptions, ListOptions};
use futures_util::{StreamExt, TryStreamExt, stream};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long controllers and the allocator get to settle before memory is sampled.
const SETTLE_TIME: Duration = Duration::from_secs(8);
const WAIT_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the benchmark and prints its figures.
pub(crate) async fn run(program: &Path, counts: &[usize], concurrency: usize) -> Result<()> {
    let state = tempfile::tempdir()?;
    let server = Server::start(program, state.path()).await?;
    println!("empty server: ready after {:.1} ms", millis(server.ready_after));
    println!("empty server: {}", settled_usage(&server).await?);
    // Warm up, so that one-time initialisation is part of the baseline.
    create(&server.client, 0..1, 1).await?;
    wait_until_ready(&server.client, 1).await?;
    delete(&server.client, 1, 1).await?;
    let empty = settled_usage(&server).await?;
    println!("empty again after its first cluster: {empty}");

    let (mut existing, mut last) = (0, empty);
    for &count in counts {
        ensure!(count > existing, "the numbers of clusters must ascend");
        let (elapsed, mut latencies) = create(&server.client, existing..count, concurrency).await?;
        latencies.sort();
        wait_until_ready(&server.client, count).await?;
        let now = settled_usage(&server).await?;
        println!(
            "{count} clusters: {:.0} creates/s, create p50 {:.2} ms, p99 {:.2} ms",
            (count - existing) as f64 / elapsed.as_secs_f64(),
            millis(latencies[latencies.len() / 2]),
            millis(latencies[latencies.len() * 99 / 100])
        );
        let slope = (now.rss_kib as f64 - last.rss_kib as f64) / (count - existing) as f64;
        println!("{count} clusters: {now}; {slope:.1} KiB per cluster since {existing}");
        (existing, last) = (count, now);
    }

    let elapsed = delete(&server.client, existing, concurrency).await?;
    // Idle threads and caches are released on several timers.
    tokio::time::sleep(SETTLE_TIME * 5).await;
    let after = settled_usage(&server).await?;
    let grown = last.rss_kib.saturating_sub(empty.rss_kib).max(1);
    let released = last.rss_kib.saturating_sub(after.rss_kib);
    println!("delete of {existing} clusters: {:.1} s", elapsed.as_secs_f64());
    println!("empty again: {after}; {:.0} % of the growth was released", 100.0 * released as f64 / grown as f64);

    create(&server.client, 0..existing, concurrency).await?;
    server.kill()?;
    let server = Server::start(program, state.path()).await?;
    println!("restart with {existing} clusters after a crash: ready after {:.1} ms", millis(server.ready_after));
    wait_until_ready(&server.client, existing).await?;
    println!("restarted with {existing} clusters: {}", settled_usage(&server).await?);
    Ok(())
}

async fn settled_usage(server: &Server) -> Result<Usage> {
    tokio::time::sleep(SETTLE_TIME).await;
    server.usage().await
}

/// Creates clusters, and returns the total time and each request's latency.
async fn create(
    client: &Client,
    numbers: std::ops::Range<usize>,
    concurrency: usize,
) -> Result<(Duration, Vec<Duration>)> {
    let started = Instant::now();
    let latencies = stream::iter(numbers)
        .map(|number| async move {
            let cluster = Cluster {
                api_version: API_VERSION.to_owned(),
                kind: "Cluster".to_owned(),
                metadata: ObjectMeta { name: Some(name(number)), ..ObjectMeta::default() },
                ..Cluster::default()
            };
            let started = Instant::now();
            client.create(&cluster).await.with_context(|| format!("cluster {number}"))?;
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
        let ready = clusters.iter().filter(|cluster| cluster.status.phase == ClusterPhase::Ready).count();
        if ready == count {
            return Ok(());
        }
        ensure!(started.elapsed() < WAIT_TIMEOUT, "{ready} of {count} clusters are Ready after {WAIT_TIMEOUT:?}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Deletes clusters and returns how long it took until all were gone.
async fn delete(client: &Client, count: usize, concurrency: usize) -> Result<Duration> {
    let started = Instant::now();
    stream::iter(0..count)
        .map(|number| async move { client.delete::<Cluster>("", &name(number), &DeleteOptions::default()).await })
        .buffer_unordered(concurrency)
        .try_collect::<Vec<()>>()
        .await?;
    loop {
        let left: Vec<Cluster> = client.list("", &ListOptions::default()).await?;
        if left.is_empty() {
            return Ok(started.elapsed());
        }
        ensure!(started.elapsed() < WAIT_TIMEOUT, "{} clusters are left after {WAIT_TIMEOUT:?}", left.len());
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn name(number: usize) -> String {
    format!("density-{number}")
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
