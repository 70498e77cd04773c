//! Options and dependencies that all controllers share.

use apimachinery::definition::ResourceDefinition;
use controller_runtime::{Client, ControllerOptions, EventOptions, EventRecorder, Informers};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use runtime::TaskSet;
use std::sync::Arc;
use std::time::Duration;

type GateFunction = dyn Fn(&Arc<str>, &ObjectMeta) -> Option<&'static str> + Send + Sync;

/// Selects a readiness gate that a ReplicaSet's new Pod gets although its template lacks it.
#[derive(Clone)]
pub struct ReadinessGate(Arc<GateFunction>);

impl ReadinessGate {
    /// `select` receives the logical cluster and the Pod's metadata, and returns the gate's condition type.
    pub fn new(select: impl Fn(&Arc<str>, &ObjectMeta) -> Option<&'static str> + Send + Sync + 'static) -> Self {
        Self(Arc::new(select))
    }

    pub(crate) fn condition_type(&self, cluster: &Arc<str>, pod: &ObjectMeta) -> Option<&'static str> {
        (self.0)(cluster, pod)
    }
}

impl std::fmt::Debug for ReadinessGate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ReadinessGate").finish_non_exhaustive()
    }
}

/// Settings and limits of the controllers.
#[derive(Clone, Debug)]
pub struct Options {
    /// Every kind that is served, for the deletion of namespaces and the resolution of owners.
    pub definitions: Arc<[ResourceDefinition]>,
    /// The serving certificate authority, PEM, which every namespace gets as `kube-root-ca.crt`.
    pub root_ca_pem: String,
    /// If set, it takes precedence over `root_ca_pem`, and each change is published to all namespaces.
    pub root_ca_updates: Option<tokio::sync::watch::Receiver<String>>,
    /// Set it if the server has `Cluster`s that can sleep. A new Job then waits this long at most for the workloads of a
    /// waking cluster, and a StatefulSet restores the members that it had before the sleep.
    pub wake_timeout: Option<Duration>,
    /// Adds readiness gates to the new Pods of ReplicaSets.
    pub readiness_gate: Option<ReadinessGate>,
    /// Limits of each controller.
    pub controller: ControllerOptions,
    /// Limits of each event recorder.
    pub events: EventOptions,
    /// Maximum number of Pods that one reconcile creates or deletes.
    pub max_pods_per_step: usize,
    /// How often an autoscaler reads its metrics.
    pub autoscale_every: Duration,
    /// Limits of the scheduler.
    pub scheduler: crate::scheduler::Options,
    /// Options of the node lifecycle controller.
    pub node_lifecycle: crate::node_lifecycle::Options,
    /// Options of the endpoints controller.
    pub endpoints: crate::endpoints::Options,
}

impl Options {
    /// Creates options with the default limits.
    pub fn new(definitions: impl Into<Arc<[ResourceDefinition]>>, root_ca_pem: impl Into<String>) -> Self {
        Self {
            definitions: definitions.into(),
            root_ca_pem: root_ca_pem.into(),
            root_ca_updates: None,
            wake_timeout: None,
            readiness_gate: None,
            controller: ControllerOptions::default(),
            events: EventOptions::default(),
            max_pods_per_step: 500,
            autoscale_every: Duration::from_secs(15),
            scheduler: crate::scheduler::Options::default(),
            node_lifecycle: crate::node_lifecycle::Options::default(),
            endpoints: crate::endpoints::Options::default(),
        }
    }
}

/// The dependencies of a controller.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// A client with access to all tenant clusters on the API server.
    pub client: Client,
    /// Shared by all controllers.
    pub informers: Arc<Informers>,
    /// Settings and limits.
    pub options: Options,
}

impl Context {
    /// Starts an event recorder for a component.
    pub(crate) fn recorder(&self, component: &str, tasks: &mut TaskSet) -> EventRecorder {
        EventRecorder::start(&self.client, component, self.options.events, tasks)
    }
}
