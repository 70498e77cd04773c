//! Finds the Jobs, Pods and Nodes that keep a cluster awake, because stopping them would lose work or data.

use super::stuck::Stuck;
use api::sleep::SleepSpec;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::{Node, Pod};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use scheduling::Storage;
use scheduling::meta::{annotation, controller_of, name, namespace, uid};
use scheduling::pods::{is_daemon, is_finished, is_terminating};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;

const SAFE_TO_EVICT: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict";
const SAFE_LOCAL_VOLUMES: &str = "cluster-autoscaler.kubernetes.io/safe-to-evict-local-volumes";
const DO_NOT_DISRUPT: &str = "karpenter.sh/do-not-disrupt";
const SCALE_DOWN_DISABLED: &str = "cluster-autoscaler.kubernetes.io/scale-down-disabled";
/// Limits the list of objects in a description, which is part of the Cluster's status.
const MAX_LIST_BYTES: usize = 8 << 10;
/// Limits the volumes that a description names for one Pod.
const MAX_LISTED_VOLUMES: usize = 8;

/// A change by which the user lets a Pod stop.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fix {
    DiscardEmptyDirs,
    AnnotateVolumes,
    UseController,
}

impl Fix {
    fn describe(self) -> String {
        match self {
            Self::DiscardEmptyDirs => "To let sleep discard emptyDirs, set spec.sleep.discardEmptyDirs \
                (CLI: `cluster update NAME --sleep-discard-empty-dirs`)"
                .to_owned(),
            Self::AnnotateVolumes => {
                format!("To let sleep discard a volume, list it in the Pod template's annotation {SAFE_LOCAL_VOLUMES}")
            }
            Self::UseController => {
                "Delete a Pod without a built-in controller, use a Deployment, or keep it with the sleep mode suspend \
                 (CLI: `--sleep-mode suspend`)"
                    .to_owned()
            }
        }
    }
}

/// Describes all objects that keep the cluster awake, separated by semicolons. A sentence for each fix follows.
pub(super) fn find(
    settings: &SleepSpec,
    jobs: &[Arc<Job>],
    pods: &[Arc<Pod>],
    nodes: &[Arc<Node>],
    storage: &Storage,
    stuck: &Stuck,
) -> Option<String> {
    let listed_jobs = describe_jobs(jobs, pods, stuck);
    let mut entries: Vec<String> = listed_jobs.values().cloned().collect();
    let mut fixes = BTreeSet::new();
    for pod in pods.iter().filter(|pod| !is_finished(pod) && !is_terminating(pod) && !is_daemon(pod)) {
        let is_listed_by_job = controller_of(&pod.metadata).is_some_and(|owner| listed_jobs.contains_key(&*owner.uid));
        if is_listed_by_job {
            continue;
        }
        let reason = if stuck.can_unbind(pod) {
            // The Pod has written nothing, but other Pods may have written to its volumes on the node.
            let mut volumes = volumes_to_keep(settings, pod, storage);
            volumes.retain(|(_, fix)| *fix == Fix::AnnotateVolumes);
            let is_waived = annotation(&pod.metadata, SAFE_TO_EVICT) == Some("true");
            if is_waived { None } else { describe_loss(&volumes, &mut fixes) }
        } else {
            reason_to_keep(settings, pod, storage, &mut fixes)
        };
        if let Some(reason) = reason {
            entries.push(format!("Pod {} {reason}", qualified_name(&pod.metadata)));
        }
    }
    entries.extend(
        nodes
            .iter()
            .filter_map(|node| Some(format!("Node {} is annotated {}", name(&node.metadata), protection_of(node)?))),
    );
    if entries.is_empty() {
        return None;
    }
    let sentences: Vec<String> =
        [join_bounded(entries)].into_iter().chain(fixes.into_iter().map(Fix::describe)).collect();
    Some(sentences.join(". "))
}

/// Describes the Jobs that keep the cluster awake, by UID.
fn describe_jobs<'a>(jobs: &'a [Arc<Job>], pods: &[Arc<Pod>], stuck: &Stuck) -> HashMap<&'a str, String> {
    let running_pods = pods.iter().filter(|pod| has_running_container(pod));
    let owners: HashSet<&str> =
        running_pods.filter_map(|pod| Some(controller_of(&pod.metadata)?.uid.as_str())).collect();
    let mut descriptions = HashMap::new();
    for job in jobs.iter().filter(|job| is_running(job) && !stuck.has_job(job)) {
        let job_uid = uid(&job.metadata);
        let state = if owners.contains(job_uid) { "is running" } else { "is unfinished, but runs no container" };
        descriptions.insert(job_uid, format!("Job {} {state}", qualified_name(&job.metadata)));
    }
    descriptions
}

fn has_running_container(pod: &Pod) -> bool {
    let Some(status) = &pod.status else { return false };
    let mut containers = status.init_container_statuses.iter().chain(&status.container_statuses).flatten();
    containers.any(|container| container.state.as_ref().is_some_and(|state| state.running.is_some()))
}

/// The annotation that protects a node from scale-in.
pub(super) fn protection_of(node: &Node) -> Option<&'static str> {
    [SCALE_DOWN_DISABLED, DO_NOT_DISRUPT].into_iter().find(|key| annotation(&node.metadata, key) == Some("true"))
}

/// Like [`find`], for a suspension. It loses no data, so only unfinished work and an explicit request count.
pub(super) fn find_for_suspension(
    jobs: &[Arc<Job>],
    pods: &[Arc<Pod>],
    nodes: &[Arc<Node>],
    stuck: &Stuck,
) -> Option<String> {
    let mut entries: Vec<String> = describe_jobs(jobs, pods, stuck).into_values().collect();
    let is_protected = |metadata| annotation(metadata, DO_NOT_DISRUPT) == Some("true");
    for pod in pods.iter().filter(|pod| !is_finished(pod)) {
        if is_terminating(pod) {
            entries.push(format!("Pod {} is terminating", qualified_name(&pod.metadata)));
        } else if is_protected(&pod.metadata) && !stuck.has_pod(pod) {
            entries.push(format!("Pod {} is annotated {DO_NOT_DISRUPT}", qualified_name(&pod.metadata)));
        }
    }
    let protected_nodes = nodes.iter().filter(|node| is_protected(&node.metadata));
    entries.extend(protected_nodes.map(|node| format!("Node {} is annotated {DO_NOT_DISRUPT}", name(&node.metadata))));
    // The other nodes would stay frozen while the suspension waits for this one.
    let unready_nodes = nodes.iter().filter(|node| !crate::observe::is_ready(node));
    entries.extend(unready_nodes.map(|node| format!("Node {} is not Ready", name(&node.metadata))));
    (!entries.is_empty()).then(|| join_bounded(entries))
}

/// Joins the entries that fit into [`MAX_LIST_BYTES`], and counts the others.
pub(super) fn join_bounded(mut entries: Vec<String>) -> String {
    // A stable order avoids status writes.
    entries.sort_unstable();
    let (total, mut bytes) = (entries.len(), 0);
    entries.retain(|entry| {
        bytes += entry.len() + "; ".len();
        bytes <= MAX_LIST_BYTES
    });
    if entries.len() < total {
        entries.push(format!("and {} more", total - entries.len()));
    }
    entries.join("; ")
}

/// Returns `namespace/name`.
pub(super) fn qualified_name(metadata: &ObjectMeta) -> String {
    format!("{}/{}", namespace(metadata), name(metadata))
}

pub(super) fn is_running(job: &Job) -> bool {
    let mut conditions = job.status.iter().flat_map(|status| status.conditions.iter().flatten());
    job.spec.as_ref().is_some_and(|spec| spec.suspend != Some(true) && spec.parallelism != Some(0))
        && !conditions.any(|condition| matches!(&*condition.type_, "Complete" | "Failed") && condition.status == "True")
}

/// Explains why a Pod must keep running, and adds the changes that would let it stop to `fixes`.
fn reason_to_keep(settings: &SleepSpec, pod: &Pod, storage: &Storage, fixes: &mut BTreeSet<Fix>) -> Option<String> {
    match (annotation(&pod.metadata, DO_NOT_DISRUPT), annotation(&pod.metadata, SAFE_TO_EVICT)) {
        (Some("true"), _) => return Some(format!("is annotated {DO_NOT_DISRUPT}")),
        (_, Some("false")) => return Some(format!("is annotated {SAFE_TO_EVICT}=false")),
        (_, Some("true")) => return None,
        _ => {}
    }
    let owner_kind = controller_of(&pod.metadata).map(|owner| owner.kind.as_str());
    if !matches!(owner_kind, Some("ReplicaSet" | "StatefulSet" | "ReplicationController")) {
        fixes.insert(Fix::UseController);
        return Some("has no built-in controller that would recreate it".to_owned());
    }
    describe_loss(&volumes_to_keep(settings, pod, storage), fixes)
}

fn describe_loss(volumes: &[(&str, Fix)], fixes: &mut BTreeSet<Fix>) -> Option<String> {
    fixes.extend(volumes.iter().map(|(_, fix)| *fix));
    let names: Vec<&str> = volumes.iter().map(|(name, _)| *name).take(MAX_LISTED_VOLUMES).collect();
    (!names.is_empty()).then(|| format!("would lose the data in volume {}", names.join(", ")))
}

/// The volumes whose data on disk is deleted with the Pod or with its node, unless the user allows that.
fn volumes_to_keep<'a>(settings: &SleepSpec, pod: &'a Pod, storage: &Storage) -> Vec<(&'a str, Fix)> {
    let safe_list = annotation(&pod.metadata, SAFE_LOCAL_VOLUMES).unwrap_or_default();
    let safe_names: HashSet<&str> = safe_list.split(',').map(str::trim).collect();
    let local_claims: HashSet<&str> = storage
        .volumes_of(pod)
        .filter_map(|volume| volume.spec.as_ref().filter(|spec| spec.host_path.is_some() || spec.local.is_some()))
        .filter_map(|spec| spec.claim_ref.as_ref()?.name.as_deref())
        .collect();
    let volumes = pod.spec.iter().flat_map(|spec| spec.volumes.iter().flatten());
    volumes
        .filter(|volume| !safe_names.contains(volume.name.as_str()))
        .filter_map(|volume| {
            if let Some(empty_dir) = &volume.empty_dir {
                let is_kept =
                    empty_dir.medium.as_deref() != Some("Memory") && settings.discard_empty_dirs != Some(true);
                return is_kept.then_some((volume.name.as_str(), Fix::DiscardEmptyDirs));
            }
            let claim = volume.persistent_volume_claim.as_ref();
            let has_local_claim = claim.is_some_and(|claim| local_claims.contains(claim.claim_name.as_str()));
            let is_local = volume.host_path.is_some() || volume.ephemeral.is_some() || has_local_claim;
            is_local.then_some((volume.name.as_str(), Fix::AnnotateVolumes))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn pod(name: &str, owner_kind: &str, annotations: Value, volumes: Value) -> Arc<Pod> {
        let owner = json!({"apiVersion": "v1", "kind": owner_kind, "name": "a", "uid": "a", "controller": true});
        let metadata = json!({"namespace": "ns", "name": name, "ownerReferences": [owner], "annotations": annotations});
        Arc::new(test_support::from_value(json!({"metadata": metadata, "spec": {"volumes": volumes}})).unwrap())
    }

    fn blocker_for_pod(owner_kind: &str, annotations: Value, volumes: Value) -> Option<String> {
        find(
            &SleepSpec::default(),
            &[],
            &[pod("a", owner_kind, annotations, volumes)],
            &[],
            &Storage::default(),
            &Stuck::default(),
        )
    }

    #[test]
    fn only_pods_that_can_be_recreated_without_loss_allow_sleep() {
        let scratch = || json!([{"name": "scratch", "emptyDir": {}}]);
        assert_eq!(blocker_for_pod("StatefulSet", json!({}), json!([])), None);
        assert_eq!(blocker_for_pod("DaemonSet", json!({}), scratch()), None);
        assert_eq!(blocker_for_pod("ReplicaSet", json!({SAFE_TO_EVICT: "true"}), scratch()), None);
        assert_eq!(blocker_for_pod("ReplicaSet", json!({SAFE_LOCAL_VOLUMES: "tmp, scratch"}), scratch()), None);
        for (blocker, expected) in [
            (blocker_for_pod("Workflow", json!({}), json!([])), "no built-in controller"),
            (blocker_for_pod("ReplicaSet", json!({}), scratch()), "data in volume scratch"),
            (blocker_for_pod("ReplicaSet", json!({SAFE_LOCAL_VOLUMES: "scratch-2"}), scratch()), "volume scratch"),
            (blocker_for_pod("ReplicaSet", json!({DO_NOT_DISRUPT: "true"}), json!([])), DO_NOT_DISRUPT),
        ] {
            assert!(blocker.unwrap().contains(expected), "{expected}");
        }
    }

    #[test]
    fn only_an_annotation_or_a_deletion_keeps_a_pod_from_being_suspended() {
        let blocker = |pod: Arc<Pod>| find_for_suspension(&[], &[pod], &[], &Stuck::default());
        let scratch = json!([{"name": "scratch", "emptyDir": {}}]);
        let mut kept = pod("a", "Workflow", json!({SAFE_TO_EVICT: "false"}), scratch);
        assert_eq!(blocker(kept.clone()), None);
        Arc::make_mut(&mut kept).metadata.deletion_timestamp =
            test_support::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
        assert_eq!(blocker(kept).unwrap(), "Pod ns/a is terminating");
        assert!(blocker(pod("a", "ReplicaSet", json!({DO_NOT_DISRUPT: "true"}), json!([]))).is_some());
    }

    #[test]
    fn the_setting_discards_only_empty_dirs() {
        let settings = SleepSpec { discard_empty_dirs: Some(true), ..SleepSpec::default() };
        let blocker = |volumes| {
            find(
                &settings,
                &[],
                &[pod("a", "ReplicaSet", json!({}), volumes)],
                &[],
                &Storage::default(),
                &Stuck::default(),
            )
        };
        assert_eq!(blocker(json!([{"name": "tmp", "emptyDir": {}}])), None);
        let volumes = json!([{"name": "tmp", "emptyDir": {}}, {"name": "data", "hostPath": {"path": "/data"}}]);
        let expected = format!("Pod ns/a would lose the data in volume data. {}", Fix::AnnotateVolumes.describe());
        assert_eq!(blocker(volumes), Some(expected));
    }

    #[test]
    fn all_pods_are_listed_up_to_the_size_limit() {
        let describe = |count: usize| {
            let volumes = || json!([{"name": "tmp", "emptyDir": {}}]);
            let pods: Vec<_> =
                (0..count).map(|n| pod(&format!("{n:04}"), "ReplicaSet", json!({}), volumes())).collect();
            find(&SleepSpec::default(), &[], &pods, &[], &Storage::default(), &Stuck::default()).unwrap()
        };
        assert_eq!(describe(100).matches("Pod ns/").count(), 100);
        let long = describe(1000);
        let omitted = 1000 - long.matches("Pod ns/").count();
        assert!(long.len() < MAX_LIST_BYTES + 512 && long.contains(&format!("; and {omitted} more. ")), "{long}");
        assert_eq!(long.matches("--sleep-discard-empty-dirs").count(), 1);
    }

    #[test]
    fn a_job_is_described_as_running_only_while_a_container_runs() {
        let job = json!({"metadata": {"namespace": "ns", "name": "a", "uid": "a"}, "spec": {}});
        let jobs: [Arc<Job>; 1] = [Arc::new(test_support::from_value(job).unwrap())];
        for (state, expected) in [
            (json!({"running": {}}), "Job ns/a is running"),
            (json!({"terminated": {"exitCode": 0}}), "Job ns/a is unfinished, but runs no container"),
        ] {
            let mut pod = pod("a", "Job", json!({}), json!([]));
            let status = json!({"initContainerStatuses": [{"state": state}]});
            Arc::make_mut(&mut pod).status = test_support::from_value(status).unwrap();
            assert_eq!(describe_jobs(&jobs, &[pod], &Stuck::default())["a"], expected);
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
