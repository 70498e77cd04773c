//! Measures and prints the resources that the nodes use.

use super::cluster::Cluster;
use super::deployment::{Deployment, REPLICAS};
use crate::data::cpu::Snapshot;
use anyhow::{Context, Result, ensure};
use e2e::metrics::{OWN_CONNECTIONS, OWN_STREAMS, TICKET_CONNECTIONS, scrape, value_of};
use e2e::{TestEnv, WAIT_TIMEOUT, until};
use replicas::Shard;
use serde_json::Value;
use std::fmt;
use std::time::{Duration, Instant};

/// The disks of an idle node use its connection for the API.
const CONNECTIONS_PER_NODE: f64 = 1.0;
const CONNECTION_TOLERANCE: f64 = 0.1;
/// Each scrape starts kubectl.
const SCRAPE_INTERVAL: Duration = Duration::from_secs(2);

pub(super) struct ReplicaUsage {
    connections: f64,
    streams: f64,
    resident_mib: f64,
    open_files: f64,
    max_open_files: f64,
}

impl ReplicaUsage {
    fn read(replica: &TestEnv) -> Result<Self> {
        let metrics = scrape(&replica.root_kubectl())?;
        Ok(Self {
            connections: require(&metrics, OWN_CONNECTIONS)?,
            streams: require(&metrics, OWN_STREAMS)?,
            resident_mib: require(&metrics, "process_resident_memory_bytes")? / f64::from(1 << 20),
            open_files: require(&metrics, "process_open_fds")?,
            max_open_files: require(&metrics, "process_max_fds")?,
        })
    }

    pub(super) fn read_all(deployment: &Deployment) -> Result<Vec<Self>> {
        deployment.replicas.iter().map(|replica| Self::read(replica.env())).collect()
    }
}

fn require(metrics: &str, series: &str) -> Result<f64> {
    value_of(metrics, series).with_context(|| format!("a replica has no metric {series}"))
}

pub(super) struct CpuMeter {
    started_at: Instant,
    start: Snapshot,
}

/// The average number of busy cores of each group of processes. The running replicas are first.
pub(super) struct Cores(Vec<(String, f64)>);

impl CpuMeter {
    pub(super) fn start() -> Result<Self> {
        Ok(Self { start: Snapshot::take()?, started_at: Instant::now() })
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    pub(super) fn read(&self, deployment: &Deployment) -> Result<Cores> {
        let now = Snapshot::take()?;
        let elapsed_milliseconds = self.elapsed().as_secs_f64() * 1000.0;
        let Deployment { hosts, postgres_pid, .. } = deployment;
        let mut groups = Vec::new();
        for (index, replica) in deployment.running_replicas() {
            groups.push((format!("replica {index}"), vec![replica.pid()?]));
        }
        groups.extend([
            ("PostgreSQL".into(), now.children_of(*postgres_pid).chain([*postgres_pid]).collect()),
            ("link relay".into(), vec![deployment.relay.pid()?]),
            ("bidders".into(), hosts.iter().map(|host| host.bidder.pid()).collect::<Result<_>>()?),
            ("simulators".into(), hosts.iter().map(|host| host.simulator.pid).collect()),
            ("PDS and clients".into(), vec![std::process::id()]),
        ]);
        let mut cores = Vec::new();
        for (name, pids) in groups {
            cores.push((name, now.milliseconds_since(&self.start, &pids)? / elapsed_milliseconds));
        }
        Ok(Cores(cores))
    }
}

impl Cores {
    fn total(&self) -> f64 {
        self.0.iter().map(|(_, cores)| cores).sum()
    }
}

impl fmt::Display for Cores {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total = self.total();
        let groups: Vec<_> = self.0.iter().map(|(name, cores)| format!("{name}: {cores:.2}")).collect();
        write!(formatter, "{total:.2} cores were busy ({})", groups.join(", "))
    }
}

/// The counters of the store at one moment.
struct Commits {
    read_at: Instant,
    revision: f64,
    /// Only a transaction that writes gets an ID.
    transaction_id: f64,
}

impl Commits {
    fn read(deployment: &Deployment) -> Result<Self> {
        let row = deployment.postgres.execute("SELECT revision, txid_current() FROM socialweb.store_meta")?;
        let (revision, transaction_id) = row.trim().split_once('|').context("the store has no revision")?;
        Ok(Self { read_at: Instant::now(), revision: revision.parse()?, transaction_id: transaction_id.parse()? })
    }
}

/// Measures the idle nodes for `duration`. Fails unless each replica has the connections of its own nodes.
pub(super) fn report_steady_state(
    deployment: &Deployment,
    clusters: &[Cluster],
    without_nodes: &[ReplicaUsage],
    duration: Duration,
) -> Result<()> {
    wait_for_idle_ticket(deployment)?;
    let mut nodes = [0.0; REPLICAS];
    for cluster in clusters {
        nodes[cluster.owner] += cluster.nodes as f64;
    }
    // A new node has further connections for about a minute.
    until("the end of the nodes' first connections", WAIT_TIMEOUT, || {
        std::thread::sleep(SCRAPE_INTERVAL);
        let connections: f64 = ReplicaUsage::read_all(deployment)?.iter().map(|usage| usage.connections).sum();
        Ok(connections <= nodes.iter().sum::<f64>() * CONNECTIONS_PER_NODE * (1.0 + CONNECTION_TOLERANCE / 2.0))
    })?;
    eprintln!("==> measuring for {duration:?}");
    let before = Commits::read(deployment)?;
    let meter = CpuMeter::start()?;
    std::thread::sleep(duration);
    let cores = meter.read(deployment)?;
    let after = Commits::read(deployment)?;
    let usages = ReplicaUsage::read_all(deployment)?;

    print_usages(&usages, without_nodes, &nodes);
    print_cores(&cores, &nodes);
    let seconds = (after.read_at - before.read_at).as_secs_f64();
    println!(
        "\nThe store had {:.1} commits per second, in {:.1} transactions of PostgreSQL.",
        (after.revision - before.revision) / seconds,
        (after.transaction_id - before.transaction_id) / seconds
    );
    for (index, usage) in usages.iter().enumerate() {
        let expected = nodes[index] * CONNECTIONS_PER_NODE;
        let is_close = (usage.connections - expected).abs() <= expected * CONNECTION_TOLERANCE;
        ensure!(is_close, "replica {index} has {} connections instead of {expected}", usage.connections);
    }
    Ok(())
}

/// A node dials the gateway's ticket first, and closes that connection some time after it has moved to its owner.
pub(super) fn wait_for_idle_ticket(deployment: &Deployment) -> Result<()> {
    eprintln!("==> waiting until no node is connected to the gateway's ticket");
    let leader = deployment.replicas[deployment.initial_owner(Shard::ROOT)?].env().root_kubectl();
    until("the end of the connections at the gateway's ticket", WAIT_TIMEOUT, || {
        std::thread::sleep(SCRAPE_INTERVAL);
        Ok(require(&scrape(&leader)?, TICKET_CONNECTIONS)? == 0.0)
    })
}

fn print_usages(usages: &[ReplicaUsage], without_nodes: &[ReplicaUsage], nodes: &[f64]) {
    let all_connections: f64 = usages.iter().map(|usage| usage.connections).sum();
    println!(
        "\n| Replica | Nodes | Connections | Streams | Resident MiB | Added per node | Open files | Added per node |"
    );
    println!("{}|", "| --- ".repeat(8));
    for (index, usage) in usages.iter().enumerate() {
        let ReplicaUsage { connections, streams, resident_mib, open_files, .. } = usage;
        let nodes = nodes[index];
        let percent = 100.0 * connections / all_connections;
        let mib_per_node = (resident_mib - without_nodes[index].resident_mib) / nodes;
        let files_per_node = (open_files - without_nodes[index].open_files) / nodes;
        println!(
            "| {index} | {nodes} | {connections} ({percent:.0}%) | {streams} | {resident_mib:.0} | {mib_per_node:.2} \
             | {open_files} | {files_per_node:.1} |"
        );
    }
}

/// Divides a replica's time by its own nodes, and that of the other processes by all nodes.
fn print_cores(cores: &Cores, nodes: &[f64]) {
    let all_nodes: f64 = nodes.iter().sum();
    println!("\n| Processes | Cores | CPU ms per node and second |\n| --- | --- | --- |");
    for (index, (name, cores)) in cores.0.iter().enumerate() {
        let nodes = nodes.get(index).unwrap_or(&all_nodes);
        println!("| {name} | {cores:.3} | {:.3} |", 1000.0 * cores / nodes);
    }
    println!("| all | {:.3} | {:.3} |", cores.total(), 1000.0 * cores.total() / all_nodes);
}

pub(super) fn print_replicas(deployment: &Deployment) {
    for (index, replica) in deployment.running_replicas() {
        match ReplicaUsage::read(replica) {
            Ok(ReplicaUsage { connections, streams, resident_mib, open_files, max_open_files }) => println!(
                "- Replica {index} has {connections} connections, {streams} streams, {resident_mib:.0} MiB, \
                 and {open_files} of {max_open_files} open files."
            ),
            Err(error) => println!("- Replica {index} reports no metrics: {error:#}"),
        }
    }
}

/// Prints the state of the replicas after a failure. The findings of `doctor` name a link limit that is reached.
pub(super) fn print_diagnostics(deployment: &Deployment) {
    println!("\nA check has failed.");
    print_replicas(deployment);
    for (index, replica) in deployment.running_replicas() {
        let Ok(report) = replica.root_kubectl().output(&["get", "--raw", "/doctor"]) else { continue };
        let report: Value = serde_json::from_str(&report).unwrap_or_default();
        for finding in report["findings"].as_array().into_iter().flatten() {
            if finding["check"] == "links" {
                println!("- Replica {index} reports {}.", finding["message"]);
            }
        }
    }
}
