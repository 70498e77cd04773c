//! A cluster's `/metrics`: the API requests of that cluster's own clients.
//!
//! The metrics of a cluster exist only while it has clients. Afterwards its counters start again at zero, which
//! Prometheus handles like a restart.

use super::paths::{GIT_VERSION, MINOR_VERSION};
use crate::concurrency::expiring::{Expire, Expiring};
use crate::request::{ClusterScope, RequestInfo};
use metrics::{ClusterRequestLabels, ClusterRequestTimer, ClusterRequests};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Longer than the usual scrape intervals, and as long as Prometheus considers a sample current.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_CLUSTERS: usize = 512;
const CONNECT_SUBRESOURCES: [&str; 4] = ["attach", "exec", "portforward", "proxy"];

#[derive(Debug)]
struct Entry {
    requests: Arc<ClusterRequests>,
    last_request: Instant,
    last_scrape: Option<Instant>,
}

#[derive(Debug, Default)]
struct Table(BTreeMap<String, Entry>);

impl Table {
    /// Marks a cluster as in use, and returns its entry. Returns `None` if it has none and the table is full.
    fn touch(&mut self, cluster: &str) -> Option<&mut Entry> {
        if self.0.len() < MAX_CLUSTERS && !self.0.contains_key(cluster) {
            let entry = Entry { requests: Arc::default(), last_request: Instant::now(), last_scrape: None };
            self.0.insert(cluster.to_owned(), entry);
        }
        let entry = self.0.get_mut(cluster)?;
        entry.last_request = Instant::now();
        Some(entry)
    }

    /// Returns the metrics of a cluster. In a full table, it replaces a cluster that has not been scraped recently.
    fn scrape(&mut self, cluster: &str) -> Option<Arc<ClusterRequests>> {
        if self.0.len() >= MAX_CLUSTERS && !self.0.contains_key(cluster) {
            let is_unread = |entry: &Entry| entry.last_scrape.is_none_or(|time| time.elapsed() >= IDLE_TIMEOUT);
            let unread = self.0.iter().find(|(_, entry)| is_unread(entry)).map(|(name, _)| name.clone())?;
            self.0.remove(&unread);
        }
        let entry = self.touch(cluster)?;
        entry.last_scrape = Some(Instant::now());
        Some(Arc::clone(&entry.requests))
    }
}

impl Expire for Table {
    const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

    fn remove_expired(&mut self) {
        // Each open request and watch holds a reference.
        self.0.retain(|_, entry| entry.last_request.elapsed() < IDLE_TIMEOUT || Arc::strong_count(&entry.requests) > 1);
    }

    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The request metrics of the clusters that have clients.
#[derive(Debug, Default)]
pub(crate) struct ClusterMetrics(Expiring<Table>);

impl ClusterMetrics {
    /// Starts to time a request whose client has authenticated in the cluster that it addresses. Workspaces have no
    /// such metrics.
    pub(crate) fn start(&self, info: &RequestInfo) -> Option<ClusterRequestTimer> {
        let ClusterScope::One(cluster) = &info.cluster else { return None };
        if api::account::is_workspace(cluster) {
            return None;
        }
        let requests = self.0.with(|table| Some(Arc::clone(&table.touch(cluster)?.requests)))?;
        Some(requests.start(labels(info)))
    }

    /// Renders the metrics of a cluster in the Prometheus text format.
    pub(super) fn render(&self, cluster: &str) -> String {
        let requests = self.0.with(|table| table.scrape(cluster)).unwrap_or_default();
        requests.render([("git_version", GIT_VERSION), ("major", "1"), ("minor", MINOR_VERSION)])
    }
}

/// Returns the labels that kube-apiserver gives a request.
fn labels(info: &RequestInfo) -> ClusterRequestLabels {
    let verb = match info.verb.as_str() {
        "get" => "GET",
        "list" => "LIST",
        "watch" => "WATCH",
        "create" | "post" => "POST",
        "update" | "put" => "PUT",
        "patch" => "PATCH",
        "delete" | "deletecollection" => "DELETE",
        _ => "other",
    };
    let Some(request) = &info.resource else {
        // The first segment keeps the many discovery and OpenAPI paths from using up the cluster's series.
        let segment_end = info.path.match_indices('/').nth(1).map_or(info.path.len(), |(index, _)| index);
        return ClusterRequestLabels::new(verb, "", ["", "", "", &info.path[..segment_end]]);
    };
    let subresource = request.subresource.as_deref().unwrap_or_default();
    let verb = if CONNECT_SUBRESOURCES.contains(&subresource) { "CONNECT" } else { verb };
    let scope = match &request.namespace {
        _ if request.name.is_some() || info.verb == "create" => "resource",
        Some(_) => "namespace",
        None => "cluster",
    };
    ClusterRequestLabels::new(verb, scope, [&request.group, &request.version, &request.resource, subresource])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(cluster: &str) -> RequestInfo {
        let cluster = ClusterScope::One(cluster.to_owned());
        RequestInfo { cluster, verb: "get".into(), path: "/version".into(), resource: None, query: Vec::new() }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_cluster_has_no_entry() {
        let metrics = ClusterMetrics::default();
        drop(metrics.start(&request("idle")));
        let open_request = metrics.start(&request("busy"));
        tokio::time::sleep(2 * IDLE_TIMEOUT).await;
        assert_eq!(metrics.0.with(|table| Vec::from_iter(table.0.keys().cloned())), ["busy"]);
        drop(open_request);
        tokio::time::sleep(2 * Table::SWEEP_INTERVAL).await;
        assert!(metrics.0.with(|table| table.is_empty()));
    }

    #[tokio::test]
    async fn a_scrape_makes_room_in_a_full_table() {
        let metrics = ClusterMetrics::default();
        (0..MAX_CLUSTERS).for_each(|index| drop(metrics.start(&request(&format!("c{index}")))));
        assert!(metrics.start(&request("late")).is_none());
        metrics.render("late");
        assert!(metrics.start(&request("late")).is_some());
        assert_eq!(metrics.0.with(|table| table.0.len()), MAX_CLUSTERS);
    }
}
