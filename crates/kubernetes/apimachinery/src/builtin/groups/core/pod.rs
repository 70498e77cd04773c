//! Pods, and the Pod templates of workloads.

mod affinity;
pub(crate) mod columns;
pub(crate) mod container;
pub(crate) mod defaults;
pub(crate) mod edit;
mod profile;
mod resources;
mod restart;
pub(crate) mod spec;
mod system;
pub(crate) mod update;
pub(crate) mod volumes;

#[cfg(test)]
mod tests;

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{
    int_field, is_empty, is_set, list_field, map_entries, object_field_mut, set_default_str, set_field, str_field,
};
use crate::builtin::conditions::set_condition;
use crate::definition::Rules;
use crate::quantity::Quantity;
use crate::status::FieldError;
use serde_json::{Value, json};

pub(crate) const RULES: Rules = Rules { default: Some(default_pod), prepare: Some(prepare), validate: Some(validate) };

fn default_pod(pod: &mut Value) {
    if let Some(spec) = object_field_mut(pod, "spec") {
        defaults::default_pod_spec(spec);
    }
    if let Some(status) = object_field_mut(pod, "status") {
        sync_pod_ips(status);
    }
}

/// Returns a defaulted copy of a stored Pod, which may predate some defaults.
fn with_defaults(pod: &Value) -> Value {
    let mut pod = pod.clone();
    default_pod(&mut pod);
    pod
}

/// Keeps `podIP` equal to `podIPs[0]`, since clients may set only one of them.
fn sync_pod_ips(status: &mut Value) {
    let (pod_ip, first_entry) = (str_field(status, "podIP").to_owned(), status["podIPs"][0].clone());
    if pod_ip.is_empty() {
        if !str_field(&first_entry, "ip").is_empty() {
            set_field(status, "podIP", str_field(&first_entry, "ip"));
        }
    } else if str_field(&first_entry, "ip") != pod_ip {
        set_field(status, "podIPs", json!([{"ip": pod_ip}]));
    }
}

/// Resets a new Pod's status to `Pending` and computes its QoS class, which an update keeps if it omits it.
fn prepare(new: &mut Value, old: Option<&Value>) {
    match old {
        None => {
            let qos = qos_class(&new["spec"]);
            set_field(new, "status", json!({"phase": "Pending", "qosClass": qos}));
            if !is_empty(&new["spec"], "schedulingGates") {
                let created_at = str_field(&new["metadata"], "creationTimestamp").to_owned();
                let message = "Scheduling is blocked due to non-empty scheduling gates";
                set_condition(new, "PodScheduled", "False", "SchedulingGated", message, &created_at);
            }
            profile::apply_annotations(new);
            if let Some(spec) = object_field_mut(new, "spec") {
                // Older templates can contain negative values.
                if int_field(spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
                    set_field(spec, "terminationGracePeriodSeconds", 1);
                }
            }
        }
        Some(old) => {
            let old_qos = str_field(&old["status"], "qosClass").to_owned();
            if let Some(status) = object_field_mut(new, "status").filter(|_| !old_qos.is_empty()) {
                set_default_str(status, "qosClass", &old_qos);
            }
        }
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    spec::validate(&mut errors, spec, "spec");
    profile::validate_annotations(&mut errors, new);
    if !is_empty(spec, "schedulingGates") && !is_empty(spec, "nodeName") {
        errors.forbidden("spec.nodeName", "cannot be set until all schedulingGates have been cleared");
    }
    // Ephemeral containers can only be added to a stored Pod (one with a resourceVersion), through the subresource.
    if old.is_none() && !is_empty(spec, "ephemeralContainers") && !is_set(&new["metadata"], "resourceVersion") {
        errors.forbidden("spec.ephemeralContainers", "cannot be set on create");
    }
    if let Some(old) = old {
        update::validate(&mut errors, new, old);
    }
    errors.finish()
}

/// Returns `Guaranteed`, `Burstable` or `BestEffort`, based on Pod-level CPU and memory if set and otherwise on the
/// containers.
pub(crate) fn qos_class(spec: &Value) -> &'static str {
    let mut has_resources = false;
    let mut is_guaranteed = true;
    let has_pod_level_resources = is_set(spec, "resources");
    let containers = list_field(spec, "initContainers")
        .iter()
        .chain(list_field(spec, "containers"))
        .filter(|_| !has_pod_level_resources);
    for owner in containers.chain(has_pod_level_resources.then_some(spec)) {
        let resources = &owner["resources"];
        let positive_cpu_and_memory = |key: &str| {
            map_entries(resources, key)
                .filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"))
                .filter_map(|(name, value)| Some((name.as_str(), Quantity::from_value(value).ok()?)))
                .filter(|(_, quantity)| !quantity.is_zero() && !quantity.is_negative())
                .collect::<Vec<_>>()
        };
        let (requests, limits) = (positive_cpu_and_memory("requests"), positive_cpu_and_memory("limits"));
        has_resources |= !requests.is_empty() || !limits.is_empty();
        is_guaranteed &= limits.len() == 2
            && requests.iter().all(|(name, request)| limits.iter().any(|(key, limit)| key == name && limit == request));
    }
    match (has_resources, is_guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}
