//! Lists the images that a wake must start again, and the revisions whose Pods still wait for theirs.

use super::blockers::qualified_name;
use super::snapshot::is_ready;
use compute_api::Architecture;
use compute_api::image_keeper::{PULL_ON_WAKE_ANNOTATION, RunningImage};
use controller_runtime::{Informers, ObjectKey};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, ReplicaSet, StatefulSet};
use k8s_openapi::api::core::v1::{Node, Pod, ReplicationController, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use node_api::revision::{self, REVISION_LABEL};
use scheduling::meta::{annotation, controller_of, name, namespace, uid};
use scheduling::pods::{is_finished, is_terminating, node_of};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::sync::Arc;

/// Limits the work for StatefulSets with very many replicas. A sleep records no more images than this.
const MAX_ABSENT_MEMBERS: usize = 4096;

/// The names of the unfinished Pods, by the uid of their controller.
type PodNames<'a> = HashMap<&'a str, HashSet<&'a str>>;

/// Reads the images of the Pods that have started, those of the ready Pods first.
pub(super) fn read_running(informers: &Informers, logical_cluster: &str) -> Vec<RunningImage> {
    let mut pods = informers.of::<Pod>().store().in_cluster(logical_cluster);
    pods.retain(|pod| has_started(pod) && !is_terminating(pod) && !is_finished(pod));
    pods.sort_by_key(|pod| !is_ready(pod));
    let nodes = informers.of::<Node>().store().clone();
    let secrets = informers.of::<Secret>().store().clone();
    let mut images = Vec::new();
    for pod in &pods {
        let Some((revision, spec)) = revision_of(pod).zip(pod.spec.as_ref()) else { continue };
        let node = nodes.get(&ObjectKey::new(logical_cluster, "", node_of(pod)));
        let architecture = Architecture::from_labels(node.as_ref().and_then(|node| node.metadata.labels.as_ref()));
        let mut secret_names = spec.image_pull_secrets.iter().flatten().map(|secret| secret.name.as_str());
        let missing_secret = secret_names.find(|secret| {
            let key = ObjectKey::new(logical_cluster, namespace(&pod.metadata), *secret);
            !secret.is_empty() && secrets.get(&key).is_none()
        });
        for (image, id) in images_of(pod) {
            images.push(RunningImage {
                pod: qualified_name(&pod.metadata),
                revision: revision.clone(),
                name: image.to_owned(),
                id: id.map(str::to_owned),
                architecture,
                missing_secret: missing_secret.map(str::to_owned),
                may_pull_on_wake: annotation(&pod.metadata, PULL_ON_WAKE_ANNOTATION) == Some("true"),
            });
        }
    }
    images
}

/// Reads the revisions that still need their images. A wake does not wait for a workload that was broken when the
/// cluster fell asleep, as after a failed wake, so it can end before all Pods exist.
pub(super) fn read_needed_revisions(informers: &Informers, logical_cluster: &str) -> BTreeSet<String> {
    let pods = informers.of::<Pod>().store().in_cluster(logical_cluster);
    let pod_names = names_by_owner(&pods);
    let mut needed = starting_revisions(&pods);
    for set in informers.of::<ReplicaSet>().store().in_cluster(logical_cluster) {
        let replicas = set.spec.as_ref().and_then(|spec| spec.replicas);
        needed.extend(revision_if_incomplete("ReplicaSet", &set.metadata, replicas, &pod_names));
    }
    for controller in informers.of::<ReplicationController>().store().in_cluster(logical_cluster) {
        let replicas = controller.spec.as_ref().and_then(|spec| spec.replicas);
        needed.extend(revision_if_incomplete("ReplicationController", &controller.metadata, replicas, &pod_names));
    }
    let stateful_sets = informers.of::<StatefulSet>().store().in_cluster(logical_cluster);
    needed.extend(revisions_of_absent_members(&stateful_sets, &pod_names));
    let daemon_sets = informers.of::<DaemonSet>().store().in_cluster(logical_cluster);
    let history = informers.of::<ControllerRevision>().store().in_cluster(logical_cluster);
    needed.extend(revisions_of_absent_daemons(&daemon_sets, &history, &pods));
    needed
}

fn names_by_owner(pods: &[Arc<Pod>]) -> PodNames<'_> {
    let mut names = PodNames::new();
    for pod in pods.iter().filter(|pod| !is_finished(pod)) {
        if let Some(owner) = controller_of(&pod.metadata) {
            names.entry(owner.uid.as_str()).or_default().insert(name(&pod.metadata));
        }
    }
    names
}

/// The revision of an owner that has fewer Pods than `replicas`, as when a quota rejects them.
fn revision_if_incomplete(
    kind: &str,
    owner: &ObjectMeta,
    replicas: Option<i32>,
    pod_names: &PodNames<'_>,
) -> Option<String> {
    let desired_pods = usize::try_from(replicas.unwrap_or(1)).unwrap_or(0);
    let existing_pods = pod_names.get(uid(owner)).map_or(0, HashSet::len);
    (existing_pods < desired_pods).then(|| revision::key(kind, uid(owner), "", None))
}

/// The revisions of the members that have no Pod, such as those that wait for their predecessor.
fn revisions_of_absent_members(sets: &[Arc<StatefulSet>], pod_names: &PodNames<'_>) -> BTreeSet<String> {
    let mut revisions = BTreeSet::new();
    let mut absent_members = 0;
    for set in sets {
        let (Some(spec), Some(status)) = (&set.spec, &set.status) else { continue };
        let existing = pod_names.get(uid(&set.metadata));
        let first_ordinal = spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0);
        for ordinal in first_ordinal..first_ordinal.saturating_add(spec.replicas.unwrap_or(1)) {
            let member = format!("{}-{ordinal}", name(&set.metadata));
            if existing.is_some_and(|names| names.contains(member.as_str())) {
                continue;
            }
            if absent_members == MAX_ABSENT_MEMBERS {
                return revisions;
            }
            absent_members += 1;
            for hash in status.current_revision.iter().chain(&status.update_revision) {
                let labels = BTreeMap::from([(REVISION_LABEL.to_owned(), hash.clone())]);
                revisions.insert(revision::key("StatefulSet", uid(&set.metadata), &member, Some(&labels)));
            }
        }
    }
    revisions
}

/// The revisions of the DaemonSets that lack a Pod, or that can get one on a node that does not exist yet.
fn revisions_of_absent_daemons(
    sets: &[Arc<DaemonSet>],
    history: &[Arc<ControllerRevision>],
    pods: &[Arc<Pod>],
) -> BTreeSet<String> {
    let expects_node = pods.iter().any(|pod| !is_finished(pod) && node_of(pod).is_empty());
    let pod_names = names_by_owner(pods);
    let mut incomplete = HashSet::new();
    for set in sets {
        let desired_pods = set.status.as_ref().map_or(0, |status| status.desired_number_scheduled);
        let existing_pods = pod_names.get(uid(&set.metadata)).map_or(0, HashSet::len);
        if expects_node || existing_pods < usize::try_from(desired_pods).unwrap_or(0) {
            incomplete.insert(uid(&set.metadata));
        }
    }
    let mut revisions = BTreeSet::new();
    for entry in history {
        if let Some(owner) = controller_of(&entry.metadata)
            && incomplete.contains(owner.uid.as_str())
        {
            revisions.insert(revision::key("DaemonSet", &owner.uid, "", entry.metadata.labels.as_ref()));
        }
    }
    revisions
}

/// The revisions that have a Pod which has yet to start or to be replaced.
fn starting_revisions(pods: &[Arc<Pod>]) -> BTreeSet<String> {
    let unfinished = pods.iter().filter(|pod| !is_finished(pod));
    unfinished.filter(|pod| !has_started(pod) || is_terminating(pod)).filter_map(|pod| revision_of(pod)).collect()
}

/// `None` for a Pod that nothing replaces after a sleep.
pub(crate) fn revision_of(pod: &Pod) -> Option<String> {
    let owner = controller_of(&pod.metadata).filter(|owner| owner.kind != "Job")?;
    Some(revision::key(&owner.kind, &owner.uid, name(&pod.metadata), pod.metadata.labels.as_ref()))
}

/// A Pod that keeps crashing does not count, because its next start resolves its tags anyway.
fn has_started(pod: &Pod) -> bool {
    let statuses = pod.status.as_ref().and_then(|status| status.container_statuses.as_deref()).unwrap_or_default();
    let all_are_running =
        statuses.iter().all(|status| status.state.as_ref().is_some_and(|state| state.running.is_some()));
    is_ready(pod) || (!statuses.is_empty() && all_are_running)
}

/// The references in a Pod's spec with their image IDs. An image volume has no ID.
fn images_of(pod: &Pod) -> Vec<(&str, Option<&str>)> {
    let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else { return Vec::new() };
    let mut images = Vec::new();
    for container in spec.containers.iter().chain(spec.init_containers.iter().flatten()) {
        let mut statuses = status.container_statuses.iter().chain(&status.init_container_statuses).flatten();
        if let Some(image) = container.image.as_deref()
            && let Some(status) = statuses.find(|status| status.name == container.name)
            && !status.image_id.is_empty()
        {
            images.push((image, Some(status.image_id.as_str())));
        }
    }
    for volume in spec.volumes.iter().flatten() {
        if let Some(reference) = volume.image.as_ref().and_then(|source| source.reference.as_deref()) {
            images.push((reference, None));
        }
    }
    images
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn pod(kind: &str, owner: &str, node: &str, state: &str) -> Arc<Pod> {
        let pod = json!({
            "metadata": {"name": "a", "ownerReferences": [{"kind": kind, "uid": owner, "controller": true}]},
            "spec": {
                "nodeName": node,
                "initContainers": [{"name": "init", "image": "migrate"}],
                "containers": [{"name": "main", "image": "web"}],
                "volumes": [{"name": "data", "image": {"reference": "assets"}}],
            },
            "status": {
                "initContainerStatuses": [{"name": "init", "imageID": "migrate@1"}],
                "containerStatuses": [{"name": "main", "imageID": "web@2", "state": {state: {}}}],
            },
        });
        Arc::new(test_support::from_value(pod).unwrap())
    }

    #[test]
    fn containers_and_volumes_have_images() {
        let pod = pod("ReplicaSet", "web", "node", "running");
        assert_eq!(images_of(&pod), [("web", Some("web@2")), ("migrate", Some("migrate@1")), ("assets", None)]);
    }

    #[test]
    fn a_revision_needs_its_images_until_all_of_its_pods_have_started() {
        let mut pods = vec![pod("ReplicaSet", "web", "node", "running"), pod("DaemonSet", "agent", "node", "running")];
        pods.push(pod("Job", "report", "node", "waiting"));
        assert!(starting_revisions(&pods).is_empty());
        pods.push(pod("ReplicaSet", "web", "node", "waiting"));
        assert_eq!(Vec::from_iter(starting_revisions(&pods)), ["web//"]);
    }

    #[test]
    fn a_daemon_set_needs_its_images_until_each_node_has_its_pod() {
        let entry = json!({"revision": 1, "metadata": {
            "labels": {REVISION_LABEL: "a"},
            "ownerReferences": [{"kind": "DaemonSet", "uid": "agent", "controller": true}],
        }});
        let history: [Arc<ControllerRevision>; 1] = [Arc::new(test_support::from_value(entry).unwrap())];
        let check = |desired_pods: i32, pods: &[Arc<Pod>]| {
            let mut set = DaemonSet::default();
            set.metadata.uid = Some("agent".to_owned());
            set.status.get_or_insert_default().desired_number_scheduled = desired_pods;
            Vec::from_iter(revisions_of_absent_daemons(&[Arc::new(set)], &history, pods))
        };
        assert!(check(0, &[]).is_empty());
        assert!(check(1, &[pod("DaemonSet", "agent", "node", "running")]).is_empty());
        assert_eq!(check(1, &[]), ["agent/a/"], "its Pod has been rejected");
        assert_eq!(check(0, &[pod("Job", "report", "", "waiting")]), ["agent/a/"], "a node is about to start");
    }

    #[test]
    fn a_revision_needs_its_images_until_all_of_its_pods_exist() {
        let pods = [pod("ReplicaSet", "web", "node", "running")];
        let pod_names = names_by_owner(&pods);
        let check = |uid: &str, replicas: i32| {
            let owner = ObjectMeta { uid: Some(uid.to_owned()), ..ObjectMeta::default() };
            revision_if_incomplete("ReplicaSet", &owner, Some(replicas), &pod_names)
        };
        assert_eq!(check("web", 1), None);
        assert_eq!(check("web", 2), revision_of(&pods[0]));
        assert_eq!(check("rejected", 1).as_deref(), Some("rejected//"));
        assert_eq!(check("old", 0), None);
    }

    #[test]
    fn a_member_that_waits_for_its_predecessor_needs_its_images() {
        let pod_names = PodNames::from([("s", HashSet::from(["db-5"]))]);
        let check = |replicas: i32| {
            let set = json!({
                "metadata": {"name": "db", "uid": "s"},
                "spec": {"replicas": replicas, "ordinals": {"start": 5}},
                "status": {"currentRevision": "a", "updateRevision": "b"},
            });
            let set: StatefulSet = test_support::from_value(set).unwrap();
            revisions_of_absent_members(&[Arc::new(set)], &pod_names)
        };
        assert!(check(1).is_empty());
        assert_eq!(Vec::from_iter(check(2)), ["s/a/db-6", "s/b/db-6"]);
        assert_eq!(check(i32::MAX).len(), 2 * MAX_ABSENT_MEMBERS);
    }
}
