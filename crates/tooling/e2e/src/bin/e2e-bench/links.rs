//! `cargo xtask bench links`: three replicas hold many simulated rented nodes, and then lose their leader.

mod accounts;
mod cluster;
mod deployment;
mod failover;
pub(crate) mod simulator;
mod usage;

use accounts::Accounts;
use anyhow::{Context, Result, ensure};
use clap::Args;
use cluster::Cluster;
use deployment::{Deployment, REPLICAS};
use e2e::{WAIT_TIMEOUT, until};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use usage::{CpuMeter, ReplicaUsage};

/// The default limit of a cluster, and of an account.
const MAX_NODES_PER_CLUSTER: usize = 10;
/// More auctions at once would delay the heartbeats of the replicas, which share the CPUs.
const MAX_JOINING_CLUSTERS: usize = 2;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Measures three replicas with many simulated rented nodes, and kills the leader
#[derive(Args)]
pub(crate) struct Options {
    /// The number of nodes
    #[arg(long, default_value_t = 1500, value_parser = clap::value_parser!(u16).range(3..=10_000))]
    nodes: u16,
    /// How long to measure the steady state
    #[arg(long, default_value_t = 30, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// A further flag for the replicas, such as `--serve-flag=--replica-lease=10s`. Repeatable
    #[arg(long, value_name = "FLAG")]
    serve_flag: Vec<String>,
    /// Copy the logs of the replicas, the bidders and the nodes to this directory
    #[arg(long, value_name = "DIR")]
    logs: Option<PathBuf>,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    eprintln!("==> starting PostgreSQL, the link relay, the bidders and {REPLICAS} replicas");
    let deployment = Deployment::start(options.nodes, &options.serve_flag)?;
    let result = measure(&deployment, options);
    if result.is_err() {
        usage::print_diagnostics(&deployment);
    }
    let saved = options.logs.as_deref().map_or(Ok(()), |directory| deployment.save_logs(directory));
    result.and(saved)?;
    println!("\nAll checks passed with {} nodes.", options.nodes);
    deployment.teardown()
}

fn measure(deployment: &Deployment, options: &Options) -> Result<()> {
    let without_nodes = ReplicaUsage::read_all(deployment)?;
    let clusters = join(deployment, options.nodes.into())?;
    usage::report_steady_state(deployment, &clusters, &without_nodes, Duration::from_secs(options.seconds))
        .context("all nodes have joined, but the steady state has failed")?;
    failover::run(deployment, &clusters).context("the replicas have held all nodes, but the failover has failed")
}

/// Creates the clusters on each replica in turn, and waits until all their nodes run a Pod.
fn join(deployment: &Deployment, nodes: usize) -> Result<Vec<Cluster>> {
    let sizes = cluster_sizes(nodes);
    let mut accounts = Accounts::new(deployment, sizes.len() / REPLICAS);
    let mut clusters = Vec::new();
    let mut joined_nodes = 0;
    let started_at = Instant::now();
    let mut meter = CpuMeter::start()?;
    for (oldest, size) in sizes.iter().enumerate() {
        let progress = || format!("{joined_nodes} of {nodes} nodes had joined");
        while clusters.len() < sizes.len().min(oldest + MAX_JOINING_CLUSTERS) {
            let index = clusters.len();
            let tenant = accounts.next_of(index % REPLICAS).with_context(progress)?;
            let bidder = &deployment.hosts[index % deployment.hosts.len()].bidder;
            clusters.push(Cluster::create(deployment, &tenant, bidder, sizes[index]).with_context(progress)?);
        }
        let cluster = &clusters[oldest];
        until(&format!("the Pods of {}", cluster.handle), WAIT_TIMEOUT, || cluster.is_ready())
            .with_context(progress)?;
        joined_nodes += size;
        if meter.elapsed() >= PROGRESS_INTERVAL {
            let cores = meter.read(deployment)?;
            eprintln!("==> {joined_nodes} of {nodes} nodes after {:.0?}; {cores}", started_at.elapsed());
            meter = CpuMeter::start()?;
        }
    }
    println!("{nodes} nodes in {} clusters joined in {:.0?}.", clusters.len(), started_at.elapsed());
    ensure!(deployment.has_initial_shards(), "shards have moved during the joins, so a replica has lost its lease");
    Ok(clusters)
}

/// Divides the nodes evenly among clusters, of which each replica gets the same number.
fn cluster_sizes(nodes: usize) -> Vec<usize> {
    let count = nodes.div_ceil(MAX_NODES_PER_CLUSTER).next_multiple_of(REPLICAS);
    (0..count).map(|index| nodes / count + usize::from(index < nodes % count)).collect()
}
