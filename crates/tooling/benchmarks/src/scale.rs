//! `scale`: starts many Pods on simulated nodes, in one large cluster and in many small ones.
//!
//! Each measurement runs at one tenth and at the full size, each time on a new server, so that a cost which grows faster
//! than the work shows as a higher cost per Pod. The large cluster is also run on upstream's control plane.

mod fleet;
mod report;
mod upstream;
mod workload;

use crate::density::cluster_name;
use crate::density::used::tenant_client;
use crate::server::Server;
use crate::targets::MissedTargets;
use anyhow::{Context, Result};
use clap::Args;
use controller_runtime::{ApiKind, Client};
use fleet::{Fleet, NODE_SIZE};
use futures_util::{StreamExt, TryStreamExt, stream};
use report::{Measurement, Sampler};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::TempDir;
use test_artifacts::{Bound, Figure};
use workload::{Deployment, Load};

/// The replicas of each Deployment in the large cluster.
const DEPLOYMENT_PODS: usize = 100;
const SMALL_CLUSTER_PODS: usize = 10;
const CONCURRENT_REQUESTS: usize = 32;
/// The maximum ratios to upstream's time for scheduling, and to its memory.
const TARGET_TIME_RATIO: f64 = 0.2;
const TARGET_MEMORY_RATIO: f64 = 0.25;

#[derive(Args)]
pub(crate) struct Options {
    /// Nodes of the large cluster. 0 skips that cluster
    #[arg(long, default_value_t = 250, value_parser = clap::value_parser!(u16).range(0..=256))]
    nodes: u16,
    /// Pods on each node of the large cluster
    #[arg(long, default_value_t = 40, value_parser = clap::value_parser!(u16).range(1..=100))]
    pods_per_node: u16,
    /// Small clusters, each with one node and 10 Pods. 0 skips them
    #[arg(long, default_value_t = 1_000)]
    clusters: usize,
    /// Give each Deployment a Service, whose EndpointSlices every node of its cluster receives
    #[arg(long)]
    services: bool,
    /// Single Pods to start one after another once all others run
    #[arg(long, default_value_t = 20)]
    probes: usize,
    /// How long to measure the CPU time without any change, in seconds
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u64).range(1..))]
    idle_seconds: u64,
    /// Measure only the full size
    #[arg(long)]
    only_full: bool,
    /// Skip the comparison with upstream
    #[arg(long)]
    no_upstream: bool,
    /// The etcd binary for kube-apiserver
    #[arg(long, value_name = "FILE")]
    etcd: Option<PathBuf>,
    /// The kube-apiserver binary to compare with. kube-controller-manager and kube-scheduler must be beside it
    #[arg(long, value_name = "FILE", requires = "etcd")]
    kube_apiserver: Option<PathBuf>,
}

impl Options {
    /// Returns one tenth of `full`, and `full`.
    fn sizes(&self, full: usize) -> Vec<usize> {
        let tenth = if self.only_full { 0 } else { full / 10 };
        [tenth, full].into_iter().filter(|size| *size > 0).collect()
    }
}

/// Runs the benchmark and prints the results. Fails if a target is missed at the full size.
pub(crate) async fn run(program: &Path, options: &Options) -> Result<()> {
    // Each node has two connections, and the descriptors of its runtime.
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
    let upstream = options.kube_apiserver.as_deref().zip(options.etcd.as_deref()).filter(|_| !options.no_upstream);

    let (mut own_results, mut upstream_results) = (Vec::new(), Vec::new());
    for nodes in options.sizes(options.nodes.into()) {
        let own = Plane::start(program).await?.measure_large_cluster(nodes, options).await?;
        println!("one cluster of {nodes} nodes, socialweb-computer:\n{own}");
        own_results.push(own);
        if let Some((kube_apiserver, etcd)) = upstream {
            let directory = data_directory(program)?;
            let mut plane = upstream::Plane::start(kube_apiserver, etcd, directory.path(), nodes).await?;
            let result =
                fill_large_cluster(&plane.client.clone(), plane.fleet()?, &plane.sampler(), nodes, options).await;
            plane.check_running()?;
            let result = result.context("upstream's control plane")?;
            println!("one cluster of {nodes} nodes, upstream:\n{result}");
            upstream_results.push(result);
        }
    }
    report::print_growth("one cluster, socialweb-computer", &own_results);
    report::print_growth("one cluster, upstream", &upstream_results);

    let mut small_results = Vec::new();
    for clusters in options.sizes(options.clusters) {
        let result = Plane::start(program).await?.measure_small_clusters(clusters, options).await?;
        println!("{clusters} clusters of one node, from zero nodes:\n{result}");
        small_results.push(result);
    }
    report::print_growth("many clusters", &small_results);

    let Some((own, upstream)) = own_results.last().zip(upstream_results.last()) else {
        println!("no comparison with upstream: the targets were not checked");
        return Ok(());
    };
    let time_ratio = own.scheduled_after.as_secs_f64() / upstream.scheduled_after.as_secs_f64();
    let memory_ratio = own.resident_mib() / upstream.resident_mib();
    println!("time to schedule: {time_ratio:.2} of upstream's (target: at most {TARGET_TIME_RATIO})");
    println!("resident memory: {memory_ratio:.2} of upstream's (target: at most {TARGET_MEMORY_RATIO})");
    let compare = |key, value: fn(&Measurement) -> f64| Figure::new(key, value(own)).with_peer(value(upstream));
    compare("cpu", Measurement::cpu_millis_per_pod).record()?;
    let mut missed = MissedTargets::default();
    let time = compare("time", |result| result.scheduled_after.as_secs_f64());
    missed.check(&time.with_target(Bound::RatioAtMost(TARGET_TIME_RATIO)))?;
    missed.check(&compare("memory", Measurement::resident_mib).with_target(Bound::RatioAtMost(TARGET_MEMORY_RATIO)))?;
    missed.into_result()
}

/// The default temporary directory may be a tmpfs, where fsync costs nothing.
fn data_directory(program: &Path) -> Result<TempDir> {
    Ok(tempfile::tempdir_in(program.parent().context("the program has no directory")?)?)
}

/// A server whose nodes this process simulates.
struct Plane {
    server: Server,
    fleet: Fleet,
    _directory: TempDir,
}

impl Plane {
    async fn start(program: &Path) -> Result<Self> {
        let directory = data_directory(program)?;
        let machines = directory.path().join("machines");
        let flags = ["--max-local-nodes=0", &format!("--test-simulated-nodes={}", machines.display())];
        let server = Server::start_with_flags(program, &directory.path().join("server"), &flags).await?;
        let fleet = Fleet::serve(&machines)?;
        Ok(Self { server, fleet, _directory: directory })
    }

    fn sampler(&self) -> Sampler {
        Sampler { processes: vec![("server", self.server.id())], metrics: Some(self.server.client.clone()) }
    }

    /// Creates a cluster that never releases a node, and returns its administrator's client.
    async fn create_cluster(&self, index: usize, max_nodes: usize) -> Result<Client> {
        let nodes = json!({
            "max": max_nodes, "cpus": NODE_SIZE.cpus, "memoryMiB": NODE_SIZE.memory_mib,
            "diskMiB": NODE_SIZE.disk_mib, "podsPerNode": node_api::size::MAX_PODS, "holdSeconds": 86_400,
        });
        let cluster = json!({"metadata": {"name": cluster_name(index)}, "spec": {"nodes": nodes}});
        self.server.client.dynamic(ApiKind::of::<api::Cluster>()).create("", &cluster).await?;
        tenant_client(&self.server.client, index).await
    }

    async fn measure_large_cluster(self, nodes: usize, options: &Options) -> Result<Measurement> {
        let (client, sampler) = (self.create_cluster(0, nodes).await?, self.sampler());
        fill_large_cluster(&client, self.fleet, &sampler, nodes, options).await
    }

    async fn measure_small_clusters(mut self, count: usize, options: &Options) -> Result<Measurement> {
        let clusters = stream::iter(0..count).map(|index| self.create_cluster(index, 1));
        let clients: Vec<Client> = clusters.buffered(CONCURRENT_REQUESTS).try_collect().await?;
        let deployments = clients.iter().enumerate().map(|(index, client)| Deployment {
            client,
            name: format!("app-{index}"),
            replicas: SMALL_CLUSTER_PODS,
            cpu: workload::SMALL_CPU_REQUEST,
            has_service: options.services,
        });
        let sampler = self.sampler();
        measure(&mut self.fleet, &sampler, deployments.collect(), options).await
    }
}

/// Waits until a cluster has `nodes` empty nodes, and measures how it starts its Pods.
async fn fill_large_cluster(
    client: &Client,
    mut fleet: Fleet,
    sampler: &Sampler,
    nodes: usize,
    options: &Options,
) -> Result<Measurement> {
    workload::warm_up(client, &mut fleet, nodes).await?;
    let pods = nodes * usize::from(options.pods_per_node);
    let deployments = (0..pods).step_by(DEPLOYMENT_PODS).map(|first_pod| Deployment {
        client,
        name: format!("app-{}", first_pod / DEPLOYMENT_PODS),
        replicas: DEPLOYMENT_PODS.min(pods - first_pod),
        cpu: workload::SMALL_CPU_REQUEST,
        has_service: options.services,
    });
    measure(&mut fleet, sampler, deployments.collect(), options).await
}

/// Starts all Deployments at once. Then waits, and starts single Pods in the cluster of the first one.
async fn measure(
    fleet: &mut Fleet,
    sampler: &Sampler,
    deployments: Vec<Deployment<'_>>,
    options: &Options,
) -> Result<Measurement> {
    let before = sampler.sample().await?;
    let Load { scheduled_after, running_after, latencies } = workload::start(fleet, &deployments).await?;
    let loaded = sampler.sample().await?;

    // The controllers still write status and Events after the last Pod has started.
    let idle_time = Duration::from_secs(options.idle_seconds);
    fleet.wait(idle_time / 2).await?;
    let settled = sampler.sample().await?;
    fleet.wait(idle_time).await?;
    let idle = sampler.sample().await?;

    let mut probe_latencies = Vec::new();
    for number in 0..options.probes {
        let probe = Deployment { name: format!("probe-{number}"), replicas: 1, has_service: false, ..deployments[0] };
        probe_latencies.extend(workload::start(fleet, &[probe]).await?.latencies);
    }
    Ok(Measurement {
        scheduled_after,
        running_after,
        latencies,
        probe_latencies,
        load_usage: loaded.since(&before),
        idle_usage: idle.since(&settled),
        idle_time,
    })
}
