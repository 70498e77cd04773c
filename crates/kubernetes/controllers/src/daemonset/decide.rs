//! Computes the Pods that a DaemonSet creates and deletes, and its status.
//!
//! `hash` is the hash of the current Pod template. A Pod with another hash is outdated.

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
    pub(super) nodes_needing_pod: Vec<String>,
    pub(super) pods_to_delete: Vec<Arc<Pod>>,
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

/// Whether a node is eligible for a DaemonSet's Pod.
#[derive(Clone, Copy, Default)]
struct Eligibility {
    /// A Pod should be scheduled on the node.
    should_run: bool,
    /// An existing Pod may keep running on the node.
    may_keep_running: bool,
}

fn eligibility(spec: &DaemonSetSpec, node: &Node) -> Eligibility {
    let Some(pod) = &spec.template.spec else { return Eligibility::default() };
    if pod.node_name.as_deref().is_some_and(|desired| !desired.is_empty() && desired != name(&node.metadata)) {
        return Eligibility::default();
    }
    if !allows_node(pod, name(&node.metadata), labels(&node.metadata)) {
        return Eligibility::default();
    }
    let default_tolerations = tolerations(pod);
    let all_tolerations = || default_tolerations.iter().chain(pod.tolerations.iter().flatten());
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let has_untolerated = |effects: &[&str]| {
        let relevant_taints = taints.iter().filter(|taint| effects.contains(&taint.effect.as_str()));
        relevant_taints.into_iter().any(|taint| !all_tolerations().any(|toleration| tolerates(toleration, taint)))
    };
    Eligibility {
        // A node that the node autoscaler is draining for removal gets no new Pods.
        should_run: draining_since(node).is_none() && !has_untolerated(&["NoSchedule", "NoExecute"]),
        may_keep_running: !has_untolerated(&["NoExecute"]),
    }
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

fn group_by_node(owned: &[Arc<Pod>]) -> BTreeMap<&str, Vec<&Arc<Pod>>> {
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
    surge_enabled: bool,
    available: &dyn Fn(&Pod) -> bool,
) -> (Option<&'a Arc<Pod>>, Option<&'a Arc<Pod>>) {
    let running = || node_pods.iter().copied().filter(|pod| is_active(pod));
    let old = running().find(|pod| !is_current(pod, hash));
    let new = running().find(|pod| is_current(pod, hash));
    match (old, new) {
        (Some(_), Some(_)) if !surge_enabled => {
            // Keep the oldest.
            let oldest_is_current = running().next().is_some_and(|first| is_current(first, hash));
            if oldest_is_current { (None, new) } else { (old, None) }
        }
        (Some(old), Some(successor)) if !is_ready(old) || available(successor) => (None, new),
        both => both,
    }
}

/// Resolves `maxSurge` and `maxUnavailable` to counts.
fn rollout_limits(spec: &DaemonSetSpec, desired: i32) -> (usize, i32) {
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let count = |value: Option<&IntOrString>| value.map(|value| resolve(value, desired, Round::Up));
    let max_surge = count(rolling.and_then(|rolling| rolling.max_surge.as_ref())).unwrap_or(0);
    let unavailable = count(rolling.and_then(|rolling| rolling.max_unavailable.as_ref())).unwrap_or(1);
    (usize::try_from(max_surge).unwrap_or(0), unavailable.max(1))
}

/// Plans the creations and deletions of one reconcile.
pub(super) fn plan(spec: &DaemonSetSpec, hash: &str, nodes: &[Arc<Node>], owned: &[Arc<Pod>], now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let pods = group_by_node(owned);
    let node_names: BTreeSet<&str> = nodes.iter().map(|node| name(&node.metadata)).collect();
    let nodes: Vec<(&str, Eligibility)> =
        nodes.iter().map(|node| (name(&node.metadata), eligibility(spec, node))).collect();
    let desired = nodes.iter().filter(|(_, eligibility)| eligibility.should_run).count();
    let (max_surge, max_unavailable) = rollout_limits(spec, i32::try_from(desired).unwrap_or(i32::MAX));
    let is_rolling_update =
        spec.update_strategy.as_ref().is_none_or(|strategy| strategy.type_.as_deref() != Some("OnDelete"));
    let available = |pod: &Pod| is_available(pod, spec.min_ready_seconds.unwrap_or(0), now);
    let (mut unavailable, mut surging_nodes) = (0, 0);
    let (mut outdated_unavailable, mut outdated_available, mut surge_candidates) = (Vec::new(), Vec::new(), Vec::new());
    for (node, Eligibility { should_run, may_keep_running }) in nodes {
        let node_pods = pods.get(node).map(Vec::as_slice).unwrap_or_default();
        let (old, new) =
            if may_keep_running { pods_to_keep(node_pods, hash, max_surge > 0, &available) } else { (None, None) };
        let is_kept = |pod: &Arc<Pod>| old.into_iter().chain(new).any(|kept| Arc::ptr_eq(kept, pod));
        let should_delete = |pod: &&&Arc<Pod>| pod.metadata.deletion_timestamp.is_none() && !is_kept(pod);
        plan.pods_to_delete.extend(node_pods.iter().filter(should_delete).map(|pod| (*pod).clone()));
        if !should_run {
            continue;
        }
        let has_available = old.into_iter().chain(new).any(|pod| available(pod));
        unavailable += i32::from(!has_available);
        match (old, new) {
            // A terminating Pod is replaced only after it is gone.
            (None, None) if node_pods.is_empty() => plan.nodes_needing_pod.push(node.to_owned()),
            (Some(_), Some(_)) => surging_nodes += 1,
            (Some(_), None) if is_rolling_update && max_surge > 0 && node_pods.len() == 1 => {
                if has_available { &mut surge_candidates } else { &mut plan.nodes_needing_pod }.push(node.to_owned());
            }
            (Some(old), None) if is_rolling_update && max_surge == 0 => {
                if has_available { &mut outdated_available } else { &mut outdated_unavailable }.push(old.clone());
            }
            _ => {}
        }
    }
    for (node, node_pods) in &pods {
        // Delete the Pods of deleted nodes.
        if !node.is_empty() && !node_names.contains(node) {
            plan.pods_to_delete.extend(
                node_pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).map(|pod| (*pod).clone()),
            );
        }
    }
    plan.nodes_needing_pod.extend(surge_candidates.into_iter().take(max_surge.saturating_sub(surging_nodes)));
    // Replacing unavailable Pods does not reduce availability, so it is not limited.
    plan.pods_to_delete.extend(outdated_unavailable);
    let budget = usize::try_from(max_unavailable - unavailable).unwrap_or(0);
    plan.pods_to_delete.extend(outdated_available.into_iter().take(budget));
    plan
}

/// Builds the Pod for a node.
pub(super) fn build_pod(set: &DaemonSet, spec: &DaemonSetSpec, hash: &str, node: &str) -> Pod {
    let mut pod = template::build_pod(set, &spec.template);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(HASH_LABEL.to_owned(), hash.to_owned());
    if let Some(generation) = annotation(&set.metadata, GENERATION) {
        labels.insert(GENERATION_LABEL.to_owned(), generation.to_owned());
    }
    let pod_spec = pod.spec.get_or_insert_default();
    let default_tolerations = tolerations(pod_spec);
    let all_tolerations = pod_spec.tolerations.get_or_insert_default();
    for toleration in default_tolerations {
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
    let old_status = set.status.clone().unwrap_or_default();
    let min_ready_seconds = spec.min_ready_seconds.unwrap_or(0);
    let pods = group_by_node(owned);
    let mut requeue_after: Option<Duration> = None;
    let (mut desired, mut current, mut misscheduled, mut ready, mut available, mut updated) = (0, 0, 0, 0, 0, 0);
    for node in nodes {
        let node_pods = pods.get(name(&node.metadata)).map(Vec::as_slice).unwrap_or_default();
        let node_pods: Vec<&&Arc<Pod>> = node_pods.iter().filter(|pod| !is_finished(pod)).collect();
        if !eligibility(spec, node).should_run {
            misscheduled += i32::from(!node_pods.is_empty());
            continue;
        }
        desired += 1;
        current += i32::from(!node_pods.is_empty());
        let mut live = node_pods.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        // During a surge, the status counts the old Pod, but the timer must cover the new one.
        for remaining in live
            .clone()
            .filter_map(|pod| available_in(pod, min_ready_seconds, now))
            .filter(|remaining| !remaining.is_zero())
        {
            requeue_after = Some(requeue_after.map_or(remaining, |existing| existing.min(remaining)));
        }
        let Some(pod) = live.next() else { continue };
        ready += i32::from(is_ready(pod));
        available += i32::from(is_available(pod, min_ready_seconds, now));
        updated += i32::from(is_current(pod, hash));
    }
    let non_zero = |count: i32| (count != 0).then_some(count);
    let status = DaemonSetStatus {
        collision_count: old_status.collision_count,
        conditions: old_status.conditions,
        current_number_scheduled: current,
        desired_number_scheduled: desired,
        number_available: non_zero(available),
        number_misscheduled: misscheduled,
        number_ready: ready,
        number_unavailable: non_zero(desired - available),
        observed_generation: set.metadata.generation,
        updated_number_scheduled: non_zero(updated),
    };
    (status, requeue_after)
}
