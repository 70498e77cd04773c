//! Taints new Nodes, adds default tolerations to Pods, and restricts the changes that a node may make. Source:
//! upstream's plugins `TaintNodesByCondition`, `DefaultTolerationSeconds` and `NodeRestriction`.

use super::append_to_list;
use crate::builtin::common::value::{list_field, object_field_mut, str_field};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const NOT_READY_TAINT: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE_TAINT: &str = "node.kubernetes.io/unreachable";
/// How long a Pod tolerates a not-ready or unreachable node by default.
const DEFAULT_TOLERATION_SECONDS: i64 = 300;

/// Reserved labels that a node may set on itself, in addition to those under [`ALLOWED_LABEL_DOMAINS`].
const ALLOWED_LABELS: [&str; 11] = [
    "kubernetes.io/hostname",
    "kubernetes.io/arch",
    "kubernetes.io/os",
    "beta.kubernetes.io/arch",
    "beta.kubernetes.io/os",
    "beta.kubernetes.io/instance-type",
    "topology.kubernetes.io/zone",
    "topology.kubernetes.io/region",
    "failure-domain.beta.kubernetes.io/zone",
    "failure-domain.beta.kubernetes.io/region",
    "node.kubernetes.io/instance-type",
];
const ALLOWED_LABEL_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// Whether a node is forbidden to set `label` on itself.
fn is_restricted(label: &str) -> bool {
    let domain = label.split_once('/').map_or("", |(domain, _)| domain);
    let is_in_domain =
        |parent: &str| domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    (is_in_domain("kubernetes.io") || is_in_domain("k8s.io"))
        && !ALLOWED_LABELS.contains(&label)
        && !ALLOWED_LABEL_DOMAINS.iter().any(|parent| is_in_domain(parent))
}

/// Returns the keys of added, removed and modified labels.
fn changed_labels<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let labels = |object: &'a Value| object["metadata"]["labels"].as_object().into_iter().flatten();
    let differing_keys = |object: &'a Value, other: &'a Value| {
        labels(object)
            .filter(|(key, value)| other["metadata"]["labels"].get(*key) != Some(*value))
            .map(|(key, _)| &**key)
    };
    differing_keys(new, old).chain(differing_keys(old, new)).collect()
}

/// Checks a node's write to its own Node object. `old` is null on create.
///
/// # Errors
/// Fails if the write changes restricted labels, taints or owner references.
pub fn check_node_write(node_name: &str, new: &Value, old: &Value) -> Result<(), String> {
    let restricted: Vec<&str> = changed_labels(new, old).into_iter().filter(|label| is_restricted(label)).collect();
    if !restricted.is_empty() {
        let verb = if old.is_null() { "set" } else { "modify" };
        return Err(format!(
            "node {node_name:?} is not allowed to {verb} the following labels: {}",
            restricted.join(", ")
        ));
    }
    if !old.is_null() && list_field(&new["spec"], "taints") != list_field(&old["spec"], "taints") {
        return Err(format!("node {node_name:?} is not allowed to modify taints"));
    }
    if new["metadata"].get("ownerReferences") != old["metadata"].get("ownerReferences") {
        return Err(format!("node {node_name:?} is not allowed to modify ownerReferences"));
    }
    Ok(())
}

/// Checks a node's write to a Pod's status.
///
/// # Errors
/// Fails if the write changes the Pod's labels.
pub fn check_pod_status(node_name: &str, new: &Value, old: &Value) -> Result<(), String> {
    if changed_labels(new, old).is_empty() {
        return Ok(());
    }
    Err(format!("node {node_name:?} cannot update labels through pod status"))
}

/// Taints a new Node as not ready. The node lifecycle controller removes the taint.
pub fn taint_new_node(node: &mut Value) {
    let is_not_ready =
        |taint: &Value| str_field(taint, "key") == NOT_READY_TAINT && str_field(taint, "effect") == "NoSchedule";
    if !node["spec"].is_object()
        && let Some(fields) = node.as_object_mut()
    {
        fields.insert("spec".into(), json!({}));
    }
    if let Some(spec) = object_field_mut(node, "spec")
        && !list_field(spec, "taints").iter().any(is_not_ready)
    {
        append_to_list(spec, "taints", json!({"key": NOT_READY_TAINT, "effect": "NoSchedule"}));
    }
}

/// Adds the not-ready and unreachable tolerations unless the Pod already has them.
pub(super) fn add_default_tolerations(pod: &mut Value) {
    let Some(spec) = object_field_mut(pod, "spec") else {
        return;
    };
    for taint in [NOT_READY_TAINT, UNREACHABLE_TAINT] {
        let tolerated = list_field(spec, "tolerations").iter().any(|toleration| {
            let (key, effect) = (str_field(toleration, "key"), str_field(toleration, "effect"));
            (key == taint || key.is_empty()) && (effect == "NoExecute" || effect.is_empty())
        });
        if !tolerated {
            let toleration = json!({"key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": DEFAULT_TOLERATION_SECONDS});
            append_to_list(spec, "tolerations", toleration);
        }
    }
}
