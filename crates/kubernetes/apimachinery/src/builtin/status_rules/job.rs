//! Validates the status of a Job: its counters, indexes, conditions and times.

use super::workloads::{counter, validate_counters};
use crate::builtin::common::errors::{Errors, IMMUTABLE_MESSAGE};
use crate::builtin::common::value::{bool_field, int_field, is_empty, is_set, list_field, str_field};
use crate::builtin::conditions::has_condition;
use crate::builtin::groups::batch::job::indexes;
use jiff::Timestamp;
use serde_json::Value;
use std::collections::HashSet;
use std::ops::RangeInclusive;

/// Each condition that finishes a Job, with the one that must announce it.
pub(super) const OUTCOMES: [(&str, &str); 2] = [("Complete", "SuccessCriteriaMet"), ("Failed", "FailureTarget")];

pub(super) fn validate(errors: &mut Errors, new: &Value, old: Option<&Value>) {
    let status = &new["status"];
    validate_counters(errors, status);
    let ready = counter(status, "ready");
    if ready > counter(status, "active").max(0) {
        errors.invalid("status.ready", ready, "cannot be greater than status.active");
    }
    validate_uncounted_pods(errors, &status["uncountedTerminatedPods"]);
    validate_indexes(errors, &new["spec"], status);
    validate_conditions(errors, new);
    validate_times(errors, new);
    if is_finished(new) {
        validate_no_pods_left(errors, status);
    }
    if let Some(old) = old {
        validate_progress(errors, new, old);
    }
}

pub(super) fn is_finished(job: &Value) -> bool {
    OUTCOMES.iter().any(|(outcome, _)| has_condition(job, outcome))
}

fn is_indexed(spec: &Value) -> bool {
    str_field(spec, "completionMode") == "Indexed"
}

fn validate_uncounted_pods(errors: &mut Errors, uncounted: &Value) {
    let mut seen = HashSet::new();
    for field in ["succeeded", "failed"] {
        for (index, uid) in list_field(uncounted, field).iter().filter_map(Value::as_str).enumerate() {
            let path = format!("status.uncountedTerminatedPods.{field}[{index}]");
            if uid.is_empty() {
                errors.invalid(&path, uid, "must not be empty");
            } else if !seen.insert(uid) {
                errors.duplicate(&path, uid);
            }
        }
    }
}

fn validate_indexes(errors: &mut Errors, spec: &Value, status: &Value) {
    if !is_empty(status, "completedIndexes") && !is_indexed(spec) {
        return errors.forbidden("status.completedIndexes", "requires spec.completionMode to be Indexed");
    }
    if is_set(status, "failedIndexes") && !is_set(spec, "backoffLimitPerIndex") {
        return errors.forbidden("status.failedIndexes", "requires spec.backoffLimitPerIndex");
    }
    let [completed, failed] = ["completedIndexes", "failedIndexes"].map(|field| {
        let text = str_field(status, field);
        indexes::parse(text, counter(spec, "completions")).unwrap_or_else(|message| {
            errors.invalid(&format!("status.{field}"), text, format!("error parsing {field}: {message}"));
            Vec::new()
        })
    });
    if let Some(index) = first_common_index(&completed, &failed) {
        errors.forbidden("status.failedIndexes", format!("index {index} is also in status.completedIndexes"));
    }
}

/// Both lists of intervals must be in increasing order.
fn first_common_index(mut left: &[RangeInclusive<i64>], mut right: &[RangeInclusive<i64>]) -> Option<i64> {
    while let ([left_first, left_rest @ ..], [right_first, right_rest @ ..]) = (left, right) {
        if left_first.end() < right_first.start() {
            left = left_rest;
        } else if right_first.end() < left_first.start() {
            right = right_rest;
        } else {
            return Some(*left_first.start().max(right_first.start()));
        }
    }
    None
}

fn validate_conditions(errors: &mut Errors, job: &Value) {
    for (outcome, announcement) in OUTCOMES {
        if has_condition(job, outcome) && !has_condition(job, announcement) {
            errors.forbidden("status.conditions", format!("{outcome}=True requires {announcement}=True"));
        }
    }
    if OUTCOMES.iter().all(|(_, announcement)| has_condition(job, announcement)) {
        errors.forbidden("status.conditions", "SuccessCriteriaMet and FailureTarget cannot both be True");
    }
}

fn time_field(status: &Value, field: &str) -> Option<Timestamp> {
    str_field(status, field).parse().ok()
}

fn validate_times(errors: &mut Errors, job: &Value) {
    let status = &job["status"];
    // A suspended Job has no start time, and finishes if its last Pod has already exited.
    if is_finished(job) && !is_set(status, "startTime") && !bool_field(&job["spec"], "suspend") {
        errors.required("status.startTime", "a finished Job must have a start time");
    }
    match (has_condition(job, "Complete"), is_set(status, "completionTime")) {
        (true, false) => errors.required("status.completionTime", "a complete Job must have a completion time"),
        (false, true) => errors.forbidden("status.completionTime", "requires the condition Complete=True"),
        _ => {}
    }
    if let (Some(start), Some(completion)) = (time_field(status, "startTime"), time_field(status, "completionTime"))
        && completion < start
    {
        errors.invalid("status.completionTime", completion.to_string(), "cannot be before status.startTime");
    }
}

fn validate_no_pods_left(errors: &mut Errors, status: &Value) {
    for field in ["active", "terminating"] {
        let count = counter(status, field);
        if count > 0 {
            errors.invalid(&format!("status.{field}"), count, "must be 0 for a finished Job");
        }
    }
    if ["succeeded", "failed"].iter().any(|field| !is_empty(&status["uncountedTerminatedPods"], field)) {
        errors.forbidden("status.uncountedTerminatedPods", "must be empty for a finished Job");
    }
}

/// Rejects a change that undoes the Job's progress.
fn validate_progress(errors: &mut Errors, new: &Value, old: &Value) {
    let (spec, status, old_status) = (&new["spec"], &new["status"], &old["status"]);
    for type_ in OUTCOMES.into_iter().flat_map(<[&str; 2]>::from) {
        if has_condition(old, type_) && !has_condition(new, type_) {
            errors.forbidden("status.conditions", format!("the condition {type_}=True is final"));
        }
    }
    // Such a Job can be scaled down, which discards completed indexes.
    let is_elastic = is_indexed(spec) && int_field(spec, "completions") == int_field(spec, "parallelism");
    for (field, may_decrease) in [("failed", false), ("succeeded", is_elastic)] {
        let count = counter(status, field);
        if count < counter(old_status, field) && !may_decrease {
            errors.invalid(&format!("status.{field}"), count, "cannot be decremented");
        }
    }
    let is_changed = |field| is_set(old_status, field) && time_field(status, field) != time_field(old_status, field);
    if is_changed("completionTime") {
        errors.invalid("status.completionTime", status["completionTime"].clone(), IMMUTABLE_MESSAGE);
    }
    let is_resuming = has_condition(old, "Suspended") && !has_condition(new, "Suspended");
    if is_changed("startTime") && !bool_field(spec, "suspend") && !is_resuming {
        errors.forbidden("status.startTime", "can change only while the Job is suspended or when it resumes");
    }
}
