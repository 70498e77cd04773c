//! Metrics of the endpoints that accept the links of remote nodes.

use crate::Label;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The incoming connections and streams, and the gate that admits them. The label `endpoint` is `server` or `replica`.
#[derive(Debug)]
pub struct Links {
    connections: Family<Label, Gauge>,
    streams: Family<Label, Gauge>,
    admission_limit: Gauge,
    waiting_nodes: Gauge,
    refusals: Counter,
}

impl Links {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics = Self {
            connections: Family::default(),
            streams: Family::default(),
            admission_limit: Gauge::default(),
            waiting_nodes: Gauge::default(),
            refusals: Counter::default(),
        };
        registry.register("link_connections", "Incoming link connections", metrics.connections.clone());
        registry.register("link_streams", "Streams on incoming link connections", metrics.streams.clone());
        registry.register("link_admission_limit", "Nodes that may connect at once", metrics.admission_limit.clone());
        registry.register(
            "link_waiting_nodes",
            "Refused nodes that have not connected since",
            metrics.waiting_nodes.clone(),
        );
        registry.register("link_refusals", "Link connections that were not admitted", metrics.refusals.clone());
        metrics
    }

    /// Records a sample of the gate, with the refusals since the previous one.
    pub fn record_admission(&self, limit: usize, waiting_nodes: usize, new_refusals: u64) {
        self.admission_limit.set(limit.try_into().unwrap_or(i64::MAX));
        self.waiting_nodes.set(waiting_nodes.try_into().unwrap_or(i64::MAX));
        self.refusals.inc_by(new_refusals);
    }

    /// Records a sample of one endpoint.
    pub fn set(&self, endpoint: &'static str, connections: usize, streams: usize) {
        let label = [("endpoint", endpoint)];
        self.connections.get_or_create(&label).set(connections.try_into().unwrap_or(i64::MAX));
        self.streams.get_or_create(&label).set(streams.try_into().unwrap_or(i64::MAX));
    }
}
