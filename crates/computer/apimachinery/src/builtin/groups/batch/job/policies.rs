//! Validates a Job's `podFailurePolicy` and `successPolicy`.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int, is_empty, is_set, list, text};
use crate::status::{FieldError, FieldErrorKind};
use crate::validation::qualified_name;
use serde_json::Value;

/// Maximum rules per policy, and conditions per rule.
const MAX_RULES: usize = 20;
/// Maximum exit codes per rule.
const MAX_CODES: usize = 255;
/// Maximum length of `succeededIndexes`, in bytes.
const MAX_INDEXES: usize = 64 * 1024;

/// Checks the policies of a Job's spec.
pub(super) fn validate(errors: &mut Errors, spec: &Value) {
    let (rules, path) = (list(&spec["podFailurePolicy"], "rules"), "spec.podFailurePolicy.rules");
    at_most(errors, rules, MAX_RULES, path);
    for (i, rule) in rules.iter().enumerate() {
        validate_failure_rule(errors, rule, spec, &format!("{path}[{i}]"));
    }
    if !is_set(spec, "successPolicy") {
        return;
    }
    if text(spec, "completionMode") != "Indexed" {
        errors.invalid("spec.successPolicy", spec["successPolicy"].clone(), "requires indexed completion mode");
        return;
    }
    let (rules, path) = (list(&spec["successPolicy"], "rules"), "spec.successPolicy.rules");
    if rules.is_empty() {
        errors.required(path, "at least one rules must be specified when the successPolicy is specified");
    }
    at_most(errors, rules, MAX_RULES, path);
    for (i, rule) in rules.iter().enumerate() {
        validate_success_rule(errors, rule, spec, &format!("{path}[{i}]"));
    }
}

fn at_most(errors: &mut Errors, items: &[Value], limit: usize, path: &str) {
    if items.len() > limit {
        errors.too_many(path, items.len(), limit);
    }
}

fn validate_failure_rule(errors: &mut Errors, rule: &Value, spec: &Value, path: &str) {
    if text(rule, "action") == "FailIndex" && !is_set(spec, "backoffLimitPerIndex") {
        errors.invalid(&format!("{path}.action"), "FailIndex", "requires the backoffLimitPerIndex to be set");
    }
    let (codes, conditions) = (&rule["onExitCodes"], list(rule, "onPodConditions"));
    if codes.is_object() {
        exit_codes(errors, codes, &spec["template"]["spec"], &format!("{path}.onExitCodes"));
    }
    at_most(errors, conditions, MAX_RULES, &format!("{path}.onPodConditions"));
    for (i, condition) in conditions.iter().enumerate() {
        let path = format!("{path}.onPodConditions[{i}]");
        let (kind, status) = (text(condition, "type"), text(condition, "status"));
        errors.each_invalid(&format!("{path}.type"), kind, qualified_name(kind));
        if !matches!(status, "False" | "True" | "Unknown") {
            errors.unsupported(&format!("{path}.status"), status, &["False", "True", "Unknown"]);
        }
    }
    let detail = match (codes.is_object(), conditions.is_empty()) {
        (true, false) => "specifying both OnExitCodes and OnPodConditions is not supported",
        (false, true) => "specifying one of OnExitCodes and OnPodConditions is required",
        _ => return,
    };
    let (kind, field) = (FieldErrorKind::Invalid, path.to_owned());
    errors.extend(vec![FieldError { kind, field, value: None, detail: detail.into() }]);
}

fn exit_codes(errors: &mut Errors, codes: &Value, pod: &Value, path: &str) {
    let name = text(codes, "containerName");
    let mut containers = list(pod, "containers").iter().chain(list(pod, "initContainers"));
    if !name.is_empty() && !containers.any(|container| text(container, "name") == name) {
        let detail = "must be one of the container or initContainer names in the pod template";
        errors.invalid(&format!("{path}.containerName"), name, detail);
    }
    let (values, path) = (list(codes, "values"), format!("{path}.values"));
    if values.is_empty() {
        errors.invalid(&path, values, "at least one value is required");
    }
    at_most(errors, values, MAX_CODES, &path);
    if text(codes, "operator") == "In" {
        for (i, _) in values.iter().enumerate().filter(|(_, value)| value.as_i64() == Some(0)) {
            errors.invalid(&format!("{path}[{i}]"), 0, "must not be 0 for the In operator");
        }
    }
    if !values.iter().map(Value::as_i64).is_sorted() {
        errors.invalid(&path, values, "must be ordered");
    }
}

fn validate_success_rule(errors: &mut Errors, rule: &Value, spec: &Value, path: &str) {
    let (count, completions) = (int(rule, "succeededCount"), int(spec, "completions").unwrap_or(0));
    if count.is_none() && !is_set(rule, "succeededIndexes") {
        errors.required(path, "at least one of succeededCount or succeededIndexes must be specified");
    }
    let count_path = format!("{path}.succeededCount");
    errors.non_negative(&count_path, count);
    if let Some(count) = count.filter(|count| *count > completions) {
        let detail = format!("must be less than or equal to {completions} (the number of specified completions)");
        errors.invalid(&count_path, count, detail);
    }
    if is_empty(rule, "succeededIndexes") {
        return;
    }
    let (indexes, field) = (text(rule, "succeededIndexes"), format!("{path}.succeededIndexes"));
    if indexes.len() > MAX_INDEXES {
        errors.too_long(&field, MAX_INDEXES);
        return;
    }
    match count_indexes(indexes, completions) {
        Err(message) => errors.invalid(&field, indexes, format!("error parsing succeededIndexes: {message}")),
        Ok(total) => {
            if let Some(count) = count.filter(|count| *count > total) {
                let detail = format!(
                    "must be less than or equal to {total} (the number of indexes in the specified succeededIndexes field)"
                );
                errors.invalid(&count_path, count, detail);
            }
        }
    }
}

/// Counts the indexes in a list such as `0,2-4`. They must be increasing and below `completions`.
fn count_indexes(text: &str, completions: i64) -> Result<i64, String> {
    let (mut total, mut previous) = (0, None);
    for interval in text.split(',') {
        if interval.split('-').count() > 2 {
            return Err(format!(
                "the fragment {interval:?} violates the requirement that an index interval can have at most two parts separated by '-'"
            ));
        }
        let mut first = None;
        for end in interval.split('-') {
            let Ok(index) = end.parse::<i32>().map(i64::from) else {
                return Err(format!("cannot convert string to integer for index: {end:?}"));
            };
            if let Some(previous) = previous.filter(|previous| index <= *previous) {
                return Err(format!("non-increasing order, previous: {previous}, current: {index}"));
            }
            if index >= completions {
                return Err(format!("too large index: {end:?}"));
            }
            total += first.map_or(1, |first| index - first);
            (first, previous) = (Some(index), Some(index));
        }
    }
    Ok(total)
}
