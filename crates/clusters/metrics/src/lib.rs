//! The Prometheus metrics of the server. `docs/operations/monitoring.md` lists them.
//!
//! The number of series does not depend on the number of clusters. Label values are `&'static str` or come from a set
//! that is fixed at startup, so tenants cannot create series. Recording allocates only when a series is first used.
//!
//! [`ClusterRequests`] is separate: it holds the series that one cluster serves to its own clients.

mod backups;
mod certificates;
mod cluster_requests;
mod lifecycle;
mod links;
mod load;
mod requests;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;

pub use backups::Backups;
pub use certificates::Certificates;
pub use cluster_requests::{ClusterRequestLabels, ClusterRequestTimer, ClusterRequests, OpenWatch};
pub use lifecycle::{LabelledCounter, PhaseTracker, Phases, Stopwatches};
pub use links::Links;
pub use load::Load;
pub use requests::{RequestTimer, Requests};
pub use snapshot::Snapshot;
pub use store::StoreOperations;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::registry::Registry;

/// The media type of the output of [`Metrics::render`].
pub const MEDIA_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

/// The metrics that one server process records as events occur.
#[derive(Debug)]
pub struct Metrics {
    /// API requests.
    pub requests: Requests,
    /// Reads and writes of API objects in the store.
    pub store: StoreOperations,
    /// Lists with a selector over a large range, by whether the list cache served them.
    pub list_cache: LabelledCounter,
    /// Backups to a repository.
    pub backups: Backups,
    /// Clusters, by phase.
    pub clusters: Phases,
    /// Clusters, by whether they are hibernated.
    pub hibernation: Phases,
    /// The time from the start of a sleeping cluster's wake until its workloads are ready.
    pub wakes: Stopwatches,
    /// NodeClaims, by phase.
    pub node_claims: Phases,
    /// The time from the creation of a NodeClaim until its node is Ready.
    pub node_joins: Stopwatches,
    /// The contracts with which this server rents VMs, by step.
    pub contracts: Phases,
    /// The reasons that contracts ended.
    pub contract_outcomes: LabelledCounter,
    /// The bids with which this server rents out VMs, by phase.
    pub bids: Phases,
    /// Certificates that the server obtains over ACME.
    pub certificates: Certificates,
    /// The links of remote nodes.
    pub links: Links,
    /// The queue delay and the CPU use.
    pub load: Load,
    registry: Registry,
}

impl Default for Metrics {
    fn default() -> Self {
        let mut registry = Registry::with_prefix("socialweb");
        Self {
            requests: Requests::register(&mut registry),
            store: StoreOperations::register(&mut registry),
            list_cache: LabelledCounter::register(
                &mut registry,
                "list_cache_requests",
                "result",
                "Lists with a selector over a large range",
            ),
            backups: Backups::register(&mut registry),
            clusters: Phases::register(&mut registry, "cluster", "clusters"),
            hibernation: Phases::register(&mut registry, "hibernation_cluster", "active or hibernated clusters"),
            wakes: Stopwatches::register(&mut registry, "wake", "Time from the start of a wake until it succeeded"),
            node_claims: Phases::register(&mut registry, "node_claim", "NodeClaims"),
            node_joins: Stopwatches::register(&mut registry, "node_join", "Time from a NodeClaim to its Ready node"),
            contracts: Phases::register(&mut registry, "market_contract", "contracts for rented VMs"),
            contract_outcomes: LabelledCounter::register(
                &mut registry,
                "market_contract_outcomes",
                "outcome",
                "Contracts that have ended or begun to end",
            ),
            bids: Phases::register(&mut registry, "market_bid", "bids on requests for VMs"),
            certificates: Certificates::register(&mut registry),
            links: Links::register(&mut registry),
            load: Load::register(&mut registry),
            registry,
        }
    }
}

impl Metrics {
    /// Encodes `snapshot` and the recorded metrics in the Prometheus text format.
    pub fn render(&self, snapshot: &Snapshot) -> String {
        let mut text = String::new();
        for registry in [&snapshot.registry, &self.registry] {
            prometheus_text::encode(&mut text, registry).expect("writing to a string does not fail");
        }
        text
    }
}

/// A label set with one label.
type Label = [(&'static str, &'static str); 1];
