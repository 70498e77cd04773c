//! Finds the Jobs, Pods and Nodes that keep a cluster awake, because stopping them would lose work or data.

use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use scheduling::Storage;
use scheduling::meta::{annotation, controller_of, name, namespace};
use scheduling::pods::{is_daemon, is_finished, is_terminating};
use std::sync::Arc;

const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";
const DO_NOT_DISRUPT: &str = "karpenter.sh/do-not-disrupt";
const SCALE_DOWN_DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";

/// Describes the first object that keeps the cluster awake.
pub(super) fn find(jobs: &[Arc<Job>], pods: &[Arc<Pod>], nodes: &[Arc<Node>], storage: &Storage) -> Option<String> {
    if let Some(job) = jobs.iter().find(|job| is_running(job)) {
        return Some(format!("Job {} is running", qualified_name(&job.metadata)));
    }
    let mut live_pods = pods.iter().filter(|pod| !is_finished(pod) && !is_terminating(pod) && !is_daemon(pod));
    if let Some((pod, reason)) = live_pods.find_map(|pod| Some((pod, reason_to_keep(pod, storage)?))) {
        return Some(format!("Pod {} {reason}", qualified_name(&pod.metadata)));
    }
    nodes.iter().find_map(|node| {
        let is_set = |key: &&str| annotation(&node.metadata, key) == Some("true");
        let key = [SCALE_DOWN_DISABLED, DO_NOT_DISRUPT].into_iter().find(is_set)?;
        Some(format!("Node {} is annotated {key}", name(&node.metadata)))
    })
}

/// Returns `namespace/name`.
pub(super) fn qualified_name(metadata: &ObjectMeta) -> String {
    format!("{}/{}", namespace(metadata), name(metadata))
}

fn is_running(job: &Job) -> bool {
    let mut conditions = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
    job.spec.as_ref().is_some_and(|spec| spec.suspend != Some(true) && spec.parallelism != Some(0))
        && !conditions.any(|condition| matches!(&*condition.type_, "Complete" | "Failed") && condition.status == "True")
}

fn reason_to_keep(pod: &Pod, storage: &Storage) -> Option<String> {
    match (annotation(&pod.metadata, DO_NOT_DISRUPT), annotation(&pod.metadata, SAFE_TO_EVICT)) {
        (Some("true"), _) => return Some(format!("is annotated {DO_NOT_DISRUPT}")),
        (_, Some("false")) => return Some(format!("is annotated {SAFE_TO_EVICT}=false")),
        (_, Some("true")) => return None,
        _ => {}
    }
    let owner_kind = controller_of(&pod.metadata).map(|owner| owner.kind.as_str());
    if !matches!(owner_kind, Some("ReplicaSet" | "StatefulSet" | "ReplicationController")) {
        return Some("has no built-in controller that would recreate it; delete it, or use a Deployment".to_owned());
    }
    let volume = node_local_volume(pod, storage)?;
    Some(format!("would lose the data in volume {volume}; to allow that, annotate its template {SAFE_TO_EVICT}=true"))
}

/// The name of a volume whose data on disk is deleted with the Pod or with its node.
fn node_local_volume(pod: &Pod, storage: &Storage) -> Option<String> {
    let inline = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten()).find(|volume| {
        volume.empty_dir.as_ref().is_some_and(|empty_dir| empty_dir.medium.as_deref() != Some("Memory"))
            || volume.host_path.is_some()
            || volume.ephemeral.is_some()
    });
    let persistent = storage
        .volumes_of(pod)
        .find(|volume| volume.spec.as_ref().is_some_and(|spec| spec.host_path.is_some() || spec.local.is_some()));
    inline.map(|volume| volume.name.clone()).or_else(|| persistent?.metadata.name.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn blocker_for_pod(owner_kind: &str, annotations: Value, volumes: Value) -> Option<String> {
        let owner = json!({"apiVersion": "v1", "kind": owner_kind, "name": "a", "uid": "a", "controller": true});
        let pod =
            json!({"metadata": {"ownerReferences": [owner], "annotations": annotations}, "spec": {"volumes": volumes}});
        find(&[], &[Arc::new(test_support::from_value(pod).unwrap())], &[], &Storage::default())
    }

    #[test]
    fn only_pods_that_can_be_recreated_without_loss_allow_sleep() {
        let scratch = || json!([{"name": "scratch", "emptyDir": {}}]);
        assert_eq!(blocker_for_pod("StatefulSet", json!({}), json!([])), None);
        assert_eq!(blocker_for_pod("DaemonSet", json!({}), scratch()), None);
        assert_eq!(blocker_for_pod("ReplicaSet", json!({SAFE_TO_EVICT: "true"}), scratch()), None);
        for (blocker, expected) in [
            (blocker_for_pod("Workflow", json!({}), json!([])), "no built-in controller"),
            (blocker_for_pod("ReplicaSet", json!({}), scratch()), "data in volume scratch"),
            (blocker_for_pod("ReplicaSet", json!({DO_NOT_DISRUPT: "true"}), json!([])), DO_NOT_DISRUPT),
        ] {
            assert!(blocker.unwrap().contains(expected), "{expected}");
        }
    }

    #[test]
    fn suspended_and_finished_jobs_are_not_running() {
        for (job, expected) in [
            (json!({"spec": {}}), true),
            (json!({"spec": {"suspend": true}}), false),
            (json!({"spec": {}, "status": {"conditions": [{"type": "Failed", "status": "True"}]}}), false),
        ] {
            assert_eq!(is_running(&test_support::from_value(job).unwrap()), expected);
        }
    }
}
