//! `autoscaling`: HorizontalPodAutoscaler. Objects are defaulted, validated and stored as `v2`; the `v1` module
//! converts to and from it.

mod columns;
mod metrics;
pub(crate) mod v1;

pub(crate) use columns::columns;

use crate::builtin::common::errors::Errors;
use crate::builtin::common::quantities::canonical;
use crate::builtin::common::value::{default, default_text, each, existing, int, is_empty, is_set, list, set, text};
use crate::builtin::kind::Kind;
use crate::definition::Rules;
use crate::definition::Scope::Namespaced;
use crate::quantity::Quantity;
use crate::status::FieldError;
use crate::validation::path_segment;
use serde_json::{Value, json};

const AUTOSCALER: Rules = Rules { default: Some(default_autoscaler), prepare: Some(prepare), validate: Some(validate) };

/// Default CPU target, as a percentage of the request.
const DEFAULT_UTILIZATION: i64 = 80;
/// Maximum stabilization window, in seconds.
const MAX_WINDOW: i64 = 3600;
/// Maximum scaling policy period, in seconds.
const MAX_PERIOD: i64 = 1800;

/// `v2` comes first because it is the preferred and storage version.
pub(super) fn kinds() -> Vec<Kind> {
    let kind = |package| {
        Kind::new("autoscaling", package, "HorizontalPodAutoscaler", "horizontalpodautoscalers", Namespaced)
            .short("hpa")
            .all()
            .status()
            .columns(columns())
    };
    vec![kind("autoscaling.v2").rules(AUTOSCALER), kind("autoscaling.v1").kept_as(v1::kept_as())]
}

fn default_autoscaler(autoscaler: &mut Value) {
    let Some(spec) = existing(autoscaler, "spec") else {
        return;
    };
    default(spec, "minReplicas", 1);
    if is_empty(spec, "metrics") {
        set(spec, "metrics", json!([cpu(DEFAULT_UTILIZATION)]));
    }
    for metric in each(spec, "metrics") {
        for (_, source) in metrics::SOURCES {
            if let Some(target) = existing(metric, source).and_then(|source| existing(source, "target")) {
                canonical(target, "value");
                canonical(target, "averageValue");
            }
        }
    }
    let Some(behavior) = existing(spec, "behavior") else {
        return;
    };
    let percent = json!({"type": "Percent", "value": 100, "periodSeconds": 15});
    for (direction, policies) in [
        ("scaleUp", json!([{"type": "Pods", "value": 4, "periodSeconds": 15}, percent])),
        ("scaleDown", json!([percent])),
    ] {
        default(behavior, direction, json!({}));
        if let Some(rules) = existing(behavior, direction) {
            if direction == "scaleUp" {
                default(rules, "stabilizationWindowSeconds", 0);
            }
            default_text(rules, "selectPolicy", "Max");
            default(rules, "policies", policies);
        }
    }
}

/// Builds a CPU utilization metric.
fn cpu(utilization: impl Into<Value>) -> Value {
    let target = json!({"type": "Utilization", "averageUtilization": utilization.into()});
    json!({"type": "Resource", "resource": {"name": "cpu", "target": target}})
}

fn prepare(new: &mut Value, old: Option<&Value>) {
    if old.is_none() {
        set(new, "status", json!({"desiredReplicas": 0}));
    }
}

fn validate(new: &Value, _: Option<&Value>) -> Vec<FieldError> {
    let mut errors = Errors::default();
    let spec = &new["spec"];
    let (min, max) = (int(spec, "minReplicas"), int(spec, "maxReplicas").unwrap_or(0));
    if let Some(min) = min.filter(|min| *min < 1) {
        errors.invalid("spec.minReplicas", min, "must be greater than or equal to 1");
    }
    match max {
        0 => errors.required("spec.maxReplicas", "must be set and greater than 0"),
        ..0 => errors.invalid("spec.maxReplicas", max, "must be greater than or equal to 1"),
        _ => {}
    }
    if min.is_some_and(|min| max < min) {
        errors.invalid("spec.maxReplicas", max, "must be greater than or equal to `minReplicas`");
    }
    let target = &spec["scaleTargetRef"];
    reference(&mut errors, target, "spec.scaleTargetRef");
    let version = text(target, "apiVersion");
    // ReplicationController is the only scalable core kind, and may omit `apiVersion`.
    if text(target, "kind") != "ReplicationController"
        && version.split_once('/').is_none_or(|(group, _)| group.is_empty())
    {
        errors.invalid("spec.scaleTargetRef.apiVersion", version, "apiVersion must specify API group");
    }
    for (i, metric) in list(spec, "metrics").iter().enumerate() {
        metrics::validate(&mut errors, metric, &format!("spec.metrics[{i}]"));
    }
    for direction in ["scaleUp", "scaleDown"].iter().filter(|direction| is_set(&spec["behavior"], direction)) {
        scaling(&mut errors, &spec["behavior"][direction], &format!("spec.behavior.{direction}"));
    }
    for field in ["currentReplicas", "desiredReplicas"] {
        errors.non_negative(&format!("status.{field}"), int(&new["status"], field));
    }
    errors.finish()
}

/// Checks a reference to an object by kind and name.
fn reference(errors: &mut Errors, reference: &Value, path: &str) {
    for part in ["kind", "name"] {
        let field = format!("{path}.{part}");
        let value = text(reference, part);
        if value.is_empty() {
            errors.required(&field, "");
        } else {
            errors.each_invalid(&field, value, path_segment(value));
        }
    }
    let version = text(reference, "apiVersion");
    if version.matches('/').count() > 1 {
        let detail = format!("unexpected GroupVersion string: {version}");
        errors.invalid(&format!("{path}.apiVersion"), version, detail);
    }
}

fn scaling(errors: &mut Errors, rules: &Value, path: &str) {
    if let Some(window) = int(rules, "stabilizationWindowSeconds") {
        let field = format!("{path}.stabilizationWindowSeconds");
        if window < 0 {
            errors.invalid(&field, window, "must be greater than or equal to zero");
        } else if window > MAX_WINDOW {
            errors.invalid(&field, window, format!("must be less than or equal to {MAX_WINDOW}"));
        }
    }
    let choice = text(rules, "selectPolicy");
    if !matches!(choice, "Disabled" | "Max" | "Min") {
        errors.unsupported(&format!("{path}.selectPolicy"), choice, &["Disabled", "Max", "Min"]);
    }
    if list(rules, "policies").is_empty() {
        errors.required(&format!("{path}.policies"), "must specify at least one Policy");
    }
    for (i, policy) in list(rules, "policies").iter().enumerate() {
        let path = format!("{path}.policies[{i}]");
        for field in ["value", "periodSeconds"] {
            let number = int(policy, field).unwrap_or(0);
            if number <= 0 {
                errors.invalid(&format!("{path}.{field}"), number, "must be greater than zero");
            }
        }
        if let Some(period) = int(policy, "periodSeconds").filter(|period| *period > MAX_PERIOD) {
            let detail = format!("must be less than or equal to {MAX_PERIOD}");
            errors.invalid(&format!("{path}.periodSeconds"), period, detail);
        }
        let type_ = text(policy, "type");
        if !matches!(type_, "Pods" | "Percent") {
            errors.unsupported(&format!("{path}.type"), type_, &["Percent", "Pods"]);
        }
    }
    let tolerance = rules.get("tolerance").and_then(|tolerance| Quantity::from_value(tolerance).ok());
    if let Some(tolerance) = tolerance.filter(|tolerance| tolerance.is_negative()) {
        errors.invalid(&format!("{path}.tolerance"), tolerance.to_string(), "must be greater than or equal to 0");
    }
}
