//! A cluster's `/metrics`: the API requests of that cluster's own clients.
//!
//! The metrics of a cluster exist only while it has clients. Afterwards its counters start again at zero, which
//! Prometheus handles like a restart. Their memory is charged to the account, where it displaces cached lists.

use super::paths::{GIT_VERSION, MINOR_VERSION};
use crate::concurrency::budget::{Budgets, Charge, Purpose};
use crate::concurrency::expiring::{Expire, Expiring};
use crate::request::{ClusterScope, RequestInfo};
use api::account::account_of;
use metrics::{ClusterRequestLabels, ClusterRequestTimer, ClusterRequests};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Longer than the usual scrape intervals, and as long as Prometheus considers a sample current.
const IDLE_TIMEOUT: Duration = Duration::from_secs(300);
const MAX_CLUSTERS: usize = 512;
const MAX_CLUSTERS_PER_ACCOUNT: usize = 32;
const CONNECT_SUBRESOURCES: [&str; 4] = ["attach", "exec", "portforward", "proxy"];

#[derive(Debug)]
struct Entry {
    requests: Arc<ClusterRequests>,
    last_request: Instant,
    last_scrape: Option<Instant>,
    /// The charge for the series, and its size.
    charge: Option<(Charge, u64)>,
}

impl Entry {
    /// Charges the series even if they do not fit. Their number is limited, and a gap in the counts would mislead.
    fn update_charge(&mut self, budgets: &Budgets, cluster: &str) {
        let bytes = self.requests.memory_bytes();
        if self.charge.is_none() {
            self.charge = budgets.charge(cluster, Purpose::ListCache, 0).ok().map(|charge| (charge, 0));
        }
        if let Some((charge, charged_bytes)) = &mut self.charge
            && *charged_bytes != bytes
        {
            charge.settle(bytes);
            *charged_bytes = bytes;
        }
    }
}

#[derive(Debug, Default)]
struct Table {
    by_cluster: BTreeMap<String, Entry>,
    /// The number of entries of each account that has any.
    account_counts: BTreeMap<String, usize>,
}

impl Table {
    /// Marks a cluster as in use, and returns its entry. Returns `None` if it has none, and a limit is reached.
    fn touch(&mut self, cluster: &str) -> Option<&mut Entry> {
        if !self.by_cluster.contains_key(cluster) && self.has_room_for(cluster) {
            let entry =
                Entry { requests: Arc::default(), last_request: Instant::now(), last_scrape: None, charge: None };
            self.by_cluster.insert(cluster.to_owned(), entry);
            if let Some(account) = account_of(cluster) {
                *self.account_counts.entry(account.to_owned()).or_default() += 1;
            }
        }
        let entry = self.by_cluster.get_mut(cluster)?;
        entry.last_request = Instant::now();
        Some(entry)
    }

    /// Returns the metrics of a cluster. At a limit, it replaces a cluster that has not been scraped recently.
    fn scrape(&mut self, cluster: &str) -> Option<Arc<ClusterRequests>> {
        if !self.by_cluster.contains_key(cluster) && !self.has_room_for(cluster) {
            let is_account_full = self.is_account_full(cluster);
            let makes_room = |name: &str| !is_account_full || account_of(name) == account_of(cluster);
            let is_unread = |entry: &Entry| entry.last_scrape.is_none_or(|time| time.elapsed() >= IDLE_TIMEOUT);
            let unread = self.by_cluster.iter().find(|(name, entry)| makes_room(name) && is_unread(entry))?.0.clone();
            self.by_cluster.remove(&unread);
            self.count_accounts();
        }
        let entry = self.touch(cluster)?;
        entry.last_scrape = Some(Instant::now());
        Some(Arc::clone(&entry.requests))
    }

    fn has_room_for(&self, cluster: &str) -> bool {
        self.by_cluster.len() < MAX_CLUSTERS && !self.is_account_full(cluster)
    }

    fn is_account_full(&self, cluster: &str) -> bool {
        let count = account_of(cluster).and_then(|account| self.account_counts.get(account));
        count.is_some_and(|count| *count >= MAX_CLUSTERS_PER_ACCOUNT)
    }

    fn count_accounts(&mut self) {
        self.account_counts.clear();
        for account in self.by_cluster.keys().filter_map(|cluster| account_of(cluster)) {
            *self.account_counts.entry(account.to_owned()).or_default() += 1;
        }
    }
}

impl Expire for Table {
    const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

    fn remove_expired(&mut self) {
        // Each open request and watch holds a reference.
        self.by_cluster
            .retain(|_, entry| entry.last_request.elapsed() < IDLE_TIMEOUT || Arc::strong_count(&entry.requests) > 1);
        self.count_accounts();
    }

    fn is_empty(&self) -> bool {
        self.by_cluster.is_empty()
    }
}

/// The request metrics of the clusters that have clients.
#[derive(Debug, Default)]
pub(crate) struct ClusterMetrics(Expiring<Table>);

impl ClusterMetrics {
    /// Starts to time a request whose client has authenticated in the cluster that it addresses. Workspaces have no
    /// such metrics.
    pub(crate) fn start(&self, info: &RequestInfo, budgets: &Budgets) -> Option<ClusterRequestTimer> {
        let ClusterScope::One(cluster) = &info.cluster else { return None };
        if api::account::is_workspace(cluster) {
            return None;
        }
        let labels = labels(info);
        self.0.with(|table| {
            let entry = table.touch(cluster)?;
            let timer = entry.requests.start(labels);
            entry.update_charge(budgets, cluster);
            Some(timer)
        })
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

    fn start(metrics: &ClusterMetrics, cluster: &str) -> Option<ClusterRequestTimer> {
        metrics.start(&request(cluster), &Budgets::default())
    }

    #[tokio::test(start_paused = true)]
    async fn the_series_are_charged_until_they_expire() {
        let metrics = ClusterMetrics::default();
        let budgets = Budgets::default();
        let mut info = request("a-00000000000000a1");
        drop(metrics.start(&info, &budgets));
        drop(metrics.start(&info, &budgets));
        let one_series = budgets.total(Purpose::ListCache);
        info.path = "/apis".into();
        drop(metrics.start(&info, &budgets));
        assert!(one_series > 0 && budgets.total(Purpose::ListCache) == 2 * one_series);
        tokio::time::sleep(2 * IDLE_TIMEOUT).await;
        assert_eq!(budgets.total(Purpose::ListCache), 0);
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_cluster_has_no_entry() {
        let metrics = ClusterMetrics::default();
        drop(start(&metrics, "idle"));
        let open_request = start(&metrics, "busy");
        tokio::time::sleep(2 * IDLE_TIMEOUT).await;
        assert_eq!(metrics.0.with(|table| Vec::from_iter(table.by_cluster.keys().cloned())), ["busy"]);
        drop(open_request);
        tokio::time::sleep(2 * Table::SWEEP_INTERVAL).await;
        assert!(metrics.0.with(|table| table.is_empty()));
    }

    #[tokio::test]
    async fn a_scrape_makes_room_in_a_full_table() {
        let metrics = ClusterMetrics::default();
        (0..MAX_CLUSTERS).for_each(|index| drop(start(&metrics, &format!("c{index}"))));
        assert!(start(&metrics, "late").is_none());
        metrics.render("late");
        assert!(start(&metrics, "late").is_some());
        assert_eq!(metrics.0.with(|table| table.by_cluster.len()), MAX_CLUSTERS);
    }

    #[tokio::test(start_paused = true)]
    async fn one_account_cannot_fill_the_table() {
        let metrics = ClusterMetrics::default();
        let is_recorded = |cluster: &str| start(&metrics, cluster).is_some();
        let (own, other) = (|index: usize| format!("c{index}-00000000000000a1"), "a-00000000000000a2");
        assert!(is_recorded(other));
        assert_eq!((0..MAX_CLUSTERS).filter(|index| is_recorded(&own(*index))).count(), MAX_CLUSTERS_PER_ACCOUNT);

        // Its scrapes replace only its own entries.
        for index in (0..MAX_CLUSTERS).rev() {
            metrics.render(&own(index));
        }
        assert!(is_recorded(&own(MAX_CLUSTERS - 1)) && !is_recorded(&own(0)));
        metrics.0.with(|table| {
            assert_eq!(table.by_cluster.len(), MAX_CLUSTERS_PER_ACCOUNT + 1);
            assert!(table.by_cluster.contains_key(other));
        });

        tokio::time::sleep(2 * IDLE_TIMEOUT).await;
        assert!(is_recorded(&own(0)));
    }
}
