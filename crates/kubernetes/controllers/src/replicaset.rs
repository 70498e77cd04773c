//! The controller for ReplicaSets and ReplicationControllers: maintains the desired number of Pods.

mod decide;
mod replicated;

use crate::compact::unpacked;
use crate::context::Context;
use crate::context::ReadinessGate;
use crate::deferrals::Deferrals;
use crate::meta::{classify_ownership, controller_keys, selector, uid};
use crate::pod_control::{PodControl, adopt, release, write_status};
use crate::template;
use async_trait::async_trait;
use controller_runtime::{Action, BoxError, Client, Controller, ObjectKey, Reconciler, Store};
use decide::{StatusUpdate, Step, affects_owner, decide, is_partial_progress, status};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::{Pod, PodReadinessGate, PodTemplateSpec, ReplicationController};
use replicated::Replicated;
use runtime::TaskSet;
use std::sync::Arc;
use std::time::Duration;

/// How long a status may omit partial progress. Each write of it also causes one of the Deployment's status.
const PROGRESS_DELAY: Duration = Duration::from_millis(500);

pub(crate) fn start(context: &Context, tasks: &mut TaskSet) {
    start_kind::<ReplicaSet>(context, context.options.readiness_gate.clone(), tasks);
    start_kind::<ReplicationController>(context, None, tasks);
}

fn start_kind<K: Replicated>(context: &Context, gate: Option<ReadinessGate>, tasks: &mut TaskSet) {
    let sets = context.informers.of::<K>();
    let pods = context.informers.of::<Pod>();
    let reconciler = ReplicaReconciler {
        client: context.client.clone(),
        sets: sets.store().clone(),
        pod_control: PodControl::new(
            context.client.clone(),
            pods.store().clone(),
            context.recorder(K::COMPONENT, tasks),
        ),
        max_pods_per_step: context.options.max_pods_per_step,
        progress: Deferrals::new(PROGRESS_DELAY),
        gate,
    };
    let set_store = sets.store().clone();
    Controller::new(K::CONTROLLER, context.options.controller)
        .primary(&sets)
        .expand_wildcards(sets.store())
        .watch(&pods, move |change| {
            if let (Some(before), Some(after)) = (&change.before, &change.after)
                && !affects_owner(before, after)
            {
                return Vec::new();
            }
            let mut keys = controller_keys(change, K::KIND);
            // Any set whose selector matches may adopt an orphan.
            if let Some(pod) = &change.after
                && crate::meta::controller_of(&pod.metadata).is_none()
                && pod.metadata.labels.is_some()
            {
                keys.extend(matching_sets(&set_store, &change.key, pod));
            }
            keys
        })
        .spawn(tasks, Arc::new(reconciler));
}

/// The sets of a Pod's namespace that select it.
fn matching_sets<K: Replicated>(sets: &Store<K>, pod_key: &ObjectKey, pod: &Pod) -> Vec<ObjectKey> {
    sets.select_keys(&pod_key.cluster, &pod_key.namespace, |set| set.selects(&pod.metadata))
}

struct ReplicaReconciler<K> {
    client: Client,
    sets: Store<K>,
    pod_control: PodControl,
    max_pods_per_step: usize,
    progress: Deferrals<ObjectKey>,
    gate: Option<ReadinessGate>,
}

fn with_gate(mut pod: Pod, cluster: &Arc<str>, gate: Option<&ReadinessGate>) -> Pod {
    if let Some(condition_type) = gate.and_then(|gate| gate.condition_type(cluster, &pod.metadata))
        && let Some(spec) = &mut pod.spec
    {
        let gates = spec.readiness_gates.get_or_insert_default();
        gates.push(PodReadinessGate { condition_type: condition_type.to_owned() });
    }
    pod
}

#[async_trait]
impl<K: Replicated> Reconciler for ReplicaReconciler<K> {
    fn forget(&self, key: &ObjectKey) {
        self.progress.cancel(key);
    }

    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(owner) = self.sets.get(key).map(unpacked) else {
            self.forget(key);
            return Ok(Action::Done);
        };
        let set = owner.as_set();
        let Some(spec) = &set.spec else { return Ok(Action::Done) };
        let client = self.client.cluster(key.cluster.clone());
        let candidates = self.pod_control.claimable(key, &set.metadata);
        let mut ownership =
            classify_ownership(&set.metadata, &selector(&spec.selector), candidates, |pod: &Arc<Pod>| &pod.metadata);
        for pod in ownership.to_adopt.extract_if(.., |pod| crate::pods::is_active(pod)) {
            adopt(&client, &self.pod_control.pods, &*owner, &*pod).await?;
            ownership.owned.push(pod);
        }
        for pod in &ownership.to_release {
            release(&client, &self.pod_control.pods, uid(&set.metadata), &**pod).await?;
        }

        let now = jiff::Timestamp::now();
        let mut outcome = Ok(());
        if set.metadata.deletion_timestamp.is_none() {
            outcome = match decide(&set, &ownership.owned, self.max_pods_per_step) {
                Step::Nothing => Ok(()),
                Step::Create(count) => {
                    let empty_template = PodTemplateSpec::default();
                    let template = spec.template.as_ref().unwrap_or(&empty_template);
                    let gate = self.gate.as_ref();
                    let pods =
                        (0..count).map(|_| with_gate(template::build_pod(&*owner, template), &key.cluster, gate));
                    self.pod_control.create(&key.cluster, &*owner, pods).await.map_err(|error| ("FailedCreate", error))
                }
                Step::Delete(pods) => {
                    self.pod_control.delete(&key.cluster, &*owner, &pods).await.map_err(|error| ("FailedDelete", error))
                }
            };
        }
        // Read the Pods again: the cache now includes the writes above.
        let owned = self.pod_control.owned(&key.cluster, &*owner);
        let failure = outcome.as_ref().err().map(|(reason, error)| (*reason, error.to_string()));
        let StatusUpdate { status, requeue_after } = status(&set, &owned, failure, now);
        let is_partial = set.status.as_ref().is_some_and(|old| is_partial_progress(old, &status));
        let updated = owner.with_status(status);
        if updated.is_some() && is_partial && outcome.is_ok() {
            let time_left = self.progress.defer(key);
            if let Some(time_left) = time_left {
                return Ok(Action::After(time_left.min(requeue_after.unwrap_or(time_left))));
            }
        }
        self.progress.cancel(key);
        if let Some(updated) = updated
            && !write_status(&client, &self.sets, &updated).await?
        {
            return Ok(Action::Done);
        }
        match outcome {
            Err((_, error)) if error.is_gone() => Ok(Action::Done),
            Err((_, error)) => Err(error.into()),
            Ok(()) => Ok(requeue_after.map_or(Action::Done, Action::After)),
        }
    }
}

#[cfg(test)]
mod tests;
