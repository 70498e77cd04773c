//! New nodes take no Pods until they are ready, Pods leave lost nodes after a while, and a node does not say what it is
//! for. Source: upstream's plugins `TaintNodesByCondition`, `DefaultTolerationSeconds` and `NodeRestriction`.

use super::append;
use crate::builtin::value::{existing, list, text};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const NOT_READY: &str = "node.kubernetes.io/not-ready";
const UNREACHABLE: &str = "node.kubernetes.io/unreachable";
/// How long a Pod stays on a node that is lost, seconds.
const SECONDS: i64 = 300;

/// Labels of Kubernetes' own domains that a node may put on itself, besides those in [`OWN_DOMAINS`].
const OWN_LABELS: [&str; 11] = [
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
const OWN_DOMAINS: [&str; 2] = ["kubelet.kubernetes.io", "node.kubernetes.io"];

/// Whether a label says something of a node that others rely on.
fn is_restricted(label: &str) -> bool {
    let domain = label.split_once('/').map_or("", |(domain, _)| domain);
    let within = |parent: &str| domain.strip_suffix(parent).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'));
    (within("kubernetes.io") || within("k8s.io"))
        && !OWN_LABELS.contains(&label)
        && !OWN_DOMAINS.iter().any(|parent| within(parent))
}

/// The labels that two objects do not share.
fn changed_labels<'a>(new: &'a Value, old: &'a Value) -> BTreeSet<&'a str> {
    let labels = |object: &'a Value| object["metadata"]["labels"].as_object().into_iter().flatten();
    let differs = |of: &'a Value, other: &'a Value| {
        labels(of).filter(|(key, value)| other["metadata"]["labels"].get(*key) != Some(*value)).map(|(key, _)| &**key)
    };
    differs(new, old).chain(differs(old, new)).collect()
}

/// Refuses what a node may not say of itself; `old` is null when it is new.
///
/// # Errors
/// Why, in upstream's words.
pub fn check_own(name: &str, new: &Value, old: &Value) -> Result<(), String> {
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

/// Refuses labels that a node puts on a Pod with its status.
///
/// # Errors
/// Why, in upstream's words.
pub fn check_pod_status(name: &str, new: &Value, old: &Value) -> Result<(), String> {
    if changed_labels(new, old).is_empty() {
        return Ok(());
    }
    Err(format!("node {name:?} cannot update labels through pod status"))
}

/// Taints a new node as not ready; whoever looks after nodes takes the taint away.
pub fn taint_new(node: &mut Value) {
    let is = |taint: &Value| text(taint, "key") == NOT_READY && text(taint, "effect") == "NoSchedule";
    if !node["spec"].is_object()
        && let Some(fields) = node.as_object_mut()
    {
        fields.insert("spec".into(), json!({}));
    }
    if let Some(spec) = existing(node, "spec")
        && !list(spec, "taints").iter().any(is)
    {
        append(spec, "taints", json!({"key": NOT_READY, "effect": "NoSchedule"}));
    }
}

/// Lets a Pod that says nothing of it stay on a lost node for a while.
pub(super) fn tolerate_lost(pod: &mut Value) {
    let Some(spec) = existing(pod, "spec") else {
        return;
    };
    for taint in [NOT_READY, UNREACHABLE] {
        let tolerated = list(spec, "tolerations").iter().any(|toleration| {
            let (key, effect) = (text(toleration, "key"), text(toleration, "effect"));
            (key == taint || key.is_empty()) && (effect == "NoExecute" || effect.is_empty())
        });
        if !tolerated {
            let toleration =
                json!({"key": taint, "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": SECONDS});
            append(spec, "tolerations", toleration);
        }
    }
}
