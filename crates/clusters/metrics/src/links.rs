//! Metrics of the endpoints that accept the links of remote nodes.

use crate::Label;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

/// The incoming connections and streams. The label `endpoint` is `server` or `replica`.
#[derive(Debug)]
pub struct Links {
    connections: Family<Label, Gauge>,
    streams: Family<Label, Gauge>,
}

impl Links {
    pub(crate) fn register(registry: &mut Registry) -> Self {
        let metrics = Self { connections: Family::default(), streams: Family::default() };
        registry.register("link_connections", "Incoming link connections", metrics.connections.clone());
        registry.register("link_streams", "Streams on incoming link connections", metrics.streams.clone());
        metrics
    }

    /// Records a sample of one endpoint.
    pub fn set(&self, endpoint: &'static str, connections: usize, streams: usize) {
        let label = [("endpoint", endpoint)];
        self.connections.get_or_create(&label).set(connections.try_into().unwrap_or(i64::MAX));
        self.streams.get_or_create(&label).set(streams.try_into().unwrap_or(i64::MAX));
    }
}
