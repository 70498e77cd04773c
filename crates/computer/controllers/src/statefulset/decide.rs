//! Which of a StatefulSet's Pods comes or goes next, and its status. Without I/O.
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

/// The two templates that a rolling update is between; the same when there is none.
#[derive(Clone, Copy, Debug)]
pub(super) struct Revisions<'a> {
    /// Name of the revision that is being left.
    pub(super) current: &'a str,
    /// Name of the revision of the template as it is.
    pub(super) update: &'a str,
}

/// What to do next: to the Pods in that order, before anything is observed anew.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Plan {
    /// Ordinals to make, with the name of the revision to make them of.
    pub(super) create: Vec<(i32, String)>,
    pub(super) delete: Vec<Arc<Pod>>,
}

impl Plan {
    fn is_empty(&self) -> bool {
        self.create.is_empty() && self.delete.is_empty()
    }
}

/// The ordinal in the name of a Pod of the set.
pub(super) fn ordinal(set: &StatefulSet, pod: &Pod) -> Option<i32> {
    let text = name(&pod.metadata).strip_prefix(name(&set.metadata))?.strip_prefix('-')?;
    let ordinal: i32 = text.parse().ok().filter(|ordinal| *ordinal >= 0)?;
    // `web-01` is nobody's.
    (ordinal.to_string() == text).then_some(ordinal)
}

fn start(spec: &StatefulSetSpec) -> i32 {
    spec.ordinals.as_ref().and_then(|ordinals| ordinals.start).unwrap_or(0)
}

fn end(spec: &StatefulSetSpec) -> i32 {
    start(spec).saturating_add(spec.replicas.unwrap_or(1).max(0))
}

/// Whether the set is to have a Pod of that ordinal.
pub(super) fn is_wanted(spec: &StatefulSetSpec, ordinal: i32) -> bool {
    (start(spec)..end(spec)).contains(&ordinal)
}

fn is_terminating(pod: &Pod) -> bool {
    pod.metadata.deletion_timestamp.is_some()
}

fn is_running_and_ready(pod: &Pod) -> bool {
    phase(pod) == "Running" && is_ready(pod)
}

fn is_healthy(pod: &Pod, spec: &StatefulSetSpec, now: Timestamp) -> bool {
    let available = available_in(pod, spec.min_ready_seconds.unwrap_or(0), now) == Some(Duration::ZERO);
    is_running_and_ready(pod) && available && !is_terminating(pod)
}

fn revision(pod: &Pod) -> &str {
    labels(&pod.metadata).get(HASH_LABEL).map_or("", String::as_str)
}

/// The lowest ordinal that a rolling update touches; `None` when only users delete Pods.
fn partition(spec: &StatefulSetSpec) -> Option<i32> {
    let strategy = spec.update_strategy.as_ref();
    if strategy.and_then(|strategy| strategy.type_.as_deref()) == Some("OnDelete") {
        return None;
    }
    let kept = strategy.and_then(|strategy| strategy.rolling_update.as_ref()?.partition).unwrap_or(0);
    Some(start(spec).saturating_add(kept))
}

/// What comes next.
pub(super) fn plan(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    revisions: Revisions<'_>,
    pods: &[Arc<Pod>],
    most: usize,
    now: Timestamp,
) -> Plan {
    let ordered = spec.pod_management_policy.as_deref() != Some("Parallel");
    let mut by_ordinal: BTreeMap<i32, &Arc<Pod>> = BTreeMap::new();
    for pod in pods {
        if let Some(ordinal) = ordinal(set, pod) {
            by_ordinal.insert(ordinal, pod);
        }
    }
    let wanted = start(spec)..end(spec);
    let mut plan = Plan::default();
    // From the first to the last, each when the ones before it are available.
    for ordinal in wanted.clone() {
        match by_ordinal.get(&ordinal) {
            None => plan.create.push((ordinal, revision_for(set, spec, revisions, ordinal))),
            Some(pod) if is_finished(pod) && !is_terminating(pod) => plan.delete.push(Arc::clone(pod)),
            Some(pod) if ordered && !is_healthy(pod, spec, now) => return plan,
            Some(_) => {}
        }
        if ordered && !plan.is_empty() || plan.create.len() >= most {
            return plan;
        }
    }
    // What is beyond goes from the last to the first, each when all that stay are available.
    let surplus: Vec<&Arc<Pod>> =
        by_ordinal.iter().rev().filter(|(ordinal, _)| !wanted.contains(ordinal)).map(|(_, pod)| *pod).collect();
    let first_unhealthy = surplus.iter().rev().find(|pod| !is_healthy(pod, spec, now)).map(|pod| name(&pod.metadata));
    for pod in surplus {
        if is_terminating(pod) {
            if ordered {
                return plan;
            }
            continue;
        }
        if ordered && !is_healthy(pod, spec, now) && Some(name(&pod.metadata)) != first_unhealthy {
            return plan;
        }
        plan.delete.push(pod.clone());
        if ordered {
            return plan;
        }
    }
    if !plan.is_empty() {
        return plan;
    }
    // An update replaces one at a time, from the last to the partition.
    let Some(partition) = partition(spec) else { return plan };
    for (_, pod) in by_ordinal.range(wanted.start..wanted.end).rev().take_while(|(at, _)| **at >= partition) {
        if revision(pod) != revisions.update && !is_terminating(pod) {
            plan.delete.push(Arc::clone(pod));
            return plan;
        }
        if !is_healthy(pod, spec, now) {
            return plan;
        }
    }
    plan
}

/// Which revision a Pod that is lacking is made of: one that the update has not reached stays as it was.
fn revision_for(set: &StatefulSet, spec: &StatefulSetSpec, revisions: Revisions<'_>, ordinal: i32) -> String {
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let below = match (partition(spec), rolling) {
        (None, _) => start(spec),
        (Some(partition), Some(_)) => partition,
        (Some(_), None) => {
            let current = set.status.as_ref().and_then(|status| status.current_replicas).unwrap_or(0);
            start(spec).saturating_add(current)
        }
    };
    if ordinal < below { revisions.current.to_owned() } else { revisions.update.to_owned() }
}

/// The Pod of an ordinal, which always has the same name.
pub(super) fn pod(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    template: &PodTemplateSpec,
    revision: &str,
    ordinal: i32,
) -> Pod {
    let pod_name = format!("{}-{ordinal}", name(&set.metadata));
    let wanted = template.metadata.clone().unwrap_or_default();
    let mut labels = wanted.labels.unwrap_or_default();
    labels.insert(NAME_LABEL.to_owned(), pod_name.clone());
    labels.insert(INDEX_LABEL.to_owned(), ordinal.to_string());
    labels.insert(HASH_LABEL.to_owned(), revision.to_owned());
    let mut body = template.spec.clone().unwrap_or_default();
    body.hostname = Some(pod_name.clone());
    body.subdomain = spec.service_name.clone().filter(|name| !name.is_empty()).or(body.subdomain);
    claims::mount(set, spec, ordinal, &mut body);
    Pod {
        metadata: ObjectMeta {
            name: Some(pod_name),
            generate_name: Some(format!("{}-", name(&set.metadata))),
            namespace: set.metadata.namespace.clone(),
            labels: Some(labels),
            annotations: wanted.annotations,
            finalizers: wanted.finalizers,
            owner_references: Some(vec![controller_reference(set)]),
            ..ObjectMeta::default()
        },
        spec: Some(body),
        status: None,
    }
}

/// The status, and when it changes by the mere passing of time.
pub(super) fn status(
    set: &StatefulSet,
    spec: &StatefulSetSpec,
    revisions: Revisions<'_>,
    pods: &[Arc<Pod>],
    now: Timestamp,
) -> (StatefulSetStatus, Option<Duration>) {
    let before = set.status.clone().unwrap_or_default();
    let (mut replicas, mut ready, mut available, mut current, mut updated) = (0, 0, 0, 0, 0);
    let mut look_again: Option<Duration> = None;
    for pod in pods.iter().filter(|pod| ordinal(set, pod).is_some()) {
        replicas += 1;
        if is_running_and_ready(pod) {
            ready += 1;
            match available_in(pod, spec.min_ready_seconds.unwrap_or(0), now) {
                Some(Duration::ZERO) => available += 1,
                Some(left) => look_again = Some(look_again.map_or(left, |known| known.min(left))),
                None => {}
            }
        }
        if !is_terminating(pod) {
            current += i32::from(revision(pod) == revisions.current);
            updated += i32::from(revision(pod) == revisions.update);
        }
    }
    let rolled_out = partition(spec).is_some() && updated == replicas && ready == replicas;
    let (current_revision, current) =
        if rolled_out { (revisions.update, updated) } else { (revisions.current, current) };
    let some = |count: i32| (count != 0).then_some(count);
    let status = StatefulSetStatus {
        replicas,
        ready_replicas: some(ready),
        available_replicas: Some(available),
        current_replicas: some(current),
        updated_replicas: some(updated),
        current_revision: Some(current_revision.to_owned()),
        update_revision: Some(revisions.update.to_owned()),
        observed_generation: set.metadata.generation,
        collision_count: before.collision_count.or(Some(0)),
        conditions: before.conditions,
    };
    (status, look_again)
}
