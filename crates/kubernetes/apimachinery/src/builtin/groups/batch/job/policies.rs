//! Validates a Job's `podFailurePolicy` and `successPolicy`.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int_field, is_empty, is_set, list_field, str_field};
use crate::status::{FieldError, FieldErrorKind};
use crate::validation::qualified_name;
use serde_json::Value;

/// Maximum rules per policy, and conditions per rule.
const MAX_RULES: usize = 20;
/// Maximum exit codes per rule.
const MAX_EXIT_CODES: usize = 255;
/// Maximum length of `succeededIndexes`, in bytes.
const MAX_INDEXES_BYTES: usize = 64 * 1024;

/// Checks the policies of a Job's spec.
pub(super) fn validate(errors: &mut Errors, spec: &Value) {
    let (rules, path) = (list_field(&spec["podFailurePolicy"], "rules"), "spec.podFailurePolicy.rules");
    validate_max_items(errors, rules, MAX_RULES, path);
    for (i, rule) in rules.iter().enumerate() {
        validate_failure_rule(errors, rule, spec, &format!("{path}[{i}]"));
    }
    if !is_set(spec, "successPolicy") {
        return;
    }
    if str_field(spec, "completionMode") != "Indexed" {
        errors.invalid("spec.successPolicy", spec["successPolicy"].clone(), "requires indexed completion mode");
        return;
    }
    let (rules, path) = (list_field(&spec["successPolicy"], "rules"), "spec.successPolicy.rules");
    if rules.is_empty() {
        errors.required(path, "at least one rules must be specified when the successPolicy is specified");
    }
    validate_max_items(errors, rules, MAX_RULES, path);
    for (i, rule) in rules.iter().enumerate() {
        validate_success_rule(errors, rule, spec, &format!("{path}[{i}]"));
    }
}

fn validate_max_items(errors: &mut Errors, items: &[Value], limit: usize, path: &str) {
    if items.len() > limit {
        errors.too_many(path, items.len(), limit);
    }
}

fn validate_failure_rule(errors: &mut Errors, rule: &Value, spec: &Value, path: &str) {
    if str_field(rule, "action") == "FailIndex" && !is_set(spec, "backoffLimitPerIndex") {
        errors.invalid(&format!("{path}.action"), "FailIndex", "requires the backoffLimitPerIndex to be set");
    }
    let (on_exit_codes, conditions) = (&rule["onExitCodes"], list_field(rule, "onPodConditions"));
    if on_exit_codes.is_object() {
        validate_exit_codes(errors, on_exit_codes, &spec["template"]["spec"], &format!("{path}.onExitCodes"));
    }
    validate_max_items(errors, conditions, MAX_RULES, &format!("{path}.onPodConditions"));
    for (i, condition) in conditions.iter().enumerate() {
        let path = format!("{path}.onPodConditions[{i}]");
        let (kind, status) = (str_field(condition, "type"), str_field(condition, "status"));
        errors.add_messages(&format!("{path}.type"), kind, qualified_name(kind));
        if !matches!(status, "False" | "True" | "Unknown") {
            errors.unsupported(&format!("{path}.status"), status, &["False", "True", "Unknown"]);
        }
    }
    let detail = match (on_exit_codes.is_object(), conditions.is_empty()) {
        (true, false) => "specifying both OnExitCodes and OnPodConditions is not supported",
        (false, true) => "specifying one of OnExitCodes and OnPodConditions is required",
        _ => return,
    };
    let (kind, field) = (FieldErrorKind::Invalid, path.to_owned());
    errors.extend(vec![FieldError { kind, field, value: None, detail: detail.into() }]);
}

fn validate_exit_codes(errors: &mut Errors, on_exit_codes: &Value, pod_spec: &Value, path: &str) {
    let name = str_field(on_exit_codes, "containerName");
    let mut containers = list_field(pod_spec, "containers").iter().chain(list_field(pod_spec, "initContainers"));
    if !name.is_empty() && !containers.any(|container| str_field(container, "name") == name) {
        let detail = "must be one of the container or initContainer names in the pod template";
        errors.invalid(&format!("{path}.containerName"), name, detail);
    }
    let (values, path) = (list_field(on_exit_codes, "values"), format!("{path}.values"));
    if values.is_empty() {
        errors.invalid(&path, values, "at least one value is required");
    }
    validate_max_items(errors, values, MAX_EXIT_CODES, &path);
    if str_field(on_exit_codes, "operator") == "In" {
        for (i, _) in values.iter().enumerate().filter(|(_, value)| value.as_i64() == Some(0)) {
            errors.invalid(&format!("{path}[{i}]"), 0, "must not be 0 for the In operator");
        }
    }
    if !values.iter().map(Value::as_i64).is_sorted() {
        errors.invalid(&path, values, "must be ordered");
    }
}

fn validate_success_rule(errors: &mut Errors, rule: &Value, spec: &Value, path: &str) {
    let (succeeded_count, completions) =
        (int_field(rule, "succeededCount"), int_field(spec, "completions").unwrap_or(0));
    if succeeded_count.is_none() && !is_set(rule, "succeededIndexes") {
        errors.required(path, "at least one of succeededCount or succeededIndexes must be specified");
    }
    let count_path = format!("{path}.succeededCount");
    errors.check_non_negative(&count_path, succeeded_count);
    if let Some(succeeded_count) = succeeded_count.filter(|succeeded_count| *succeeded_count > completions) {
        let detail = format!("must be less than or equal to {completions} (the number of specified completions)");
        errors.invalid(&count_path, succeeded_count, detail);
    }
    if is_empty(rule, "succeededIndexes") {
        return;
    }
    let (indexes, field) = (str_field(rule, "succeededIndexes"), format!("{path}.succeededIndexes"));
    if indexes.len() > MAX_INDEXES_BYTES {
        errors.too_long(&field, MAX_INDEXES_BYTES);
        return;
    }
    match super::indexes::parse(indexes, completions) {
        Err(message) => errors.invalid(&field, indexes, format!("error parsing succeededIndexes: {message}")),
        Ok(intervals) => {
            let index_count: i64 = intervals.iter().map(|interval| interval.end() - interval.start() + 1).sum();
            if let Some(succeeded_count) = succeeded_count.filter(|succeeded_count| *succeeded_count > index_count) {
                let detail = format!(
                    "must be less than or equal to {index_count} (the number of indexes in the specified succeededIndexes field)"
                );
                errors.invalid(&count_path, succeeded_count, detail);
            }
        }
    }
}
