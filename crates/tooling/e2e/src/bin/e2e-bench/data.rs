//! `cargo xtask bench data`: the throughput and the cost of networks and volumes, on local and on rented nodes.
//!
//! Under emulation, the guests' CPUs limit most rates. The host's CPU time per byte and the round trips per commit show
//! the cost of a path anyway.

mod busy_node;
pub(crate) mod cpu;
mod first_start;
mod report;
mod servers;
mod workload;

use crate::cache_directory;
use crate::ingress::HostNginx;
use anyhow::Result;
use clap::Args;
use e2e::ingress::{LISTEN_FLAG, Site, single_port_flag};
use e2e::market::{Launch, LinkRelay, Market, MarketOptions, Network};
use e2e::{Artifacts, DebianImage, IMAGE, Registry, TestEnv};
use report::{Report, Results};
use serde_json::json;
use servers::DelayProxy;
use std::path::PathBuf;
use std::time::Duration;
use workload::Workload;

const CLUSTER: &str = "bench";
/// The round-trip time of a link between regions.
const LINK_DELAY: Duration = Duration::from_millis(20);
/// Round trips are counted at this round-trip time, which is far above the noise of an emulated guest.
const COUNTING_DELAY: Duration = Duration::from_millis(200);

#[derive(Args)]
pub(super) struct Options {
    /// Number of measured rounds. One additional round runs first, to fill the caches
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each run of iperf3 and fio
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..=60))]
    seconds: u32,
    /// Size of the larger local cluster, in which all nodes but two are idle
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(3..=32))]
    nodes: u32,
    /// Also measure the `socialweb-computer` and `socialweb-node` in this directory, and compare with them
    #[arg(long, value_name = "DIR")]
    baseline: Option<PathBuf>,
    /// Duration of `busy-node`
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1440))]
    minutes: u32,
    /// Measure only these parts. `first-start` and `busy-node` share one rented node
    #[arg(long, value_delimiter = ',', value_parser = ["local", "rented", "first-start", "busy-node"])]
    only: Vec<String>,
}

impl Options {
    fn includes(&self, part: &str) -> bool {
        self.only.is_empty() || self.only.iter().any(|selected| selected == part)
    }
}

/// One build, and the servers that its Pods use.
struct Setup<'a> {
    options: &'a Options,
    artifacts: Artifacts,
    registry: &'a Registry,
    image: &'a str,
    /// The host's port of [`servers::start_download_server`].
    download_port: u16,
    /// The flags of each process that starts VMs.
    host_flags: Vec<String>,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let (artifacts, registry) = (Artifacts::from_environment()?, Registry::start()?);
    let needs_load_tools = options.includes("local") || options.includes("rented");
    let load_tools = if needs_load_tools {
        Some(DebianImage::LOAD_TOOLS.push(&registry, &DebianImage::cache_dir()?)?)
    } else {
        None
    };
    let download_port = servers::start_download_server()?;
    let measure = |artifacts: Artifacts, mut host_flags: Vec<String>| {
        let mut results = Results::new(options.runs);
        if options.includes("first-start") || options.includes("busy-node") {
            measure_one_rented_node(options, &artifacts, &registry, &host_flags, &mut results)?;
        }
        if let Some(image) = &load_tools {
            host_flags.push(format!("--node-allow-host-port={download_port}"));
            let setup = Setup { options, artifacts, registry: &registry, image, download_port, host_flags };
            if options.includes("local") {
                measure_local_nodes(&setup, &mut results)?;
            }
            if options.includes("rented") {
                measure_rented_nodes(&setup, &mut results)?;
            }
        }
        anyhow::Ok(results)
    };
    let current = measure(artifacts.clone(), Vec::new())?;
    let baseline = options.baseline.as_ref().map(|directory| {
        eprintln!("==> the baseline");
        let directory = directory.canonicalize()?;
        let (program, agent) = (directory.join("socialweb-computer"), directory.join("socialweb-node"));
        let cache_flag = format!("--cache={}", cache_directory()?.join("baseline-cache").display());
        measure(Artifacts { program, agent, ..artifacts }, vec![cache_flag])
    });
    Report { current, baseline: baseline.transpose()? }.print(options.nodes);
    Ok(())
}

fn measure_local_nodes(setup: &Setup, results: &mut Results) -> Result<()> {
    let ingress_flags = [setup.registry.serve_flag(), LISTEN_FLAG.to_owned(), single_port_flag()?];
    let flags: Vec<_> = setup.host_flags.iter().chain(&ingress_flags).map(String::as_str).collect();
    let env = TestEnv::new(setup.artifacts.clone(), &flags)?;
    let nodes = setup.options.nodes;
    let workload = Workload::start(env.cluster(CLUSTER, &[&format!("--max-nodes={nodes}")])?, setup)?;
    workload.measure_pod_to_pod(results, "local, Pod to Pod, 2 nodes")?;
    workload.measure_download(results, "local, outside to Pod")?;
    workload.measure_writes(results, "local")?;
    workload.measure_commits(results, "local")?;

    let ingress = Site::of_cluster(&env.root_kubectl().get(&format!("cluster/{CLUSTER}"))?)?;
    workload.kubectl.run_ok(&["expose", "pod", "server", "--name=direct", "--type=LoadBalancer", "--port=80"])?;
    let nginx = HostNginx::start(env.directory(), &Site::of_service(&workload.kubectl, "direct")?)?;
    workload::measure_requests(results, "local, Ingress", &ingress)?;
    workload::measure_requests(results, "local, nginx", &nginx.site)?;
    drop(nginx);

    workload.add_idle_nodes(nodes - 2)?;
    workload.measure_pod_to_pod(results, &format!("local, Pod to Pod, {nodes} nodes"))?;
    env.run(&["cluster", "delete", CLUSTER])?;
    env.teardown()
}

/// Starts a market with one bidder, whose links pass the returned proxy.
fn start_market(artifacts: &Artifacts, registry: &Registry, host_flags: &[String]) -> Result<(Market, DelayProxy)> {
    let gateway = Launch::with_flags(&[&registry.serve_flag(), LISTEN_FLAG]);
    let bidders = vec![Launch::default().with_defaults(host_flags)];
    let options = MarketOptions { gateway: gateway.with_defaults(host_flags), bidders, ..MarketOptions::new(1) };
    let mut relay = LinkRelay::start(artifacts, options.relay_ip, &options.relay)?;
    let proxy = DelayProxy::start(relay.url.trim_start_matches("http://").parse()?)?;
    relay.url = format!("http://{}", proxy.address);
    let market = Market::start_with_relay(artifacts.clone(), Network::local()?, relay, options)?;
    Ok((market, proxy))
}

fn measure_one_rented_node(
    options: &Options,
    artifacts: &Artifacts,
    registry: &Registry,
    host_flags: &[String],
    results: &mut Results,
) -> Result<()> {
    let (market, proxy) = start_market(artifacts, registry, host_flags)?;
    let kubectl = market.cluster(CLUSTER, &["--max-nodes=1"])?;
    // This Pod keeps the node between the measurements.
    let overrides = r#"--overrides={"spec":{"terminationGracePeriodSeconds":1}}"#;
    kubectl.run_ok(&["run", "idle", "--image", IMAGE, overrides, "--command", "--", "sleep", "7d"])?;
    kubectl.wait(&["pod/idle"], "--for=condition=Ready")?;
    proxy.set_round_trip_time(LINK_DELAY);
    if options.includes("first-start") {
        first_start::measure(artifacts, registry, &kubectl, results)?;
    }
    if options.includes("busy-node") {
        busy_node::measure(&market, &kubectl, options.minutes, results)?;
    }
    proxy.set_round_trip_time(Duration::ZERO);
    market.cli.output(&format!("cluster delete {CLUSTER}"))?;
    market.teardown()
}

fn measure_rented_nodes(setup: &Setup, results: &mut Results) -> Result<()> {
    let (market, proxy) = start_market(&setup.artifacts, setup.registry, &setup.host_flags)?;
    let workload = Workload::start(market.cluster(CLUSTER, &[])?, setup)?;
    let cluster = market.gateway.call(&market.session, "getCluster", &json!({"name": CLUSTER}))?;
    let ingress = Site::of_cluster(&cluster["cluster"])?;

    // This path does not use the link.
    workload.measure_download(results, "rented, outside to Pod")?;
    let mut commits = Vec::new();
    for delay in [Duration::ZERO, LINK_DELAY] {
        proxy.set_round_trip_time(delay);
        let place = format!("rented, {} ms", delay.as_millis());
        workload.measure_pod_to_pod(results, &format!("{place}, Pod to Pod"))?;
        workload::measure_requests(results, &format!("{place}, Ingress"), &ingress)?;
        workload.measure_writes(results, &place)?;
        commits.push(workload.measure_commits(results, &place)?);
    }
    proxy.set_round_trip_time(COUNTING_DELAY);
    let delayed_commits = workload.measure_commits(results, &format!("rented, {} ms", COUNTING_DELAY.as_millis()))?;
    for ((name, delayed_ms), (_, undelayed_ms)) in delayed_commits.into_iter().zip(&commits[0]) {
        let round_trips = (delayed_ms - undelayed_ms) / COUNTING_DELAY.as_millis() as f64;
        results.insert(&format!("rented, {name}"), report::ROUND_TRIPS, round_trips);
    }
    proxy.set_round_trip_time(Duration::ZERO);
    market.cli.output(&format!("cluster delete {CLUSTER}"))?;
    market.teardown()
}
