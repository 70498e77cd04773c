//! Deletes the Clusters whose expiry has passed.

use api::Cluster;
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Change, Client, Controller, ControllerOptions, DeleteOptions, Informer, ObjectKey, Reconciler,
    Store,
};
use jiff::Timestamp;
use runtime::TaskSet;
use std::sync::Arc;
use std::time::Duration;

/// Timers use the monotonic clock, which does not follow a correction of the time or a suspension of the host.
const MAX_WAIT: Duration = Duration::from_secs(3600);

pub(crate) fn spawn(client: Client, clusters: &Informer<Cluster>, options: ControllerOptions, tasks: &mut TaskSet) {
    let expiring = |change: &Change<Cluster>| match change.object().expires_at() {
        Some(_) => vec![change.key.clone()],
        None => Vec::new(),
    };
    let reconciler = ExpiryReconciler { client, clusters: clusters.store().clone() };
    Controller::new("cluster-expiry", options)
        .in_divided_clusters()
        .watch(clusters, expiring)
        .spawn(tasks, Arc::new(reconciler));
}

struct ExpiryReconciler {
    client: Client,
    clusters: Store<Cluster>,
}

#[async_trait]
impl Reconciler for ExpiryReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let cluster = self.clusters.get(key).filter(|cluster| cluster.metadata.deletion_timestamp.is_none());
        let Some(cluster) = cluster else { return Ok(Action::Done) };
        let Some(expires_at) = cluster.expires_at() else { return Ok(Action::Done) };
        let time_left = Timestamp::now().duration_until(expires_at);
        if time_left.is_positive() {
            return Ok(Action::After(time_left.unsigned_abs().min(MAX_WAIT)));
        }
        // The cache may not show that the expiry was extended.
        let version = cluster.metadata.resource_version.clone().unwrap_or_default();
        let options = DeleteOptions::default().with_resource_version(version);
        match self.client.cluster(key.cluster.clone()).delete::<Cluster>("", &key.name, &options).await {
            Ok(()) => tracing::info!(cluster = %key, %expires_at, "deleting an expired cluster"),
            // The watch reports the newer version.
            Err(error) if error.is_conflict() || error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
        Ok(Action::Done)
    }
}
