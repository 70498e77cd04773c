//! `fairness`: what a cluster that floods the server does to the requests of another one.

use crate::halts::{Halt, Watch};
use crate::server::{Server, client};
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

const PATIENCE: Duration = Duration::from_secs(60);
/// How long somebody who is refused waits.
const PAUSE: Duration = Duration::from_millis(20);
const NAMESPACE: &str = "default";
const OBJECTS: &str = "/api/v1/namespaces/default/configmaps";

/// How it is measured.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// Requests that the quiet cluster has under way at a time
    #[arg(long, default_value_t = 2)]
    share: usize,
    /// How many times that the other one has
    #[arg(long, default_value_t = 10)]
    flood: usize,
    /// Times that quiet and flood alternate
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Seconds of each
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// The p99 under flood may be this many times the quiet one
    #[arg(long, default_value_t = 2.0)]
    bound: f64,
}

/// Runs the benchmark and prints its figures.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    let state = tempfile::tempdir()?;
    let server = Server::start(program, state.path()).await?;
    let quiet = client(&cluster(&server.client, "quiet").await?)?;
    let credential = state.path().join("loud.kubeconfig");
    std::fs::write(&credential, cluster(&server.client, "loud").await?)?;
    let loud = client(&std::fs::read_to_string(&credential)?)?;
    let length = Duration::from_secs(options.seconds);
    // Both have as many objects, so that only the number of requests differs.
    for client in [&quiet, &loud] {
        prepare(client, options.share * options.flood).await?;
    }
    measure(&quiet, options.share, length).await?;

    let (mut alone, mut flooded, mut floods) = (Vec::new(), Vec::new(), 0);
    let watch = Watch::start()?;
    for _ in 0..options.rounds {
        alone.extend(measure(&quiet, options.share, length).await?);
        let flood = Flood::start(&credential, options.share * options.flood)?;
        // Its connection and its first requests are no steady state.
        tokio::time::sleep(PAUSE * 10).await;
        flooded.extend(measure(&quiet, options.share, length).await?);
        floods += flood.stop()?;
    }
    match watch.stop() {
        Ok(halts) => leave_out(&halts, &mut alone, &mut flooded)?,
        Err(cause) => println!("nobody knows whether the host halts processors: {cause:#}"),
    }
    println!("requests of the quiet cluster: {} alone, {} under flood", alone.len(), flooded.len());
    println!("requests of the one that sends {}x as much: {floods}", options.flood);
    for kind in Kind::ALL {
        let of = |timed: &[Timed]| timed.iter().filter(|timed| timed.kind == kind).copied().collect::<Vec<_>>();
        let (mut alone, mut flooded) = (of(&alone), of(&flooded));
        let [(p50, p99), (flooded_p50, flooded_p99)] = [percentiles(&mut alone)?, percentiles(&mut flooded)?];
        println!("{kind:?}: p50 {p50:.2?}, p99 {p99:.2?}; under flood {flooded_p50:.2?}, {flooded_p99:.2?}");
    }
    let ratio = ratio(&mut alone, &mut flooded)?;
    println!("p99 ratio: {ratio:.2}, at most {:.2}", options.bound);
    ensure!(ratio <= options.bound, "a flood slows another cluster by more than {:.2}x", options.bound);
    Ok(())
}

/// A new cluster: its kubeconfig.
async fn cluster(admin: &Client, name: &str) -> Result<String> {
    let cluster = Cluster {
        api_version: API_VERSION.to_owned(),
        kind: "Cluster".to_owned(),
        metadata: ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() },
        ..Cluster::default()
    };
    admin.create(&cluster).await?;
    let begin = Instant::now();
    while admin.get::<Cluster>("", name).await?.is_none_or(|cluster| cluster.status.phase != ClusterPhase::Ready) {
        ensure!(begin.elapsed() < PATIENCE, "the cluster {name} does not get ready");
        tokio::time::sleep(PAUSE).await;
    }
    let answer = admin.dynamic(ApiKind::of::<Cluster>()).create_subresource("", name, KUBECONFIG, &json!({})).await?;
    Ok(answer["status"]["kubeconfig"].as_str().context("the answer holds no kubeconfig")?.to_owned())
}

/// Makes the object that each worker writes.
async fn prepare(client: &Client, workers: usize) -> Result<()> {
    for worker in 0..workers {
        let metadata =
            ObjectMeta { name: Some(name(worker)), namespace: Some(NAMESPACE.to_owned()), ..ObjectMeta::default() };
        let data = BTreeMap::from([("payload".to_owned(), "x".repeat(1000))]);
        client.create(&ConfigMap { metadata, data: Some(data), ..ConfigMap::default() }).await?;
    }
    Ok(())
}

/// The latencies of writes and reads for some time.
async fn measure(client: &Client, workers: usize, length: Duration) -> Result<Vec<Timed>> {
    let end = Instant::now() + length;
    let work = (0..workers).map(|worker| async move {
        let mut latencies = Vec::new();
        for turn in 0.. {
            if Instant::now() >= end {
                break;
            }
            let begin = Instant::now();
            let kind = Kind::ALL[turn % Kind::ALL.len()];
            request(client, worker, turn, kind).await?;
            latencies.push(Timed { kind, begin, took: begin.elapsed() });
        }
        anyhow::Ok(latencies)
    });
    let latencies: Result<Vec<_>> = join_all(work).await.into_iter().collect();
    Ok(latencies?.concat())
}

/// What is asked for, in turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Patch,
    Get,
    List,
}

impl Kind {
    const ALL: [Self; 3] = [Self::Patch, Self::Get, Self::List];
}

/// How long a request took.
#[derive(Clone, Copy)]
struct Timed {
    kind: Kind,
    begin: Instant,
    took: Duration,
}

/// Sends a request and reads the answer, without a look at it: what is measured is the server.
async fn request(client: &Client, worker: usize, turn: usize, kind: Kind) -> Result<()> {
    let name = name(worker);
    let (method, path, body) = match kind {
        Kind::Patch => {
            (Method::PATCH, format!("{OBJECTS}/{name}"), json!({"data": {"turn": turn.to_string()}}).to_string())
        }
        Kind::Get => (Method::GET, format!("{OBJECTS}/{name}"), String::new()),
        Kind::List => (Method::GET, OBJECTS.to_owned(), String::new()),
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

/// Leaves out the requests during which a processor was halted.
fn leave_out(halts: &[Halt], alone: &mut Vec<Timed>, flooded: &mut Vec<Timed>) -> Result<()> {
    let (with, all) = (ratio(alone, flooded)?, alone.len() + flooded.len());
    for timed in [&mut *alone, &mut *flooded] {
        timed.retain(|request| {
            halts.iter().all(|(from, to)| request.begin + request.took < *from || *to < request.begin)
        });
    }
    let (times, time) = (halts.len(), halts.iter().map(|(from, to)| *to - *from).sum::<Duration>());
    let left_out = all - alone.len() - flooded.len();
    println!("the host halted a processor {times} times, for {time:.0?} in all");
    println!("requests of those moments, which do not count: {left_out}; with them, the p99 ratio is {with:.2}");
    Ok(())
}

/// How many times the p99 of some requests is that of others.
fn ratio(alone: &mut [Timed], flooded: &mut [Timed]) -> Result<f64> {
    Ok(percentiles(flooded)?.1.as_secs_f64() / percentiles(alone)?.1.as_secs_f64())
}

/// The median, and what one of a hundred requests exceeds.
fn percentiles(timed: &mut [Timed]) -> Result<(Duration, Duration)> {
    timed.sort_unstable_by_key(|timed| timed.took);
    let at = |percent: usize| timed.get(timed.len() * percent / 100).map(|timed| timed.took);
    at(50).zip(at(99)).context("no request was answered")
}

/// Requests without end, from a process of its own. It gets what processor time the server and those who measure leave,
/// as if it came from another machine: what is measured is the server.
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

    /// Ends it, and tells how many requests were answered.
    fn stop(mut self) -> Result<usize> {
        drop(self.0.stdin.take());
        let mut answered = String::new();
        self.0.stdout.take().context("the flood says nothing")?.read_to_string(&mut answered)?;
        answered.trim().parse().context("the flood failed")
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// What the process of a flood does: sends requests until its input ends, and prints how many were answered.
#[derive(clap::Args)]
pub(crate) struct FloodOptions {
    #[arg(long)]
    kubeconfig: PathBuf,
    #[arg(long)]
    workers: usize,
}

/// Floods a server.
pub(crate) async fn flood(options: &FloodOptions) -> Result<()> {
    let client = client(&std::fs::read_to_string(&options.kubeconfig)?)?;
    let answered = AtomicUsize::new(0);
    let work = (0..options.workers).map(|worker| {
        let (client, answered) = (&client, &answered);
        async move {
            for turn in 0.. {
                match request(client, worker, turn, Kind::ALL[turn % Kind::ALL.len()]).await {
                    Ok(()) => drop(answered.fetch_add(1, Ordering::Relaxed)),
                    Err(_) => tokio::time::sleep(PAUSE).await,
                }
            }
        }
    });
    let ended = tokio::task::spawn_blocking(|| std::io::stdin().read_to_end(&mut Vec::new()));
    tokio::select! {
        _ = join_all(work) => {}
        ended = ended => drop(ended??),
    }
    println!("{}", answered.into_inner());
    Ok(())
}
