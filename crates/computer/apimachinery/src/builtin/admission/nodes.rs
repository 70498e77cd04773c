//! Taints new Nodes, adds default tolerations to Pods, and restricts the changes that a node may make. Source:
//! upstream's plugins `TaintNodesByCondition`, `DefaultTolerationSeconds` and `NodeRestriction`.

use super::append;
use crate::builtin::common::value::{existing, list, text};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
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
    let within = |parent: &str| domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    (within("kubernetes.io") || within("k8s.io"))
        && !ALLOWED_LABELS.contains(&label)
        && !ALLOWED_LABEL_DOMAINS.iter().any(|parent| within(parent))
}

/// Returns the keys of added, removed and modified labels.
fn changed_labels<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let labels = |object: &'a Value| object["metadata"]["labels"].as_object().into_iter().flatten();
    let differs = |object: &'a Value, other: &'a Value| {
        labels(object)
            .filter(|(key, value)| other["metadata"]["labels"].get(*key) != Some(*value))
            .map(|(key, _)| &**key)
    };
    differs(new, old).chain(differs(old, new)).collect()
}

/// Checks a node's write to its own Node object. `old` is null on create.
///
/// # Errors
/// Fails if the write changes restricted labels, taints or owner references.
pub fn check_node_write(name: &str, new: &Value, old: &Value) -> Result<(), String> {
    let restricted: Vec<&str> = changed_labels(new, old).into_iter().filter(|label| is_restricted(label)).collect();
    if !restricted.is_empty() {
        let verb = if old.is_null() { "set" } else { "modify" };
        return Err(format!("node {name:?} is not allowed to {verb} the following labels: {}", restricted.join(", ")));
    }
    if !old.is_null() && list(&new["spec"], "taints") != list(&old["spec"], "taints") {
        return Err(format!("node {name:?} is not allowed to modify taints"));
    }
    if new["metadata"].get("ownerReferences") != old["metadata"].get("ownerReferences") {
        return Err(format!("node {name:?} is not allowed to modify ownerReferences"));
    }
    Ok(())
}

/// Checks a node's write to a Pod's status.
///
/// # Errors
/// Fails if the write changes the Pod's labels.
pub fn check_pod_status(name: &str, new: &Value, old: &Value) -> Result<(), String> {
    if changed_labels(new, old).is_empty() {
        return Ok(());
    }
    Err(format!("node {name:?} cannot update labels through pod status"))
}

/// Taints a new Node as not ready. The node lifecycle controller removes the taint.
pub fn taint_new(node: &mut Value) {
    let is_not_ready = |taint: &Value| text(taint, "key") == NOT_READY && text(taint, "effect") == "NoSchedule";
    if !node["spec"].is_object()
        && let Some(fields) = node.as_object_mut()
    {
        fields.insert("spec".into(), json!({}));
    }
    if let Some(spec) = existing(node, "spec")
        && !list(spec, "taints").iter().any(is_not_ready)
    {
        append(spec, "taints", json!({"key": NOT_READY, "effect": "NoSchedule"}));
    }
}

/// Adds the not-ready and unreachable tolerations unless the Pod already has them.
pub(super) fn add_default_tolerations(pod: &mut Value) {
    let Some(spec) = existing(pod, "spec") else {
        return;
    };
    for taint in [NOT_READY, UNREACHABLE] {
        let tolerated = list(spec, "tolerations").iter().any(|toleration| {
            let (key, effect) = (text(toleration, "key"), text(toleration, "effect"));
            (key == taint || key.is_empty()) && (effect == "NoExecute" || effect.is_empty())
        });
        if !tolerated {
            let toleration = json!({"key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": DEFAULT_TOLERATION_SECONDS});
            append(spec, "tolerations", toleration);
        }
    }
}

#[doc(hidden)]
#[deprecated(note = "renamed to `check_node_write`")]
pub fn check_own(name: &str, new: &Value, old: &Value) -> Result<(), String> {
    check_node_write(name, new, old)
}
