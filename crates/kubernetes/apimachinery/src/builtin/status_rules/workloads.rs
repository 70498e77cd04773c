//! Validates the counters in the status of workloads and disruption budgets.

use super::conditions;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::int_field;
use serde_json::Value;

pub(super) fn deployment(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    validate_replicas(errors, &new["status"], &["updatedReplicas"]);
    validate_collision_count(errors, new, old);
}

pub(super) fn replica_set(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    validate_replicas(errors, &new["status"], &["fullyLabeledReplicas"]);
}

pub(super) fn stateful_set(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    validate_replicas(errors, &new["status"], &["currentReplicas", "updatedReplicas"]);
    validate_collision_count(errors, new, old);
}

pub(super) fn daemon_set(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    validate_counters(errors, &new["status"]);
    validate_collision_count(errors, new, old);
}

pub(super) fn disruption_budget(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    let status = &new["status"];
    for field in ["currentHealthy", "desiredHealthy", "disruptionsAllowed", "expectedPods"] {
        errors.check_non_negative(&format!("status.{field}"), int_field(status, field));
    }
    conditions::validate_standard(errors, status, "status");
}

/// A counter of a status. Go omits zero, so an absent counter is zero.
pub(super) fn counter(status: &Value, field: &str) -> i64 {
    int_field(status, field).unwrap_or(0)
}

/// Requires every integer field of the status to be non-negative.
pub(super) fn validate_counters(errors: &mut Errors, status: &Value) {
    for (field, value) in status.as_object().into_iter().flatten() {
        errors.check_non_negative(&format!("status.{field}"), value.as_i64());
    }
}

/// `subsets` are the kind's own counters of some of the replicas.
fn validate_replicas(errors: &mut Errors, status: &Value, subsets: &[&str]) {
    validate_counters(errors, status);
    let within_replicas = subsets.iter().chain(&["readyReplicas", "availableReplicas"]).map(|part| (*part, "replicas"));
    for (part, whole) in within_replicas.chain([("availableReplicas", "readyReplicas")]) {
        let count = counter(status, part);
        if count > counter(status, whole).max(0) {
            errors.invalid(&format!("status.{part}"), count, format!("cannot be greater than status.{whole}"));
        }
    }
}

fn validate_collision_count(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let Some(old_count) = old.and_then(|old| int_field(&old["status"], "collisionCount")) else { return };
    let count = counter(&new["status"], "collisionCount");
    if count < old_count {
        errors.invalid("status.collisionCount", count, "cannot be decremented");
    }
}
