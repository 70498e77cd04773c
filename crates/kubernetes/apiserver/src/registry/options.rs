//! Registry configuration.
//!
//! One registry serves many logical clusters (isolated Kubernetes APIs). A workspace is a logical cluster that holds
//! the Cluster objects of the operator or of one user account.

use super::Strategy;
use crate::backends::tunnel::TunnelHub;
use crate::backends::webhook::Network;
use crate::pki::ServerKeys;
use api::account::Resources;
use apimachinery::definition::GroupResource;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// Configuration of a [`Registry`](super::Registry).
#[derive(Clone, Debug)]
pub struct Options {
    /// The resource that represents clusters. Creating such an object in a workspace creates its logical cluster in the
    /// same transaction.
    pub hosts: Option<GroupResource>,
    /// The connections that nodes keep open to the server. Without them, Pods and Services are unreachable for
    /// webhooks, aggregation and proxies.
    pub nodes: Option<Arc<TunnelHub>>,
    /// Whether tenant clusters serve `metrics.k8s.io` from their nodes' usage reports. Requires `nodes`.
    pub resource_metrics: bool,
    /// The keys that sign the tokens in ServiceAccount Secrets. The server builder sets this. If `None`, no tokens are
    /// issued.
    pub keys: Option<Arc<ServerKeys>>,
    /// Maximum size of a request body.
    pub max_body_bytes: usize,
    /// The number of entries per store read while listing.
    pub page_entries: usize,
    /// Maximum number of attempts for a write that conflicts with other writes.
    pub attempts: usize,
    /// Maximum number of random cluster IPs that are tried for a Service.
    pub allocation_attempts: usize,
    /// The range of cluster IPs, as a base address and a prefix length.
    pub service_network: (Ipv4Addr, u8),
    /// First and last node port.
    pub node_ports: (u16, u16),
    /// The minimum duration of a watch without `timeoutSeconds`. Jitter of up to the same duration is added.
    pub watch_lifetime: Duration,
    /// Minimum time between the bookmarks of a watch.
    pub bookmark_interval: Duration,
    /// The capacity of the cache that shares encoded events between watches.
    pub shared_event_bytes: usize,
    /// The number of keys deleted per transaction when a logical cluster is purged.
    pub purge_entries: usize,
    /// The number of objects read per step of an expiry sweep.
    pub expire_entries: usize,
    /// Maximum number of compiled CRDs in the cache.
    pub max_custom_kinds: usize,
    /// How long unused CRDs and admission configurations stay cached.
    pub custom_kind_idle: Duration,
    /// Maximum number of concurrent compilations of CRDs and policies. One cluster gets at most half.
    pub compilations: usize,
    /// Maximum number of queued compilations.
    pub max_compilations_waiting: usize,
    /// Maximum time that a compilation spends in the queue.
    pub max_compilation_wait: Duration,
    /// CRDs and policies up to this size are compiled inline, without queueing.
    pub small_compilation_bytes: usize,
    /// Maximum number of clusters whose compiled webhooks and policies are cached.
    pub max_admissions: usize,
    /// Maximum number of cached logical cluster records.
    pub max_records: usize,
    /// Maximum number of validating webhooks called concurrently for one write.
    pub parallel_webhooks: usize,
    /// Private networks that webhook URLs may resolve to. Tenants choose these URLs, so every cluster administrator can
    /// send requests to any host in these networks.
    pub webhook_networks: Vec<Network>,
    /// Maximum size of a webhook response.
    pub max_webhook_answer_bytes: usize,
    /// Maximum lifetime of a certificate from a built-in signer.
    pub certificate_lifetime: Duration,
    /// The grace period of a Pod without `terminationGracePeriodSeconds`.
    pub default_grace_seconds: i64,
    /// The limits of an account whose Workspace does not override them.
    pub account_limits: Resources,
    /// Additional strategies. They run in this order, after the built-in ones.
    pub strategies: Vec<Arc<dyn Strategy>>,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            hosts: None,
            nodes: None,
            resource_metrics: false,
            keys: None,
            max_body_bytes: 3 << 20,
            page_entries: 1000,
            attempts: 8,
            allocation_attempts: 64,
            service_network: (Ipv4Addr::new(10, 96, 0, 0), 16),
            node_ports: (30_000, 32_767),
            watch_lifetime: Duration::from_secs(1800),
            bookmark_interval: Duration::from_secs(30),
            shared_event_bytes: 1 << 20,
            purge_entries: 512,
            // One condition each, and etcd accepts 128 in a transaction.
            expire_entries: 100,
            max_custom_kinds: 2000,
            custom_kind_idle: Duration::from_secs(300),
            compilations: std::thread::available_parallelism().map_or(2, |cpus| (cpus.get() / 2).max(2)),
            max_compilations_waiting: 1024,
            max_compilation_wait: Duration::from_secs(30),
            small_compilation_bytes: 16 << 10,
            max_admissions: 500,
            max_records: 100,
            parallel_webhooks: 16,
            webhook_networks: Vec::new(),
            max_webhook_answer_bytes: 16 << 20,
            certificate_lifetime: Duration::from_secs(365 * 86_400),
            default_grace_seconds: 30,
            account_limits: Resources::DEFAULT_LIMITS,
            strategies: Vec::new(),
        }
    }
}
