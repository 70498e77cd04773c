//! Bounds and choices of the registry.

use crate::pki::ServerKeys;
use crate::streams::TunnelHub;
use crate::webhook::Network;
use apimachinery::definition::GroupResource;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::time::Duration;

/// Bounds and choices of a [`Registry`](super::Registry).
#[derive(Clone, Debug)]
pub struct Options {
    /// The kind whose objects are logical clusters: creating one creates the logical cluster's
    /// record in the same transaction.
    pub hosts: Option<GroupResource>,
    /// The way to what runs in the clusters; without it, nothing there can be called.
    pub nodes: Option<Arc<TunnelHub>>,
    /// What signs the tokens in the Secrets of ServiceAccounts; the server sets its own. Without it they stay empty.
    pub keys: Option<Arc<ServerKeys>>,
    /// Size of a request body, bytes.
    pub max_body_bytes: usize,
    /// Entries read from the store at once while a list is answered.
    pub page_entries: usize,
    /// How often a change is tried again when another writer was faster.
    pub attempts: usize,
    /// Addresses or ports tried before a Service is refused.
    pub allocation_attempts: usize,
    /// Network of Service addresses: base and prefix length.
    pub service_network: (Ipv4Addr, u8),
    /// First and last node port.
    pub node_ports: (u16, u16),
    /// How long a watch lives that does not say so itself; up to as much again is added, so that
    /// watches do not end together.
    pub watch_lifetime: Duration,
    /// Shortest time between two bookmarks of a watch.
    pub bookmark_interval: Duration,
    /// Bytes of recent watch events that are kept for other watches of the same objects.
    pub shared_event_bytes: usize,
    /// Changes per transaction when a logical cluster is purged.
    pub purge_entries: usize,
    /// Events looked at in one step of the sweep that lets them expire.
    pub expire_entries: usize,
    /// Kinds of CustomResourceDefinitions that are kept ready.
    pub max_custom_kinds: usize,
    /// How long one is kept ready that nobody asks for.
    pub custom_kind_idle: Duration,
    /// Definitions and policies that are compiled at once; those of one cluster take at most half of this.
    pub compilations: usize,
    /// Those that wait for that.
    pub max_compilations_waiting: usize,
    /// How long they wait.
    pub max_compilation_wait: Duration,
    /// Definitions and policies of up to so many bytes are compiled without a wait.
    pub small_compilation_bytes: usize,
    /// Clusters whose webhooks and policies are kept ready, for as long as kinds are.
    pub max_admissions: usize,
    /// Clusters whose records are kept ready while they are asked for.
    pub max_records: usize,
    /// Webhooks that are asked at once about one write.
    pub parallel_webhooks: usize,
    /// Networks that webhooks with a URL may be in besides the internet. Clusters choose these URLs: whatever can be
    /// reached in such a network can be called by every administrator of a cluster.
    pub webhook_networks: Vec<Network>,
    /// Size of a webhook's answer, bytes.
    pub max_webhook_answer_bytes: usize,
    /// Longest lifetime of a certificate that a built-in signer signs.
    pub certificate_lifetime: Duration,
    /// Grace of a Pod that does not say so itself, seconds.
    pub default_grace_seconds: i64,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            hosts: None,
            nodes: None,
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
            expire_entries: 512,
            max_custom_kinds: 2000,
            custom_kind_idle: Duration::from_secs(300),
            compilations: std::thread::available_parallelism().map_or(2, |all| (all.get() / 2).max(2)),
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
        }
    }
}
