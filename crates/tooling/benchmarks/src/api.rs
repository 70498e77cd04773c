//! `api`: compares the latency of API requests with raw etcd at the same durability, and their CPU time and rate with
//! kube-apiserver (see [`throughput`]).
//!
//! The two servers are measured in alternating rounds, so that noise from the disk or the host affects both. Both use
//! TLS with client certificates, as etcd does in Kubernetes. The API server also authorizes, validates and tracks
//! managed fields, while etcd only stores and returns the same bytes.

mod api_server;
mod backend;
pub(crate) mod etcd;
mod grpc;
pub(crate) mod kube_apiserver;
pub(crate) mod latencies;
mod objects;
mod throughput;
pub(crate) mod tls;

use crate::server::{Server, peak_rss_kib};
use crate::targets::MissedTargets;
use anyhow::{Context, Result, ensure};
use api_server::ApiServerClient;
use backend::{Backend, ObjectKey};
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use latencies::Latencies;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use test_artifacts::{Bound, Figure};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Bytes of data in each ConfigMap.
const PAYLOAD_BYTES: usize = 512;
/// Each measurement is split into this many rounds, and the two servers take turns in each round.
const ROUNDS: usize = 5;
const CONCURRENT_GET_COUNT: usize = 20_000;
const CONCURRENT_UPDATE_COUNT: usize = 5_000;
const SMALL_LIST_REQUEST_COUNT: usize = 100;
const LARGE_LIST_REQUEST_COUNT: usize = 10;
const SINGLE_WATCH_WRITE_COUNT: usize = 200;
const FAN_OUT_WRITE_COUNT: usize = 20;
const WATCHES_PER_CONNECTION: usize = 100;
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct Options {
    /// Number of requests in each sequential measurement
    #[arg(long = "single", value_name = "N", default_value_t = 2_000)]
    sequential_requests: usize,
    /// Number of ConfigMaps in the small list
    #[arg(long = "small", value_name = "N", default_value_t = 500)]
    small_list_len: usize,
    /// Number of ConfigMaps in the large list
    #[arg(long = "large", value_name = "N", default_value_t = 50_000)]
    large_list_len: usize,
    /// Number of requests in flight in the concurrent measurements
    #[arg(long, default_value_t = 64)]
    concurrency: usize,
    /// Number of watches that receive each event in the fan-out measurement
    #[arg(long, default_value_t = 1_000)]
    watchers: usize,
    /// The etcd binary to compare with. If omitted, only the API server is measured
    #[arg(long)]
    etcd: Option<PathBuf>,
    /// The kube-apiserver binary to compare with
    #[arg(long, value_name = "FILE", requires = "etcd")]
    kube_apiserver: Option<PathBuf>,
    /// Skip the comparison with raw etcd
    #[arg(long, requires = "kube_apiserver")]
    only_kube_apiserver: bool,
    /// The kinds of objects in the comparison with kube-apiserver
    #[arg(long, value_delimiter = ',', default_value = "config-maps,pods,custom-resources")]
    kinds: Vec<objects::ObjectKind>,
    /// Seconds per operation and server in the comparison with kube-apiserver
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=600))]
    seconds: u64,
}

/// The latencies of one operation: first the API server's, then etcd's.
struct Measurement {
    operation: String,
    results: Vec<Latencies>,
}

impl Measurement {
    /// The median latencies of the API server and of etcd, in milliseconds.
    fn medians(&self) -> [f64; 2] {
        [0, 1].map(|index| self.results.get(index).map_or(f64::NAN, |result| result.percentile(50).as_secs_f64() * 1e3))
    }
}

/// Runs the benchmark and prints the results. Fails if a target is missed.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    let mut missed = MissedTargets::default();
    if let (Some(kube_program), Some(etcd_program)) = (&options.kube_apiserver, &options.etcd) {
        // Each kind gets new servers, so that the objects of another kind do not affect it.
        for kind in &options.kinds {
            let data_dir = tempfile::tempdir_in(program.parent().context("the program has no directory")?)?;
            let server = Server::start(program, &data_dir.path().join("server")).await?;
            let kube =
                kube_apiserver::Process::start(kube_program, etcd_program, &data_dir.path().join("kube"), &[]).await?;
            let sides = [
                throughput::Side { admin: server.admin_options()?, pids: vec![server.id()] },
                throughput::Side { admin: kube.admin.clone(), pids: vec![kube.id(), kube.etcd.id()] },
            ];
            throughput::run(&sides, *kind, Duration::from_secs(options.seconds), &mut missed).await?;
        }
    }
    if !options.only_kube_apiserver {
        compare_with_etcd(program, options, &mut missed).await?;
    }
    missed.into_result()
}

/// The target is that creating objects and listing the large namespace are no slower than in etcd.
async fn compare_with_etcd(program: &Path, options: &Options, missed: &mut MissedTargets) -> Result<()> {
    let Options { small_list_len, large_list_len, .. } = *options;
    // The default temporary directory may be a tmpfs, where fsync costs nothing.
    let data_dir = tempfile::tempdir_in(program.parent().context("the program has no directory")?)?;
    let server = Arc::new(Server::start(program, &data_dir.path().join("server")).await?);
    let api_server = ApiServerClient::new(server.clone(), PAYLOAD_BYTES);
    // The namespaces for the sequential creates, the two lists and the watches.
    for namespace in ["single", "small", "large", "watched"] {
        api_server.create_namespace(namespace).await?;
    }
    // etcd gets the JSON of this object as its value, so that both servers store the same number of bytes.
    let sample_key = ObjectKey { namespace: "watched", index: 0 };
    api_server.create(sample_key).await?;
    let sample_json = api_server.get_json(sample_key).await?;
    let etcd_process = match &options.etcd {
        Some(program) => Some(etcd::Process::start(program, &data_dir.path().join("etcd")).await?),
        None => None,
    };
    let mut backends: Vec<&dyn Backend> = vec![&api_server];
    let etcd;
    if let Some(etcd_process) = &etcd_process {
        etcd = etcd_process.connect(sample_json.clone()).await?;
        etcd.create(sample_key).await?;
        backends.push(&etcd);
    }

    println!("{:<36} {:>26} {:>26}", format!("operation ({}-byte objects)", sample_json.len()), "API server", "etcd");
    println!("{:<36} {1:>8} {2:>8} {3:>8} {1:>8} {2:>8} {3:>8}", "", "p50 ms", "p99 ms", "ops/s");
    let runner = Runner { backends };
    let sequential_creates = runner
        .measure_requests("create, sequential", options.sequential_requests, 1, |backend, n| {
            backend.create(key("single", n))
        })
        .await?;
    let concurrency = options.concurrency;
    runner
        .measure_requests("create, to fill the small list", small_list_len, concurrency, |backend, n| {
            backend.create(key("small", n))
        })
        .await?;
    let label = format!("create, {concurrency} concurrent");
    let concurrent_creates = runner
        .measure_requests(&label, large_list_len, concurrency, |backend, n| backend.create(key("large", n)))
        .await?;
    runner
        .measure_requests("get, sequential", options.sequential_requests, 1, |backend, n| {
            check_response_size(backend.get(key("large", n % large_list_len)), PAYLOAD_BYTES)
        })
        .await?;
    let label = format!("get, {concurrency} concurrent");
    runner
        .measure_requests(&label, CONCURRENT_GET_COUNT, concurrency, |backend, n| {
            check_response_size(backend.get(key("large", n % large_list_len)), PAYLOAD_BYTES)
        })
        .await?;
    let label = format!("update, {concurrency} concurrent");
    runner
        .measure_requests(&label, CONCURRENT_UPDATE_COUNT, concurrency, |backend, n| {
            backend.update(key("large", n % large_list_len))
        })
        .await?;
    // etcd has no equivalent of server-side apply.
    let started = Instant::now();
    let samples =
        run_concurrently(CONCURRENT_UPDATE_COUNT, concurrency, |n| api_server.apply(key("large", n % large_list_len)))
            .await?;
    let mut apply_latencies = Latencies::default();
    apply_latencies.add(samples, started.elapsed());
    print_row(&format!("apply, {concurrency} concurrent"), &[apply_latencies]);
    let label = format!("list, {small_list_len} objects");
    runner
        .measure_requests(&label, SMALL_LIST_REQUEST_COUNT, 1, |backend, _| {
            check_response_size(backend.list("small"), small_list_len * PAYLOAD_BYTES)
        })
        .await?;
    let label = format!("list, {large_list_len} objects");
    let large_lists = runner
        .measure_requests(&label, LARGE_LIST_REQUEST_COUNT, 1, |backend, _| {
            check_response_size(backend.list("large"), large_list_len * PAYLOAD_BYTES)
        })
        .await?;
    runner.measure_event_delivery(1, SINGLE_WATCH_WRITE_COUNT).await?;
    runner.measure_event_delivery(options.watchers, FAN_OUT_WRITE_COUNT).await?;

    let peak_memory = |pid| peak_rss_kib(pid).map_or_else(|| "unknown".to_owned(), |kib| format!("{} MiB", kib / 1024));
    let etcd_peak = etcd_process.as_ref().map_or_else(String::new, |etcd_process| peak_memory(etcd_process.id()));
    println!("{:<36} {:>26} {:>26}", "peak resident memory", peak_memory(server.id()), etcd_peak);
    println!();
    if etcd_process.is_none() {
        println!("no etcd to compare with: the targets were not checked");
        return Ok(());
    }
    let comparisons = [(&sequential_creates, "put"), (&concurrent_creates, "put"), (&large_lists, "range")];
    for (measurement, etcd_operation) in comparisons {
        let operation = &measurement.operation;
        let [ours, theirs] = measurement.medians();
        println!("{operation}: median latency is {:.2}x etcd's {etcd_operation} (target: at most 1x)", ours / theirs);
        missed.check(&Figure::new(operation, ours).with_peer(theirs).with_target(Bound::RatioAtMost(1.0)))?;
    }
    Ok(())
}

fn key(namespace: &str, index: usize) -> ObjectKey<'_> {
    ObjectKey { namespace, index }
}

/// Awaits a read and checks the size of the response.
async fn check_response_size(request: impl Future<Output = Result<usize>>, min_bytes: usize) -> Result<()> {
    let response_bytes = request.await?;
    ensure!(response_bytes >= min_bytes, "a read returned {response_bytes} bytes, expected at least {min_bytes}");
    Ok(())
}

/// Runs each measurement against every backend and prints its table row.
struct Runner<'a> {
    backends: Vec<&'a dyn Backend>,
}

impl Runner<'_> {
    /// Calls `send_request` with the indexes `0..request_count` for each backend, in alternating rounds.
    async fn measure_requests<'s, F>(
        &'s self,
        operation: &str,
        request_count: usize,
        concurrency: usize,
        send_request: impl Fn(&'s dyn Backend, usize) -> F,
    ) -> Result<Measurement>
    where
        F: Future<Output = Result<()>>,
    {
        let mut results = vec![Latencies::default(); self.backends.len()];
        for round in 0..ROUNDS {
            let indexes = round * request_count / ROUNDS..(round + 1) * request_count / ROUNDS;
            for (backend, results) in self.backends.iter().zip(&mut results) {
                let started = Instant::now();
                let samples =
                    run_concurrently(indexes.len(), concurrency, |n| send_request(*backend, indexes.start + n)).await?;
                results.add(samples, started.elapsed());
            }
        }
        print_row(operation, &results);
        Ok(Measurement { operation: operation.to_owned(), results })
    }

    /// Measures the time from the start of a write until each watcher receives the event.
    async fn measure_event_delivery(&self, watch_count: usize, write_count: usize) -> Result<()> {
        let mut results = Vec::new();
        for backend in &self.backends {
            let (sender, mut receiver) = mpsc::channel(watch_count);
            let (mut tasks, mut connection) = (JoinSet::new(), backend.connect().await?);
            for opened_watches in 1..=watch_count {
                let mut event_batches = connection.watch("watched").await?;
                let sender = sender.clone();
                tasks.spawn(async move {
                    while let Some(Ok(event_count)) = event_batches.next().await {
                        for _ in 0..event_count {
                            let _ = sender.send(Instant::now()).await;
                        }
                    }
                });
                if opened_watches % WATCHES_PER_CONNECTION == 0 {
                    connection = backend.connect().await?;
                }
            }
            let (mut latencies, started) = (Latencies::default(), Instant::now());
            let mut samples = Vec::new();
            for _ in 0..write_count {
                let write_started = Instant::now();
                backend.update(key("watched", 0)).await?;
                for _ in 0..watch_count {
                    let received_at = tokio::time::timeout(WATCH_TIMEOUT, receiver.recv()).await;
                    let received_at =
                        received_at.context("a watch missed a change")?.context("all watches have closed")?;
                    samples.push(received_at - write_started);
                }
            }
            latencies.add(samples, started.elapsed());
            results.push(latencies);
        }
        print_row(&format!("event delivery, {watch_count} watches"), &results);
        Ok(())
    }
}

fn print_row(operation: &str, results: &[Latencies]) {
    let results: Vec<String> = results.iter().map(ToString::to_string).collect();
    println!("{operation:<36} {}", results.join(" "));
}

/// Calls `request` with the indexes `0..count`, with up to `concurrency` calls in flight. Returns their latencies.
async fn run_concurrently<F: Future<Output = Result<()>>>(
    count: usize,
    concurrency: usize,
    request: impl Fn(usize) -> F,
) -> Result<Vec<Duration>> {
    stream::iter((0..count).map(&request))
        .map(|request| async {
            let started = Instant::now();
            request.await?;
            anyhow::Ok(started.elapsed())
        })
        .buffer_unordered(concurrency)
        .try_collect()
        .await
}
