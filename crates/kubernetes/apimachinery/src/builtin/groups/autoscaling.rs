//! `autoscaling`: HorizontalPodAutoscaler. Objects are defaulted, validated and stored as `v2`; the `v1` module
//! converts to and from it.

mod columns;
mod metrics;
pub(crate) mod v1;

pub(crate) use columns::columns;

use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::canonicalize_quantity;
use crate::builtin::common::value::{
    int_field, is_empty, is_set, list_field, list_items_mut, object_field_mut, set_default, set_default_str, set_field,
    str_field,
};
use crate::builtin::kind::Kind;
use crate::definition::Rules;
use crate::definition::Scope::Namespaced;
use crate::quantity::Quantity;
use crate::status::FieldError;
use crate::validation::path_segment;
use serde_json::{Value, json};

const AUTOSCALER: Rules = Rules { default: Some(default_autoscaler), prepare: Some(prepare), validate: Some(validate) };

/// Default CPU target, as a percentage of the request.
const DEFAULT_CPU_UTILIZATION: i64 = 80;
/// Maximum stabilization window, in seconds.
const MAX_STABILIZATION_SECONDS: i64 = 3600;
/// Maximum scaling policy period, in seconds.
const MAX_PERIOD_SECONDS: i64 = 1800;

/// `v2` comes first because it is the preferred and storage version.
pub(super) fn kinds() -> Vec<Kind> {
    let kind = |package| {
        Kind::new("autoscaling", package, "HorizontalPodAutoscaler", "horizontalpodautoscalers", Namespaced)
            .short_name("hpa")
            .in_all_category()
            .status_subresource()
            .columns(columns())
    };
    vec![kind("autoscaling.v2").rules(AUTOSCALER), kind("autoscaling.v1").stored_as(v1::storage_conversion())]
}

fn default_autoscaler(autoscaler: &mut Value) {
    let Some(spec) = object_field_mut(autoscaler, "spec") else {
        return;
    };
    set_default(spec, "minReplicas", 1);
    if is_empty(spec, "metrics") {
        set_field(spec, "metrics", json!([cpu_metric(DEFAULT_CPU_UTILIZATION)]));
    }
    for metric in list_items_mut(spec, "metrics") {
        for (_, source) in metrics::SOURCES {
            if let Some(target) = object_field_mut(metric, source).and_then(|source| object_field_mut(source, "target"))
            {
                canonicalize_quantity(target, "value");
                canonicalize_quantity(target, "averageValue");
            }
        }
    }
    let Some(behavior) = object_field_mut(spec, "behavior") else {
        return;
    };
    let percent_policy = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    for (direction, policies) in [
        ("scaleUp", json!([{"type": "Pods", "value": 4, "periodSeconds": 15}, percent_policy])),
        ("scaleDown", json!([percent_policy])),
    ] {
        set_default(behavior, direction, json!({}));
        if let Some(scaling_rules) = object_field_mut(behavior, direction) {
            if direction == "scaleUp" {
                set_default(scaling_rules, "stabilizationWindowSeconds", 0);
            }
            set_default_str(scaling_rules, "selectPolicy", "Max");
            set_default(scaling_rules, "policies", policies);
        }
    }
}

/// Builds a CPU utilization metric.
fn cpu_metric(utilization: impl Into<Value>) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": utilization.into()});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set_field(new, "status", json!({"desiredReplicas": 0}));
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let (min_replicas, max_replicas) = (int_field(spec, "minReplicas"), int_field(spec, "maxReplicas").unwrap_or(0));
    if let Some(min_replicas) = min_replicas.filter(|min_replicas| *min_replicas < 1) {
        errors.invalid("spec.minReplicas", min_replicas, "must be greater than or equal to 1");
    }
    match max_replicas {
        0 => errors.required("spec.maxReplicas", "must be set and greater than 0"),
        ..0 => errors.invalid("spec.maxReplicas", max_replicas, "must be greater than or equal to 1"),
        _ => {}
    }
    if min_replicas.is_some_and(|min_replicas| max_replicas < min_replicas) {
        errors.invalid("spec.maxReplicas", max_replicas, "must be greater than or equal to `minReplicas`");
    }
    let target = &spec["scaleTargetRef"];
    validate_object_reference(&mut errors, target, "spec.scaleTargetRef");
    let api_version = str_field(target, "apiVersion");
    // ReplicationController is the only scalable core kind, and may omit `apiVersion`.
    if str_field(target, "kind") != "ReplicationController"
        && api_version.split_once('/').is_none_or(|(group, _)| group.is_empty())
    {
        errors.invalid("spec.scaleTargetRef.apiVersion", api_version, "apiVersion must specify API group");
    }
    for (i, metric) in list_field(spec, "metrics").iter().enumerate() {
        metrics::validate(&mut errors, metric, &format!("spec.metrics[{i}]"));
    }
    for direction in ["scaleUp", "scaleDown"].iter().filter(|direction| is_set(&spec["behavior"], direction)) {
        validate_scaling_rules(&mut errors, &spec["behavior"][direction], &format!("spec.behavior.{direction}"));
    }
    for field in ["currentReplicas", "desiredReplicas"] {
        errors.check_non_negative(&format!("status.{field}"), int_field(&new["status"], field));
    }
    errors.finish()
}

/// Checks a reference to an object by kind and name.
fn validate_object_reference(errors: &mut Errors, reference: &Value, path: &str) {
    for key in ["kind", "name"] {
        let field = format!("{path}.{key}");
        let value = str_field(reference, key);
        if value.is_empty() {
            errors.required(&field, "");
        } else {
            errors.add_messages(&field, value, path_segment(value));
        }
    }
    let api_version = str_field(reference, "apiVersion");
    if api_version.matches('/').count() > 1 {
        let detail = format!("unexpected GroupVersion string: {api_version}");
        errors.invalid(&format!("{path}.apiVersion"), api_version, detail);
    }
}

fn validate_scaling_rules(errors: &mut Errors, scaling_rules: &Value, path: &str) {
    if let Some(window_seconds) = int_field(scaling_rules, "stabilizationWindowSeconds") {
        let field = format!("{path}.stabilizationWindowSeconds");
        if window_seconds < 0 {
            errors.invalid(&field, window_seconds, "must be greater than or equal to zero");
        } else if window_seconds > MAX_STABILIZATION_SECONDS {
            errors.invalid(
                &field,
                window_seconds,
                format!("must be less than or equal to {MAX_STABILIZATION_SECONDS}"),
            );
        }
    }
    let select_policy = str_field(scaling_rules, "selectPolicy");
    if !matches!(select_policy, "Disabled" | "Max" | "Min") {
        errors.unsupported(&format!("{path}.selectPolicy"), select_policy, &["Disabled", "Max", "Min"]);
    }
    if list_field(scaling_rules, "policies").is_empty() {
        errors.required(&format!("{path}.policies"), "must specify at least one Policy");
    }
    for (i, policy) in list_field(scaling_rules, "policies").iter().enumerate() {
        let path = format!("{path}.policies[{i}]");
        for field in ["value", "periodSeconds"] {
            let number = int_field(policy, field).unwrap_or(0);
            if number <= 0 {
                errors.invalid(&format!("{path}.{field}"), number, "must be greater than zero");
            }
        }
        if let Some(period) = int_field(policy, "periodSeconds").filter(|period| *period > MAX_PERIOD_SECONDS) {
            let detail = format!("must be less than or equal to {MAX_PERIOD_SECONDS}");
            errors.invalid(&format!("{path}.periodSeconds"), period, detail);
        }
        let type_ = str_field(policy, "type");
        if !matches!(type_, "Pods" | "Percent") {
            errors.unsupported(&format!("{path}.type"), type_, &["Percent", "Pods"]);
        }
    }
    let tolerance = scaling_rules.get("tolerance").and_then(|tolerance| Quantity::from_value(tolerance).ok());
    if let Some(tolerance) = tolerance.filter(|tolerance| tolerance.is_negative()) {
        errors.invalid(&format!("{path}.tolerance"), tolerance.to_string(), "must be greater than or equal to 0");
    }
}
