//! Validates Pod updates.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{each, entries, existing, int, is_empty, list, remove, set, text};
use serde_json::Value;

/// Allows only these spec changes:
///
/// - changing images
/// - setting or lowering `activeDeadlineSeconds`
/// - adding tolerations
/// - setting a negative grace period to 1
/// - removing scheduling gates, and narrowing node selection while gated
/// - setting `nodeName` through a binding
pub(super) fn validate(errors: &mut Errors, new: &Value, old: &Value) {
    if new["spec"] == old["spec"] {
        return;
    }
    let old = &super::with_defaults(old);
    let (new_spec, old_spec) = (&new["spec"], &old["spec"]);
    for containers in ["containers", "initContainers"] {
        if list(new_spec, containers).len() != list(old_spec, containers).len() {
            errors.forbidden(&format!("spec.{containers}"), "pod updates may not add or remove containers");
            return;
        }
    }
    deadline(errors, new_spec, old_spec);
    let added_only = list(old_spec, "tolerations").iter().all(|old| has_toleration(new_spec, old));
    if !added_only {
        let detail = "existing toleration can not be modified except its tolerationSeconds";
        errors.forbidden("spec.tolerations", detail);
    }
    let gates = list(old_spec, "schedulingGates");
    for (i, gate) in list(new_spec, "schedulingGates").iter().enumerate().filter(|(_, gate)| !gates.contains(gate)) {
        let detail = format!("only deletion is allowed, but found new scheduling gate '{}'", text(gate, "name"));
        errors.forbidden(&format!("spec.schedulingGates[{i}].name"), detail);
    }
    if is_gated(old_spec) {
        validate_node_selection(errors, new_spec, old_spec);
    }
    let binds = is_binding(new, old);
    if immutable_part(new_spec, old_spec, binds) != immutable_part(old_spec, old_spec, binds) {
        errors.forbidden(
            "spec",
            "pod updates may not change fields other than `spec.containers[*].image`,`spec.initContainers[*].image`,`spec.activeDeadlineSeconds`,`spec.tolerations` (only additions to existing tolerations),`spec.terminationGracePeriodSeconds` (allow it to be set to 1 if it was previously negative)",
        );
    }
}

fn deadline(errors: &mut Errors, new: &Value, old: &Value) {
    const FIELD: &str = "spec.activeDeadlineSeconds";
    match (int(new, "activeDeadlineSeconds"), int(old, "activeDeadlineSeconds")) {
        (None, Some(_)) => errors.invalid(FIELD, Value::Null, "must not update from a positive integer to nil value"),
        (Some(new), Some(old)) if new > old => {
            let detail = format!("must be less than or equal to previous value: {old}");
            errors.invalid(FIELD, new, detail);
        }
        _ => {}
    }
}

fn has_toleration(spec: &Value, old: &Value) -> bool {
    let stripped = |toleration: &Value| {
        let mut toleration = toleration.clone();
        remove(&mut toleration, "tolerationSeconds");
        toleration
    };
    list(spec, "tolerations").iter().any(|new| stripped(new) == stripped(old))
}

/// Whether the update binds an unscheduled Pod. Only the `binding` subresource can change both the spec and the status
/// conditions.
fn is_binding(new: &Value, old: &Value) -> bool {
    is_empty(&old["spec"], "nodeName") && new["status"]["conditions"] != old["status"]["conditions"]
}

/// Returns the spec without its mutable fields.
fn immutable_part(spec: &Value, old: &Value, binds: bool) -> Value {
    let mut spec = spec.clone();
    for containers in ["containers", "initContainers"] {
        for container in each(&mut spec, containers) {
            remove(container, "image");
        }
    }
    for key in ["activeDeadlineSeconds", "tolerations", "schedulingGates"] {
        remove(&mut spec, key);
    }
    if binds {
        remove(&mut spec, "nodeName");
    }
    if int(old, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
        let seconds = int(&spec, "terminationGracePeriodSeconds").filter(|seconds| *seconds == 1);
        if seconds.is_some() {
            let previous = old["terminationGracePeriodSeconds"].clone();
            set(&mut spec, "terminationGracePeriodSeconds", previous);
        }
    }
    if is_gated(old) {
        remove(&mut spec, "nodeSelector");
        if let Some(affinity) = existing(&mut spec, "affinity") {
            remove(affinity, "nodeAffinity");
        }
        if is_empty(&spec, "affinity") {
            remove(&mut spec, "affinity");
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
    const TERMS: &str = "spec.affinity.nodeAffinity.requiredDuringSchedulingIgnoredDuringExecution.nodeSelectorTerms";
    let selector = &new["nodeSelector"];
    if !entries(old, "nodeSelector").all(|(key, value)| selector.get(key) == Some(value)) {
        let detail = "only additions to spec.nodeSelector are allowed (no mutations or deletions)";
        errors.invalid("spec.nodeSelector", selector.clone(), detail);
    }
    let (new, old) = (node_terms(new), node_terms(old));
    if !old.is_empty() && new.len() != old.len() {
        let detail = "no additions/deletions to non-empty NodeSelectorTerms list are allowed";
        errors.invalid(TERMS, new, detail);
        return;
    }
    for (i, (new, _)) in new.iter().zip(old).enumerate().filter(|(_, (new, old))| !extends(new, old)) {
        let detail = "only additions are allowed (no mutations or deletions)";
        errors.invalid(&format!("{TERMS}[{i}]"), new.clone(), detail);
    }
}

fn node_terms(spec: &Value) -> &[Value] {
    let affinity = &spec["affinity"]["nodeAffinity"];
    list(&affinity["requiredDuringSchedulingIgnoredDuringExecution"], "nodeSelectorTerms")
}

/// Whether `new` only appends requirements to `old`. An empty term matches no node, so it cannot be extended.
fn extends(new: &Value, old: &Value) -> bool {
    const PARTS: [&str; 2] = ["matchExpressions", "matchFields"];
    let is_bare = |term: &Value| PARTS.iter().all(|part| is_empty(term, part));
    is_bare(old) == is_bare(new) && PARTS.iter().all(|part| list(new, part).starts_with(list(old, part)))
}
