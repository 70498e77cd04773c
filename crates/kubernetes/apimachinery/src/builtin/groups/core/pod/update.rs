//! Validates Pod updates.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    int_field, is_empty, list_field, list_items_mut, map_entries, object_field_mut, remove_field, set_field, str_field,
};
use serde_json::Value;
use std::collections::HashSet;

/// Allows only these spec changes:
///
/// - changing images
/// - setting or lowering `activeDeadlineSeconds`
/// - adding tolerations
/// - setting a negative grace period to 1
/// - removing scheduling gates, and narrowing node selection while gated
/// - setting or clearing `nodeName` through a binding
pub(super) fn validate(errors: &mut Errors, new: &Value, old: &Value) {
    if new["spec"] == old["spec"] {
        return;
    }
    let old = &super::with_defaults(old);
    let (new_spec, old_spec) = (&new["spec"], &old["spec"]);
    for field in ["containers", "initContainers"] {
        if list_field(new_spec, field).len() != list_field(old_spec, field).len() {
            errors.forbidden(&format!("spec.{field}"), "pod updates may not add or remove containers");
            return;
        }
    }
    validate_deadline_update(errors, new_spec, old_spec);
    if !toleration_keys(old_spec).is_subset(&toleration_keys(new_spec)) {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden("spec.tolerations", detail);
    }
    let old_gates: HashSet<&Value> = list_field(old_spec, "schedulingGates").iter().collect();
    for (i, gate) in
        list_field(new_spec, "schedulingGates").iter().enumerate().filter(|(_, gate)| !old_gates.contains(gate))
    {
        let detail = format!("only deletion is allowed, but found new scheduling gate '{}'", str_field(gate, "name"));
        errors.forbidden(&format!("spec.schedulingGates[{i}].name"), detail);
    }
    if is_gated(old_spec) {
        validate_node_selection(errors, new_spec, old_spec);
    }
    let is_being_bound = is_binding(new, old);
    if immutable_part(new_spec, old_spec, is_being_bound) != immutable_part(old_spec, old_spec, is_being_bound) {
        errors.forbidden(
            "spec",
            "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)",
        );
    }
}

fn validate_deadline_update(errors: &mut Errors, new: &Value, old: &Value) {
    const FIELD: &str = "spec.activeDeadlineSeconds";
    match (int_field(new, "activeDeadlineSeconds"), int_field(old, "activeDeadlineSeconds")) {
        (None, Some(_)) => errors.invalid(FIELD, Value::Null, "must not update from a positive integer to nil value"),
        (Some(new), Some(old)) if new > old => {
            let detail = format!("must be less than or equal to previous value: {old}");
            errors.invalid(FIELD, new, detail);
        }
        _ => {}
    }
}

/// The fields of each toleration, apart from `tolerationSeconds`.
fn toleration_keys(spec: &Value) -> HashSet<[&str; 4]> {
    let key_of = |toleration| ["key", "operator", "value", "effect"].map(|field| str_field(toleration, field));
    list_field(spec, "tolerations").iter().map(key_of).collect()
}

/// Whether the update binds an unscheduled Pod, or unbinds a pending one. Only the `binding` subresource can change
/// both the spec and the status conditions.
fn is_binding(new: &Value, old: &Value) -> bool {
    let is_unbinding = is_empty(&new["spec"], "nodeName") && old["status"]["phase"] == "Pending";
    (is_empty(&old["spec"], "nodeName") || is_unbinding) && new["status"]["conditions"] != old["status"]["conditions"]
}

/// Returns the spec without its mutable fields.
fn immutable_part(spec: &Value, old: &Value, is_being_bound: bool) -> Value {
    let mut spec = spec.clone();
    for field in ["containers", "initContainers"] {
        for container in list_items_mut(&mut spec, field) {
            remove_field(container, "image");
        }
    }
    for key in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        remove_field(&mut spec, key);
    }
    if is_being_bound {
        remove_field(&mut spec, "nodeName");
    }
    if int_field(old, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        let seconds = int_field(&spec, "terminationGracePeriodSeconds").filter(|seconds| *seconds == 1);
        if seconds.is_some() {
            let previous = old["terminationGracePeriodSeconds"].clone();
            set_field(&mut spec, "terminationGracePeriodSeconds", previous);
        }
    }
    if is_gated(old) {
        remove_field(&mut spec, "nodeSelector");
        if let Some(affinity) = object_field_mut(&mut spec, "affinity") {
            remove_field(affinity, "nodeAffinity");
        }
        if is_empty(&spec, "affinity") {
            remove_field(&mut spec, "affinity");
        }
    }
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    spec
}

fn is_gated(spec: &Value) -> bool {
    !is_empty(spec, "schedulingGates")
}

/// A gated Pod's node selector and affinity can only become more restrictive.
fn validate_node_selection(errors: &mut Errors, new: &Value, old: &Value) {
    const TERMS_PATH: &str =
        "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let selector = &new["nodeSelector"];
    if !map_entries(old, "nodeSelector").all(|(key, value)| selector.get(key) == Some(value)) {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.invalid("spec.nodeSelector", selector.clone(), detail);
    }
    let (new, old) = (node_terms(new), node_terms(old));
    if !old.is_empty() && new.len() != old.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        errors.invalid(TERMS_PATH, new, detail);
        return;
    }
    for (i, (new, _)) in new.iter().zip(old).enumerate().filter(|(_, (new, old))| !only_adds_requirements(new, old)) {
        let detail = "only additions are allowed (no mutations or deletions)";
        errors.invalid(&format!("{TERMS_PATH}[{i}]"), new.clone(), detail);
    }
}

fn node_terms(spec: &Value) -> &[Value] {
    let affinity = &spec["affinity"]["nodeAffinity"];
    list_field(&affinity["requiredDuringSchedulingIgnoredDuringExecution"], "nodeSelectorTerms")
}

/// Whether `new` only appends requirements to `old`. An empty term matches no node, so it cannot be extended.
fn only_adds_requirements(new: &Value, old: &Value) -> bool {
    const REQUIREMENT_FIELDS: [&str; 2] = ["matchExpressions", "matchFields"];
    let is_empty_term = |term: &Value| REQUIREMENT_FIELDS.iter().all(|field| is_empty(term, field));
    is_empty_term(old) == is_empty_term(new)
        && REQUIREMENT_FIELDS.iter().all(|field| list_field(new, field).starts_with(list_field(old, field)))
}
