//! Validates HorizontalPodAutoscaler metrics.

use super::reference;
use crate::builtin::common::errors::Errors;
use crate::builtin::common::value::{int, is_empty, is_set, text};
use crate::builtin::groups::core::template::label_selector;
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
    let type_ = text(metric, "type");
    if type_.is_empty() {
        errors.required(&format!("{path}.type"), "must specify a metric source type");
    }
    let expected = SOURCES.iter().find(|(known, _)| *known == type_).map(|(_, field)| *field);
    if expected.is_none() {
        let supported = ["ContainerResource", "External", "Object", "Pods", "Resource"];
        errors.unsupported(&format!("{path}.type"), type_, &supported);
    }
    let present: Vec<&str> = SOURCES.iter().map(|(_, field)| *field).filter(|field| is_set(metric, field)).collect();
    if let Some(first) = present.first() {
        source(errors, &metric[first], first, &format!("{path}.{first}"));
    }
    if let Some(expected) = expected.filter(|expected| !present.contains(expected)) {
        errors.required(&format!("{path}.{expected}"), "must populate information for the given metric source");
    }
    if present.len() > 1 {
        for other in present.iter().filter(|field| Some(**field) != expected) {
            errors.forbidden(&format!("{path}.{other}"), "must populate the given metric source only");
        }
    }
}

fn source(errors: &mut Errors, source: &Value, kind: &str, path: &str) {
    let target = &source["target"];
    let (value, average) = (is_set(target, "value"), is_set(target, "averageValue"));
    match kind {
        "object" => {
            reference(errors, &source["describedObject"], &format!("{path}.describedObject"));
            identifier(errors, &source["metric"], &format!("{path}.metric"));
            if !value && !average {
                let detail = "must set either a target value or averageValue";
                errors.required(&format!("{path}.target.averageValue"), detail);
            }
        }
        "external" => {
            identifier(errors, &source["metric"], &format!("{path}.metric"));
            match (value, average) {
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
            identifier(errors, &source["metric"], &format!("{path}.metric"));
            if !average {
                let detail = "must specify a positive target averageValue";
                errors.required(&format!("{path}.target.averageValue"), detail);
            }
        }
        _ => resource(errors, source, kind, path),
    }
    self::target(errors, target, &format!("{path}.target"));
}

fn resource(errors: &mut Errors, source: &Value, kind: &str, path: &str) {
    if kind == "containerResource" && is_empty(source, "container") {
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

fn identifier(errors: &mut Errors, metric: &Value, path: &str) {
    let name = text(metric, "name");
    if name.is_empty() {
        errors.required(&format!("{path}.name"), "must specify a metric name");
    } else {
        errors.each_invalid(&format!("{path}.name"), name, path_segment(name));
    }
    if is_set(metric, "selector") {
        label_selector(errors, &metric["selector"], &format!("{path}.selector"));
    }
}

fn target(errors: &mut Errors, target: &Value, path: &str) {
    match text(target, "type") {
        "" => errors.required(&format!("{path}.type"), "must specify a metric target type"),
        "Utilization" | "Value" | "AverageValue" => {}
        other => {
            errors.invalid(&format!("{path}.type"), other, "must be either Utilization, Value, or AverageValue");
        }
    }
    for field in ["value", "averageValue"] {
        let amount = target.get(field).and_then(|amount| Quantity::from_value(amount).ok());
        if let Some(amount) = amount.filter(|amount| amount.is_zero() || amount.is_negative()) {
            errors.invalid(&format!("{path}.{field}"), amount.to_string(), "must be positive");
        }
    }
    if let Some(share) = int(target, "averageUtilization").filter(|share| *share < 1) {
        errors.invalid(&format!("{path}.averageUtilization"), share, "must be greater than 0");
    }
}
