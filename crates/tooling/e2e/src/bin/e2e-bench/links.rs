//! `cargo xtask bench links`: three replicas hold many simulated rented nodes, and then lose their leader.

mod accounts;
mod cluster;
mod deployment;
mod failover;
mod overload;
pub(crate) mod simulator;
mod throttle;
mod usage;
mod writers;

use accounts::Accounts;
use anyhow::{Context, Result, ensure};
use clap::Args;
use cluster::Cluster;
use deployment::{Deployment, REPLICAS};
use e2e::{WAIT_TIMEOUT, until};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use usage::{CpuMeter, ReplicaUsage};

/// The default limit of a cluster, and of an account.
const MAX_NODES_PER_CLUSTER: usize = 10;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Measures three replicas with many simulated rented nodes, and kills the leader
#[derive(Args)]
pub(crate) struct Options {
    /// The number of nodes
    #[arg(long, default_value_t = 1500, value_parser = clap::value_parser!(u16).range(3..=10_000))]
    nodes: u16,
    /// Add no further nodes after this time, and continue with fewer than --nodes
    #[arg(long, value_name = "SECONDS")]
    join_seconds: Option<u64>,
    /// The clusters that rent their nodes at the same time. Too many delay the heartbeats of the replicas
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    parallel: u8,
    /// How long to measure the steady state
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// A further flag for the replicas, such as `--serve-flag=--replica-lease=10s`. Repeatable
    #[arg(long, value_name = "FLAG")]
    serve_flag: Vec<String>,
    /// Copy the logs of the replicas, the bidders and the nodes to this directory
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
    /// Instead, throttle the replicas to each of these loads, kill the leader, and freeze the store, the link relay and
    /// the replicas. Each load gets a new deployment
    #[arg(
        long,
        value_name = "PERCENT",
        num_args = 0..,
        value_delimiter = ',',
        default_missing_values = ["50", "80", "120"],
        value_parser = clap::value_parser!(u16).range(10..=200)
    )]
    overload: Vec<u16>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    if options.overload.is_empty() {
        return with_deployment(options, options.logs.as_deref(), |deployment| measure(deployment, options));
    }
    let mut failed_loads = Vec::new();
    for &load_percent in &options.overload {
        let logs = options.logs.as_ref().map(|directory| directory.join(load_percent.to_string()));
        let result = with_deployment(options, logs.as_deref(), |deployment| {
            let clusters = join(deployment, options)?;
            usage::wait_for_idle_ticket(deployment)?;
            overload::run(deployment, &clusters, load_percent, Duration::from_secs(options.seconds))
        });
        if let Err(error) = result {
            println!("\nThe run at a load of {load_percent}% has failed: {error:#}");
            failed_loads.push(load_percent);
        }
    }
    ensure!(failed_loads.is_empty(), "the runs at the loads {failed_loads:?} have failed");
    println!("\nAll checks passed at the loads {:?}.", options.overload);
    Ok(())
}

/// Runs `work` on a new deployment, and then copies its logs to `logs`.
fn with_deployment(
    options: &Options,
    logs: Option<&Path>,
    work: impl FnOnce(&mut Deployment) -> Result<()>,
) -> Result<()> {
    eprintln!("==> starting PostgreSQL, the link relay, the bidders and {REPLICAS} replicas");
    let mut deployment = Deployment::start(options.nodes, &options.serve_flag)?;
    let result = work(&mut deployment);
    if result.is_err() {
        usage::print_diagnostics(&deployment);
    }
    let saved = logs.map_or(Ok(()), |directory| deployment.save_logs(directory));
    result.and(saved)?;
    deployment.teardown()
}

fn measure(deployment: &Deployment, options: &Options) -> Result<()> {
    let without_nodes = ReplicaUsage::read_all(deployment)?;
    let clusters = join(deployment, options)?;
    usage::report_steady_state(deployment, &clusters, &without_nodes, Duration::from_secs(options.seconds))
        .context("the nodes have joined, but the steady state has failed")?;
    failover::run(deployment, &clusters).context("the replicas have held the nodes, but the failover has failed")?;
    let nodes: usize = clusters.iter().map(|cluster| cluster.nodes).sum();
    println!("\nAll checks passed with {nodes} of {} nodes.", options.nodes);
    Ok(())
}

/// Creates the clusters on each replica in turn, and waits until all their nodes run a Pod.
fn join(deployment: &Deployment, options: &Options) -> Result<Vec<Cluster>> {
    let nodes = usize::from(options.nodes);
    let time_limit = options.join_seconds.map_or(Duration::MAX, Duration::from_secs);
    let mut sizes = cluster_sizes(nodes);
    let mut accounts = Accounts::new(deployment, sizes.len() / REPLICAS);
    let mut clusters = Vec::new();
    let mut joined_nodes = 0;
    let started_at = Instant::now();
    let mut meter = CpuMeter::start()?;
    let mut joined_clusters = 0;
    while joined_clusters < sizes.len() {
        let progress = || format!("{joined_nodes} of {nodes} nodes had joined");
        while clusters.len() < sizes.len().min(joined_clusters + usize::from(options.parallel)) {
            let index = clusters.len();
            let tenant = accounts.next_of(index % REPLICAS).with_context(progress)?;
            let bidder = &deployment.hosts[index % deployment.hosts.len()].bidder;
            clusters.push(Cluster::create(deployment, &tenant, bidder, sizes[index]).with_context(progress)?);
        }
        let cluster = &clusters[joined_clusters];
        until(&format!("the Pods of {}", cluster.handle), WAIT_TIMEOUT, || cluster.is_ready())
            .with_context(progress)?;
        joined_nodes += cluster.nodes;
        joined_clusters += 1;
        if started_at.elapsed() >= time_limit {
            sizes.truncate(clusters.len().next_multiple_of(REPLICAS));
        }
        if meter.elapsed() >= PROGRESS_INTERVAL {
            let cores = meter.read(deployment)?;
            eprintln!("==> {joined_nodes} of {nodes} nodes after {:.0?}; {cores}", started_at.elapsed());
            meter = CpuMeter::start()?;
        }
    }
    println!("{joined_nodes} nodes in {} clusters joined in {:.0?}.", clusters.len(), started_at.elapsed());
    deployment.check_no_lost_shards()?;
    Ok(clusters)
}

/// Divides the nodes evenly among clusters, of which each replica gets the same number.
fn cluster_sizes(nodes: usize) -> Vec<usize> {
    let count = nodes.div_ceil(MAX_NODES_PER_CLUSTER).next_multiple_of(REPLICAS);
    (0..count).map(|index| nodes / count + usize::from(index < nodes % count)).collect()
}
