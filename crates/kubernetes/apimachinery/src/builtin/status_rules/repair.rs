//! Makes an invalid status valid, so that a copy of a cluster neither loses the object nor inherits the error.

use super::{cluster, job, rule_of, violations};
use crate::builtin::common::value::{ensure_object, remove_field, set_default, set_field, str_field};
use crate::builtin::conditions::{has_condition, set_condition};
use crate::definition::GroupVersionKind;
use serde_json::Value;
use std::collections::BTreeSet;

/// Resetting a field can invalidate another, and a round sees only the first errors. No status has this many fields.
const MAX_ROUNDS: usize = 32;

/// Resets each top-level field of the status that [`validate_status`](super::validate_status) rejects. A finished Job
/// stays finished. Returns whether the object was changed.
pub fn repair_status(kind: &GroupVersionKind, object: &mut Value) -> bool {
    let Some(rule) = rule_of(kind).filter(|rule| !violations(*rule, object, None).is_empty()) else { return false };
    if ensure_object(object, "status").is_none() {
        return false;
    }
    if kind.kind == "Job" {
        complete_outcome(object);
    }
    for _ in 0..MAX_ROUNDS {
        let errors = violations(rule, object, None);
        let fields: BTreeSet<&str> = errors.iter().filter_map(|error| error.field.split(['.', '[']).nth(1)).collect();
        if fields.is_empty() {
            break;
        }
        fields.into_iter().for_each(|field| reset_field(object, field));
    }
    true
}

fn reset_field(object: &mut Value, field: &str) {
    let replacement = match field {
        "phase" => Some(cluster::namespace_phase(object).into()),
        "acceptedNames" => Some(object["spec"]["names"].clone()),
        // The schema requires some counters.
        _ => object["status"][field].is_number().then(|| 0.into()),
    };
    let derived_field = match field {
        "podIPs" => Some("podIP"),
        "allocation" => Some("reservedFor"),
        // The controller counts the indexes again, and cannot lower the counter itself.
        "completedIndexes" if object["spec"]["completionMode"] == "Indexed" && !job::is_finished(object) => {
            Some("succeeded")
        }
        _ => None,
    };
    let status = &mut object["status"];
    derived_field.into_iter().for_each(|field| remove_field(status, field));
    match replacement {
        Some(value) => set_field(status, field, value),
        None => remove_field(status, field),
    }
}

/// Gives a finished Job the conditions and times that its outcome requires. Without its conditions, it would run again.
fn complete_outcome(object: &mut Value) {
    let Some((outcome, announcement)) = job::OUTCOMES.into_iter().find(|(outcome, _)| has_condition(object, outcome))
    else {
        return;
    };
    let created = str_field(&object["metadata"], "creationTimestamp").to_owned();
    if let Some(conditions) = object["status"]["conditions"].as_array_mut() {
        conditions.retain(|condition| {
            let type_ = str_field(condition, "type");
            let is_about_outcome = job::OUTCOMES.iter().any(|types| type_ == types.0 || type_ == types.1);
            !is_about_outcome || (type_ == outcome || type_ == announcement) && condition["status"] == "True"
        });
    }
    if !has_condition(object, announcement) {
        set_condition(object, announcement, "True", "", "", &created);
    }
    let status = &mut object["status"];
    set_default(status, "startTime", created);
    // Stored times are in UTC and whole seconds, so their text sorts like the times.
    let start = str_field(status, "startTime").to_owned();
    let has_valid_completion = str_field(status, "completionTime") >= start.as_str();
    if outcome == "Complete" && !has_valid_completion {
        set_field(status, "completionTime", start);
    }
}
