//! Derives taints from a node's conditions and `spec.unschedulable`.
//!
//! The scheduler and the node lifecycle controller share this code, so scheduling never waits for a taint to be added
//! or removed.

use crate::SCALE_IN_ANNOTATION;
use crate::meta::annotation;
use k8s_openapi::api::core::v1::{Node, Taint};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;

/// Taint of a node that is not Ready.
pub const NOT_READY: &str = "node.kubernetes.io/not-ready";
/// Taint of a node whose Ready condition is Unknown.
pub const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// Taint of a cordoned node.
pub const UNSCHEDULABLE: &str = "node.kubernetes.io/unschedulable";

/// The status of one of a node's conditions.
pub fn condition<'a>(node: &'a Node, type_: &str) -> Option<&'a str> {
    let conditions = node.status.as_ref()?.conditions.as_deref()?;
    conditions.iter().find(|condition| condition.type_ == type_).map(|condition| condition.status.as_str())
}

/// The type of the condition that a Node has while its VM is saved on disk. The Node stays Ready.
pub const SUSPENDED_CONDITION: &str = "Suspended";

/// Whether the node is suspended, and so sends neither heartbeats nor metrics.
pub fn is_suspended(node: &Node) -> bool {
    condition(node, SUSPENDED_CONDITION) == Some("True")
}

/// Whether `spec.unschedulable` is set.
pub fn is_cordoned(node: &Node) -> bool {
    node.spec.as_ref().is_some_and(|spec| spec.unschedulable == Some(true))
}

/// The Unix time at which the node autoscaler cordoned the node for removal. It is 0 if the annotation has no valid
/// time.
pub fn draining_since(node: &Node) -> Option<i64> {
    annotation(&node.metadata, SCALE_IN_ANNOTATION).filter(|_| is_cordoned(node)).map(|time| time.parse().unwrap_or(0))
}

/// Conditions that taint a node when they are True, with the taint keys.
const CONDITION_TAINTS: [(&str, &str); 4] = [
    ("MemoryPressure", "node.kubernetes.io/memory-pressure"),
    ("DiskPressure", "node.kubernetes.io/disk-pressure"),
    ("PIDPressure", "node.kubernetes.io/pid-pressure"),
    ("NetworkUnavailable", "node.kubernetes.io/network-unavailable"),
];

fn is_derived(taint: &Taint) -> bool {
    let key = taint.key.as_str();
    match taint.effect.as_str() {
        "NoExecute" => key == NOT_READY || key == UNREACHABLE,
        "NoSchedule" => {
            [NOT_READY, UNREACHABLE, UNSCHEDULABLE].contains(&key)
                || CONDITION_TAINTS.iter().any(|(_, taint)| *taint == key)
        }
        _ => false,
    }
}

fn derived_taints(node: &Node) -> Vec<(&'static str, &'static str)> {
    let mut derived = Vec::new();
    match condition(node, "Ready") {
        Some("True") => {}
        Some("Unknown") => derived.extend([(UNREACHABLE, "NoSchedule"), (UNREACHABLE, "NoExecute")]),
        Some(_) => derived.extend([(NOT_READY, "NoSchedule"), (NOT_READY, "NoExecute")]),
        // A newly registered node has no Pods to evict.
        None => derived.push((NOT_READY, "NoSchedule")),
    }
    for (pressure, taint) in CONDITION_TAINTS {
        if condition(node, pressure) == Some("True") {
            derived.push((taint, "NoSchedule"));
        }
    }
    if is_cordoned(node) {
        derived.push((UNSCHEDULABLE, "NoSchedule"));
    }
    derived
}

/// The node's custom taints, plus the taints derived from its current state.
pub fn taints_by_state(node: &Node) -> Vec<Taint> {
    let existing = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    let derived = derived_taints(node);
    let matches = |taint: &Taint, (key, effect): &(&str, &str)| taint.key == *key && taint.effect == *effect;
    let keep = |taint: &&Taint| !is_derived(taint) || derived.iter().any(|derived| matches(taint, derived));
    let mut taints: Vec<Taint> = existing.iter().filter(keep).cloned().collect();
    for derived in &derived {
        if !taints.iter().any(|taint| matches(taint, derived)) {
            taints.push(Taint { key: derived.0.to_owned(), effect: derived.1.to_owned(), ..Taint::default() });
        }
    }
    taints
}

/// The new `spec.taints`, with `timeAdded` set, or `None` if the node is up to date.
pub fn taints_to_write(node: &Node, now: jiff::Timestamp) -> Option<Vec<Taint>> {
    let mut taints = taints_by_state(node);
    for taint in &mut taints {
        if taint.time_added.is_none() && (is_derived(taint) || taint.effect == "NoExecute") {
            taint.time_added = Some(Time(now));
        }
    }
    let existing = node.spec.as_ref().and_then(|spec| spec.taints.as_deref()).unwrap_or_default();
    (taints != existing).then_some(taints)
}
