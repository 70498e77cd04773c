//! Matches objects against ResourceQuota scopes.

use crate::builtin::common::value::{int_field, is_empty, is_set, list_field, str_field};
use crate::builtin::groups::core::pod::qos_class;
use crate::definition::GroupResource;
use serde_json::Value;
use std::collections::BTreeSet;

/// Whether the object matches every scope of the quota. Only Pods and PersistentVolumeClaims can match a scope.
pub(super) fn is_in_scope(quota_spec: &Value, kind: &GroupResource, object: &Value) -> bool {
    let scopes =
        list_field(quota_spec, "scopes").iter().filter_map(Value::as_str).map(|scope| (scope, "Exists", &[][..]));
    let expressions = list_field(&quota_spec["scopeSelector"], "matchExpressions").iter().map(|selector| {
        (str_field(selector, "scopeName"), str_field(selector, "operator"), list_field(selector, "values"))
    });
    scopes.chain(expressions).all(|(scope, operator, values)| matches_scope(scope, operator, values, kind, object))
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
            let class = str_field(spec, "priorityClassName");
            operator_matches(operator, values, &Some(class).filter(|class| !class.is_empty()).into_iter().collect())
        }
        ("", "persistentvolumeclaims", "VolumeAttributesClass") => {
            operator_matches(operator, values, &volume_attributes_classes(object))
        }
        _ => false,
    }
}

fn operator_matches(operator: &str, values: &[Value], names: &BTreeSet<&str>) -> bool {
    let any_value_matches = || values.iter().filter_map(Value::as_str).any(|value| names.contains(value));
    match operator {
        "Exists" => !names.is_empty(),
        "DoesNotExist" => names.is_empty(),
        "In" => any_value_matches(),
        // One name outside `values` is enough to match.
        "NotIn" => names.is_empty() || names.iter().any(|name| !values.iter().any(|value| value == name)),
        _ => false,
    }
}

fn is_terminating(spec: &Value) -> bool {
    int_field(spec, "activeDeadlineSeconds").is_some_and(|seconds| seconds >= 0)
}

/// Whether any Pod affinity term refers to other namespaces.
fn has_cross_namespace_affinity(affinity: &Value) -> bool {
    ["podAffinity", "podAntiAffinity"].iter().any(|kind| {
        let required = list_field(&affinity[*kind], "requiredDuringSchedulingIgnoredDuringExecution").iter();
        let preferred = list_field(&affinity[*kind], "preferredDuringSchedulingIgnoredDuringExecution").iter();
        required
            .chain(preferred.map(|weighted| &weighted["podAffinityTerm"]))
            .any(|term| !is_empty(term, "namespaces") || is_set(term, "namespaceSelector"))
    })
}

/// Returns a claim's requested, current and target VolumeAttributesClasses.
fn volume_attributes_classes(claim: &Value) -> BTreeSet<&str> {
    let status = &claim["status"];
    let names = [
        str_field(&claim["spec"], "volumeAttributesClassName"),
        str_field(status, "currentVolumeAttributesClassName"),
        str_field(&status["modifyVolumeStatus"], "targetVolumeAttributesClassName"),
    ];
    names.into_iter().filter(|name| !name.is_empty()).collect()
}

/// Returns the mutable properties that determine an object's scopes.
pub(super) fn mutable_scope_inputs(kind: &GroupResource, object: &Value) -> Vec<String> {
    match (kind.group.as_str(), kind.resource.as_str()) {
        ("", "pods") => vec![is_terminating(&object["spec"]).to_string()],
        ("", "persistentvolumeclaims") => volume_attributes_classes(object).into_iter().map(str::to_owned).collect(),
        _ => Vec::new(),
    }
}
