//! Validates a `NodeSelector`.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{list, text};
use crate::validation::{label_value, qualified_name};
use serde_json::Value;

/// Checks a selector at `path`.
pub(crate) fn validate(errors: &mut Errors, selector: &Value, path: &str) {
    let terms = list(selector, "nodeSelectorTerms");
    if terms.is_empty() {
        errors.required(&format!("{path}.nodeSelectorTerms"), "must have at least one node selector term");
    }
    for (i, term) in terms.iter().enumerate() {
        self::term(errors, term, &format!("{path}.nodeSelectorTerms[{i}]"));
    }
}

/// Checks one term of a selector.
pub(crate) fn term(errors: &mut Errors, term: &Value, path: &str) {
    for (i, expression) in list(term, "matchExpressions").iter().enumerate() {
        requirement(errors, expression, &format!("{path}.matchExpressions[{i}]"));
    }
    for (i, field) in list(term, "matchFields").iter().enumerate() {
        field_requirement(errors, field, &format!("{path}.matchFields[{i}]"));
    }
}

fn requirement(errors: &mut Errors, requirement: &Value, path: &str) {
    let (key, values) = (text(requirement, "key"), list(requirement, "values"));
    match text(requirement, "operator") {
        "In" | "NotIn" if values.is_empty() => {
            errors.required(&format!("{path}.values"), "must be specified when `operator` is 'In' or 'NotIn'");
        }
        "Exists" | "DoesNotExist" if !values.is_empty() => {
            let detail = "may not be specified when `operator` is 'Exists' or 'DoesNotExist'";
            errors.forbidden(&format!("{path}.values"), detail);
        }
        "Gt" | "Lt" if values.len() != 1 => {
            let detail = "must be specified single value when `operator` is 'Lt' or 'Gt'";
            errors.required(&format!("{path}.values"), detail);
        }
        "In" | "NotIn" | "Exists" | "DoesNotExist" | "Gt" | "Lt" => {}
        other => errors.invalid(&format!("{path}.operator"), other, "not a valid selector operator"),
    }
    errors.each_invalid(&format!("{path}.key"), key, qualified_name(key));
    for (i, value) in values.iter().filter_map(Value::as_str).enumerate() {
        errors.each_invalid(&format!("{path}.values[{i}]"), value, label_value(value));
    }
}

fn field_requirement(errors: &mut Errors, requirement: &Value, path: &str) {
    let operator = text(requirement, "operator");
    if !matches!(operator, "In" | "NotIn") {
        errors.invalid(&format!("{path}.operator"), operator, "not a valid selector operator");
    } else if list(requirement, "values").len() != 1 {
        let detail = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
        errors.required(&format!("{path}.values"), detail);
    }
    let key = text(requirement, "key");
    if key != "metadata.name" {
        errors.invalid(&format!("{path}.key"), key, "not a valid field selector key");
    }
}
