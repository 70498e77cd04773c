//! `api`: what requests cost through our whole API, next to raw etcd at the same durability.
//!
//! Both servers run at once and take turns, so that a slow moment of the disk or of the machine is
//! everyone's. Both speak TLS with client certificates, as etcd does in every Kubernetes cluster. Our side
//! authorizes, validates and tracks fields; etcd puts and reads the same bytes without any of that.

mod etcd;
mod grpc;
mod latencies;
mod ours;
mod subject;
mod tls;

use crate::server::{Server, peak_rss_kib};
use anyhow::{Context, Result, ensure};
use clap::Args;
use futures_util::{StreamExt, TryStreamExt, stream};
use latencies::Latencies;
use ours::Ours;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use subject::{Place, Subject};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

/// Bytes of data in each ConfigMap.
const PAYLOAD: usize = 512;
/// Both servers take a turn so often for each figure.
const ROUNDS: usize = 5;
/// Watches that share a connection.
const WATCHES_PER_CONNECTION: usize = 100;
const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Args)]
pub(crate) struct Options {
    /// Requests that are sent one at a time, of each kind
    #[arg(long, default_value_t = 2_000)]
    single: usize,
    /// ConfigMaps in the small list
    #[arg(long, default_value_t = 500)]
    small: usize,
    /// ConfigMaps in the large list
    #[arg(long, default_value_t = 50_000)]
    large: usize,
    /// Requests under way at a time, where it is not one
    #[arg(long, default_value_t = 64)]
    concurrency: usize,
    /// Watches of one namespace at a time, where it is not one
    #[arg(long, default_value_t = 1_000)]
    watchers: usize,
    /// The etcd to compare with; without one our own figures are printed alone
    #[arg(long)]
    etcd: Option<PathBuf>,
}

/// One kind of request on each server, ours first.
struct Row {
    what: String,
    figures: Vec<Latencies>,
}

impl Row {
    /// How many times as long as etcd's our median is.
    fn ratio(&self) -> f64 {
        let median = |subject: usize| self.figures.get(subject).map_or(f64::NAN, |f| f.percentile(50).as_secs_f64());
        median(0) / median(1)
    }
}

/// Runs the benchmark, prints its figures and checks what is promised.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    let Options { small, large, .. } = *options;
    // Next to the program, because a temporary directory may be in memory, where nothing is durable.
    let state = tempfile::tempdir_in(program.parent().context("the program has no directory")?)?;
    let server = Arc::new(Server::start(program, &state.path().join("server")).await?);
    let ours = Ours::new(server.clone(), PAYLOAD);
    for group in ["single", "small", "large", "watched"] {
        ours.create_group(group).await?;
    }
    let sample = Place { group: "watched", name: 0 };
    ours.create(sample).await?;
    let value = ours.read(sample).await?;
    let process = match &options.etcd {
        Some(program) => Some(etcd::Process::start(program, &state.path().join("etcd")).await?),
        None => None,
    };
    let mut subjects: Vec<&dyn Subject> = vec![&ours];
    let etcd;
    if let Some(process) = &process {
        etcd = process.subject(value.clone()).await?;
        etcd.create(sample).await?;
        subjects.push(&etcd);
    }

    println!("{:<36} {:>26} {:>26}", format!("objects of {} bytes", value.len()), "server", "etcd");
    println!("{:<36} {1:>8} {2:>8} {3:>8} {1:>8} {2:>8} {3:>8}", "", "p50 ms", "p99 ms", "1/s");
    let bench = Bench { subjects };
    let single = bench.requests("create, one at a time", options.single, 1, |on, n| on.create(at("single", n))).await?;
    let many = options.concurrency;
    bench.requests("fill the small list", small, many, |on, n| on.create(at("small", n))).await?;
    let create = format!("create, {many} at a time");
    let create = bench.requests(&create, large, many, |on, n| on.create(at("large", n))).await?;
    bench
        .requests("get, one at a time", options.single, 1, |on, n| read(on.get(at("large", n % large)), PAYLOAD))
        .await?;
    let get = format!("get, {many} at a time");
    bench.requests(&get, 20_000, many, |on, n| read(on.get(at("large", n % large)), PAYLOAD)).await?;
    let update = format!("update, {many} at a time");
    bench.requests(&update, 5_000, many, |on, n| on.update(at("large", n % large))).await?;
    let begin = Instant::now();
    let each = many_at_once(5_000, many, |n| ours.apply(at("large", n % large))).await?;
    let mut applied = Latencies::default();
    applied.add(each, begin.elapsed());
    print(&format!("apply, {many} at a time"), &[applied]);
    let list = format!("list of {small}");
    bench.requests(&list, 100, 1, |on, _| read(on.list("small"), small * PAYLOAD)).await?;
    let list = format!("list of {large}");
    let list = bench.requests(&list, 10, 1, |on, _| read(on.list("large"), large * PAYLOAD)).await?;
    bench.watches(1, 200).await?;
    bench.watches(options.watchers, 20).await?;

    let peak = |id| peak_rss_kib(id).map_or_else(|| "unknown".to_owned(), |kib| format!("{} MiB", kib / 1024));
    let of_etcd = process.as_ref().map_or_else(String::new, |process| peak(process.id()));
    println!("{:<36} {:>26} {:>26}", "peak resident memory", peak(server.id()), of_etcd);
    println!();
    if process.is_none() {
        println!("no etcd to compare with: nothing is promised");
        return Ok(());
    }
    let rows = [(&single, "put"), (&create, "put"), (&list, "range")];
    for (row, theirs) in rows {
        println!("{}: {:.2} times as long as etcd's {theirs}, at most 1", row.what, row.ratio());
    }
    for (row, theirs) in rows {
        ensure!(row.ratio() <= 1.0, "{}: slower than etcd's {theirs}", row.what);
    }
    Ok(())
}

fn at(group: &str, name: usize) -> Place<'_> {
    Place { group, name }
}

/// A read that must bring at least so much.
async fn read(reading: impl Future<Output = Result<usize>>, least: usize) -> Result<()> {
    let length = reading.await?;
    ensure!(length >= least, "a read answered {length} bytes, not {least}");
    Ok(())
}

struct Bench<'a> {
    subjects: Vec<&'a dyn Subject>,
}

impl Bench<'_> {
    /// Sends `count` numbered requests to each server, in turns.
    async fn requests<'s, F>(
        &'s self,
        what: &str,
        count: usize,
        concurrency: usize,
        request: impl Fn(&'s dyn Subject, usize) -> F,
    ) -> Result<Row>
    where
        F: Future<Output = Result<()>>,
    {
        let mut figures = vec![Latencies::default(); self.subjects.len()];
        for round in 0..ROUNDS {
            let numbers = round * count / ROUNDS..(round + 1) * count / ROUNDS;
            for (subject, figures) in self.subjects.iter().zip(&mut figures) {
                let begin = Instant::now();
                let each = many_at_once(numbers.len(), concurrency, |n| request(*subject, numbers.start + n)).await?;
                figures.add(each, begin.elapsed());
            }
        }
        print(what, &figures);
        Ok(Row { what: what.to_owned(), figures })
    }

    /// From the start of a write until each of `watchers` has heard of it.
    async fn watches(&self, watchers: usize, writes: usize) -> Result<()> {
        let mut figures = Vec::new();
        for subject in &self.subjects {
            let (heard, mut hearing) = mpsc::channel(watchers);
            let (mut tasks, mut connection) = (JoinSet::new(), subject.connect().await?);
            for number in 1..=watchers {
                let mut changes = connection.watch("watched").await?;
                let heard = heard.clone();
                tasks.spawn(async move {
                    while let Some(Ok(count)) = changes.next().await {
                        for _ in 0..count {
                            let _ = heard.send(Instant::now()).await;
                        }
                    }
                });
                if number % WATCHES_PER_CONNECTION == 0 {
                    connection = subject.connect().await?;
                }
            }
            let (mut latencies, begin) = (Latencies::default(), Instant::now());
            let mut each = Vec::new();
            for _ in 0..writes {
                let begin = Instant::now();
                subject.update(at("watched", 0)).await?;
                for _ in 0..watchers {
                    let heard = tokio::time::timeout(PATIENCE, hearing.recv()).await;
                    let heard = heard.context("a watch missed a change")?.context("no watch is left")?;
                    each.push(heard - begin);
                }
            }
            latencies.add(each, begin.elapsed());
            figures.push(latencies);
        }
        print(&format!("write to event, {watchers} watching"), &figures);
        Ok(())
    }
}

fn print(what: &str, figures: &[Latencies]) {
    let figures: Vec<String> = figures.iter().map(ToString::to_string).collect();
    println!("{what:<36} {}", figures.join(" "));
}

/// Sends numbered requests, `concurrency` at a time, and answers how long each took.
async fn many_at_once<F: Future<Output = Result<()>>>(
    count: usize,
    concurrency: usize,
    request: impl Fn(usize) -> F,
) -> Result<Vec<Duration>> {
    stream::iter((0..count).map(&request))
        .map(|request| async {
            let begin = Instant::now();
            request.await?;
            anyhow::Ok(begin.elapsed())
        })
        .buffer_unordered(concurrency)
        .try_collect()
        .await
}
