//! Validates lists of conditions. The schema rejects duplicate types.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int_field, is_empty, list_field, str_field};
use crate::validation::qualified_name;
use serde_json::Value;

const STATUSES: [&str; 3] = ["False", "True", "Unknown"];
const MAX_REASON_BYTES: usize = 1024;
const MAX_MESSAGE_BYTES: usize = 32 * 1024;

/// Iterates over the conditions of the object at `path`, with their paths.
pub(super) fn conditions_at<'a>(parent: &'a Value, path: &'a str) -> impl Iterator<Item = (String, &'a Value)> {
    let conditions = list_field(parent, "conditions").iter().enumerate();
    conditions.map(move |(index, condition)| (format!("{path}.conditions[{index}]"), condition))
}

/// Validates conditions of the shared type `meta/v1.Condition`.
pub(super) fn validate_standard(errors: &mut Errors, parent: &Value, path: &str) {
    for (path, condition) in conditions_at(parent, path) {
        validate_type_and_generation(errors, condition, &path);
        validate_truth_value(errors, condition, &path);
        if is_empty(condition, "lastTransitionTime") {
            errors.required(&format!("{path}.lastTransitionTime"), "");
        }
        validate_reason(errors, str_field(condition, "reason"), &format!("{path}.reason"));
        errors.check_length(&format!("{path}.message"), str_field(condition, "message"), MAX_MESSAGE_BYTES);
    }
}

pub(super) fn validate_type_and_generation(errors: &mut Errors, condition: &Value, path: &str) {
    let type_ = str_field(condition, "type");
    errors.add_messages(&format!("{path}.type"), type_, qualified_name(type_));
    errors.check_non_negative(&format!("{path}.observedGeneration"), int_field(condition, "observedGeneration"));
}

fn validate_truth_value(errors: &mut Errors, condition: &Value, path: &str) {
    let status = str_field(condition, "status");
    if !STATUSES.contains(&status) {
        errors.unsupported(&format!("{path}.status"), status, &STATUSES);
    }
}

fn validate_reason(errors: &mut Errors, reason: &str, path: &str) {
    if reason.is_empty() {
        return errors.required(path, "");
    }
    let is_well_formed = reason.starts_with(|first: char| first.is_ascii_alphabetic())
        && !reason.ends_with([',', ':'])
        && reason.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b',' | b':'));
    if !is_well_formed {
        let detail =
            "must start with a letter, contain only letters, digits, '_', ',' and ':', and not end with ',' or ':'";
        errors.invalid(path, reason, detail);
    }
    errors.check_length(path, reason, MAX_REASON_BYTES);
}

pub(super) fn api_service(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    for (path, condition) in conditions_at(&new["status"], "status") {
        validate_truth_value(errors, condition, &path);
    }
}

pub(super) fn flow_control(errors: &mut Errors, new: &Value, _: Option<&Value>) {
    for (path, condition) in conditions_at(&new["status"], "status") {
        if is_empty(condition, "type") {
            errors.required(&format!("{path}.type"), "must not be empty");
        }
    }
}
