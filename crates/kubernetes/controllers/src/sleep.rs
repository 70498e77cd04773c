//! Reports the sleep state of logical clusters to the controllers that order their Pods during a wake.

use api::Cluster;
use api::sleep::SleepPhase;
use controller_runtime::{ApiResource, Controller, Informer, Store};
use parking_lot::RwLock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The clusters that are asleep or have not finished their wake. The default is for a server without `Cluster` objects.
#[derive(Clone, Default)]
pub(crate) struct SleepingClusters {
    informer: Option<Arc<Informer<Cluster>>>,
    by_logical_cluster: Arc<RwLock<BTreeMap<String, Arc<Cluster>>>>,
    wake_timeout: Duration,
}

impl SleepingClusters {
    pub(crate) fn new(informer: Informer<Cluster>, wake_timeout: Duration) -> Self {
        let by_logical_cluster = Arc::new(RwLock::new(BTreeMap::<String, Arc<Cluster>>::new()));
        let index = by_logical_cluster.clone();
        // Handlers run in the order of their registration, so the index is current when `watch` enqueues a key.
        informer.store().on_change(move |change| {
            let cluster = change.object();
            let Some(logical_cluster) = &cluster.status.logical_cluster else { return };
            if change.after.is_some() && cluster.status.sleep.is_some() {
                index.write().insert(logical_cluster.clone(), cluster.clone());
            } else {
                index.write().remove(logical_cluster);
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
        controller.watch(informer, move |change| {
            let state = |cluster: &Cluster| (cluster.sleep_phase(), cluster.is_partly_awake());
            let (Some(before), Some(after)) = (change.before.as_deref(), change.after.as_deref()) else {
                return Vec::new();
            };
            match after.status.logical_cluster.as_deref() {
                Some(logical_cluster) if state(before) != state(after) => {
                    objects.select_keys(&Arc::from(logical_cluster), &Arc::from(""), is_selected)
                }
                _ => Vec::new(),
            }
        })
    }

    pub(crate) fn contains(&self, logical_cluster: &str) -> bool {
        self.by_logical_cluster.read().contains_key(logical_cluster)
    }

    /// How long new work may wait for the cluster's workloads, or `None` if it need not wait.
    pub(crate) fn wait_timeout(&self, logical_cluster: &str) -> Option<Duration> {
        let cluster = self.by_logical_cluster.read().get(logical_cluster)?.clone();
        awaits_workloads(&cluster).then(|| cluster.wake_timeout(self.wake_timeout))
    }
}

fn awaits_workloads(cluster: &Cluster) -> bool {
    let Some(sleep) = &cluster.status.sleep else { return false };
    sleep.phase != SleepPhase::WakeFailed && !sleep.required_pods.is_empty() && !cluster.is_partly_awake()
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::sleep::{CONDITION, PARTLY_AWAKE, SleepStatus};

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
