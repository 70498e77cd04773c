//! Matches objects against ResourceQuota scopes.

use crate::builtin::common::value::{int, is_empty, is_set, list, text};
use crate::builtin::groups::core::pod::qos_class;
use crate::definition::GroupResource;
use serde_json::Value;
use std::collections::BTreeSet;

/// Whether the object matches every scope of the quota. Only Pods and PersistentVolumeClaims can match a scope.
pub(super) fn covers(quota: &Value, kind: &GroupResource, object: &Value) -> bool {
    let scopes = list(quota, "scopes").iter().filter_map(Value::as_str).map(|scope| (scope, "Exists", &[][..]));
    let selected = list(&quota["scopeSelector"], "matchExpressions")
        .iter()
        .map(|selector| (text(selector, "scopeName"), text(selector, "operator"), list(selector, "values")));
    scopes.chain(selected).all(|(scope, operator, values)| matches_scope(scope, operator, values, kind, object))
}

fn matches_scope(scope: &str, operator: &str, values: &[Value], kind: &GroupResource, object: &Value) -> bool {
    let spec = &object["spec"];
    match (kind.group.as_str(), kind.resource.as_str(), scope) {
        ("", "pods", "Terminating") => is_terminating(spec),
        ("", "pods", "NotTerminating") => !is_terminating(spec),
        ("", "pods", "BestEffort") => qos_class(spec) == "BestEffort",
        ("", "pods", "NotBestEffort") => qos_class(spec) != "BestEffort",
        ("", "pods", "CrossNamespacePodAffinity") => has_cross_namespace_affinity(&spec["affinity"]),
        ("", "pods", "PriorityClass") => {
            let class = text(spec, "priorityClassName");
            selects(operator, values, &Some(class).filter(|class| !class.is_empty()).into_iter().collect())
        }
        ("", "persistentvolumeclaims", "VolumeAttributesClass") => selects(operator, values, &attributes(object)),
        _ => false,
    }
}

fn selects(operator: &str, values: &[Value], names: &BTreeSet<&str>) -> bool {
    let named = || values.iter().filter_map(Value::as_str).any(|value| names.contains(value));
    match operator {
        "Exists" => !names.is_empty(),
        "DoesNotExist" => names.is_empty(),
        "In" => named(),
        // One name outside `values` is enough to match.
        "NotIn" => names.is_empty() || names.iter().any(|name| !values.iter().any(|value| value == name)),
        _ => false,
    }
}

fn is_terminating(spec: &Value) -> bool {
    int(spec, "activeDeadlineSeconds").is_some_and(|seconds| seconds >= 0)
}

/// Whether any Pod affinity term refers to other namespaces.
fn has_cross_namespace_affinity(affinity: &Value) -> bool {
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let required = list(&affinity[*kind], "requiredDuringSchedulingIgnoredDuringExecution").iter();
        let preferred = list(&affinity[*kind], "preferredDuringSchedulingIgnoredDuringExecution").iter();
        required
            .chain(preferred.map(|weighted| &weighted["podAffinityTerm"]))
            .any(|term| !is_empty(term, "namespaces") || is_set(term, "namespaceSelector"))
    })
}

/// Returns a claim's requested, current and target VolumeAttributesClasses.
fn attributes(claim: &Value) -> BTreeSet<&str> {
    let status = &claim["status"];
    let names = [
        text(&claim["spec"], "volumeAttributesClassName"),
        text(status, "currentVolumeAttributesClassName"),
        text(&status["modifyVolumeStatus"], "targetVolumeAttributesClassName"),
    ];
    names.into_iter().filter(|name| !name.is_empty()).collect()
}

/// Returns the mutable properties that determine an object's scopes.
pub(super) fn mutable_inputs(kind: &GroupResource, object: &Value) -> Vec<String> {
    match (kind.group.as_str(), kind.resource.as_str()) {
        ("", "pods") => vec![is_terminating(&object["spec"]).to_string()],
        ("", "persistentvolumeclaims") => attributes(object).into_iter().map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}
