//! `api`: compares the latency of API requests with raw etcd at the same durability.
//!
//! The two servers are measured in alternating rounds, so that noise from the disk or the host affects both. Both use
//! TLS with client certificates, as etcd does in Kubernetes. The API server also authorizes, validates and tracks
//! managed fields, while etcd only stores and returns the same bytes.

mod api_server;
mod backend;
mod etcd;
mod grpc;
mod latencies;
mod tls;

use crate::server::{Server, peak_rss_kib};
use anyhow::{Context, Result, ensure};
use api_server::ApiServerClient;
use backend::{Backend, ObjectKey};
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use latencies::Latencies;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Bytes of data in each ConfigMap.
const PAYLOAD_BYTES: usize = 512;
/// Number of alternating rounds per measurement.
const ROUNDS: usize = 5;
const WATCHES_PER_CONNECTION: usize = 100;
const WATCH_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct Options {
    /// Number of requests in each sequential measurement
    #[arg(long, default_value_t = 2_000)]
    single: usize,
    /// ConfigMaps in the small list
    #[arg(long, default_value_t = 500)]
    small: usize,
    /// ConfigMaps in the large list
    #[arg(long, default_value_t = 50_000)]
    large: usize,
    /// Requests in flight in the concurrent measurements
    #[arg(long, default_value_t = 64)]
    concurrency: usize,
    /// Number of watches in the fan-out measurement
    #[arg(long, default_value_t = 1_000)]
    watchers: usize,
    /// The etcd binary to compare with. If omitted, only the API server is measured
    #[arg(long)]
    etcd: Option<PathBuf>,
}

/// The latencies of one operation: first the API server's, then etcd's.
struct Row {
    operation: String,
    results: Vec<Latencies>,
}

impl Row {
    /// The API server's median latency divided by etcd's.
    fn ratio(&self) -> f64 {
        let median = |backend: usize| self.results.get(backend).map_or(f64::NAN, |f| f.percentile(50).as_secs_f64());
        median(0) / median(1)
    }
}

/// Runs the benchmark and prints the results. Fails if a create or the large list is slower than etcd.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    let Options { small, large, .. } = *options;
    // The default temporary directory may be a tmpfs, where fsync costs nothing.
    let state = tempfile::tempdir_in(program.parent().context("the program has no directory")?)?;
    let server = Arc::new(Server::start(program, &state.path().join("server")).await?);
    let api_server = ApiServerClient::new(server.clone(), PAYLOAD_BYTES);
    for group in ["single", "small", "large", "watched"] {
        api_server.create_group(group).await?;
    }
    let sample = ObjectKey { group: "watched", name: 0 };
    api_server.create(sample).await?;
    let value = api_server.read(sample).await?;
    let process = match &options.etcd {
        Some(program) => Some(etcd::Process::start(program, &state.path().join("etcd")).await?),
        None => None,
    };
    let mut backends: Vec<&dyn Backend> = vec![&api_server];
    let etcd;
    if let Some(process) = &process {
        etcd = process.backend(value.clone()).await?;
        etcd.create(sample).await?;
        backends.push(&etcd);
    }

    println!("{:<36} {:>26} {:>26}", format!("objects of {} bytes", value.len()), "server", "etcd");
    println!("{:<36} {1:>8} {2:>8} {3:>8} {1:>8} {2:>8} {3:>8}", "", "p50 ms", "p99 ms", "1/s");
    let bench = Bench { backends };
    let single = bench
        .requests("create, one at a time", options.single, 1, |backend, n| backend.create(key("single", n)))
        .await?;
    let concurrency = options.concurrency;
    bench.requests("fill the small list", small, concurrency, |backend, n| backend.create(key("small", n))).await?;
    let create = format!("create, {concurrency} at a time");
    let create = bench.requests(&create, large, concurrency, |backend, n| backend.create(key("large", n))).await?;
    bench
        .requests("get, one at a time", options.single, 1, |backend, n| {
            expect_bytes(backend.get(key("large", n % large)), PAYLOAD_BYTES)
        })
        .await?;
    let get = format!("get, {concurrency} at a time");
    bench
        .requests(&get, 20_000, concurrency, |backend, n| {
            expect_bytes(backend.get(key("large", n % large)), PAYLOAD_BYTES)
        })
        .await?;
    let update = format!("update, {concurrency} at a time");
    bench.requests(&update, 5_000, concurrency, |backend, n| backend.update(key("large", n % large))).await?;
    let started = Instant::now();
    let samples = run_concurrently(5_000, concurrency, |n| api_server.apply(key("large", n % large))).await?;
    let mut applied = Latencies::default();
    applied.add(samples, started.elapsed());
    print(&format!("apply, {concurrency} at a time"), &[applied]);
    let list = format!("list of {small}");
    bench.requests(&list, 100, 1, |backend, _| expect_bytes(backend.list("small"), small * PAYLOAD_BYTES)).await?;
    let list = format!("list of {large}");
    let list =
        bench.requests(&list, 10, 1, |backend, _| expect_bytes(backend.list("large"), large * PAYLOAD_BYTES)).await?;
    bench.watches(1, 200).await?;
    bench.watches(options.watchers, 20).await?;

    let peak = |id| peak_rss_kib(id).map_or_else(|| "unknown".to_owned(), |kib| format!("{} MiB", kib / 1024));
    let etcd_peak = process.as_ref().map_or_else(String::new, |process| peak(process.id()));
    println!("{:<36} {:>26} {:>26}", "peak resident memory", peak(server.id()), etcd_peak);
    println!();
    if process.is_none() {
        println!("no etcd to compare with: the targets were not checked");
        return Ok(());
    }
    let rows = [(&single, "put"), (&create, "put"), (&list, "range")];
    for (row, etcd_operation) in rows {
        println!("{}: {:.2} times as long as etcd's {etcd_operation}, at most 1", row.operation, row.ratio());
    }
    for (row, etcd_operation) in rows {
        ensure!(row.ratio() <= 1.0, "{}: slower than etcd's {etcd_operation}", row.operation);
    }
    Ok(())
}

fn key(group: &str, name: usize) -> ObjectKey<'_> {
    ObjectKey { group, name }
}

/// Awaits a read and checks the size of the response.
async fn expect_bytes(reading: impl Future<Output = Result<usize>>, min_bytes: usize) -> Result<()> {
    let length = reading.await?;
    ensure!(length >= min_bytes, "a read returned {length} bytes, expected at least {min_bytes}");
    Ok(())
}

struct Bench<'a> {
    backends: Vec<&'a dyn Backend>,
}

impl Bench<'_> {
    /// Sends `count` numbered requests to each server, in alternating rounds.
    async fn requests<'s, F>(
        &'s self,
        operation: &str,
        count: usize,
        concurrency: usize,
        request: impl Fn(&'s dyn Backend, usize) -> F,
    ) -> Result<Row>
    where
        F: Future<Output = Result<()>>,
    {
        let mut results = vec![Latencies::default(); self.backends.len()];
        for round in 0..ROUNDS {
            let numbers = round * count / ROUNDS..(round + 1) * count / ROUNDS;
            for (backend, results) in self.backends.iter().zip(&mut results) {
                let started = Instant::now();
                let samples =
                    run_concurrently(numbers.len(), concurrency, |n| request(*backend, numbers.start + n)).await?;
                results.add(samples, started.elapsed());
            }
        }
        print(operation, &results);
        Ok(Row { operation: operation.to_owned(), results })
    }

    /// Measures the time from the start of a write until each watcher receives the event.
    async fn watches(&self, watchers: usize, writes: usize) -> Result<()> {
        let mut results = Vec::new();
        for backend in &self.backends {
            let (sender, mut receiver) = mpsc::channel(watchers);
            let (mut tasks, mut connection) = (JoinSet::new(), backend.connect().await?);
            for number in 1..=watchers {
                let mut changes = connection.watch("watched").await?;
                let sender = sender.clone();
                tasks.spawn(async move {
                    while let Some(Ok(count)) = changes.next().await {
                        for _ in 0..count {
                            let _ = sender.send(Instant::now()).await;
                        }
                    }
                });
                if number % WATCHES_PER_CONNECTION == 0 {
                    connection = backend.connect().await?;
                }
            }
            let (mut latencies, started) = (Latencies::default(), Instant::now());
            let mut samples = Vec::new();
            for _ in 0..writes {
                let started = Instant::now();
                backend.update(key("watched", 0)).await?;
                for _ in 0..watchers {
                    let received = tokio::time::timeout(WATCH_TIMEOUT, receiver.recv()).await;
                    let received = received.context("a watch missed a change")?.context("all watches have closed")?;
                    samples.push(received - started);
                }
            }
            latencies.add(samples, started.elapsed());
            results.push(latencies);
        }
        print(&format!("write to event, {watchers} watching"), &results);
        Ok(())
    }
}

fn print(operation: &str, results: &[Latencies]) {
    let results: Vec<String> = results.iter().map(ToString::to_string).collect();
    println!("{operation:<36} {}", results.join(" "));
}

/// Sends numbered requests, `concurrency` at a time, and returns their latencies.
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
