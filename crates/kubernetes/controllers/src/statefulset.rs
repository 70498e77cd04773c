//! The StatefulSet controller: creates, updates and deletes Pods in order, with stable names and volumes.

mod claim_control;
mod claims;
mod decide;
mod wake;

use crate::compact::unpacked;
use crate::context::Context;
use crate::history::{History, REVISION_HASH_LABEL, Revision, VersionedWorkload, template_of};
use crate::meta::{classify_ownership, controller_keys, enqueue_owner_or_adopters, selector, uid};
use crate::pod_control::{PodControl, adopt, release, write_status};
use crate::pods::phase;
use crate::sleep::SleepingClusters;
use async_trait::async_trait;
use claim_control::ClaimControl;
use controller_runtime::{Action, BoxError, Client, Controller, ObjectKey, Reconciler, Store};
use decide::{Plan, Revisions, ordinal, plan, status};
use k8s_openapi::api::apps::v1::{ControllerRevision, StatefulSet, StatefulSetSpec};
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodTemplateSpec};
use runtime::TaskSet;
use std::sync::Arc;

pub(crate) fn start(context: &Context, sleeping: &SleepingClusters, tasks: &mut TaskSet) {
    let sets = context.informers.of::<StatefulSet>();
    let pods = context.informers.of::<Pod>();
    let revisions = context.informers.of::<ControllerRevision>();
    let claims = context.informers.of::<PersistentVolumeClaim>();
    let recorder = context.recorder("statefulset-controller", tasks);
    let reconciler = StatefulSetReconciler {
        client: context.client.clone(),
        sets: sets.store().clone(),
        history: History { revisions: revisions.store().clone(), pods: pods.store().clone() },
        pod_control: PodControl::new(context.client.clone(), pods.store().clone(), recorder.clone()),
        claim_control: ClaimControl { claims: claims.store().clone(), recorder },
        sleeping: sleeping.clone(),
        max_pods_per_step: context.options.max_pods_per_step,
    };
    let set_store = sets.store().clone();
    let controller = Controller::new("statefulsets", context.options.controller)
        .primary(&sets)
        .expand_wildcards(sets.store())
        .watch(&pods, enqueue_owner_or_adopters(sets.store(), |set| Some(&set.spec.as_ref()?.selector)))
        .watch(&revisions, |change| controller_keys(change, "StatefulSet"))
        .watch(
            &claims,
            move |change| if change.after.is_none() { sets_for_claim(&set_store, &change.key) } else { Vec::new() },
        );
    sleeping.watch(controller, sets.store(), wake::has_ordered_members).spawn(tasks, Arc::new(reconciler));
}

/// The sets that a deleted claim may belong to. They may need to recreate it.
fn sets_for_claim(sets: &Store<StatefulSet>, claim: &ObjectKey) -> Vec<ObjectKey> {
    sets.select_keys(&claim.cluster, &claim.namespace, |set| claims::matches_template_name(set, &claim.name))
}

struct StatefulSetReconciler {
    client: Client,
    sets: Store<StatefulSet>,
    history: History,
    pod_control: PodControl,
    claim_control: ClaimControl,
    sleeping: SleepingClusters,
    max_pods_per_step: usize,
}

#[async_trait]
impl Reconciler for StatefulSetReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(set) = self.sets.get(key).map(unpacked) else { return Ok(Action::Done) };
        let Some(spec) = &set.spec else { return Ok(Action::Done) };
        let client = self.client.cluster(key.cluster.clone());
        let candidates = self.pod_control.claimable(key, &set.metadata);
        let ownership =
            classify_ownership(&set.metadata, &selector(&spec.selector), candidates, |pod: &Arc<Pod>| &pod.metadata);
        for pod in ownership.to_adopt.iter().filter(|pod| ordinal(&set, pod).is_some()) {
            adopt(&client, &self.pod_control.pods, &*set, &**pod).await?;
        }
        for pod in &ownership.to_release {
            release(&client, &self.pod_control.pods, uid(&set.metadata), &**pod).await?;
        }
        if set.metadata.deletion_timestamp.is_some() {
            return Ok(Action::Done);
        }
        let update = match self.ensure_update_revision(&client, key, &set, spec).await {
            Err(error) if error.is_gone() => return Ok(Action::Done),
            result => result?,
        };
        let current = self.current_revision_name(key, &set, &update);
        let revisions = Revisions { current: &current, update: &update.name };
        let now = jiff::Timestamp::now();
        let owned_pods = self.pod_control.owned(&key.cluster, &*set);
        self.sync_claims(&client, key, (&set, spec), &owned_pods).await?;
        let mut plan = plan(&set, spec, revisions, &owned_pods, self.max_pods_per_step, now);
        let next_member_after = wake::restore_next_member(&mut plan, &set, spec, revisions, &owned_pods, now);
        let Plan { pods_to_create, pods_to_delete } = plan;
        let pods_to_delete: Vec<Arc<Pod>> = pods_to_delete.into_iter().take(self.max_pods_per_step).collect();
        let delete_result = self.pod_control.delete(&key.cluster, &*set, &pods_to_delete).await;
        let build_pod = |(ordinal, revision): (i32, String)| {
            decide::build_pod(&set, spec, &self.revision_template(key, spec, &update, &revision), &revision, ordinal)
        };
        let has_claims = spec.volume_claim_templates.as_ref().is_some_and(|templates| !templates.is_empty());
        let mut creatable = Vec::new();
        for (ordinal, revision) in pods_to_create {
            if !has_claims {
                creatable.push((ordinal, revision));
                continue;
            }
            // The Pod is built again when it is created, so that only a few copies of the template exist at a time.
            let pod = build_pod((ordinal, revision.clone()));
            match self.claim_control.ensure(&client, key, (&set, spec), (ordinal, &pod)).await {
                Ok(true) => creatable.push((ordinal, revision)),
                Ok(false) => {}
                Err(error) if error.is_gone() => return Ok(Action::Done),
                Err(error) => return Err(error.into()),
            }
        }
        let create_result = self.pod_control.create(&key.cluster, &*set, creatable.into_iter().map(build_pod)).await;

        let owned_pods = self.pod_control.owned(&key.cluster, &*set);
        let (mut status, available_after) = status(&set, spec, revisions, &owned_pods, now);
        // Read the sleep state after the Pods, so that the status never loses a member before it is counted.
        let members_to_restore = if let Some(required) = self.sleeping.required_members(key) {
            // The set has no count if an earlier release put the cluster to sleep.
            wake::count_during_sleep(&set).max(required)
        } else {
            wake::count_while_awake(&set, spec, &owned_pods)
        };
        status.conditions = wake::conditions_with_count(&set, spec, members_to_restore, now);
        let requeue_after = available_after.into_iter().chain(next_member_after).min();
        if set.status.as_ref() != Some(&status) {
            let mut updated = StatefulSet::clone(&set);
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

impl StatefulSetReconciler {
    /// Creates the missing claims of pending Pods, and updates claim owners. Must run before Pods are deleted, so that
    /// the retention policy applies.
    async fn sync_claims(
        &self,
        client: &Client,
        key: &ObjectKey,
        (set, spec): (&StatefulSet, &StatefulSetSpec),
        owned_pods: &[Arc<Pod>],
    ) -> Result<(), controller_runtime::ClientError> {
        if spec.volume_claim_templates.as_ref().is_none_or(Vec::is_empty) {
            return Ok(());
        }
        for pod in owned_pods {
            let Some(ordinal) = ordinal(set, pod) else { continue };
            if pod.metadata.deletion_timestamp.is_none() && matches!(phase(pod), "" | "Pending") {
                self.claim_control.ensure(client, key, (set, spec), (ordinal, pod)).await?;
            }
            self.claim_control.sync_owners(client, key, (set, spec), (ordinal, pod)).await?;
        }
        Ok(())
    }

    async fn ensure_update_revision(
        &self,
        client: &Client,
        key: &ObjectKey,
        set: &StatefulSet,
        spec: &StatefulSetSpec,
    ) -> Result<Revision, controller_runtime::ClientError> {
        let status = set.status.as_ref();
        let versioned = VersionedWorkload {
            owner: set,
            template: &spec.template,
            hash_label: REVISION_HASH_LABEL,
            history_limit: spec.revision_history_limit,
            collision_count: status.and_then(|status| status.collision_count),
            in_use: status.and_then(|status| status.current_revision.as_deref()).into_iter().collect(),
        };
        self.history.ensure_revision(client, key, &versioned).await
    }

    /// `status.currentRevision` if it still exists, otherwise the update revision.
    fn current_revision_name(&self, key: &ObjectKey, set: &StatefulSet, update: &Revision) -> String {
        let recorded = set.status.as_ref().and_then(|status| status.current_revision.clone()).unwrap_or_default();
        let still_exists = !recorded.is_empty() && self.history.revisions.get(&key.sibling(&recorded)).is_some();
        if still_exists { recorded } else { update.name.clone() }
    }

    /// The template of a revision. Falls back to `spec.template` if the revision is gone.
    fn revision_template(
        &self,
        key: &ObjectKey,
        spec: &StatefulSetSpec,
        update: &Revision,
        revision: &str,
    ) -> PodTemplateSpec {
        if revision == update.name {
            return spec.template.clone();
        }
        let old = self.history.revisions.get(&key.sibling(revision));
        old.and_then(|old| template_of(&old)).unwrap_or_else(|| spec.template.clone())
    }
}

#[cfg(test)]
mod tests;
