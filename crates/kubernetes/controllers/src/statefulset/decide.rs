//! Computes the Pods that a StatefulSet creates and deletes next, and its status.
//!
//! Source: the Kubernetes documentation of StatefulSets (ordering guarantees, update strategies).

use super::claims;
use crate::history::HASH_LABEL;
use crate::meta::{controller_reference, labels, name};
use crate::pods::{available_in, is_finished, is_ready, phase};
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{StatefulSet, StatefulSetSpec, StatefulSetStatus};
use k8s_openapi::api::core::v1::{Pod, PodTemplateSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
const INDEX_LABEL: &str = "apps.kubernetes.io/pod-index";

/// The old and new revisions of a rolling update. They are equal if no update is in progress.
#[derive(Clone, Copy, Debug)]
pub(super) struct Revisions<'a> {
    /// The name of the old revision.
    pub(super) current: &'a str,
    /// The name of the revision for `spec.template`.
    pub(super) update: &'a str,
}

/// The changes of one reconcile.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// The ordinal and revision name of each Pod to create.
    pub(super) pods_to_create: Vec<(i32, String)>,
    pub(super) pods_to_delete: Vec<Arc<Pod>>,
}

impl Plan {
    pub(super) fn is_empty(&self) -> bool {
        self.pods_to_create.is_empty() && self.pods_to_delete.is_empty()
    }
}

/// The ordinal in the name of a Pod of the set.
pub(super) fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let suffix = name(&pod.metadata).strip_prefix(name(&set.metadata))?.strip_prefix('-')?;
    let ordinal: i32 = suffix.parse().ok().filter(|ordinal| *ordinal >= 0)?;
    // Reject non-canonical numbers such as `web-01`.
    (ordinal.to_string() == suffix).then_some(ordinal)
}

pub(super) fn pods_by_ordinal<'a>(set: &StatefulSet, pods: &'a [Arc<Pod>]) -> BTreeMap<i32, &'a Arc<Pod>> {
    pods.iter().filter_map(|pod| Some((ordinal(set, pod)?, pod))).collect()
}

pub(super) fn is_ordered(spec: &StatefulSetSpec) -> bool {
    spec.pod_management_policy.as_deref() != Some("Parallel")
}

pub(super) fn start_ordinal(spec: &StatefulSetSpec) -> i32 {
    spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0)
}

fn end_ordinal(spec: &StatefulSetSpec) -> i32 {
    start_ordinal(spec).saturating_add(spec.replicas.unwrap_or(1).max(0))
}

/// Whether an ordinal is in the desired range.
pub(super) fn is_desired(spec: &StatefulSetSpec, ordinal: i32) -> bool {
    (start_ordinal(spec)..end_ordinal(spec)).contains(&ordinal)
}

pub(super) fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

fn is_running_and_ready(pod: &Pod) -> bool {
    phase(pod) == "Running" && is_ready(pod)
}

pub(super) fn is_healthy(pod: &Pod, spec: &StatefulSetSpec, now: Timestamp) -> bool {
    let available = available_in(pod, spec.min_ready_seconds.unwrap_or(0), now) == Some(Duration::ZERO);
    is_running_and_ready(pod) && available && !is_terminating(pod)
}

fn pod_revision(pod: &Pod) -> &str {
    labels(&pod.metadata).get(HASH_LABEL).map_or("", String::as_str)
}

/// The lowest ordinal that a rolling update replaces, or `None` for the `OnDelete` strategy.
fn partition(spec: &StatefulSetSpec) -> Option<i32> {
    let strategy = spec.update_strategy.as_ref();
    if strategy.and_then(|strategy| strategy.type_.as_deref()) == Some("OnDelete") {
        return None;
    }
    let offset = strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.partition).unwrap_or(0);
    Some(start_ordinal(spec).saturating_add(offset))
}

/// Plans a reconcile that creates at most `max_pods` Pods.
pub(super) fn plan(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    revisions: Revisions<'_>,
    pods: &[Arc<Pod>],
    max_pods: usize,
    now: Timestamp,
) -> Plan {
    let is_ordered = is_ordered(spec);
    let by_ordinal = pods_by_ordinal(set, pods);
    let desired_ordinals = start_ordinal(spec)..end_ordinal(spec);
    let mut plan = Plan::default();
    // Scale up in ascending order. With `OrderedReady`, each Pod waits until its predecessors are available.
    for ordinal in desired_ordinals.clone() {
        match by_ordinal.get(&ordinal) {
            None => plan.pods_to_create.push((ordinal, revision_for(set, spec, revisions, ordinal))),
            Some(pod) if is_finished(pod) && !is_terminating(pod) => plan.pods_to_delete.push(Arc::clone(pod)),
            Some(pod) if is_ordered && !is_healthy(pod, spec, now) => return plan,
            Some(_) => {}
        }
        if is_ordered && !plan.is_empty() || plan.pods_to_create.len() >= max_pods {
            return plan;
        }
    }
    // Scale down in descending order. With `OrderedReady`, all desired Pods are available at this point.
    let surplus: Vec<&Arc<Pod>> = by_ordinal
        .iter()
        .rev()
        .filter(|(ordinal, _)| !desired_ordinals.contains(ordinal))
        .map(|(_, pod)| *pod)
        .collect();
    let first_unhealthy = surplus.iter().rev().find(|pod| !is_healthy(pod, spec, now)).map(|pod| name(&pod.metadata));
    for pod in surplus {
        if is_terminating(pod) {
            if is_ordered {
                return plan;
            }
            continue;
        }
        if is_ordered && !is_healthy(pod, spec, now) && Some(name(&pod.metadata)) != first_unhealthy {
            return plan;
        }
        plan.pods_to_delete.push(pod.clone());
        if is_ordered {
            return plan;
        }
    }
    if !plan.is_empty() {
        return plan;
    }
    // A rolling update replaces one Pod at a time, from the highest ordinal down to the partition.
    let Some(partition) = partition(spec) else { return plan };
    for (_, pod) in by_ordinal
        .range(desired_ordinals.start..desired_ordinals.end)
        .rev()
        .take_while(|(ordinal, _)| **ordinal >= partition)
    {
        if pod_revision(pod) != revisions.update && !is_terminating(pod) {
            plan.pods_to_delete.push(Arc::clone(pod));
            return plan;
        }
        if !is_healthy(pod, spec, now) {
            return plan;
        }
    }
    plan
}

/// The revision for a missing Pod. Ordinals that the update has not reached use the old revision.
pub(super) fn revision_for(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    revisions: Revisions<'_>,
    ordinal: i32,
) -> String {
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let first_updated = match (partition(spec), rolling) {
        (None, _) => start_ordinal(spec),
        (Some(partition), Some(_)) => partition,
        (Some(_), None) => {
            let current = set.status.as_ref().and_then(|status| status.current_replicas).unwrap_or(0);
            start_ordinal(spec).saturating_add(current)
        }
    };
    if ordinal < first_updated { revisions.current.to_owned() } else { revisions.update.to_owned() }
}

/// Builds the Pod for an ordinal.
pub(super) fn build_pod(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    template: &PodTemplateSpec,
    revision: &str,
    ordinal: i32,
) -> Pod {
    let pod_name = format!("{}-{ordinal}", name(&set.metadata));
    let template_metadata = template.metadata.clone().unwrap_or_default();
    let mut labels = template_metadata.labels.unwrap_or_default();
    labels.insert(NAME_LABEL.to_owned(), pod_name.clone());
    labels.insert(INDEX_LABEL.to_owned(), ordinal.to_string());
    labels.insert(HASH_LABEL.to_owned(), revision.to_owned());
    let mut pod_spec = template.spec.clone().unwrap_or_default();
    pod_spec.hostname = Some(pod_name.clone());
    pod_spec.subdomain = spec.service_name.clone().filter(|name| !name.is_empty()).or(pod_spec.subdomain);
    claims::add_pod_volumes(set, spec, ordinal, &mut pod_spec);
    Pod {
        metadata: ObjectMeta {
            name: Some(pod_name),
            generate_name: Some(format!("{}-", name(&set.metadata))),
            namespace: set.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: template_metadata.annotations,
            finalizers: template_metadata.finalizers,
            owner_references: Some(vec![controller_reference(set)]),
            ..ObjectMeta::default()
        },
        spec: Some(pod_spec),
        status: None,
    }
}

/// Computes the status, and the delay until the next Pod becomes available.
pub(super) fn status(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    revisions: Revisions<'_>,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> (StatefulSetStatus, Option<Duration>) {
    let old_status = set.status.clone().unwrap_or_default();
    let (mut replicas, mut ready, mut available, mut current, mut updated) = (0, 0, 0, 0, 0);
    let mut requeue_after: Option<Duration> = None;
    for pod in pods.iter().filter(|pod| ordinal(set, pod).is_some()) {
        replicas += 1;
        if is_running_and_ready(pod) {
            ready += 1;
            match available_in(pod, spec.min_ready_seconds.unwrap_or(0), now) {
                Some(Duration::ZERO) => available += 1,
                Some(remaining) => {
                    requeue_after = Some(requeue_after.map_or(remaining, |existing| existing.min(remaining)))
                }
                None => {}
            }
        }
        if !is_terminating(pod) {
            current += i32::from(pod_revision(pod) == revisions.current);
            updated += i32::from(pod_revision(pod) == revisions.update);
        }
    }
    // A missing Pod below the partition still needs the old revision.
    let has_all_pods = replicas == spec.replicas.unwrap_or(1);
    let rolled_out = partition(spec).is_some() && has_all_pods && updated == replicas && ready == replicas;
    let (current_revision, current) =
        if rolled_out { (revisions.update, updated) } else { (revisions.current, current) };
    let non_zero = |count: i32| (count != 0).then_some(count);
    let status = StatefulSetStatus {
        replicas,
        ready_replicas: non_zero(ready),
        available_replicas: Some(available),
        current_replicas: non_zero(current),
        updated_replicas: non_zero(updated),
        current_revision: Some(current_revision.to_owned()),
        update_revision: Some(revisions.update.to_owned()),
        observed_generation: set.metadata.generation,
        collision_count: old_status.collision_count.or(Some(0)),
        conditions: old_status.conditions,
    };
    (status, requeue_after)
}
