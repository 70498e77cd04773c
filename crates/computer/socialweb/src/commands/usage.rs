//! Converts the usage of an account to the units that commands print.

use crate::remote::printable;
use api::account::{ClusterUsage, LimitStatus, MonthlyResource, NodeUsage};
use serde::Deserialize;
use serde_json::Value;

const GIB: f64 = (1u64 << 30) as f64;

/// Returns the lines of `whoami` for an object with `usage` and `limits`, or none if the gateway has sent none.
pub(super) fn summarize_quota(quota: &Value) -> Vec<String> {
    if !quota["limits"].is_object() {
        return Vec::new();
    }
    let rows = [
        ("clusters:", "clusters", 1, ""),
        ("nodes:", "nodes", 1, ""),
        ("volumes:", "volumeBytes", 1 << 20, " MiB"),
        ("API objects:", "apiBytes", 1 << 20, " MiB"),
        ("memory:", "memoryBytes", 1 << 20, " MiB"),
    ];
    let mut lines = Vec::new();
    for (label, field, divisor, unit) in rows {
        let amount = |part: &str| quota[part][field].as_u64().map(|value| value.div_ceil(divisor));
        // The operator account has no limits, and its objects and memory are not counted.
        match (amount("usage"), amount("limits")) {
            (used, Some(limit)) => lines.push(format!("{label:14}{} of {limit}{unit}", used.unwrap_or(0))),
            (Some(used), None) => lines.push(format!("{label:14}{used}{unit}")),
            (None, None) => {}
        }
    }
    lines
}

/// Returns the lines of `whoami` for the output of `getUsage`, or none if the gateway records no usage.
pub(super) fn summarize_for_owner(output: &Value) -> Vec<String> {
    #[derive(Deserialize)]
    struct Output {
        nodes: Vec<NodeUsage>,
        clusters: Vec<ClusterUsage>,
        #[serde(default)]
        limits: Vec<LimitStatus>,
    }
    let Ok(usage) = Output::deserialize(output) else { return Vec::new() };
    let node_hours = usage.nodes.iter().fold(0.0, |sum, usage| sum + node_amounts(usage)[0]);
    let mut storage_gib_hours = 0.0;
    let mut traffic_gib = 0.0;
    for [volumes, objects, inbound, outbound] in usage.clusters.iter().map(cluster_amounts) {
        storage_gib_hours += volumes + objects;
        traffic_gib += inbound + outbound;
    }
    let node_time = limit_message(&usage.limits, MonthlyResource::NodeSeconds);
    let traffic = limit_message(&usage.limits, MonthlyResource::TrafficBytes);
    vec![
        format!("node-hours:   {}", node_time.unwrap_or_else(|| format!("{node_hours:.2} this month"))),
        format!("storage:      {storage_gib_hours:.2} GiB-hours this month"),
        format!("traffic:      {}", traffic.unwrap_or_else(|| format!("{traffic_gib:.2} GiB this month"))),
    ]
}

/// Describes the use of a monthly limit, if the account has it.
pub fn limit_message(limits: &[LimitStatus], resource: MonthlyResource) -> Option<String> {
    limits.iter().find(|status| status.resource == resource).map(|status| printable(&status.message))
}

/// Returns the node-hours, CPU-hours and GiB-hours of memory.
pub fn node_amounts(usage: &NodeUsage) -> [f64; 3] {
    let gib_seconds = usage.memory_mib_seconds as f64 / 1024.0;
    [usage.node_seconds as f64, usage.cpu_seconds as f64, gib_seconds].map(|seconds| seconds / 3600.0)
}

/// Returns the GiB-hours of volumes and of objects, and the inbound and outbound GiB.
pub fn cluster_amounts(usage: &ClusterUsage) -> [f64; 4] {
    [
        usage.volume_mib_seconds as f64 / 1024.0 / 3600.0,
        usage.object_kib_seconds as f64 / (1024.0 * 1024.0) / 3600.0,
        usage.traffic.inbound_bytes as f64 / GIB,
        usage.traffic.outbound_bytes as f64 / GIB,
    ]
}
