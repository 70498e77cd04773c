//! The DaemonSet controller: runs one Pod on each eligible node.

mod decide;

use crate::compact::unpacked;
use crate::context::Context;
use crate::history::{HASH_LABEL, History, VersionedWorkload};
use crate::meta::{classify_ownership, controller_keys, enqueue_owner_or_adopters, keys_in_cluster, selector, uid};
use crate::pod_control::{PodControl, adopt, release, write_status};
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Client, Controller, ObjectKey, Reconciler, Store};
use decide::{Plan, plan, status};
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet};
use k8s_openapi::api::core::v1::{Node, Pod};
use runtime::TaskSet;
use std::sync::Arc;

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let sets = context.informers.of::<DaemonSet>();
    let pods = context.informers.of::<Pod>();
    let nodes = context.informers.of::<Node>();
    let revisions = context.informers.of::<ControllerRevision>();
    let reconciler = DaemonSetReconciler {
        client: context.client.clone(),
        sets: sets.store().clone(),
        nodes: nodes.store().clone(),
        history: History { revisions: revisions.store().clone(), pods: pods.store().clone() },
        pod_control: PodControl::new(
            context.client.clone(),
            pods.store().clone(),
            context.recorder("daemonset-controller", tasks),
        ),
        max_pods_per_step: context.options.max_pods_per_step,
    };
    let set_store = sets.store().clone();
    Controller::new("daemonsets", context.options.controller)
        .primary(&sets)
        .expand_wildcards(sets.store())
        .watch(&pods, enqueue_owner_or_adopters(sets.store(), |set| Some(&set.spec.as_ref()?.selector)))
        .watch(&revisions, |change| controller_keys(change, "DaemonSet"))
        .watch(&nodes, move |change| {
            // Ignore changes that do not affect placement, such as heartbeats.
            let placement_unchanged = match (&change.before, &change.after) {
                (Some(before), Some(after)) => {
                    before.metadata.labels == after.metadata.labels
                        && before.spec.as_ref().map(|spec| (&spec.taints, spec.unschedulable))
                            == after.spec.as_ref().map(|spec| (&spec.taints, spec.unschedulable))
                }
                _ => false,
            };
            if placement_unchanged {
                return Vec::new();
            }
            keys_in_cluster(&set_store, &change.key.cluster)
        })
        .spawn(tasks, Arc::new(reconciler));
}

struct DaemonSetReconciler {
    client: Client,
    sets: Store<DaemonSet>,
    nodes: Store<Node>,
    history: History,
    pod_control: PodControl,
    max_pods_per_step: usize,
}

#[async_trait]
impl Reconciler for DaemonSetReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(set) = self.sets.get(key).map(unpacked) else { return Ok(Action::Done) };
        let Some(spec) = &set.spec else { return Ok(Action::Done) };
        let client = self.client.cluster(key.cluster.clone());
        let candidates = self.pod_control.claimable(key, &set.metadata);
        let ownership =
            classify_ownership(&set.metadata, &selector(&spec.selector), candidates, |pod: &Arc<Pod>| &pod.metadata);
        for pod in ownership.to_adopt.iter().filter(|pod| crate::pods::is_active(pod)) {
            adopt(&client, &self.pod_control.pods, &*set, &**pod).await?;
        }
        for pod in &ownership.to_release {
            release(&client, &self.pod_control.pods, uid(&set.metadata), &**pod).await?;
        }
        if set.metadata.deletion_timestamp.is_some() {
            return Ok(Action::Done);
        }
        let versioned = VersionedWorkload {
            owner: &*set,
            template: &spec.template,
            hash_label: HASH_LABEL,
            history_limit: spec.revision_history_limit,
            collision_count: set.status.as_ref().and_then(|status| status.collision_count),
            in_use: Vec::new(),
        };
        let hash = match self.history.ensure_revision(&client, key, &versioned).await {
            Err(error) if error.is_gone() => return Ok(Action::Done),
            result => result?.hash,
        };
        let nodes = self.nodes.in_cluster(&key.cluster);
        let now = jiff::Timestamp::now();
        let Plan { nodes_needing_pod, pods_to_delete } =
            plan(spec, &hash, &nodes, &self.pod_control.owned(&key.cluster, &*set), now);
        let pods = nodes_needing_pod
            .into_iter()
            .take(self.max_pods_per_step)
            .map(|node: String| decide::build_pod(&set, spec, &hash, &node));
        let pods_to_delete: Vec<Arc<Pod>> = pods_to_delete.into_iter().take(self.max_pods_per_step).collect();
        let delete_result = self.pod_control.delete(&key.cluster, &*set, &pods_to_delete).await;
        let create_result = self.pod_control.create(&key.cluster, &*set, pods).await;

        let (status, requeue_after) =
            status(&set, spec, &hash, &nodes, &self.pod_control.owned(&key.cluster, &*set), now);
        if set.status.as_ref() != Some(&status) {
            let mut updated = DaemonSet::clone(&set);
            updated.status = Some(status);
            if !write_status(&client, &self.sets, &updated).await? {
                return Ok(Action::Done);
            }
        }
        match delete_result.and(create_result) {
            Err(error) if error.is_gone() => Ok(Action::Done),
            Err(error) => Err(error.into()),
            Ok(()) => Ok(requeue_after.map_or(Action::Done, Action::After)),
        }
    }
}

#[cfg(test)]
mod tests;
