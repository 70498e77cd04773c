//! Pods, and the Pod templates of workloads.

mod affinity;
pub(super) mod columns;
pub(super) mod container;
pub(super) mod defaults;
pub(super) mod edit;
mod profile;
mod resources;
pub(super) mod spec;
mod system;
pub(super) mod update;
pub(super) mod volumes;

#[cfg(test)]
mod tests;

use super::conditions::set_condition;
use super::errors::Errors;
use super::value::{entries, existing, int, is_empty, is_set, list, set, text};
use crate::definition::Rules;
use crate::quantity::Quantity;
use crate::status::FieldError;
use serde_json::{Value, json};

pub(super) const RULES: Rules = Rules { default: Some(default), prepare: Some(prepare), validate: Some(validate) };

fn default(pod: &mut Value) {
    if let Some(spec) = existing(pod, "spec") {
        defaults::pod(spec);
    }
    if let Some(status) = existing(pod, "status") {
        addresses(status);
    }
}

/// A Pod that was stored before some of today's defaults were known, with them.
fn completed(pod: &Value) -> Value {
    let mut pod = pod.clone();
    default(&mut pod);
    pod
}

/// `podIP` is the first of `podIPs`, and writers may know of one of them only.
fn addresses(status: &mut Value) {
    let (one, first) = (text(status, "podIP").to_owned(), status["podIPs"][0].clone());
    if one.is_empty() {
        if !text(&first, "ip").is_empty() {
            set(status, "podIP", text(&first, "ip"));
        }
    } else if text(&first, "ip") != one {
        set(status, "podIPs", json!([{"ip": one}]));
    }
}

/// A new Pod is Pending, whatever its author says; its quality of service follows from its
/// resources and never changes.
fn prepare(new: &mut Value, old: Option<&Value>) {
    match old {
        None => {
            let qos = qos_class(&new["spec"]);
            set(new, "status", json!({"phase": "Pending", "qosClass": qos}));
            if !is_empty(&new["spec"], "schedulingGates") {
                let since = text(&new["metadata"], "creationTimestamp").to_owned();
                let why = "Scheduling is blocked due to non-empty scheduling gates";
                set_condition(new, "PodScheduled", "False", "SchedulingGated", why, &since);
            }
            profile::take_annotations(new);
            if let Some(spec) = existing(new, "spec") {
                // Templates may say so since before it was looked at.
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
    // They are added to a Pod that is stored, and so has a version, through their own subresource.
    if old.is_none() && !is_empty(spec, "ephemeralContainers") && !is_set(&new["metadata"], "resourceVersion") {
        errors.forbidden("spec.ephemeralContainers", "cannot be set on create");
    }
    if let Some(old) = old {
        update::validate(&mut errors, new, old);
    }
    errors.finish()
}

/// `Guaranteed`, `Burstable` or `BestEffort`, from the cpu and memory of the Pod as a whole, if it says so, or of all
/// containers.
#[must_use]
pub fn qos_class(spec: &Value) -> &'static str {
    let mut any = false;
    let mut guaranteed = true;
    let whole = is_set(spec, "resources");
    let containers = list(spec, "initContainers").iter().chain(list(spec, "containers")).filter(|_| !whole);
    for part in containers.chain(whole.then_some(spec)) {
        let resources = &part["resources"];
        let positive = |of: &str| {
            entries(resources, of)
                .filter(|(name, _)| matches!(name.as_str(), "cpu" | "memory"))
                .filter_map(|(name, value)| Some((name.as_str(), Quantity::from_value(value).ok()?)))
                .filter(|(_, quantity)| !quantity.is_zero() && !quantity.is_negative())
                .collect::<Vec<_>>()
        };
        let (requests, limits) = (positive("requests"), positive("limits"));
        any |= !requests.is_empty() || !limits.is_empty();
        guaranteed &= limits.len() == 2
            && requests.iter().all(|(name, request)| limits.iter().any(|(of, limit)| of == name && limit == request));
    }
    match (any, guaranteed) {
        (false, _) => "BestEffort",
        (true, true) => "Guaranteed",
        (true, false) => "Burstable",
    }
}
