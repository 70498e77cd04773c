//! Moves the traffic that this process has counted to the accounts' records.
//!
//! It does so whether or not it still owns an account, because no other replica has counted these bytes.

use super::CONCURRENT_ACCOUNTS;
use api::Cluster;
use api::account::{ROOT, Traffic, account_of};
use apimachinery::status::ApiError;
use apiserver::registry::Registry;
use apiserver::streams::TunnelHub;
use controller_runtime::{Informers, Store};
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long the name of a deleted Cluster is kept for its last traffic.
const NAME_RETENTION: Duration = Duration::from_secs(300);

/// An account's traffic by logical cluster, or by the name of the Cluster once that is resolved.
type AccountTraffic = BTreeMap<String, Traffic>;

pub(super) struct TrafficRecorder {
    registry: Registry,
    tunnels: Arc<TunnelHub>,
    clusters: Store<Cluster>,
    /// The traffic whose write has failed, by account ID.
    unrecorded: Mutex<BTreeMap<String, AccountTraffic>>,
    /// The names of deleted Clusters and the times of their last changes, by logical cluster.
    deleted: Arc<Mutex<BTreeMap<String, (String, Instant)>>>,
}

impl TrafficRecorder {
    pub(super) fn new(registry: Registry, tunnels: Arc<TunnelHub>, informers: &Informers) -> Self {
        let clusters = informers.of::<Cluster>().store().clone();
        let recorder = Self { registry, tunnels, clusters, unrecorded: Mutex::default(), deleted: Arc::default() };
        let deleted = recorder.deleted.clone();
        recorder.clusters.on_change(move |change| {
            let cluster = change.object();
            if cluster.metadata.deletion_timestamp.is_some()
                && let Some(logical_cluster) = &cluster.status.logical_cluster
            {
                deleted.lock().insert(logical_cluster.clone(), (change.key.name.to_string(), Instant::now()));
            }
        });
        recorder
    }

    /// Returns the account IDs whose records have changed.
    pub(super) async fn record(&self) -> Vec<String> {
        let mut accounts = std::mem::take(&mut *self.unrecorded.lock());
        for (cluster, traffic) in self.tunnels.take_traffic() {
            let account = account_of(&cluster).unwrap_or(ROOT);
            *accounts.entry(account.to_owned()).or_default().entry(cluster).or_default() += traffic;
        }
        let mut results = stream::iter(accounts)
            .map(|(account, mut traffic)| async move {
                let result = self.record_account(&account, &mut traffic).await;
                (account, traffic, result)
            })
            .buffer_unordered(CONCURRENT_ACCOUNTS);
        let mut recorded = Vec::new();
        let mut last_error = None;
        while let Some((account, remaining, result)) = results.next().await {
            if !remaining.is_empty() {
                self.unrecorded.lock().insert(account.clone(), remaining);
            }
            match result {
                Ok(()) => recorded.push(account),
                Err(error) => last_error = Some(error),
            }
        }
        if let Some(error) = last_error {
            tracing::warn!(%error, "cannot record the traffic of some accounts");
        }
        self.deleted.lock().retain(|_, (_, changed_at)| changed_at.elapsed() < NAME_RETENTION);
        recorded
    }

    /// The operator can have thousands of Clusters, so their names come from the informer.
    async fn cluster_names(&self, account: &str) -> Result<BTreeMap<String, String>, ApiError> {
        if account != ROOT {
            return self.registry.account_cluster_names(account).await;
        }
        let names = |cluster: &Arc<Cluster>| cluster.status.logical_cluster.clone().zip(cluster.metadata.name.clone());
        Ok(self.clusters.in_cluster(ROOT).iter().filter_map(names).collect())
    }

    async fn record_account(&self, account: &str, traffic: &mut AccountTraffic) -> Result<(), ApiError> {
        let mut names = self.cluster_names(account).await?;
        for (cluster, amount) in std::mem::take(traffic) {
            let deleted_name = || self.deleted.lock().get(&cluster).map(|(name, _)| name.clone());
            let name = names.remove(&cluster).or_else(deleted_name).unwrap_or(cluster);
            *traffic.entry(name).or_default() += amount;
        }
        self.registry.record_traffic(account, traffic).await
    }
}
