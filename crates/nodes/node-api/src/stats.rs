//! The CPU and memory usage that a node reports for `metrics.k8s.io`. The API server requests it over the
//! [tunnel](crate::tunnel), a connection that the node keeps open.
//!
//! The node computes CPU rates itself, so the control plane needs one request and keeps no state.

use serde::{Deserialize, Serialize};

/// The tunnel path that answers `GET` with a [`Summary`] in JSON. The response can take a second, if the node has no
/// recent sample to compare with.
pub const PATH: &str = "/stats";

/// The port on which a node serves the kubelet's metrics and stats to its cluster's Pods. The API server sends requests
/// for this port over the tunnel.
pub const KUBELET_PORT: u16 = 10250;

/// The usage of a node and its Pods.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Summary {
    /// The end of the measurement window, in RFC 3339 format.
    pub timestamp: String,
    /// The length of the window over which CPU usage is averaged.
    pub window_milliseconds: u64,
    /// The usage of the whole machine.
    pub node: Usage,
    /// The Pods that have a running container.
    pub pods: Vec<PodStats>,
}

/// The usage of a Pod's running containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct PodStats {
    /// The Pod's namespace.
    pub namespace: String,
    /// The Pod's name.
    pub name: String,
    /// The Pod's UID.
    pub uid: String,
    /// The running containers, sorted by name.
    pub containers: Vec<ContainerStats>,
}

/// The usage of one container.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ContainerStats {
    /// The container's name in the Pod spec.
    pub name: String,
    /// The usage of the container's cgroup.
    pub usage: Usage,
}

/// CPU and memory usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Usage {
    /// The average CPU usage during the window, in billionths of a core.
    pub cpu_nanocores: u64,
    /// Memory usage excluding inactive file pages, at the end of the window.
    pub memory_working_set_bytes: u64,
}
