//! Counts the interruptions of a rented node's link while a Pod uses all of the node's CPUs.

use super::report::Results;
use anyhow::{Context, Result};
use e2e::market::Market;
use e2e::{IMAGE, Kubectl};
use serde_json::{Value, json};
use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

pub(super) const CASE: &str = "rented, all CPUs busy";
/// The units whose target is zero.
pub(super) const INTERRUPTIONS: [&str; 3] = ["broken links, server", "broken links, relay", "Ready transitions"];

const POD: &str = "busy";
const LOAD_SCRIPT: &str = "for i in $(seq $((2 * $(nproc)))); do while :; do :; done & done; wait";
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// The log messages of a connection that has ended with an error. No metric counts them.
const SERVER_MESSAGE: &str = "a link closed with open streams";
const RELAY_MESSAGE: &str = "actor errored";

/// The cluster has one node, which is running.
pub(super) fn measure(market: &Market, kubectl: &Kubectl, minutes: u32, results: &mut Results) -> Result<()> {
    println!("{CASE}, for {minutes} min");
    let server_log = || fs::read_to_string(market.gateway.env.directory().join("serve.log"));
    let server_log_start = server_log()?.len();
    let relay_log_start = market.relay.log().len();
    let mut readiness = read_readiness(kubectl)?;

    let pod = json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": POD}, "spec": {
        "terminationGracePeriodSeconds": 1,
        "containers": [{"name": "main", "image": IMAGE, "command": ["sh", "-c", LOAD_SCRIPT]}]}});
    kubectl.apply(&pod.to_string())?;
    kubectl.wait(&["pod", POD], "--for=condition=Ready")?;
    let ticks_before = CpuTicks::read(kubectl)?;
    let deadline = Instant::now() + Duration::from_secs(60) * minutes;
    let mut transitions = 0;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL);
        let current = read_readiness(kubectl)?;
        if current != readiness {
            println!("the Ready condition has changed: {}", json!(current));
            transitions += 1;
            readiness = current;
        }
    }

    let broken_at_server = print_and_count(&server_log()?[server_log_start..], SERVER_MESSAGE);
    let broken_at_relay = print_and_count(&market.relay.log()[relay_log_start..], RELAY_MESSAGE);
    for (unit, count) in INTERRUPTIONS.into_iter().zip([broken_at_server, broken_at_relay, transitions]) {
        results.insert(CASE, unit, count as f64);
    }
    let ticks = CpuTicks::read(kubectl).context("the busy Pod is unreachable at the end of the run")?;
    let idle_share = (ticks.idle - ticks_before.idle) / (ticks.total - ticks_before.total);
    results.insert(CASE, "% of the CPUs in use", 100.0 * (1.0 - idle_share));
    Ok(())
}

/// Returns a value that changes when a Node is replaced or its Ready condition has a transition, however short.
fn read_readiness(kubectl: &Kubectl) -> Result<Vec<Value>> {
    let mut readiness = Vec::new();
    for node in kubectl.list(&["nodes"])? {
        let conditions = node["status"]["conditions"].as_array().into_iter().flatten();
        for ready in conditions.filter(|condition| condition["type"] == "Ready") {
            readiness.push(json!([node["metadata"]["uid"], ready["status"], ready["lastTransitionTime"]]));
        }
    }
    Ok(readiness)
}

fn print_and_count(log: &str, message: &str) -> usize {
    let lines: Vec<_> = log.lines().filter(|line| line.contains(message)).collect();
    for line in &lines {
        println!("{line}");
    }
    lines.len()
}

/// The time of all of the node's CPUs since its boot.
struct CpuTicks {
    idle: f64,
    total: f64,
}

impl CpuTicks {
    fn read(kubectl: &Kubectl) -> Result<Self> {
        let line = kubectl.output(&["exec", POD, "--", "head", "-n", "1", "/proc/stat"])?;
        let ticks: Vec<f64> = line.split_whitespace().skip(1).map(str::parse).collect::<Result<_, _>>()?;
        // See proc_stat(5).
        let idle = *ticks.get(3).context("/proc/stat has no idle time")?;
        Ok(Self { idle, total: ticks.iter().sum() })
    }
}
