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
const CONFIG_MAPS_PATH: &str = "/api/v1/namespaces/default/configmaps";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Number of requests in flight from the quiet cluster
    #[arg(long = "share", value_name = "N", default_value_t = 2)]
    quiet_concurrency: usize,
    /// Concurrency of the flooding cluster, as a multiple of --share
    #[arg(long = "flood", value_name = "N", default_value_t = 10)]
    flood_factor: usize,
    /// Number of rounds, each with a baseline phase and a flood phase
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Duration of each phase in seconds
    #[arg(long = "seconds", value_name = "SECONDS", default_value_t = 4)]
    phase_seconds: u64,
    /// Maximum ratio of the p99 under flood to the p99 without it
    #[arg(long = "bound", value_name = "RATIO", default_value_t = 2.0)]
    max_p99_ratio: f64,
}

/// Runs the benchmark and prints its figures.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    let state_dir = tempfile::tempdir()?;
    let server = Server::start(program, state_dir.path()).await?;
    let quiet_client = client(&create_cluster(&server.client, "quiet").await?)?;
    let flood_kubeconfig = state_dir.path().join("noisy.kubeconfig");
    std::fs::write(&flood_kubeconfig, create_cluster(&server.client, "noisy").await?)?;
    let flood_client = client(&std::fs::read_to_string(&flood_kubeconfig)?)?;
    let duration = Duration::from_secs(options.phase_seconds);
    // Both clusters get the same objects, so that only the request rate differs.
    for client in [&quiet_client, &flood_client] {
        create_config_maps(client, options.quiet_concurrency * options.flood_factor).await?;
    }
    // Warm up.
    measure_latency(&quiet_client, options.quiet_concurrency, duration).await?;

    let (mut baseline, mut under_flood, mut flood_requests) = (Vec::new(), Vec::new(), 0);
    let monitor = StallMonitor::start()?;
    for _ in 0..options.rounds {
        baseline.extend(measure_latency(&quiet_client, options.quiet_concurrency, duration).await?);
        let flood = FloodProcess::start(&flood_kubeconfig, options.quiet_concurrency * options.flood_factor)?;
        // Let the flood connect and reach a steady state.
        tokio::time::sleep(RETRY_INTERVAL * 10).await;
        under_flood.extend(measure_latency(&quiet_client, options.quiet_concurrency, duration).await?);
        flood_requests += flood.stop()?;
    }
    match monitor.stop() {
        Ok(stalls) => exclude_stalled(&stalls, &mut baseline, &mut under_flood)?,
        Err(error) => println!("cannot detect CPU stalls: {error:#}"),
    }
    println!("quiet cluster: {} baseline requests, {} under flood", baseline.len(), under_flood.len());
    println!("flooding cluster ({}x the concurrency): {flood_requests} requests", options.flood_factor);
    for operation in Operation::ALL {
        let samples_of_operation = |samples: &[Sample]| {
            samples.iter().filter(|sample| sample.operation == operation).copied().collect::<Vec<_>>()
        };
        let (mut baseline, mut under_flood) = (samples_of_operation(&baseline), samples_of_operation(&under_flood));
        let [(p50, p99), (flooded_p50, flooded_p99)] = [p50_and_p99(&mut baseline)?, p50_and_p99(&mut under_flood)?];
        println!("{operation:?}: p50 {p50:.2?}, p99 {p99:.2?}; flooded p50 {flooded_p50:.2?}, p99 {flooded_p99:.2?}");
    }
    let ratio = p99_ratio(&mut baseline, &mut under_flood)?;
    println!("p99 under flood / baseline p99: {ratio:.2} (target: at most {:.2})", options.max_p99_ratio);
    ensure!(ratio <= options.max_p99_ratio, "a flood slows another cluster by more than {:.2}x", options.max_p99_ratio);
    Ok(())
}

/// Creates a cluster and returns its kubeconfig.
async fn create_cluster(admin: &Client, name: &str) -> Result<String> {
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
async fn create_config_maps(client: &Client, worker_count: usize) -> Result<()> {
    for worker in 0..worker_count {
        let metadata = ObjectMeta {
            name: Some(config_map_name(worker)),
            namespace: Some(NAMESPACE.to_owned()),
            ..ObjectMeta::default()
        };
        let data = BTreeMap::from([("payload".to_owned(), "x".repeat(1000))]);
        client.create(&ConfigMap { metadata, data: Some(data), ..ConfigMap::default() }).await?;
    }
    Ok(())
}

/// Sends requests for `duration` and returns their latencies.
async fn measure_latency(client: &Client, worker_count: usize, duration: Duration) -> Result<Vec<Sample>> {
    let deadline = Instant::now() + duration;
    let workers = (0..worker_count).map(|worker| async move {
        let mut samples = Vec::new();
        for iteration in 0..usize::MAX {
            if Instant::now() >= deadline {
                break;
            }
            let started = Instant::now();
            let operation = Operation::ALL[iteration % Operation::ALL.len()];
            send_request(client, worker, iteration, operation).await?;
            samples.push(Sample { operation, started, elapsed: started.elapsed() });
        }
        anyhow::Ok(samples)
    });
    let samples: Result<Vec<_>> = join_all(workers).await.into_iter().collect();
    Ok(samples?.concat())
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
async fn send_request(client: &Client, worker: usize, iteration: usize, operation: Operation) -> Result<()> {
    let name = config_map_name(worker);
    let (method, path, body) = match operation {
        Operation::Patch => (
            Method::PATCH,
            format!("{CONFIG_MAPS_PATH}/{name}"),
            json!({"data": {"turn": iteration.to_string()}}).to_string(),
        ),
        Operation::Get => (Method::GET, format!("{CONFIG_MAPS_PATH}/{name}"), String::new()),
        Operation::List => (Method::GET, CONFIG_MAPS_PATH.to_owned(), String::new()),
    };
    let response = client.raw(method, &path, "application/merge-patch+json", body.into()).await?;
    ensure!(response.status().is_success(), "{path}: {}", response.status());
    let mut body = response.into_body();
    while let Some(frame) = body.frame().await {
        frame.map_err(anyhow::Error::from_boxed)?;
    }
    Ok(())
}

fn config_map_name(worker: usize) -> String {
    format!("worker-{worker}")
}

/// Removes the samples that overlap a CPU stall.
fn exclude_stalled(stalls: &[Stall], baseline: &mut Vec<Sample>, under_flood: &mut Vec<Sample>) -> Result<()> {
    let (unfiltered_ratio, total_samples) = (p99_ratio(baseline, under_flood)?, baseline.len() + under_flood.len());
    for samples in [&mut *baseline, &mut *under_flood] {
        samples.retain(|sample| {
            stalls.iter().all(|(start, end)| sample.started + sample.elapsed < *start || *end < sample.started)
        });
    }
    let (stall_count, stall_duration) =
        (stalls.len(), stalls.iter().map(|(start, end)| *end - *start).sum::<Duration>());
    let excluded = total_samples - baseline.len() - under_flood.len();
    println!("the hypervisor stalled a CPU {stall_count} times, for {stall_duration:.0?} in total");
    println!("requests excluded because of stalls: {excluded}; with them, the p99 ratio is {unfiltered_ratio:.2}");
    Ok(())
}

/// The p99 under flood divided by the p99 without it.
fn p99_ratio(baseline: &mut [Sample], under_flood: &mut [Sample]) -> Result<f64> {
    Ok(p50_and_p99(under_flood)?.1.as_secs_f64() / p50_and_p99(baseline)?.1.as_secs_f64())
}

/// Returns the p50 and the p99.
fn p50_and_p99(samples: &mut [Sample]) -> Result<(Duration, Duration)> {
    samples.sort_unstable_by_key(|sample| sample.elapsed);
    let percentile = |percent: usize| samples.get(samples.len() * percent / 100).map(|sample| sample.elapsed);
    percentile(50).zip(percentile(99)).context("no request completed")
}

/// A child process that sends requests continuously. It runs under `SCHED_IDLE`, so that, like a remote client, it
/// takes no CPU time from the server or from the measuring client.
struct FloodProcess(Child);

impl FloodProcess {
    fn start(kubeconfig: &Path, worker_count: usize) -> Result<Self> {
        let child = Command::new("chrt")
            .args(["--idle", "0"])
            .arg(std::env::current_exe()?)
            // `--program` is a required flag, but the `flood` subcommand does not use it.
            .args(["--program", "-", "flood", "--workers", &worker_count.to_string(), "--kubeconfig"])
            .arg(kubeconfig)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start the flood process")?;
        Ok(Self(child))
    }

    /// Stops the flood and returns its number of successful requests.
    fn stop(mut self) -> Result<usize> {
        drop(self.0.stdin.take());
        let mut stdout = String::new();
        self.0.stdout.take().context("the flood process has no stdout")?.read_to_string(&mut stdout)?;
        stdout.trim().parse().context("the flood failed")
    }
}

impl Drop for FloodProcess {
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
    let success_count = AtomicUsize::new(0);
    let workers = (0..options.workers).map(|worker| {
        let (client, success_count) = (&client, &success_count);
        async move {
            for iteration in 0..usize::MAX {
                match send_request(client, worker, iteration, Operation::ALL[iteration % Operation::ALL.len()]).await {
                    Ok(()) => drop(success_count.fetch_add(1, Ordering::Relaxed)),
                    Err(_) => tokio::time::sleep(RETRY_INTERVAL).await,
                }
            }
        }
    });
    let stdin_closed = tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()));
    tokio::select! {
        _ = join_all(workers) => {}
        stdin_closed = stdin_closed => drop(stdin_closed??),
    }
    println!("{}", success_count.into_inner());
    Ok(())
}
