//! Computes the Pods that a ReplicaSet creates or deletes, and its status.

use crate::meta::labels;
use crate::pods::{available_in, deletion_rank, is_active, is_finished, is_ready, node, ready_since};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{ReplicaSet, ReplicaSetCondition, ReplicaSetStatus};
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// The change that one reconcile makes.
#[derive(Debug, PartialEq)]
pub(super) enum Step {
    Nothing,
    Create(usize),
    Delete(Vec<Arc<Pod>>),
}

/// Compares the active Pods with `spec.replicas`. Creates or deletes at most `max_pods` Pods.
pub(super) fn decide(set: &ReplicaSet, owned: &[Arc<Pod>], max_pods: usize) -> Step {
    let desired = set.spec.as_ref().and_then(|spec| spec.replicas).unwrap_or(1);
    let desired = usize::try_from(desired).unwrap_or(0);
    let mut active: Vec<&Arc<Pod>> = owned.iter().filter(|pod| is_active(pod)).collect();
    match active.len() {
        actual if actual < desired => Step::Create((desired - actual).min(max_pods)),
        actual if actual > desired => {
            let mut pods_per_node: HashMap<&str, usize> = HashMap::new();
            for pod in &active {
                *pods_per_node.entry(node(pod)).or_default() += 1;
            }
            active.sort_by_cached_key(|pod| deletion_rank(pod, pods_per_node.get(node(pod)).copied().unwrap_or(0)));
            Step::Delete(active.into_iter().take((actual - desired).min(max_pods)).cloned().collect())
        }
        _ => Step::Nothing,
    }
}

/// Whether an update of a Pod can change its owner, or the number of Pods in any field of the owner's status.
pub(super) fn affects_owner(before: &Pod, after: &Pod) -> bool {
    before.metadata.uid != after.metadata.uid
        || before.metadata.labels != after.metadata.labels
        || before.metadata.owner_references != after.metadata.owner_references
        || is_active(before) != is_active(after)
        || is_finished(before) != is_finished(after)
        || ready_since(before) != ready_since(after)
}

/// Whether `new` only reports further ready, available or terminated Pods. The first and the last ready or available
/// Pod and the last terminated one are never partial progress, because clients wait for them.
pub(super) fn is_partial_progress(old: &ReplicaSetStatus, new: &ReplicaSetStatus) -> bool {
    // A count of zero is `None`.
    let is_partial = |before: Option<i32>, after: Option<i32>| {
        before == after || (before.is_some() && before < after && after < Some(new.replicas))
    };
    let terminating_before = old.terminating_replicas.unwrap_or(0);
    let terminating = new.terminating_replicas.unwrap_or(0);
    old.replicas == new.replicas
        && old.fully_labeled_replicas == new.fully_labeled_replicas
        && old.observed_generation == new.observed_generation
        && old.conditions == new.conditions
        && is_partial(old.ready_replicas, new.ready_replicas)
        && is_partial(old.available_replicas, new.available_replicas)
        && (terminating == terminating_before || (1..terminating_before).contains(&terminating))
}

/// The status, and the delay until the next Pod becomes available.
pub(super) struct StatusUpdate {
    pub(super) status: ReplicaSetStatus,
    pub(super) requeue_after: Option<Duration>,
}

pub(super) fn status(
    set: &ReplicaSet,
    owned: &[Arc<Pod>],
    failure: Option<(&'static str, String)>,
    now: Timestamp,
) -> StatusUpdate {
    let spec = set.spec.as_ref();
    let min_ready_seconds = spec.and_then(|spec| spec.min_ready_seconds).unwrap_or(0);
    let template = spec.and_then(|spec| spec.template.as_ref()).and_then(|template| template.metadata.as_ref());
    let (mut replicas, mut fully_labeled, mut ready, mut available) = (0, 0, 0, 0);
    let mut requeue_after: Option<Duration> = None;
    for pod in owned.iter().filter(|pod| is_active(pod)) {
        replicas += 1;
        let has_template_labels = template.is_none_or(|template| {
            labels(template).iter().all(|(key, value)| labels(&pod.metadata).get(key) == Some(value))
        });
        fully_labeled += i32::from(has_template_labels);
        ready += i32::from(is_ready(pod));
        match available_in(pod, min_ready_seconds, now) {
            Some(Duration::ZERO) => available += 1,
            Some(remaining) => {
                requeue_after = Some(requeue_after.map_or(remaining, |existing| existing.min(remaining)))
            }
            None => {}
        }
    }
    let terminating = owned.iter().filter(|pod| pod.metadata.deletion_timestamp.is_some() && !is_finished(pod)).count();
    let old_status = set.status.clone().unwrap_or_default();
    let mut conditions = old_status.conditions.unwrap_or_default();
    let existing = conditions::find_with_status(&conditions, "ReplicaFailure", "True").cloned();
    conditions.retain(|condition| condition.type_ != "ReplicaFailure");
    if let Some((reason, message)) = failure {
        let unchanged = existing.filter(|existing| existing.reason.as_deref() == Some(reason));
        // Keep the first message, as upstream does. It can contain a generated Pod name, and rewriting it would trigger
        // the next reconcile without backoff.
        conditions.push(unchanged.unwrap_or_else(|| ReplicaSetCondition {
            type_: "ReplicaFailure".to_owned(),
            status: "True".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message),
            last_transition_time: Some(Time(now)),
        }));
    }
    let non_zero = |count: i32| (count != 0).then_some(count);
    let status = ReplicaSetStatus {
        replicas,
        fully_labeled_replicas: non_zero(fully_labeled),
        ready_replicas: non_zero(ready),
        available_replicas: non_zero(available),
        terminating_replicas: Some(i32::try_from(terminating).unwrap_or(i32::MAX)),
        observed_generation: set.metadata.generation,
        conditions: (!conditions.is_empty()).then_some(conditions),
    };
    StatusUpdate { status, requeue_after }
}
