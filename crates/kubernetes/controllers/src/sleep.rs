//! Reports the sleep state of logical clusters to the controllers that order their Pods during a wake.

use crate::meta::annotation;
use api::Cluster;
use api::sleep::{SleepPhase, WAIT_ANNOTATION};
use controller_runtime::{ApiResource, Change, Controller, Informer, ObjectKey, Store};
use k8s_openapi::api::batch::v1::Job;
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// The clusters that are asleep or have not finished their wake. The default is for a server without `Cluster` objects.
#[derive(Clone, Default)]
pub(crate) struct SleepingClusters {
    informer: Option<Arc<Informer<Cluster>>>,
    by_logical_cluster: Arc<RwLock<BTreeMap<String, Entry>>>,
    wake_timeout: Duration,
}

struct Entry {
    cluster: Arc<Cluster>,
    /// When this process first saw the wake. The time in the status restarts with each workload change.
    waking_since: Option<Instant>,
}

impl SleepingClusters {
    pub(crate) fn new(informer: Informer<Cluster>, wake_timeout: Duration) -> Self {
        let by_logical_cluster = Arc::new(RwLock::new(BTreeMap::<String, Entry>::new()));
        let index = by_logical_cluster.clone();
        // Handlers run in the order of their registration, so the index is current when `watch` enqueues a key.
        informer.store().on_change(move |change| {
            let cluster = change.object();
            let Some(logical_cluster) = &cluster.status.logical_cluster else { return };
            let mut index = index.write();
            let previous = index.remove(logical_cluster).and_then(|entry| entry.waking_since);
            if change.after.is_some() && cluster.status.sleep.is_some() {
                let waking_since = if cluster.is_asleep() { None } else { Some(previous.unwrap_or_else(Instant::now)) };
                index.insert(logical_cluster.clone(), Entry { cluster: cluster.clone(), waking_since });
            }
        });
        Self { informer: Some(Arc::new(informer)), by_logical_cluster, wake_timeout }
    }

    /// Makes `controller` wait for the list of clusters, and reconcile the selected `objects` of a cluster whose sleep
    /// state changes. The controller must expand the wildcards of `objects`.
    pub(crate) fn watch<K: ApiResource>(
        &self,
        controller: Controller,
        objects: &Store<K>,
        is_selected: fn(&K) -> bool,
    ) -> Controller {
        let Some(informer) = self.informer.as_deref() else { return controller };
        let objects = objects.clone();
        controller.watch(informer, move |change| match cluster_with_new_state(change) {
            Some(logical_cluster) => objects.select_keys(&logical_cluster, &Arc::from(""), is_selected),
            None => Vec::new(),
        })
    }

    /// Like [`Self::watch`], for a controller whose keys are logical clusters.
    pub(crate) fn watch_clusters(&self, controller: Controller<Arc<str>>) -> Controller<Arc<str>> {
        let Some(informer) = self.informer.as_deref() else { return controller };
        controller.watch(informer, |change| cluster_with_new_state(change).into_iter().collect())
    }

    /// The number of a StatefulSet's members that the wake waits for, or `None` if the cluster is awake.
    pub(crate) fn required_members(&self, set: &ObjectKey) -> Option<i32> {
        let cluster = self.by_logical_cluster.read().get(&*set.cluster)?.cluster.clone();
        let workload = format!("StatefulSet {}/{}", set.namespace, set.name);
        Some(cluster.status.sleep.as_ref()?.required_pods.get(&workload).copied().unwrap_or(0))
    }

    /// How long new work may wait for the cluster's workloads, or `None` if it need not wait.
    pub(crate) fn wait_timeout(&self, logical_cluster: &str) -> Option<Duration> {
        let cluster = self.by_logical_cluster.read().get(logical_cluster)?.cluster.clone();
        awaits_workloads(&cluster).then(|| cluster.wake_timeout(self.wake_timeout))
    }

    /// The rest of [`Self::wait_timeout`] for work that has waited since the wake began.
    pub(crate) fn wait_time_left(&self, logical_cluster: &str) -> Option<Duration> {
        let timeout = self.wait_timeout(logical_cluster)?;
        let waking_since = self.by_logical_cluster.read().get(logical_cluster)?.waking_since;
        timeout.checked_sub(waking_since.map_or(Duration::ZERO, |since| since.elapsed()))
    }
}

/// The logical cluster, if its sleep state has changed.
fn cluster_with_new_state(change: &Change<Cluster>) -> Option<Arc<str>> {
    let state = |cluster: &Cluster| (cluster.sleep_phase(), cluster.is_partly_awake());
    let before = change.before.as_deref()?;
    let after = change.after.as_deref()?;
    if state(before) == state(after) {
        return None;
    }
    after.status.logical_cluster.as_deref().map(Arc::from)
}

/// Whether a Job starts without waiting for the workloads of a waking cluster.
pub(crate) fn is_exempt(job: &Job) -> bool {
    annotation(&job.metadata, WAIT_ANNOTATION) == Some("false")
}

fn awaits_workloads(cluster: &Cluster) -> bool {
    let Some(sleep) = &cluster.status.sleep else { return false };
    sleep.phase != SleepPhase::WakeFailed && !sleep.required_pods.is_empty() && !cluster.is_partly_awake()
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::sleep::{CONDITION, PARTLY_AWAKE, SleepStatus};

    #[tokio::test(start_paused = true)]
    async fn a_wake_reports_its_required_members_and_its_time_left() {
        let required_pods = BTreeMap::from([("StatefulSet default/db".to_owned(), 3)]);
        let mut cluster = Cluster::default();
        cluster.status.sleep = Some(SleepStatus { phase: SleepPhase::Waking, required_pods, ..SleepStatus::default() });
        let sleeping = SleepingClusters { wake_timeout: Duration::from_secs(120), ..SleepingClusters::default() };
        let entry = Entry { cluster: Arc::new(cluster), waking_since: Some(Instant::now()) };
        sleeping.by_logical_cluster.write().insert("shop".to_owned(), entry);
        assert_eq!(sleeping.required_members(&ObjectKey::new("shop", "default", "db")), Some(3));
        assert_eq!(sleeping.required_members(&ObjectKey::new("blog", "default", "db")), None);
        for seconds_left in [Some(120), Some(20), None] {
            assert_eq!(sleeping.wait_time_left("shop"), seconds_left.map(Duration::from_secs));
            tokio::time::advance(Duration::from_secs(100)).await;
        }
    }

    #[test]
    fn new_work_waits_in_the_same_phases_as_a_request() {
        for (phase, reason, expected) in [
            (SleepPhase::Asleep, "Idle", true),
            (SleepPhase::Waking, "Waking", true),
            (SleepPhase::Waking, PARTLY_AWAKE, false),
            (SleepPhase::WakeFailed, "WakeFailed", false),
        ] {
            let required_pods = BTreeMap::from([("Deployment default/db".to_owned(), 1)]);
            let mut cluster = Cluster::default();
            cluster.status.sleep = Some(SleepStatus { phase, required_pods, ..SleepStatus::default() });
            cluster.status.conditions.push(conditions::new(
                CONDITION,
                "False",
                reason,
                "",
                jiff::Timestamp::UNIX_EPOCH,
            ));
            assert_eq!(awaits_workloads(&cluster), expected, "{reason}");
        }
    }
}
