//! Configuration of the cluster controllers.
//!
//! These controllers start and remove the nodes of tenants' clusters. For each node, they create a *claim* (a NodeClaim
//! object), and a *provider* starts a machine (a VM) for it.

use crate::LogArchive;
use api::scaling::Scaling;
use std::collections::BTreeMap;
use std::time::Duration;

/// The Pod CIDR of each cluster. Each node gets a /24.
pub(crate) const POD_CIDR: &str = "10.244.0.0/16";

/// Defaults of clusters and limits of their controllers.
#[derive(Clone, Debug)]
pub struct Options {
    /// The settings that the operator can change while the controllers run. See [`Defaults`](crate::Defaults).
    pub scaling: Scaling,
    /// Virtual CPUs of a node if the `Cluster` sets none.
    pub node_cpus: u32,
    /// Memory of a node if the `Cluster` sets none, MiB.
    pub node_memory_mib: u32,
    /// Disk of a node if the `Cluster` sets none, MiB.
    pub node_disk_mib: u32,
    /// The API server as clients reach it, `https://host:port`.
    pub url: String,
    /// The API server as nodes reach it, `https://host:port`.
    pub node_url: String,
    /// The URL template for Ingresses. `*` stands for a cluster's unique name. `None` if Ingresses are not served.
    pub ingress_url: Option<String>,
    /// The source of the traffic reports that keep clusters awake.
    pub traffic: crate::Traffic,
    /// The time that the workloads of a waking cluster have to become ready.
    pub wake_timeout: Duration,
    /// The idle time after which a cluster without nodes leaves the informer caches. `None` wakes all hibernated
    /// clusters. This has no effect without [`controller_runtime::Informers::with_hibernation`].
    pub hibernate_after: Option<Duration>,
    /// Range of Service addresses, CIDR.
    pub service_cidr: String,
    /// Address on which nodes answer cluster DNS.
    pub cluster_dns: String,
    /// Domain of cluster DNS.
    pub cluster_domain: String,
    /// Plain-HTTP registries that nodes may pull from, `host:port`.
    pub insecure_registries: Vec<String>,
    /// The mirror to use for each registry.
    pub registry_mirrors: BTreeMap<String, String>,
    /// The provider's name in the status of claims.
    pub provider: String,
    /// How long a join token is valid.
    pub join_token_lifetime: Duration,
    /// Timeout from the creation of a claim until its node is Ready.
    pub join_timeout: Duration,
    /// Polling interval for the state of a machine.
    pub observe_interval: Duration,
    /// Called before the machine of a node is destroyed.
    pub volume_flusher: Option<std::sync::Arc<dyn crate::VolumeFlusher>>,
    /// Timeout for `volume_flusher`.
    pub flush_timeout: Duration,
    /// Retry interval after a stop or deletion was refused. That happens if the provider's time limit for a machine is
    /// unknown or too close.
    pub gate_interval: Duration,
    /// Maximum concurrent reconciles per controller.
    pub workers: usize,
    /// Where the logs of finished Pods are kept. Without an archive they are lost with the node.
    pub logs: Option<LogArchive>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            scaling: Scaling::default(),
            node_cpus: 1,
            node_memory_mib: 512,
            node_disk_mib: 20 << 10,
            url: String::new(),
            node_url: String::new(),
            ingress_url: None,
            traffic: crate::Traffic::default(),
            wake_timeout: Duration::from_secs(120),
            hibernate_after: Some(Duration::from_secs(300)),
            service_cidr: "10.96.0.0/16".to_owned(),
            cluster_dns: "10.96.0.10".to_owned(),
            cluster_domain: "cluster.local".to_owned(),
            insecure_registries: Vec::new(),
            registry_mirrors: BTreeMap::new(),
            provider: "host".to_owned(),
            join_token_lifetime: Duration::from_secs(600),
            join_timeout: Duration::from_secs(180),
            observe_interval: Duration::from_secs(1),
            volume_flusher: None,
            flush_timeout: Duration::from_secs(20),
            gate_interval: Duration::from_secs(10),
            workers: 16,
            logs: None,
        }
    }
}
