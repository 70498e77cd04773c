//! Snapshots of Pod state that workers publish for logs, exec, attach, port forwarding and metrics.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Pod;
use node_api::start_values::Digests;
use parking_lot::RwLock;
use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;

/// The published state of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ContainerView {
    /// The container ID, if it is running.
    pub(crate) id: Option<String>,
    /// The start time, if it is running.
    pub(crate) started_at: Option<Timestamp>,
    /// The restart count.
    pub(crate) attempt: u32,
    /// Whether the container has ever started.
    pub(crate) has_started: bool,
    /// The Kubernetes waiting reason.
    pub(crate) waiting_reason: String,
    /// Whether it has a terminal.
    pub(crate) tty: bool,
    /// Whether it reads standard input.
    pub(crate) stdin: bool,
    /// The results of the probes that have run, across restarts.
    pub(crate) probes: Vec<ProbeCounts>,
}

/// The results of one probe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ProbeCounts {
    /// `Startup`, `Liveness` or `Readiness`.
    pub(crate) type_: &'static str,
    pub(crate) successful: u64,
    pub(crate) failed: u64,
}

/// The published state of a Pod.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct PodView {
    pub(crate) pod: Arc<Pod>,
    pub(crate) namespace: String,
    pub(crate) name: String,
    /// The path of the network namespace, or `None` for the node's network.
    pub(crate) network_namespace: Option<PathBuf>,
    pub(crate) containers: BTreeMap<String, ContainerView>,
    pub(crate) start_digests: Digests,
}

/// The node's Pods by UID. Clones share state.
#[derive(Clone, Debug, Default)]
pub(crate) struct PodViews(Arc<RwLock<HashMap<String, PodView>>>);

impl PodViews {
    /// Returns the Pod with this UID if its namespace and name match.
    pub(crate) fn get(&self, namespace: &str, name: &str, uid: &str) -> Option<PodView> {
        let pod_views = self.0.read();
        pod_views.get(uid).filter(|view| view.namespace == namespace && view.name == name).cloned()
    }

    pub(crate) fn all(&self) -> HashMap<String, PodView> {
        self.0.read().clone()
    }

    pub(crate) fn set(&self, uid: &str, view: PodView) {
        self.0.write().insert(uid.to_owned(), view);
    }

    pub(crate) fn remove(&self, uid: &str) {
        self.0.write().remove(uid);
    }
}
