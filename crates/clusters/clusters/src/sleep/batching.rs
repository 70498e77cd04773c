//! Selects the changes that share one decision, because each decision reads all Pods and the record of operator work.
//!
//! A delay cannot cause a wrong sleep: the decision at the end of the idle time reads the current caches.

use super::stuck::belongs_to_workload;
use super::webhooks;
use api::Cluster;
use controller_runtime::{ApiResource, Change};
use std::time::Duration;

pub(super) const MAX_DELAY: Duration = Duration::from_secs(1);

/// Whether a change only shows the progress of a workload in a cluster that is awake.
pub(super) fn can_wait<K: ApiResource>(cluster: &Cluster, change: &Change<K>) -> bool {
    if cluster.status.sleep.is_some() || webhooks::has_condition(cluster) {
        return false;
    }
    match (K::KIND, &change.before, &change.after) {
        ("Pod", ..) => belongs_to_workload(change.object().metadata()),
        ("Deployment" | "ReplicaSet" | "StatefulSet" | "ReplicationController", Some(before), Some(after)) => {
            before.metadata().generation == after.metadata().generation
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use controller_runtime::ObjectKey;
    use k8s_openapi::api::core::v1::Pod;
    use serde_json::json;
    use std::sync::Arc;

    #[test]
    fn a_wake_and_the_pod_of_a_job_are_not_delayed() {
        let new_pod_of = |kind: &str| {
            let pod = json!({"metadata": {"ownerReferences": [{"kind": kind, "controller": true}]}});
            let pod: Pod = test_support::from_value(pod).unwrap();
            Change { key: ObjectKey::new("c", "ns", "pod"), before: None, after: Some(Arc::new(pod)) }
        };
        let mut cluster = Cluster::default();
        assert!(can_wait(&cluster, &new_pod_of("ReplicaSet")));
        assert!(!can_wait(&cluster, &new_pod_of("Job")));
        cluster.status.sleep =
            test_support::from_value(json!({"phase": "Waking", "since": 0, "fingerprint": ""})).unwrap();
        assert!(!can_wait(&cluster, &new_pod_of("ReplicaSet")));
    }
}
