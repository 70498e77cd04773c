//! Options and dependencies that all controllers share.

use apimachinery::definition::ResourceDefinition;
use controller_runtime::{Client, ControllerOptions, EventOptions, EventRecorder, Informers};
use runtime::TaskSet;
use std::sync::Arc;
use std::time::Duration;

/// Settings and limits of the controllers.
#[derive(Clone, Debug)]
pub struct Options {
    /// Every kind that is served, for the deletion of namespaces and the resolution of owners.
    pub definitions: Arc<[ResourceDefinition]>,
    /// The serving certificate authority, PEM, which every namespace gets as `kube-root-ca.crt`.
    pub root_ca_pem: String,
    /// If set, it takes precedence over `root_ca_pem`, and each change is published to all namespaces.
    pub root_ca_updates: Option<tokio::sync::watch::Receiver<String>>,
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
pub struct Context {
    /// A client with access to all tenant clusters on the API server.
    pub client: Client,
    /// Shared by all controllers.
    pub informers: Arc<Informers>,
    /// Settings and limits.
    pub options: Options,
}

impl Context {
    /// Starts an event recorder for a component.
    pub fn recorder(&self, component: &str, tasks: &mut TaskSet) -> EventRecorder {
        EventRecorder::start(&self.client, component, self.options.events, tasks)
    }
}
