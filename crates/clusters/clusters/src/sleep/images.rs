//! Lists the images that a wake must start again, and the revisions whose Pods still wait for theirs.

use super::blockers::qualified_name;
use super::snapshot::is_ready;
use compute_api::Architecture;
use compute_api::image_keeper::RunningImage;
use controller_runtime::{Informers, ObjectKey};
use k8s_openapi::api::core::v1::{Node, Pod, Secret};
use scheduling::meta::{controller_of, name, namespace};
use scheduling::pods::{is_daemon, is_finished, is_terminating, node_of};
use std::collections::BTreeSet;
use std::sync::Arc;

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
            });
        }
    }
    images
}

/// The revisions that have a Pod which has yet to start or to be replaced.
pub(super) fn starting_revisions(pods: &[Arc<Pod>]) -> BTreeSet<String> {
    let unfinished = || pods.iter().filter(|pod| !is_finished(pod));
    // A DaemonSet gets its Pod for a new node only when that node exists.
    let expects_node = unfinished().any(|pod| node_of(pod).is_empty());
    unfinished()
        .filter(|pod| !has_started(pod) || is_terminating(pod) || (expects_node && is_daemon(pod)))
        .filter_map(|pod| revision_of(pod))
        .collect()
}

/// `None` for a Pod that nothing replaces after a sleep.
fn revision_of(pod: &Pod) -> Option<String> {
    let owner = controller_of(&pod.metadata).filter(|owner| owner.kind != "Job")?;
    Some(node_api::revision::key(&owner.kind, &owner.uid, name(&pod.metadata), pod.metadata.labels.as_ref()))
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
        pods.push(pod("ReplicaSet", "web", "", "waiting"));
        assert_eq!(Vec::from_iter(starting_revisions(&pods)), ["agent//", "web//"]);
    }
}
