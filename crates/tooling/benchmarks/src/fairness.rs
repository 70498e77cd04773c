//! `fairness`: measures the latency of a quiet cluster while another cluster floods the server.

use crate::server::{Server, client};
use crate::stalls::{Stall, StallMonitor};
use anyhow::{Context, Result, ensure};
use api::{API_VERSION, Cluster, ClusterPhase, KUBECONFIG};
use controller_runtime::{ApiKind, Client};
use futures_util::future::join_all;
use http::Method;
use http_body_util::BodyExt;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::json;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Delay after a rejected request, and between readiness polls.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
const NAMESPACE: &str = "default";
const OBJECTS: &str = "/api/v1/namespaces/default/configmaps";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Requests in flight from the quiet cluster
    #[arg(long, default_value_t = 2)]
    share: usize,
    /// Concurrency of the flooding cluster, as a multiple of --share
    #[arg(long, default_value_t = 10)]
    flood: usize,
    /// Number of rounds, each with a quiet phase and a flood phase
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Duration of each phase in seconds
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Maximum ratio of the p99 under flood to the p99 without it
    #[arg(long, default_value_t = 2.0)]
    bound: f64,
}

/// Runs the benchmark and prints its figures.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    let state = tempfile::tempdir()?;
    let server = Server::start(program, state.path()).await?;
    let quiet = client(&cluster(&server.client, "quiet").await?)?;
    let credential = state.path().join("noisy.kubeconfig");
    std::fs::write(&credential, cluster(&server.client, "noisy").await?)?;
    let noisy = client(&std::fs::read_to_string(&credential)?)?;
    let duration = Duration::from_secs(options.seconds);
    // Both clusters get the same objects, so that only the request rate differs.
    for client in [&quiet, &noisy] {
        prepare(client, options.share * options.flood).await?;
    }
    measure(&quiet, options.share, duration).await?;

    let (mut alone, mut flooded, mut flood_requests) = (Vec::new(), Vec::new(), 0);
    let monitor = StallMonitor::start()?;
    for _ in 0..options.rounds {
        alone.extend(measure(&quiet, options.share, duration).await?);
        let flood = Flood::start(&credential, options.share * options.flood)?;
        // Let the flood connect and reach a steady state.
        tokio::time::sleep(RETRY_INTERVAL * 10).await;
        flooded.extend(measure(&quiet, options.share, duration).await?);
        flood_requests += flood.stop()?;
    }
    match monitor.stop() {
        Ok(stalls) => exclude_stalled(&stalls, &mut alone, &mut flooded)?,
        Err(cause) => println!("cannot detect CPU stalls: {cause:#}"),
    }
    println!("requests of the quiet cluster: {} alone, {} under flood", alone.len(), flooded.len());
    println!("requests of the noisy cluster ({}x the concurrency): {flood_requests}", options.flood);
    for operation in Operation::ALL {
        let select = |samples: &[Sample]| {
            samples.iter().filter(|sample| sample.operation == operation).copied().collect::<Vec<_>>()
        };
        let (mut alone, mut flooded) = (select(&alone), select(&flooded));
        let [(p50, p99), (flooded_p50, flooded_p99)] = [percentiles(&mut alone)?, percentiles(&mut flooded)?];
        println!("{operation:?}: p50 {p50:.2?}, p99 {p99:.2?}; under flood {flooded_p50:.2?}, {flooded_p99:.2?}");
    }
    let ratio = ratio(&mut alone, &mut flooded)?;
    println!("p99 ratio: {ratio:.2}, at most {:.2}", options.bound);
    ensure!(ratio <= options.bound, "a flood slows another cluster by more than {:.2}x", options.bound);
    Ok(())
}

/// Creates a cluster and returns its kubeconfig.
async fn cluster(admin: &Client, name: &str) -> Result<String> {
    let cluster = Cluster {
        api_version: API_VERSION.to_owned(),
        kind: "Cluster".to_owned(),
        metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
        ..Cluster::default()
    };
    admin.create(&cluster).await?;
    let started = Instant::now();
    while admin.get::<Cluster>("", name).await?.is_none_or(|cluster| cluster.status.phase != ClusterPhase::Ready) {
        ensure!(started.elapsed() < READY_TIMEOUT, "the cluster {name} did not become Ready");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    let response = admin.dynamic(ApiKind::of::<Cluster>()).create_subresource("", name, KUBECONFIG, &json!({})).await?;
    Ok(response["status"]["kubeconfig"].as_str().context("the response contains no kubeconfig")?.to_owned())
}

/// Creates one ConfigMap per worker.
async fn prepare(client: &Client, workers: usize) -> Result<()> {
    for worker in 0..workers {
        let metadata =
            ObjectMeta { name: Some(name(worker)), namespace: Some(NAMESPACE.to_owned()), ..ObjectMeta::default() };
        let data = BTreeMap::from([("payload".to_owned(), "x".repeat(1000))]);
        client.create(&ConfigMap { metadata, data: Some(data), ..ConfigMap::default() }).await?;
    }
    Ok(())
}

/// Sends requests for `duration` and returns their latencies.
async fn measure(client: &Client, workers: usize, duration: Duration) -> Result<Vec<Sample>> {
    let end = Instant::now() + duration;
    let work = (0..workers).map(|worker| async move {
        let mut latencies = Vec::new();
        for iteration in 0.. {
            if Instant::now() >= end {
                break;
            }
            let started = Instant::now();
            let operation = Operation::ALL[iteration % Operation::ALL.len()];
            request(client, worker, iteration, operation).await?;
            latencies.push(Sample { operation, started, elapsed: started.elapsed() });
        }
        anyhow::Ok(latencies)
    });
    let latencies: Result<Vec<_>> = join_all(work).await.into_iter().collect();
    Ok(latencies?.concat())
}

/// The operations that each worker cycles through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Patch,
    Get,
    List,
}

impl Operation {
    const ALL: [Self; 3] = [Self::Patch, Self::Get, Self::List];
}

/// The timing of one request.
#[derive(Clone, Copy)]
struct Sample {
    operation: Operation,
    started: Instant,
    elapsed: Duration,
}

/// Sends a request and discards the response body, so that client-side parsing is not measured.
async fn request(client: &Client, worker: usize, iteration: usize, operation: Operation) -> Result<()> {
    let name = name(worker);
    let (method, path, body) = match operation {
        Operation::Patch => {
            (Method::PATCH, format!("{OBJECTS}/{name}"), json!({"data": {"turn": iteration.to_string()}}).to_string())
        }
        Operation::Get => (Method::GET, format!("{OBJECTS}/{name}"), String::new()),
        Operation::List => (Method::GET, OBJECTS.to_owned(), String::new()),
    };
    let response = client.raw(method, &path, "application/merge-patch+json", body.into()).await?;
    ensure!(response.status().is_success(), "{path}: {}", response.status());
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        frame.map_err(anyhow::Error::from_boxed)?;
    }
    Ok(())
}

fn name(worker: usize) -> String {
    format!("worker-{worker}")
}

/// Removes the samples that overlap a CPU stall.
fn exclude_stalled(stalls: &[Stall], alone: &mut Vec<Sample>, flooded: &mut Vec<Sample>) -> Result<()> {
    let (unfiltered_ratio, all) = (ratio(alone, flooded)?, alone.len() + flooded.len());
    for samples in [&mut *alone, &mut *flooded] {
        samples.retain(|request| {
            stalls.iter().all(|(from, to)| request.started + request.elapsed < *from || *to < request.started)
        });
    }
    let (times, time) = (stalls.len(), stalls.iter().map(|(from, to)| *to - *from).sum::<Duration>());
    let excluded = all - alone.len() - flooded.len();
    println!("the hypervisor stalled a CPU {times} times, for {time:.0?} in all");
    println!("requests excluded because of stalls: {excluded}; with them, the p99 ratio is {unfiltered_ratio:.2}");
    Ok(())
}

/// The p99 under flood divided by the p99 without it.
fn ratio(alone: &mut [Sample], flooded: &mut [Sample]) -> Result<f64> {
    Ok(percentiles(flooded)?.1.as_secs_f64() / percentiles(alone)?.1.as_secs_f64())
}

/// Returns the p50 and the p99.
fn percentiles(samples: &mut [Sample]) -> Result<(Duration, Duration)> {
    samples.sort_unstable_by_key(|sample| sample.elapsed);
    let at = |percent: usize| samples.get(samples.len() * percent / 100).map(|sample| sample.elapsed);
    at(50).zip(at(99)).context("no request completed")
}

/// A child process that sends requests continuously. It runs under `SCHED_IDLE`, so that, like a remote client, it
/// takes no CPU time from the server or from the measuring client.
struct Flood(Child);

impl Flood {
    fn start(kubeconfig: &Path, workers: usize) -> Result<Self> {
        let child = Command::new("chrt")
            .args(["--idle", "0"])
            .arg(std::env::current_exe()?)
            .args(["--program", "-", "flood", "--workers", &workers.to_string(), "--kubeconfig"])
            .arg(kubeconfig)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("the flood cannot be started")?;
        Ok(Self(child))
    }

    /// Stops the flood and returns its number of successful requests.
    fn stop(mut self) -> Result<usize> {
        drop(self.0.stdin.take());
        let mut succeeded = String::new();
        self.0.stdout.take().context("the flood process has no stdout")?.read_to_string(&mut succeeded)?;
        succeeded.trim().parse().context("the flood failed")
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Arguments of the flood's child process.
#[derive(clap::Args)]
pub(crate) struct FloodOptions {
    #[arg(long)]
    kubeconfig: PathBuf,
    #[arg(long)]
    workers: usize,
}

/// Sends requests until stdin closes, then prints the number that succeeded.
pub(crate) async fn flood(options: &FloodOptions) -> Result<()> {
    let client = client(&std::fs::read_to_string(&options.kubeconfig)?)?;
    let succeeded = AtomicUsize::new(0);
    let work = (0..options.workers).map(|worker| {
        let (client, succeeded) = (&client, &succeeded);
        async move {
            for iteration in 0.. {
                match request(client, worker, iteration, Operation::ALL[iteration % Operation::ALL.len()]).await {
                    Ok(()) => drop(succeeded.fetch_add(1, Ordering::Relaxed)),
                    Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
                }
            }
        }
    });
    let stdin_closed = tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()));
    tokio::select! {
        _ = join_all(work) => {}
        stdin_closed = stdin_closed => drop(stdin_closed??),
    }
    println!("{}", succeeded.into_inner());
    Ok(())
}
