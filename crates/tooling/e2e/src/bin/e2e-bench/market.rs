//! `cargo xtask bench market`: the cost of renting nodes from another host (a *bidder*) instead of running them locally.
//!
//! It runs a cluster server (the *gateway*), a relay and one bidder as separate processes, with real VMs. A rental
//! (*contract*) begins with the gateway's request for proposals (RFP), and is confirmed by the bidder's *receipt*.

use anyhow::{Context, Result, ensure};
use clap::Args;
use e2e::gateway::string;
use e2e::market::{Launch, Market, MarketOptions, Network};
use e2e::{Artifacts, IMAGE, Kubectl, WAIT_TIMEOUT, until};
use serde_json::{Value, json};
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Longer than the interval at which the servers return free heap pages, and than the lifetime of an idle thread.
const SETTLE_TIME: Duration = Duration::from_secs(12);
const MEMORY_SAMPLES: u32 = 5;

#[derive(Args)]
pub(super) struct Options {
    /// Number of measured Pod starts per provider. One additional round runs first, to fill the caches
    #[arg(long, default_value_t = 9, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Number of contracts in the memory measurement. Each starts a VM and destroys it immediately
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    contracts: u32,
    /// Number of idle clusters to create
    #[arg(long, default_value_t = 200)]
    idle_clusters: u32,
}

pub(super) fn run(options: &Options) -> Result<()> {
    let artifacts = Artifacts::from_environment()?;
    let cluster_limit = format!("--account-max-clusters={}", options.idle_clusters.saturating_add(3));
    let gateway_flags = [&cluster_limit, "--gateway-rate-limit=100000", "--default-node-provider=market"];
    let market_options = MarketOptions { gateway: Launch::with_flags(&gateway_flags), ..MarketOptions::new(1) };
    let market = Market::start_on(artifacts, Network::local()?, market_options)?;

    sleep(SETTLE_TIME);
    println!("Memory is resident MiB, with the anonymous part in parentheses.\n");
    println!("idle bidder: {}   (target: at most 64)", memory(market.bidders[0].pid()?)?);
    measure_idle_clusters(&market, options.idle_clusters)?;
    measure_pod_starts(&market, options.runs)?;
    measure_contracts(&market, options)?;
    market.teardown()
}

fn measure_idle_clusters(market: &Market, count: u32) -> Result<()> {
    let pid = market.gateway.env.pid()?;
    let print_usage = |clusters: u32| {
        let targets = fs::read_dir(format!("/proc/{pid}/fd"))?.filter_map(|fd| fs::read_link(fd.ok()?.path()).ok());
        let sockets = targets.filter(|target| target.to_string_lossy().starts_with("socket:")).count();
        let metrics = market.gateway.env.root_kubectl().output(&["get", "--raw", "/metrics"])?;
        let tasks =
            metrics.lines().find_map(|line| line.strip_prefix("tokio_alive_tasks ")).context("no task count")?;
        println!("{clusters:>13} {sockets:>8} {tasks:>6} {:>14}", memory(pid)?);
        anyhow::Ok(())
    };
    println!("\nidle clusters  sockets  tasks    gateway MiB   (target: no socket or task per cluster)");
    print_usage(0)?;
    for index in 0..count {
        market.gateway.call(&market.session, "createCluster", &json!({"name": format!("idle-{index}")}))?;
    }
    sleep(SETTLE_TIME);
    print_usage(count)
}

fn measure_pod_starts(market: &Market, runs: u32) -> Result<()> {
    let local = market.cluster("local", &["--node-provider=local", "--hold=1"])?;
    let rented = market.cluster("rented", &["--hold=1"])?;
    let (mut local_times, mut rented_times) = (Vec::new(), Vec::new());
    // The providers alternate, so that a change in the host's load affects both.
    for _ in 0..=runs {
        local_times.push(time_pod_start(market, &local)?);
        rented_times.push(time_pod_start(market, &rented)?);
    }
    println!();
    let local_median = print_distribution("apply to Running, local", &mut local_times[1..]);
    let rented_median = print_distribution("apply to Running, market", &mut rented_times[1..]);
    println!("market / local: {:.2} (target: at most 2)", rented_median.div_duration_f64(local_median));
    Ok(())
}

/// Measures from the response to the create request, at zero nodes, until a watch shows the Pod as Running.
fn time_pod_start(market: &Market, kubectl: &Kubectl) -> Result<Duration> {
    let watch = kubectl.stream(&["get", "pods", "--watch"])?;
    create_pod(kubectl)?;
    let created_at = Instant::now();
    watch.wait_for_output("Running", WAIT_TIMEOUT)?;
    let duration = created_at.elapsed();
    kubectl.run_ok(&["delete", "pod/wake"])?;
    market.gateway.env.wait_for_no_machines()?;
    market.wait_for_no_machines()?;
    until("zero nodes", WAIT_TIMEOUT, || Ok(kubectl.names(&["nodes"])?.is_empty()))?;
    Ok(duration)
}

fn create_pod(kubectl: &Kubectl) -> Result<()> {
    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "wake"}, "spec": {
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "main", "image": IMAGE, "command": ["sleep", "9999"]}]}});
    kubectl.run_with(&["create", "--validate=false", "-f", "-"], pod.to_string())?.ok().map(drop)
}

/// Repeatedly starts a cluster that has a Pending Pod, and stops it as soon as it has rented a VM.
fn measure_contracts(market: &Market, options: &Options) -> Result<()> {
    let (bidder, cluster) = (&market.bidders[0], json!({"name": "churn"}));
    let print_memory = |contracts: u32| {
        sleep(SETTLE_TIME);
        let (gateway_mib, bidder_mib) = (memory(market.gateway.env.pid()?)?, memory(bidder.pid()?)?);
        println!("{contracts:>9} {gateway_mib:>14} {bidder_mib:>14} {:>12}", bidder.kubectl().names(&["bids"])?.len());
        anyhow::Ok(())
    };
    println!("\ncontracts    gateway MiB     bidder MiB  stored bids   (target: flat memory)");
    print_memory(0)?;
    // A Deployment replaces its Pod if a node joins before the cluster is stopped.
    let kubectl = market.cluster("churn", &[])?;
    kubectl.run_ok(&["create", "deployment", "churn", "--image", IMAGE, "--", "sleep", "9999"])?;
    let mut latencies = Vec::new();
    for completed in 1..=options.contracts {
        market.wait_for_winner()?;
        until("a receipt", WAIT_TIMEOUT, || {
            let contracts = market.gateway.env.root_kubectl().list(&["computecontracts"])?;
            let active = contracts.iter().find(|contract| contract["status"]["outcome"].is_null());
            let latency = active.and_then(|contract| time_to_receipt(contract).ok());
            latencies.extend(latency);
            Ok(latency.is_some())
        })?;
        market.gateway.call(&market.session, "controlPlaneDown", &cluster)?;
        market.wait_for_no_machines()?;
        if completed % options.contracts.div_ceil(MEMORY_SAMPLES) == 0 || completed == options.contracts {
            print_memory(completed)?;
        }
        if completed < options.contracts {
            market.gateway.call(&market.session, "controlPlaneUp", &cluster)?;
        }
    }
    println!();
    print_distribution("RFP to receipt (target: median at most 100 ms)", &mut latencies);
    let remaining = market.gateway.env.root_kubectl().names(&["computecontracts"])?;
    ensure!(remaining.is_empty(), "contracts remain: {remaining:?}");
    Ok(())
}

/// The time from before the gateway wrote the RFP until it verified the receipt, by the gateway's clock.
fn time_to_receipt(contract: &Value) -> Result<Duration> {
    let time_of = |step: &str| -> Result<jiff::Timestamp> {
        let mut history = contract["status"]["history"].as_array().into_iter().flatten();
        Ok(string(&history.find(|entry| entry["step"] == step).context("the step is missing")?["time"])?.parse()?)
    };
    Ok(time_of("receipt")?.duration_since(time_of("requested")?).try_into()?)
}

/// Prints the minimum, median and maximum, and returns the median.
fn print_distribution(label: &str, durations: &mut [Duration]) -> Duration {
    durations.sort();
    let [minimum, median, maximum] = [0, durations.len() / 2, durations.len() - 1].map(|index| durations[index]);
    println!("{label}: median {median:.2?}, range {minimum:.2?} to {maximum:.2?}, {} samples", durations.len());
    median
}

/// Formats a process's resident memory in MiB. The anonymous part, in parentheses, excludes the program's code.
fn memory(pid: u32) -> Result<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let mib = |label: &str| {
        let kib = status.lines().find_map(|line| line.strip_prefix(label)?.split_whitespace().next());
        anyhow::Ok(kib.with_context(|| format!("process {pid} has exited"))?.parse::<f64>()? / 1024.0)
    };
    Ok(format!("{:.1} ({:.1})", mib("VmRSS:")?, mib("RssAnon:")?))
}
