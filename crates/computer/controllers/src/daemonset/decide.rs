//! Computes the Pods that a DaemonSet creates and deletes, and its status.

use crate::history::HASH_LABEL;
use crate::meta::{annotation, labels, name};
use crate::pods::{available_in, is_active, is_available, is_finished, is_ready, node};
use crate::scale::{Round, resolve};
use crate::template;
use apimachinery::selector::allows_node;
use jiff::Timestamp;
use k8s_openapi::api::apps::v1::{DaemonSet, DaemonSetSpec, DaemonSetStatus};
use k8s_openapi::api::core::v1::{Node, NodeSelectorRequirement, NodeSelectorTerm, Pod, Taint, Toleration};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use scheduling::daemons::{GENERATION, GENERATION_LABEL, tolerations};
use scheduling::taints::draining_since;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The nodes that need a Pod, and the Pods to delete.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) create: Vec<String>,
    pub(super) delete: Vec<Arc<Pod>>,
}

fn tolerates(toleration: &Toleration, taint: &Taint) -> bool {
    let effect = toleration.effect.as_deref().unwrap_or_default();
    if !effect.is_empty() && effect != taint.effect {
        return false;
    }
    let key = toleration.key.as_deref().unwrap_or_default();
    if !key.is_empty() && key != taint.key {
        return false;
    }
    match toleration.operator.as_deref().unwrap_or_default() {
        "Exists" => true,
        "" | "Equal" => {
            !key.is_empty()
                && toleration.value.as_deref().unwrap_or_default() == taint.value.as_deref().unwrap_or_default()
        }
        _ => false,
    }
}

/// Returns whether a Pod should be scheduled on the node, and whether an existing Pod may keep running there.
fn fits(spec: &DaemonSetSpec, node: &Node) -> (bool, bool) {
    let Some(pod) = &spec.template.spec else { return (false, false) };
    if pod.node_name.as_deref().is_some_and(|desired| !desired.is_empty() && desired != name(&node.metadata)) {
        return (false, false);
    }
    if !allows_node(pod, name(&node.metadata), labels(&node.metadata)) {
        return (false, false);
    }
    let mut all_tolerations = tolerations(pod);
    all_tolerations.extend(pod.tolerations.clone().unwrap_or_default());
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let has_untolerated = |effects: &[&str]| {
        let hard = taints.iter().filter(|taint| effects.contains(&taint.effect.as_str()));
        hard.into_iter().any(|taint| !all_tolerations.iter().any(|toleration| tolerates(toleration, taint)))
    };
    (draining_since(node).is_none() && !has_untolerated(&["NoSchedule", "NoExecute"]), !has_untolerated(&["NoExecute"]))
}

/// The node that a Pod is bound to, or that its affinity targets.
fn node_of(pod: &Pod) -> &str {
    let bound = node(pod);
    if !bound.is_empty() {
        return bound;
    }
    let affinity = pod.spec.as_ref().and_then(|spec| spec.affinity.as_ref()?.node_affinity.as_ref());
    let required = affinity.and_then(|affinity| affinity.required_during_scheduling_ignored_during_execution.as_ref());
    required
        .iter()
        .flat_map(|selector| &selector.node_selector_terms)
        .flat_map(|term| term.match_fields.iter().flatten())
        .find(|field| field.key == "metadata.name" && field.operator == "In")
        .and_then(|field| field.values.as_ref()?.first())
        .map_or("", String::as_str)
}

fn is_current(pod: &Pod, hash: &str) -> bool {
    labels(&pod.metadata).get(HASH_LABEL).is_some_and(|label| label == hash)
}

fn by_node(owned: &[Arc<Pod>]) -> BTreeMap<&str, Vec<&Arc<Pod>>> {
    let mut pods: BTreeMap<&str, Vec<&Arc<Pod>>> = BTreeMap::new();
    for pod in owned {
        pods.entry(node_of(pod)).or_default().push(pod);
    }
    for pods in pods.values_mut() {
        // Of duplicates, the oldest Pod is kept.
        pods.sort_by_key(|pod| {
            (pod.metadata.creation_timestamp.as_ref().map(|time| time.0), pod.metadata.name.clone())
        });
    }
    pods
}

/// Selects the outdated and the updated Pod to keep on a node. Both are kept only during a surge, until the updated one
/// is available.
fn pods_to_keep<'a>(
    node_pods: &[&'a Arc<Pod>],
    hash: &str,
    surges: bool,
    available: &dyn Fn(&Pod) -> bool,
) -> (Option<&'a Arc<Pod>>, Option<&'a Arc<Pod>>) {
    let running = || node_pods.iter().copied().filter(|pod| is_active(pod));
    let old = running().find(|pod| !is_current(pod, hash));
    let new = running().find(|pod| is_current(pod, hash));
    match (old, new) {
        (Some(_), Some(_)) if !surges => {
            // Keep the oldest.
            let newer = running().next().is_some_and(|first| is_current(first, hash));
            if newer { (None, new) } else { (old, None) }
        }
        (Some(old), Some(successor)) if !is_ready(old) || available(successor) => (None, new),
        both => both,
    }
}

/// Resolves `maxSurge` and `maxUnavailable` to counts.
fn limits(spec: &DaemonSetSpec, desired: i32) -> (usize, i32) {
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let count = |value: Option<&IntOrString>| value.map(|value| resolve(value, desired, Round::Up));
    let surge = count(rolling.and_then(|rolling| rolling.max_surge.as_ref())).unwrap_or(0);
    let unavailable = count(rolling.and_then(|rolling| rolling.max_unavailable.as_ref())).unwrap_or(1);
    (usize::try_from(surge).unwrap_or(0), unavailable.max(1))
}

/// Plans the creations and deletions of one reconcile.
pub(super) fn plan(
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    hash: &str,
    nodes: &[Arc<Node>],
    owned: &[Arc<Pod>],
    now: Timestamp,
) -> Plan {
    debug_assert_eq!(set.spec.as_ref(), Some(spec));
    let mut plan = Plan::default();
    let pods = by_node(owned);
    let existing: BTreeSet<&str> = nodes.iter().map(|node| name(&node.metadata)).collect();
    let nodes: Vec<(&str, (bool, bool))> = nodes.iter().map(|node| (name(&node.metadata), fits(spec, node))).collect();
    let desired = nodes.iter().filter(|(_, (should_run, _))| *should_run).count();
    let (surge, max_unavailable) = limits(spec, i32::try_from(desired).unwrap_or(i32::MAX));
    let rolling = spec.update_strategy.as_ref().is_none_or(|strategy| strategy.type_.as_deref() != Some("OnDelete"));
    let available = |pod: &Pod| is_available(pod, spec.min_ready_seconds.unwrap_or(0), now);
    let (mut unavailable, mut surging) = (0, 0);
    let (mut broken, mut replaceable, mut surge_candidates) = (Vec::new(), Vec::new(), Vec::new());
    for (node, (should_run, may_stay)) in nodes {
        let node_pods = pods.get(node).map(Vec::as_slice).unwrap_or_default();
        let (old, new) = if may_stay { pods_to_keep(node_pods, hash, surge > 0, &available) } else { (None, None) };
        let stays = |pod: &Arc<Pod>| old.into_iter().chain(new).any(|kept| Arc::ptr_eq(kept, pod));
        let should_delete = |pod: &&&Arc<Pod>| pod.metadata.deletion_timestamp.is_none() && !stays(pod);
        plan.delete.extend(node_pods.iter().filter(should_delete).map(|pod| (*pod).clone()));
        if !should_run {
            continue;
        }
        let has_available = old.into_iter().chain(new).any(|pod| available(pod));
        unavailable += i32::from(!has_available);
        match (old, new) {
            // A terminating Pod is replaced only after it is gone.
            (None, None) if node_pods.is_empty() => plan.create.push(node.to_owned()),
            (Some(_), Some(_)) => surging += 1,
            (Some(_), None) if rolling && surge > 0 && node_pods.len() == 1 => {
                if has_available { &mut surge_candidates } else { &mut plan.create }.push(node.to_owned());
            }
            (Some(old), None) if rolling && surge == 0 => {
                if has_available { &mut replaceable } else { &mut broken }.push(old.clone());
            }
            _ => {}
        }
    }
    for (node, node_pods) in &pods {
        // Delete the Pods of deleted nodes.
        if !node.is_empty() && !existing.contains(node) {
            plan.delete.extend(
                node_pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).map(|pod| (*pod).clone()),
            );
        }
    }
    plan.create.extend(surge_candidates.into_iter().take(surge.saturating_sub(surging)));
    // Replacing unavailable Pods does not reduce availability, so it is not limited.
    plan.delete.extend(broken);
    let budget = usize::try_from(max_unavailable - unavailable).unwrap_or(0);
    plan.delete.extend(replaceable.into_iter().take(budget));
    plan
}

/// Builds the Pod for a node.
pub(super) fn pod(set: &DaemonSet, spec: &DaemonSetSpec, hash: &str, node: &str) -> Pod {
    let mut pod = template::pod(set, &spec.template);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(HASH_LABEL.to_owned(), hash.to_owned());
    if let Some(generation) = annotation(&set.metadata, GENERATION) {
        labels.insert(GENERATION_LABEL.to_owned(), generation.to_owned());
    }
    let pod_spec = pod.spec.get_or_insert_default();
    let added = tolerations(pod_spec);
    let all_tolerations = pod_spec.tolerations.get_or_insert_default();
    for toleration in added {
        if !all_tolerations.contains(&toleration) {
            all_tolerations.push(toleration);
        }
    }
    let requirement = NodeSelectorRequirement {
        key: "metadata.name".to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let affinity = pod_spec.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    let required = affinity.required_during_scheduling_ignored_during_execution.get_or_insert_default();
    if required.node_selector_terms.is_empty() {
        required.node_selector_terms.push(NodeSelectorTerm::default());
    }
    for term in &mut required.node_selector_terms {
        term.match_fields = Some(vec![requirement.clone()]);
    }
    pod
}

/// Computes the status, and the delay until the next Pod becomes available.
pub(super) fn status(
    set: &DaemonSet,
    spec: &DaemonSetSpec,
    hash: &str,
    nodes: &[Arc<Node>],
    owned: &[Arc<Pod>],
    now: Timestamp,
) -> (DaemonSetStatus, Option<Duration>) {
    let before = set.status.clone().unwrap_or_default();
    let min_ready = spec.min_ready_seconds.unwrap_or(0);
    let pods = by_node(owned);
    let mut requeue_after: Option<Duration> = None;
    let (mut desired, mut current, mut misplaced, mut ready, mut available, mut updated) = (0, 0, 0, 0, 0, 0);
    for node in nodes {
        let node_pods = pods.get(name(&node.metadata)).map(Vec::as_slice).unwrap_or_default();
        let node_pods: Vec<&&Arc<Pod>> = node_pods.iter().filter(|pod| !is_finished(pod)).collect();
        if !fits(spec, node).0 {
            misplaced += i32::from(!node_pods.is_empty());
            continue;
        }
        desired += 1;
        current += i32::from(!node_pods.is_empty());
        let mut live = node_pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        // During a surge, the status counts the old Pod, but the timer must cover the new one.
        for remaining in
            live.clone().filter_map(|pod| available_in(pod, min_ready, now)).filter(|remaining| !remaining.is_zero())
        {
            requeue_after = Some(requeue_after.map_or(remaining, |existing| existing.min(remaining)));
        }
        let Some(pod) = live.next() else { continue };
        ready += i32::from(is_ready(pod));
        available += i32::from(is_available(pod, min_ready, now));
        updated += i32::from(is_current(pod, hash));
    }
    let non_zero = |count: i32| (count != 0).then_some(count);
    let status = DaemonSetStatus {
        collision_count: before.collision_count,
        conditions: before.conditions,
        current_number_scheduled: current,
        desired_number_scheduled: desired,
        number_available: non_zero(available),
        number_misscheduled: misplaced,
        number_ready: ready,
        number_unavailable: non_zero(desired - available),
        observed_generation: set.metadata.generation,
        updated_number_scheduled: non_zero(updated),
    };
    (status, requeue_after)
}
