//! Pods, and the Pod templates of workloads.

mod affinity;
pub(crate) mod columns;
pub(crate) mod container;
pub(crate) mod defaults;
pub(crate) mod edit;
mod profile;
mod resources;
pub(crate) mod spec;
mod system;
pub(crate) mod update;
pub(crate) mod volumes;

#[cfg(test)]
mod tests;

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{entries, existing, int, is_empty, is_set, list, set, text};
use crate::builtin::conditions::set_condition;
use crate::definition::Rules;
use crate::quantity::Quantity;
use crate::status::FieldError;
use serde_json::{Value, json};

pub(crate) const RULES: Rules = Rules { default: Some(default), prepare: Some(prepare), validate: Some(validate) };

fn default(pod: &mut Value) {
    if let Some(spec) = existing(pod, "spec") {
        defaults::pod(spec);
    }
    if let Some(status) = existing(pod, "status") {
        sync_pod_ips(status);
    }
}

/// Returns a defaulted copy of a stored Pod, which may predate some defaults.
fn with_defaults(pod: &Value) -> Value {
    let mut pod = pod.clone();
    default(&mut pod);
    pod
}

/// Keeps `podIP` equal to `podIPs[0]`, since clients may set only one of them.
fn sync_pod_ips(status: &mut Value) {
    let (pod_ip, first) = (text(status, "podIP").to_owned(), status["podIPs"][0].clone());
    if pod_ip.is_empty() {
        if !text(&first, "ip").is_empty() {
            set(status, "podIP", text(&first, "ip"));
        }
    } else if text(&first, "ip") != pod_ip {
        set(status, "podIPs", json!([{"ip": pod_ip}]));
    }
}

/// Resets a new Pod's status to `Pending` and computes its QoS class, which updates then preserve.
fn prepare(new: &mut Value, old: Option<&Value>) {
    match old {
        None => {
            let qos = qos_class(&new["spec"]);
            set(new, "status", json!({"phase": "Pending", "qosClass": qos}));
            if !is_empty(&new["spec"], "schedulingGates") {
                let since = text(&new["metadata"], "creationTimestamp").to_owned();
                let message = "Scheduling is blocked due to non-empty scheduling gates";
                set_condition(new, "PodScheduled", "False", "SchedulingGated", message, &since);
            }
            profile::apply_annotations(new);
            if let Some(spec) = existing(new, "spec") {
                // Older templates can contain negative values.
                if int(spec, "terminationGracePeriodSeconds").is_some_and(|seconds| seconds < 0) {
                    set(spec, "terminationGracePeriodSeconds", 1);
                }
            }
        }
        Some(old) => {
            let class = text(&old["status"], "qosClass").to_owned();
            if let Some(status) = existing(new, "status").filter(|_| !class.is_empty()) {
                set(status, "qosClass", class);
            }
        }
    }
}

fn validate(new: &Value, old: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    spec::validate(&mut errors, spec, "spec");
    profile::annotations(&mut errors, new);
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
#[must_use]
pub fn qos_class(spec: &Value) -> &'static str {
    let mut any = false;
    let mut guaranteed = true;
    let pod_level = is_set(spec, "resources");
    let containers = list(spec, "initContainers").iter().chain(list(spec, "containers")).filter(|_| !pod_level);
    for part in containers.chain(pod_level.then_some(spec)) {
        let resources = &part["resources"];
        let positive = |key: &str| {
            entries(resources, key)
                .filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"))
                .filter_map(|(name, value)| Some((name.as_str(), Quantity::from_value(value).ok()?)))
                .filter(|(_, quantity)| !quantity.is_zero() && !quantity.is_negative())
                .collect::<Vec<_>>()
        };
        let (requests, limits) = (positive("requests"), positive("limits"));
        any |= !requests.is_empty() || !limits.is_empty();
        guaranteed &= limits.len() == 2
            && requests.iter().all(|(name, request)| limits.iter().any(|(key, limit)| key == name && limit == request));
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}
