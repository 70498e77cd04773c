//! The kubelet's metrics and stats. The node serves them over its tunnel to the API server, and on the kubelet port.
//!
//! The node measures only on request, so the endpoints cost nothing without a scraper.

mod access;
mod cadvisor;
mod exposition;
mod metrics;
pub(crate) mod server;
mod snapshot;
mod summary;
mod tree_sizes;
mod usage;

#[cfg(test)]
mod tests;

use crate::container::Runtime;
use crate::node_object::MachineInfo;
use crate::pod::context::Context;
use jiff::Timestamp;
use runtime::BoxError;
use snapshot::Snapshot;
use std::path::PathBuf;
use std::sync::Arc;
use tree_sizes::TreeSizes;
use usage::UsageSampler;

/// An endpoint of the kubelet API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Endpoint {
    Metrics,
    Cadvisor,
    Resource,
    Probes,
    Slis,
    Summary,
}

impl Endpoint {
    /// Returns the endpoint of an absolute path.
    pub(crate) fn from_path(path: &str) -> Option<Self> {
        match path.strip_suffix('/').unwrap_or(path) {
            "/metrics" => Some(Self::Metrics),
            "/metrics/cadvisor" => Some(Self::Cadvisor),
            "/metrics/resource" => Some(Self::Resource),
            "/metrics/probes" => Some(Self::Probes),
            "/metrics/slis" => Some(Self::Slis),
            "/stats/summary" => Some(Self::Summary),
            _ => None,
        }
    }

    /// The subresource of the Node that a client must be allowed to get.
    fn subresource(self) -> &'static str {
        if self == Self::Summary { "stats" } else { "metrics" }
    }

    pub(crate) fn content_type(self) -> &'static str {
        if self == Self::Summary { "application/json" } else { exposition::CONTENT_TYPE }
    }

    /// Returns the directories whose size the endpoint reports.
    fn trees(self, snapshot: &Snapshot) -> Vec<PathBuf> {
        let containers = || snapshot.containers().map(|(_, container)| container);
        let logs = containers().map(|container| container.log_directory.clone());
        let layers = containers().map(|container| container.writable_layer.clone());
        let volumes = snapshot.pods.iter().flat_map(|pod| &pod.volumes).filter_map(|volume| volume.tree.clone());
        match self {
            Self::Metrics => logs.collect(),
            Self::Cadvisor => layers.collect(),
            Self::Resource | Self::Probes | Self::Slis => Vec::new(),
            Self::Summary => logs.chain(layers).chain(volumes).collect(),
        }
    }
}

/// Measures the node and its Pods.
pub(crate) struct Kubelet {
    context: Arc<Context>,
    runtime: Runtime,
    machine: MachineInfo,
    started_at: Timestamp,
    usage: UsageSampler,
    tree_sizes: TreeSizes,
    /// Held while a snapshot is taken, so that scrapers occupy at most one thread with that.
    snapshot_lock: Arc<tokio::sync::Mutex<()>>,
}

impl Kubelet {
    pub(crate) fn new(context: Arc<Context>, runtime: Runtime, machine: MachineInfo) -> Arc<Self> {
        Arc::new(Self {
            context,
            runtime,
            machine,
            started_at: Timestamp::now(),
            usage: UsageSampler::default(),
            tree_sizes: TreeSizes::default(),
            snapshot_lock: Arc::default(),
        })
    }

    /// Returns the CPU rates and the memory usage for `metrics.k8s.io`.
    pub(crate) async fn usage(&self) -> node_api::stats::Summary {
        self.usage.summary(&self.runtime, &self.context.pod_views).await
    }

    /// Returns the response body of an endpoint.
    pub(crate) async fn render(self: Arc<Self>, endpoint: Endpoint) -> Result<String, BoxError> {
        let rates = if endpoint == Endpoint::Summary { self.usage().await } else { Default::default() };
        let (kubelet, guard) = (self.clone(), self.snapshot_lock.clone().lock_owned().await);
        let take_snapshot = move || {
            let _guard = guard;
            Snapshot::take(&kubelet)
        };
        let mut snapshot = runtime::spawn_blocking(take_snapshot).await?;
        snapshot.tree_bytes = self.tree_sizes.get(endpoint.trees(&snapshot)).await;
        let encode = move || match endpoint {
            Endpoint::Metrics => metrics::kubelet(&snapshot).encode(),
            Endpoint::Cadvisor => cadvisor::metrics(&snapshot).encode(),
            Endpoint::Resource => metrics::resource(&snapshot).encode(),
            Endpoint::Probes => metrics::probes(&snapshot).encode(),
            Endpoint::Slis => metrics::slis().encode(),
            Endpoint::Summary => Ok(summary::build(&snapshot, &rates).to_string()),
        };
        Ok(runtime::spawn_blocking(encode).await??)
    }
}
