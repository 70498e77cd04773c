//! The benchmarks that `cargo xtask bench headline` runs, and the figures that each must report.

use clap::ValueEnum;

#[derive(Clone, Copy, ValueEnum)]
pub(super) enum Part {
    Density,
    Gateway,
    Api,
    Scale,
    Wake,
    Suspension,
}

/// Describes one row of the table.
pub(super) struct Row {
    /// The key under which the benchmark records the figure.
    pub(super) key: String,
    pub(super) label: String,
    /// The name of the peer, if the figure must have one.
    pub(super) peer: Option<&'static str>,
}

impl Row {
    pub(super) fn new(key: &str, label: &str) -> Self {
        Self { key: key.to_owned(), label: label.to_owned(), peer: None }
    }

    pub(super) fn beside(self, peer: &'static str) -> Self {
        Self { peer: Some(peer), ..self }
    }
}

impl Part {
    /// The arguments of `cargo xtask bench`. They omit the longest cases that have no row.
    pub(super) fn arguments(self) -> &'static [&'static str] {
        match self {
            Self::Density => &["density", "--clusters=1000,10000"],
            Self::Gateway => &["gateway", "--only-latency"],
            Self::Api => &["api", "--seconds=3"],
            Self::Scale => &["scale", "--only-full", "--clusters=0", "--idle-seconds=10"],
            Self::Wake => &["wake"],
            Self::Suspension => &["ingress", "--only-sleep-modes", "--no-large-node"],
        }
    }

    pub(super) fn runs_vms(self) -> bool {
        super::runs_vms(self.arguments()[0])
    }

    pub(super) fn rows(self) -> Vec<Row> {
        match self {
            Self::Density => vec![
                Row::new("1000/memory", "Memory per idle cluster, first 1,000 (KiB)"),
                Row::new("10000/memory", "Memory per idle cluster, next 9,000 (KiB)"),
                Row::new("10000/threads", "Threads added by these 9,000"),
                Row::new("10000/tasks", "Tasks added by these 9,000"),
                Row::new("10000/sockets", "Sockets added by these 9,000"),
                Row::new("1000/rate", "Clusters created per second, first 1,000"),
                Row::new("10000/rate", "Clusters created per second, next 9,000"),
            ],
            Self::Gateway => vec![Row::new("first-request", "createCluster to the first request, p50 (ms)")],
            Self::Api => api_rows(),
            Self::Scale => vec![
                Row::new("time", "Scheduling 10,000 Pods on 250 nodes (s)").beside("upstream"),
                Row::new("cpu", "CPU time per Pod (ms)").beside("upstream"),
                Row::new("memory", "Resident memory with these Pods (MiB)").beside("upstream"),
            ],
            Self::Wake => vec![
                Row::new("busybox", "Zero nodes to a Running Pod, busybox (s)"),
                Row::new("postgres", "The same with a large image and a volume (s)").beside("busybox"),
            ],
            Self::Suspension => vec![Row::new("first-byte", "First byte from suspension (s)").beside("mode stop")],
        }
    }
}

fn api_rows() -> Vec<Row> {
    let mut rows = vec![
        Row::new("create, sequential", "Create, sequential, p50 (ms)").beside("etcd"),
        Row::new("create, 64 concurrent", "Create, 64 in flight, p50 (ms)").beside("etcd"),
        Row::new("list, 50000 objects", "List of 50,000, p50 (ms)").beside("etcd"),
    ];
    for (plural, kind) in [("configmaps", "ConfigMaps"), ("pods", "Pods"), ("widgets", "Custom resources")] {
        for operation in ["get", "list of 2,000", "list of 20 of 2,000 by label", "create", "apply"] {
            for (quantity, unit) in [("cpu", "CPU µs"), ("rate", "per second")] {
                let key = format!("{plural}/{operation}/{quantity}");
                rows.push(Row::new(&key, &format!("{kind}: {operation} ({unit})")).beside("upstream"));
            }
        }
    }
    rows
}
