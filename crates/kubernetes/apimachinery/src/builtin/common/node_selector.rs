//! Validates a `NodeSelector`.

use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{list_field, str_field};
use crate::validation::{label_value, qualified_name};
use serde_json::Value;

/// Checks a selector at `path`.
pub(crate) fn validate(errors: &mut Errors, selector: &Value, path: &str) {
    let terms = list_field(selector, "nodeSelectorTerms");
    if terms.is_empty() {
        errors.required(&format!("{path}.nodeSelectorTerms"), "must have at least one node selector term");
    }
    for (i, term) in terms.iter().enumerate() {
        validate_term(errors, term, &format!("{path}.nodeSelectorTerms[{i}]"));
    }
}

/// Checks one term of a selector.
pub(crate) fn validate_term(errors: &mut Errors, term: &Value, path: &str) {
    for (i, expression) in list_field(term, "matchExpressions").iter().enumerate() {
        validate_label_requirement(errors, expression, &format!("{path}.matchExpressions[{i}]"));
    }
    for (i, field) in list_field(term, "matchFields").iter().enumerate() {
        validate_field_requirement(errors, field, &format!("{path}.matchFields[{i}]"));
    }
}

fn validate_label_requirement(errors: &mut Errors, requirement: &Value, path: &str) {
    let (key, values) = (str_field(requirement, "key"), list_field(requirement, "values"));
    match str_field(requirement, "operator") {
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
    errors.add_messages(&format!("{path}.key"), key, qualified_name(key));
    for (i, value) in values.iter().filter_map(Value::as_str).enumerate() {
        errors.add_messages(&format!("{path}.values[{i}]"), value, label_value(value));
    }
}

fn validate_field_requirement(errors: &mut Errors, requirement: &Value, path: &str) {
    let operator = str_field(requirement, "operator");
    if !matches!(operator, "In" | "NotIn") {
        errors.invalid(&format!("{path}.operator"), operator, "not a valid selector operator");
    } else if list_field(requirement, "values").len() != 1 {
        let detail = "must be only one value when `operator` is 'In' or 'NotIn' for node field selector";
        errors.required(&format!("{path}.values"), detail);
    }
    let key = str_field(requirement, "key");
    if key != "metadata.name" {
        errors.invalid(&format!("{path}.key"), key, "not a valid field selector key");
    }
}
