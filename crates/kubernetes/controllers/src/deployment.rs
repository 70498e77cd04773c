//! Deployments: rolls out a Pod template by scaling one ReplicaSet up and the others down.
//!
//! `observe` puts the result of a write into the informer cache before the watch delivers it. `assume_deleting` does
//! the same for a deletion.

mod history;
mod progress;
mod rollout;

use crate::compact::unpacked;
use crate::context::Context;
use crate::meta::{classify_ownership, controller_keys, name, selector, uid};
use crate::pod_control::{adopt, release};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, ClientError, Controller, DeleteOptions, EventRecorder, ObjectKey, Patch, Propagation,
    Reconciler, Store,
};
use history::{MAX_REPLICAS, recorded_replicas};
use k8s_openapi::api::apps::v1::{Deployment, DeploymentSpec, ReplicaSet};
use k8s_openapi::api::core::v1::Pod;
use rollout::Scale;
use runtime::TaskSet;
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    let deployments = context.informers.of::<Deployment>();
    let sets = context.informers.of::<ReplicaSet>();
    let pods = context.informers.of::<Pod>();
    let reconciler = DeploymentReconciler {
        client: context.client.clone(),
        deployments: deployments.store().clone(),
        sets: sets.store().clone(),
        pods: pods.store().clone(),
        recorder: context.recorder("deployment-controller", tasks),
    };
    let set_store = sets.store().clone();
    Controller::new("deployments", context.options.controller)
        .primary(&deployments)
        .watch(&sets, |change| controller_keys(change, "Deployment"))
        // A Recreate rollout waits until the old Pods have finished or are deleted.
        .watch(&pods, move |change| {
            let finished = match &change.after {
                None => true,
                Some(pod) => crate::pods::is_finished(pod),
            };
            if !finished {
                return Vec::new();
            }
            controller_keys(change, "ReplicaSet")
                .iter()
                .filter_map(|key| set_store.get(key))
                .filter_map(|set| Some(change.key.sibling(&crate::meta::controller_of(&set.metadata)?.name)))
                .collect()
        })
        .spawn(tasks, Arc::new(reconciler));
}

struct DeploymentReconciler {
    client: Client,
    deployments: Store<Deployment>,
    sets: Store<ReplicaSet>,
    pods: Store<Pod>,
    recorder: EventRecorder,
}

/// The state of one reconcile.
struct DeploymentSync<'a> {
    reconciler: &'a DeploymentReconciler,
    client: Client,
    key: &'a ObjectKey,
    deployment: Arc<Deployment>,
}

#[async_trait]
impl Reconciler for DeploymentReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(deployment) = self.deployments.get(key).map(unpacked) else { return Ok(Action::Done) };
        let Some(spec) = deployment.spec.clone() else { return Ok(Action::Done) };
        let client = self.client.cluster(key.cluster.clone());
        let mut sync = DeploymentSync { reconciler: self, client, key, deployment };
        sync.claim_replica_sets(&spec).await?;
        let result = sync.run(&spec).await;
        match result {
            Err(error) if error.is_gone() => Ok(Action::Done),
            Err(error) => Err(error.into()),
            Ok(action) => Ok(action),
        }
    }
}

impl DeploymentSync<'_> {
    /// Adopts and releases ReplicaSets.
    async fn claim_replica_sets(&self, spec: &DeploymentSpec) -> Result<(), BoxError> {
        let in_namespace = self.reconciler.sets.in_namespace(&self.key.cluster, &self.key.namespace);
        let ownership = classify_ownership(
            &self.deployment.metadata,
            &selector(&spec.selector),
            in_namespace,
            |set: &Arc<ReplicaSet>| &set.metadata,
        );
        for set in &ownership.to_adopt {
            adopt(&self.client, &self.reconciler.sets, &*self.deployment, &**set).await?;
        }
        for set in &ownership.to_release {
            release(&self.client, &self.reconciler.sets, uid(&self.deployment.metadata), &**set).await?;
        }
        Ok(())
    }

    /// The Deployment's cached ReplicaSets, oldest first. Includes this controller's own writes.
    fn owned_sets(&self) -> Vec<Arc<ReplicaSet>> {
        let uid = uid(&self.deployment.metadata);
        let mut sets: Vec<Arc<ReplicaSet>> = self
            .reconciler
            .sets
            .owned_by(&self.key.cluster, uid)
            .into_iter()
            .map(|(_, set)| set)
            .filter(|set| {
                crate::meta::is_controlled_by(&set.metadata, uid) && set.metadata.deletion_timestamp.is_none()
            })
            .collect();
        sets.sort_by_key(|set| {
            (set.metadata.creation_timestamp.as_ref().map(|time| time.0), name(&set.metadata).to_owned())
        });
        sets
    }

    async fn run(&mut self, spec: &DeploymentSpec) -> Result<Action, ClientError> {
        if self.deployment.metadata.deletion_timestamp.is_some() {
            return self.sync_status(spec, &[]).await;
        }
        let sets = self.owned_sets();
        let paused = spec.paused == Some(true);
        // If `spec.replicas` changed, scale the ReplicaSets proportionally before continuing the rollout.
        let replicas_changed = sets.iter().any(|set| {
            rollout::replicas(set) > 0
                && recorded_replicas(set).is_some_and(|recorded| recorded != rollout::desired_replicas(spec))
        });
        if paused || replicas_changed {
            let scales = rollout::scale_proportionally(spec, &sets);
            self.apply_scales(spec, &sets, &scales).await?;
            let sets = self.owned_sets();
            if paused {
                self.prune_history(spec, &sets).await?;
            }
            return self.sync_status(spec, &sets).await;
        }
        if rollout::is_recreate(spec) {
            let current = rollout::current_set(spec, &sets);
            let scale_downs: Vec<Scale> = sets
                .iter()
                .filter(|set| current.is_none_or(|current| uid(&current.metadata) != uid(&set.metadata)))
                .filter(|set| rollout::replicas(set) > 0)
                .map(|set| Scale { name: name(&set.metadata).to_owned(), replicas: 0 })
                .collect();
            let old_sets_are_scaled_down = scale_downs.is_empty();
            self.apply_scales(spec, &sets, &scale_downs).await?;
            if !old_sets_are_scaled_down || self.has_old_pods(&sets, current) {
                return self.sync_status(spec, &self.owned_sets()).await;
            }
        }
        self.ensure_current_set(spec, &sets).await?;
        let sets = self.owned_sets();
        let scales = if rollout::is_recreate(spec) {
            rollout::scale_current(spec, &sets, rollout::desired_replicas(spec))
        } else {
            rollout::rolling_update_step(spec, &sets)
        };
        self.apply_scales(spec, &sets, &scales).await?;
        let sets = self.owned_sets();
        if rollout::is_complete(spec, &sets) {
            self.prune_history(spec, &sets).await?;
        }
        self.sync_status(spec, &self.owned_sets()).await
    }

    /// Whether an old ReplicaSet still has unfinished Pods.
    fn has_old_pods(&self, sets: &[Arc<ReplicaSet>], current: Option<&Arc<ReplicaSet>>) -> bool {
        sets.iter().filter(|set| current.is_none_or(|current| uid(&current.metadata) != uid(&set.metadata))).any(
            |set| {
                let pods = self.reconciler.pods.owned_by(&self.key.cluster, uid(&set.metadata));
                pods.iter().any(|(_, pod)| !crate::pods::is_finished(pod))
            },
        )
    }

    /// Ensures that a ReplicaSet for the current template exists and has the highest revision.
    async fn ensure_current_set(&mut self, spec: &DeploymentSpec, sets: &[Arc<ReplicaSet>]) -> Result<(), ClientError> {
        let revision = match rollout::current_set(spec, sets) {
            Some(current) => {
                let revision = history::next_revision(sets, Some(current));
                if let Some(annotations) = history::updated_annotations(&self.deployment, current, revision, spec) {
                    let patch = json!({"metadata": {"annotations": annotations}, "spec": {"minReadySeconds": spec.min_ready_seconds}});
                    self.patch_set(name(&current.metadata), &patch).await?;
                }
                history::revision(current).max(revision)
            }
            None => {
                let revision = history::next_revision(sets, None);
                let replicas = rollout::initial_replicas(spec, sets);
                let set = history::new_replica_set(&self.deployment, spec, replicas, revision);
                match self.client.create(&set).await {
                    Ok(created) => {
                        self.reconciler.sets.observe(&self.key.cluster, &created);
                        if replicas > 0 {
                            self.record_scale_event(name(&created.metadata), 0, replicas);
                        }
                    }
                    Err(error) if error.is_already_exists() => return self.handle_name_conflict(&set, error).await,
                    Err(error) => {
                        if !error.is_gone() {
                            let message =
                                format!("Failed to create new replica set {:?}: {error}", name(&set.metadata));
                            self.reconciler.recorder.warning(
                                &self.key.cluster,
                                &*self.deployment,
                                "ReplicaSetCreateError",
                                message,
                            );
                        }
                        return Err(error);
                    }
                }
                revision
            }
        };
        if history::revision_of(&self.deployment.metadata) != revision {
            let patch = json!({"metadata": {"annotations": {history::REVISION: revision.to_string()}}});
            let namespace = &self.key.namespace;
            let updated: Deployment = self.client.patch(namespace, &self.key.name, &Patch::Merge(patch)).await?;
            self.reconciler.deployments.observe(&self.key.cluster, &updated);
            self.deployment = Arc::new(updated);
        }
        Ok(())
    }

    /// Handles a name conflict. Either the cache is stale and the ReplicaSet is ours, or the hash collided.
    async fn handle_name_conflict(&self, desired: &ReplicaSet, error: ClientError) -> Result<(), ClientError> {
        let existing: Option<ReplicaSet> = self.client.get(&self.key.namespace, name(&desired.metadata)).await?;
        let Some(existing) = existing else { return Err(error) };
        let templates = (desired.spec.as_ref(), existing.spec.as_ref());
        let same_template =
            match (templates.0.and_then(|s| s.template.as_ref()), templates.1.and_then(|s| s.template.as_ref())) {
                (Some(desired), Some(existing)) => crate::template::equal_ignoring_hash(desired, existing),
                _ => false,
            };
        if same_template && crate::meta::is_controlled_by(&existing.metadata, uid(&self.deployment.metadata)) {
            self.reconciler.sets.observe(&self.key.cluster, &existing);
            return Ok(());
        }
        let mut updated = Deployment::clone(&self.deployment);
        let status = updated.status.get_or_insert_default();
        status.collision_count = Some(status.collision_count.unwrap_or(0).saturating_add(1));
        let updated = self.client.update_status(&updated).await?;
        self.reconciler.deployments.observe(&self.key.cluster, &updated);
        Err(error)
    }

    async fn apply_scales(
        &self,
        spec: &DeploymentSpec,
        sets: &[Arc<ReplicaSet>],
        scales: &[Scale],
    ) -> Result<(), ClientError> {
        let desired = rollout::desired_replicas(spec);
        let max_replicas = desired.saturating_add(rollout::rollout_limits(spec).0);
        let scales: HashMap<&str, i32> = scales.iter().map(|scale| (scale.name.as_str(), scale.replicas)).collect();
        for set in sets {
            let name = name(&set.metadata);
            let old_replicas = rollout::replicas(set);
            let new_replicas = scales.get(name).copied().unwrap_or(old_replicas);
            let annotations_are_current = recorded_replicas(set) == Some(desired)
                && crate::meta::annotation(&set.metadata, MAX_REPLICAS) == Some(&*max_replicas.to_string());
            if new_replicas == old_replicas && (annotations_are_current || new_replicas == 0) {
                continue;
            }
            let patch = json!({
                "metadata": {
                    "annotations": {history::DESIRED_REPLICAS: desired.to_string(), MAX_REPLICAS: max_replicas.to_string()},
                    "resourceVersion": set.metadata.resource_version,
                },
                "spec": {"replicas": new_replicas},
            });
            self.patch_set(name, &patch).await?;
            if new_replicas != old_replicas {
                self.record_scale_event(name, old_replicas, new_replicas);
            }
        }
        Ok(())
    }

    fn record_scale_event(&self, name: &str, old_replicas: i32, new_replicas: i32) {
        let direction = if new_replicas > old_replicas { "up" } else { "down" };
        let message = format!("Scaled {direction} replica set {name} from {old_replicas} to {new_replicas}");
        self.reconciler.recorder.normal(&self.key.cluster, &*self.deployment, "ScalingReplicaSet", message);
    }

    async fn patch_set(&self, name: &str, patch: &serde_json::Value) -> Result<(), ClientError> {
        let updated: ReplicaSet = self.client.patch(&self.key.namespace, name, &Patch::Merge(patch.clone())).await?;
        self.reconciler.sets.observe(&self.key.cluster, &updated);
        Ok(())
    }

    /// Deletes the oldest ReplicaSets beyond the history's limit.
    async fn prune_history(&self, spec: &DeploymentSpec, sets: &[Arc<ReplicaSet>]) -> Result<(), ClientError> {
        for set in history::excess_history(spec, sets) {
            let options = DeleteOptions::of_uid(uid(&set.metadata)).with_propagation(Propagation::Background);
            match self.client.delete::<ReplicaSet>(&self.key.namespace, name(&set.metadata), &options).await {
                Ok(()) => {
                    self.reconciler.sets.assume_deleting(&self.key.sibling(name(&set.metadata)), uid(&set.metadata));
                }
                Err(error) if error.is_not_found() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Writes the status if it has changed. If `sets` is empty, the ReplicaSets are read from the cache.
    async fn sync_status(&self, spec: &DeploymentSpec, sets: &[Arc<ReplicaSet>]) -> Result<Action, ClientError> {
        let now = jiff::Timestamp::now();
        let cached_sets;
        let sets = if sets.is_empty() {
            cached_sets = self.owned_sets();
            &cached_sets
        } else {
            sets
        };
        let (status, requeue_after) = progress::status(&self.deployment, spec, sets, now);
        if self.deployment.status.as_ref() != Some(&status) {
            let mut updated = Deployment::clone(&self.deployment);
            updated.status = Some(status);
            let updated = self.client.update_status(&updated).await?;
            self.reconciler.deployments.observe(&self.key.cluster, &updated);
        }
        Ok(requeue_after.map_or(Action::Done, Action::After))
    }
}

#[cfg(test)]
mod tests;
