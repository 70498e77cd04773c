//! On which nodes a DaemonSet's Pods run, which are replaced, and its status. Without I/O.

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

/// Where Pods are lacking, and which are to go.
#[derive(Debug, Default)]
pub(super) struct Plan {
    pub(super) create: Vec<String>,
    pub(super) delete: Vec<Arc<Pod>>,
}

/// Whether a toleration bears a taint.
fn bears(toleration: &Toleration, taint: &Taint) -> bool {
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

/// Whether a Pod is to run on the node, and whether one that runs there may stay.
fn fits(spec: &DaemonSetSpec, node: &Node) -> (bool, bool) {
    let Some(pod) = &spec.template.spec else { return (false, false) };
    if pod.node_name.as_deref().is_some_and(|wanted| !wanted.is_empty() && wanted != name(&node.metadata)) {
        return (false, false);
    }
    if !allows_node(pod, name(&node.metadata), labels(&node.metadata)) {
        return (false, false);
    }
    let mut borne = tolerations(pod);
    borne.extend(pod.tolerations.clone().unwrap_or_default());
    let taints = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let not_borne = |effects: &[&str]| {
        let hard = taints.iter().filter(|taint| effects.contains(&taint.effect.as_str()));
        hard.into_iter().any(|taint| !borne.iter().any(|toleration| bears(toleration, taint)))
    };
    (draining_since(node).is_none() && !not_borne(&["NoSchedule", "NoExecute"]), !not_borne(&["NoExecute"]))
}

/// The node that a Pod is on or meant for.
fn node_of(pod: &Pod) -> &str {
    let on = node(pod);
    if !on.is_empty() {
        return on;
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
        // The oldest stays.
        pods.sort_by_key(|pod| {
            (pod.metadata.creation_timestamp.as_ref().map(|time| time.0), pod.metadata.name.clone())
        });
    }
    pods
}

/// Of the Pods on a node those that stay: the old one, the new one. Both only in a surge, until the new one is available.
fn kept<'a>(
    here: &[&'a Arc<Pod>],
    hash: &str,
    surges: bool,
    available: &dyn Fn(&Pod) -> bool,
) -> (Option<&'a Arc<Pod>>, Option<&'a Arc<Pod>>) {
    let running = || here.iter().copied().filter(|pod| is_active(pod));
    let old = running().find(|pod| !is_current(pod, hash));
    let new = running().find(|pod| is_current(pod, hash));
    match (old, new) {
        (Some(_), Some(_)) if !surges => {
            // The oldest.
            let newer = running().next().is_some_and(|first| is_current(first, hash));
            if newer { (None, new) } else { (old, None) }
        }
        (Some(old), Some(successor)) if !is_ready(old) || available(successor) => (None, new),
        both => both,
    }
}

/// How many Pods an update may add beside old ones, and how many it may take away before the new ones are available.
fn limits(spec: &DaemonSetSpec, wanted: i32) -> (usize, i32) {
    let rolling = spec.update_strategy.as_ref().and_then(|strategy| strategy.rolling_update.as_ref());
    let count = |value: Option<&IntOrString>| value.map(|value| resolve(value, wanted, Round::Up));
    let surge = count(rolling.and_then(|rolling| rolling.max_surge.as_ref())).unwrap_or(0);
    let unavailable = count(rolling.and_then(|rolling| rolling.max_unavailable.as_ref())).unwrap_or(1);
    (usize::try_from(surge).unwrap_or(0), unavailable.max(1))
}

/// Compares where Pods should be with where they are.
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
    let known: BTreeSet<&str> = nodes.iter().map(|node| name(&node.metadata)).collect();
    let nodes: Vec<(&str, (bool, bool))> = nodes.iter().map(|node| (name(&node.metadata), fits(spec, node))).collect();
    let wanted = nodes.iter().filter(|(_, (should_run, _))| *should_run).count();
    let (surge, most) = limits(spec, i32::try_from(wanted).unwrap_or(i32::MAX));
    let rolling = spec.update_strategy.as_ref().is_none_or(|strategy| strategy.type_.as_deref() != Some("OnDelete"));
    let available = |pod: &Pod| is_available(pod, spec.min_ready_seconds.unwrap_or(0), now);
    let (mut unavailable, mut surging) = (0, 0);
    let (mut broken, mut replaceable, mut joined) = (Vec::new(), Vec::new(), Vec::new());
    for (node, (should_run, may_stay)) in nodes {
        let here = pods.get(node).map(Vec::as_slice).unwrap_or_default();
        let (old, new) = if may_stay { kept(here, hash, surge > 0, &available) } else { (None, None) };
        let stays = |pod: &Arc<Pod>| old.into_iter().chain(new).any(|kept| Arc::ptr_eq(kept, pod));
        let leaves = |pod: &&&Arc<Pod>| pod.metadata.deletion_timestamp.is_none() && !stays(pod);
        plan.delete.extend(here.iter().filter(leaves).map(|pod| (*pod).clone()));
        if !should_run {
            continue;
        }
        let works = old.into_iter().chain(new).any(|pod| available(pod));
        unavailable += i32::from(!works);
        match (old, new) {
            // Where one is still ending, its successor comes when it is gone.
            (None, None) if here.is_empty() => plan.create.push(node.to_owned()),
            (Some(_), Some(_)) => surging += 1,
            (Some(_), None) if rolling && surge > 0 && here.len() == 1 => {
                if works { &mut joined } else { &mut plan.create }.push(node.to_owned());
            }
            (Some(old), None) if rolling && surge == 0 => {
                if works { &mut replaceable } else { &mut broken }.push(old.clone());
            }
            _ => {}
        }
    }
    for (node, here) in &pods {
        // Pods of nodes that are gone.
        if !node.is_empty() && !known.contains(node) {
            plan.delete
                .extend(here.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none()).map(|pod| (*pod).clone()));
        }
    }
    plan.create.extend(joined.into_iter().take(surge.saturating_sub(surging)));
    // What does not work is replaced at once: it costs no availability.
    plan.delete.extend(broken);
    let may_go = usize::try_from(most - unavailable).unwrap_or(0);
    plan.delete.extend(replaceable.into_iter().take(may_go));
    plan
}

/// The Pod for one node.
pub(super) fn pod(set: &DaemonSet, spec: &DaemonSetSpec, hash: &str, node: &str) -> Pod {
    let mut pod = template::pod(set, &spec.template);
    let labels = pod.metadata.labels.get_or_insert_default();
    labels.insert(HASH_LABEL.to_owned(), hash.to_owned());
    if let Some(generation) = annotation(&set.metadata, GENERATION) {
        labels.insert(GENERATION_LABEL.to_owned(), generation.to_owned());
    }
    let body = pod.spec.get_or_insert_default();
    let added = tolerations(body);
    let borne = body.tolerations.get_or_insert_default();
    for toleration in added {
        if !borne.contains(&toleration) {
            borne.push(toleration);
        }
    }
    let here = NodeSelectorRequirement {
        key: "metadata.name".to_owned(),
        operator: "In".to_owned(),
        values: Some(vec![node.to_owned()]),
    };
    let affinity = body.affinity.get_or_insert_default().node_affinity.get_or_insert_default();
    let required = affinity.required_during_scheduling_ignored_during_execution.get_or_insert_default();
    if required.node_selector_terms.is_empty() {
        required.node_selector_terms.push(NodeSelectorTerm::default());
    }
    for term in &mut required.node_selector_terms {
        term.match_fields = Some(vec![here.clone()]);
    }
    pod
}

/// The status, and when it changes by the mere passing of time.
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
    let mut look_again: Option<Duration> = None;
    let (mut desired, mut current, mut misplaced, mut ready, mut available, mut updated) = (0, 0, 0, 0, 0, 0);
    for node in nodes {
        let here = pods.get(name(&node.metadata)).map(Vec::as_slice).unwrap_or_default();
        let here: Vec<&&Arc<Pod>> = here.iter().filter(|pod| !is_finished(pod)).collect();
        if !fits(spec, node).0 {
            misplaced += i32::from(!here.is_empty());
            continue;
        }
        desired += 1;
        current += i32::from(!here.is_empty());
        let mut live = here.iter().filter(|pod| pod.metadata.deletion_timestamp.is_none());
        // In a surge the old one counts, and the new one is waited for.
        for left in live.clone().filter_map(|pod| available_in(pod, min_ready, now)).filter(|left| !left.is_zero()) {
            look_again = Some(look_again.map_or(left, |known| known.min(left)));
        }
        let Some(pod) = live.next() else { continue };
        ready += i32::from(is_ready(pod));
        available += i32::from(is_available(pod, min_ready, now));
        updated += i32::from(is_current(pod, hash));
    }
    let some = |count: i32| (count != 0).then_some(count);
    let status = DaemonSetStatus {
        collision_count: before.collision_count,
        conditions: before.conditions,
        current_number_scheduled: current,
        desired_number_scheduled: desired,
        number_available: some(available),
        number_misscheduled: misplaced,
        number_ready: ready,
        number_unavailable: some(desired - available),
        observed_generation: set.metadata.generation,
        updated_number_scheduled: some(updated),
    };
    (status, look_again)
}
