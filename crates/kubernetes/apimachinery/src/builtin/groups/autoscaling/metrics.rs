//! Validates HorizontalPodAutoscaler metrics.

use super::validate_object_reference;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int_field, is_empty, is_set, str_field};
use crate::builtin::groups::core::template::validate_label_selector;
use crate::quantity::Quantity;
use crate::validation::path_segment;
use serde_json::Value;

/// Metric types and their source fields, in validation order.
pub(super) const SOURCES: [(&str, &str); 5] = [
    ("Object", "object"),
    ("External", "external"),
    ("Pods", "pods"),
    ("Resource", "resource"),
    ("ContainerResource", "containerResource"),
];

/// Checks a metric at `path`.
pub(super) fn validate(errors: &mut Errors, metric: &Value, path: &str) {
    let type_ = str_field(metric, "type");
    if type_.is_empty() {
        errors.required(&format!("{path}.type"), "must specify a metric source type");
    }
    let expected_field = SOURCES.iter().find(|(known, _)| *known == type_).map(|(_, field)| *field);
    if expected_field.is_none() {
        let supported = ["ContainerResource", "External", "Object", "Pods", "Resource"];
        errors.unsupported(&format!("{path}.type"), type_, &supported);
    }
    let populated_fields: Vec<&str> =
        SOURCES.iter().map(|(_, field)| *field).filter(|field| is_set(metric, field)).collect();
    if let Some(first_field) = populated_fields.first() {
        validate_source(errors, &metric[first_field], first_field, &format!("{path}.{first_field}"));
    }
    if let Some(expected_field) = expected_field.filter(|expected_field| !populated_fields.contains(expected_field)) {
        errors.required(&format!("{path}.{expected_field}"), "must populate information for the given metric source");
    }
    if populated_fields.len() > 1 {
        for other in populated_fields.iter().filter(|field| Some(**field) != expected_field) {
            errors.forbidden(&format!("{path}.{other}"), "must populate the given metric source only");
        }
    }
}

fn validate_source(errors: &mut Errors, source: &Value, source_field: &str, path: &str) {
    let target = &source["target"];
    let (has_value, has_average_value) = (is_set(target, "value"), is_set(target, "averageValue"));
    match source_field {
        "object" => {
            validate_object_reference(errors, &source["describedObject"], &format!("{path}.describedObject"));
            validate_metric_identifier(errors, &source["metric"], &format!("{path}.metric"));
            if !has_value && !has_average_value {
                let detail = "must set either a target value or averageValue";
                errors.required(&format!("{path}.target.averageValue"), detail);
            }
        }
        "external" => {
            validate_metric_identifier(errors, &source["metric"], &format!("{path}.metric"));
            match (has_value, has_average_value) {
                (false, false) => {
                    let detail = "must set either a target value for metric or a per-pod target";
                    errors.required(&format!("{path}.target.averageValue"), detail);
                }
                (true, true) => {
                    let detail = "may not set both a target value for metric and a per-pod target";
                    errors.forbidden(&format!("{path}.target.value"), detail);
                }
                _ => {}
            }
        }
        "pods" => {
            validate_metric_identifier(errors, &source["metric"], &format!("{path}.metric"));
            if !has_average_value {
                let detail = "must specify a positive target averageValue";
                errors.required(&format!("{path}.target.averageValue"), detail);
            }
        }
        _ => validate_resource_source(errors, source, source_field, path),
    }
    validate_target(errors, target, &format!("{path}.target"));
}

fn validate_resource_source(errors: &mut Errors, source: &Value, source_field: &str, path: &str) {
    if source_field == "containerResource" && is_empty(source, "container") {
        errors.required(&format!("{path}.container"), "must specify a container");
    }
    if is_empty(source, "name") {
        errors.required(&format!("{path}.name"), "must specify a resource name");
    }
    let target = &source["target"];
    match (is_set(target, "averageUtilization"), is_set(target, "averageValue")) {
        (false, false) => {
            let detail = "must set either a target raw value or a target utilization";
            errors.required(&format!("{path}.target.averageUtilization"), detail);
        }
        (true, true) => {
            let detail = "may not set both a target raw value and a target utilization";
            errors.forbidden(&format!("{path}.target.averageValue"), detail);
        }
        _ => {}
    }
}

fn validate_metric_identifier(errors: &mut Errors, metric: &Value, path: &str) {
    let name = str_field(metric, "name");
    if name.is_empty() {
        errors.required(&format!("{path}.name"), "must specify a metric name");
    } else {
        errors.add_messages(&format!("{path}.name"), name, path_segment(name));
    }
    if is_set(metric, "selector") {
        validate_label_selector(errors, &metric["selector"], &format!("{path}.selector"));
    }
}

fn validate_target(errors: &mut Errors, target: &Value, path: &str) {
    match str_field(target, "type") {
        "" => errors.required(&format!("{path}.type"), "must specify a metric target type"),
        "Utilization" | "Value" | "AverageValue" => {}
        other => {
            errors.invalid(&format!("{path}.type"), other, "must be either Utilization, Value, or AverageValue");
        }
    }
    for field in ["value", "averageValue"] {
        let quantity = target.get(field).and_then(|quantity| Quantity::from_value(quantity).ok());
        if let Some(quantity) = quantity.filter(|quantity| quantity.is_zero() || quantity.is_negative()) {
            errors.invalid(&format!("{path}.{field}"), quantity.to_string(), "must be positive");
        }
    }
    if let Some(utilization) = int_field(target, "averageUtilization").filter(|utilization| *utilization < 1) {
        errors.invalid(&format!("{path}.averageUtilization"), utilization, "must be greater than 0");
    }
}
