//! Converts HorizontalPodAutoscaler between `v1` and `v2`. `v1` supports only a CPU target, so other fields round-trip
//! through annotations, as upstream.

use super::cpu_metric;
use super::metrics::SOURCES;
use crate::builtin::common::value::{
    ensure_object, int_field, is_empty, is_set, list_field, object_field_mut, remove_field, set_default, set_field,
    str_field,
};
use crate::definition::{GroupVersionKind, StorageConversion};
use serde_json::{Map, Value, json};

pub(super) const API_VERSION: &str = "autoscaling/v1";
const METRICS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR_ANNOTATION: &str = "autoscaling.alpha.kubernetes.io/behavior";

/// Metric field mappings: `(source, v2 path, annotation field)`. `@` stands for `target` in a spec and `current` in a
/// status.
const FIELD_MAPPINGS: [(&str, &str, &str); 19] = [
    ("object", "describedObject", "target"),
    ("object", "metric.name", "metricName"),
    ("object", "metric.selector", "selector"),
    ("object", "@.value", "@Value"),
    ("object", "@.averageValue", "averageValue"),
    ("pods", "metric.name", "metricName"),
    ("pods", "metric.selector", "selector"),
    ("pods", "@.averageValue", "@AverageValue"),
    ("resource", "name", "name"),
    ("resource", "@.averageUtilization", "@AverageUtilization"),
    ("resource", "@.averageValue", "@AverageValue"),
    ("containerResource", "name", "name"),
    ("containerResource", "container", "container"),
    ("containerResource", "@.averageUtilization", "@AverageUtilization"),
    ("containerResource", "@.averageValue", "@AverageValue"),
    ("external", "metric.name", "metricName"),
    ("external", "metric.selector", "metricSelector"),
    ("external", "@.value", "@Value"),
    ("external", "@.averageValue", "@AverageValue"),
];

/// Returns the conversions to (`keep`) and from (`show`) the storage version, `v2`.
pub(crate) fn storage_conversion() -> StorageConversion {
    let (group, version, kind) = ("autoscaling".into(), "v2".into(), "HorizontalPodAutoscaler".into());
    StorageConversion { gvk: GroupVersionKind { group, version, kind }, keep: to_v2, show: to_v1 }
}

/// Converts from `v1` to `v2`, dropping malformed annotations.
pub(super) fn to_v2(autoscaler: &mut Value) {
    set_field(autoscaler, "apiVersion", "autoscaling/v2");
    let [metrics, current, conditions, behavior] = take_annotations(autoscaler);
    if let Some(spec) = object_field_mut(autoscaler, "spec") {
        let mut v2_metrics: Vec<Value> =
            into_list(metrics).iter().map(|metric| metric_to_v2(metric, "target")).collect();
        if let Some(utilization) = int_field(spec, "targetCPUUtilizationPercentage") {
            v2_metrics.push(cpu_metric(utilization));
        }
        remove_field(spec, "targetCPUUtilizationPercentage");
        if !v2_metrics.is_empty() {
            set_field(spec, "metrics", v2_metrics);
        }
        if let Some(behavior) = behavior {
            set_field(spec, "behavior", recase_keys(&behavior, str::to_ascii_lowercase));
        }
    }
    if (current.is_some() || conditions.is_some()) && ensure_object(autoscaler, "status").is_none() {
        return;
    }
    if let Some(status) = object_field_mut(autoscaler, "status") {
        let annotated_metrics = into_list(current);
        if !annotated_metrics.is_empty() {
            set_field(
                status,
                "currentMetrics",
                annotated_metrics.iter().map(|metric| metric_to_v2(metric, "current")).collect::<Vec<_>>(),
            );
        } else if let Some(utilization) = int_field(status, "currentCPUUtilizationPercentage") {
            let current = json!({"averageUtilization": utilization});
            let metric = json!({"type": "Resource", "resource": {"name": "cpu", "current": current}});
            set_field(status, "currentMetrics", json!([metric]));
        }
        remove_field(status, "currentCPUUtilizationPercentage");
        if let Some(conditions) = conditions {
            set_field(status, "conditions", conditions);
        }
    }
}

/// Converts from `v2` to `v1`.
fn to_v1(autoscaler: &mut Value) {
    set_field(autoscaler, "apiVersion", API_VERSION);
    // Discard user-written conversion annotations; the fields are authoritative.
    take_annotations(autoscaler);
    let mut annotations = Map::new();
    if let Some(spec) = object_field_mut(autoscaler, "spec") {
        let mut other_metrics = list_field(spec, "metrics").to_vec();
        if let Some(index) = other_metrics.iter().position(|metric| cpu_utilization(metric, "target").is_some()) {
            let utilization = cpu_utilization(&other_metrics.remove(index), "target");
            set_field(spec, "targetCPUUtilizationPercentage", utilization);
        }
        remove_field(spec, "metrics");
        if !other_metrics.is_empty() {
            let other_metrics: Vec<Value> = other_metrics.iter().map(|metric| metric_to_v1(metric, "target")).collect();
            annotations.insert(METRICS_ANNOTATION.into(), json!(other_metrics).to_string().into());
        }
        if is_set(spec, "behavior") {
            // Upstream serializes this annotation with Go field names.
            let behavior = recase_keys(&spec["behavior"], str::to_ascii_uppercase);
            annotations.insert(BEHAVIOR_ANNOTATION.into(), behavior.to_string().into());
        }
        remove_field(spec, "behavior");
    }
    if let Some(status) = object_field_mut(autoscaler, "status") {
        // The CPU metric also stays in the annotation, since it can hold more than a utilization.
        let metrics = list_field(status, "currentMetrics").to_vec();
        if let Some(utilization) = metrics.iter().find_map(|metric| cpu_utilization(metric, "current")) {
            set_field(status, "currentCPUUtilizationPercentage", utilization);
        }
        if !metrics.is_empty() {
            let metrics: Vec<Value> = metrics.iter().map(|metric| metric_to_v1(metric, "current")).collect();
            annotations.insert(CURRENT_METRICS_ANNOTATION.into(), json!(metrics).to_string().into());
        }
        if !is_empty(status, "conditions") {
            annotations.insert(CONDITIONS_ANNOTATION.into(), status["conditions"].to_string().into());
        }
        remove_field(status, "currentMetrics");
        remove_field(status, "conditions");
        set_default(status, "currentReplicas", 0);
        set_default(status, "desiredReplicas", 0);
    }
    let metadata = object_field_mut(autoscaler, "metadata").filter(|_| !annotations.is_empty());
    if let Some(object_annotations) = metadata.and_then(|metadata| ensure_object(metadata, "annotations")) {
        object_annotations.extend(annotations);
    }
}

/// Removes and parses the annotations for metrics, current metrics, conditions and behavior.
fn take_annotations(autoscaler: &mut Value) -> [Option<Value>; 4] {
    let Some(metadata) = object_field_mut(autoscaler, "metadata") else {
        return [const { None }; 4];
    };
    let taken =
        [METRICS_ANNOTATION, CURRENT_METRICS_ANNOTATION, CONDITIONS_ANNOTATION, BEHAVIOR_ANNOTATION].map(|name| {
            let annotation = object_field_mut(metadata, "annotations")?.as_object_mut()?.remove(name)?;
            serde_json::from_str(annotation.as_str()?).ok()
        });
    if taken.iter().any(Option::is_some) && is_empty(metadata, "annotations") {
        remove_field(metadata, "annotations");
    }
    taken
}

fn into_list(value: Option<Value>) -> Vec<Value> {
    match value {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

/// Returns the utilization if this is a CPU resource metric. `value_field` is `target` or `current`.
fn cpu_utilization(metric: &Value, value_field: &str) -> Option<i64> {
    let resource = &metric["resource"];
    let is_cpu = str_field(metric, "type") == "Resource" && str_field(resource, "name") == "cpu";
    int_field(&resource[value_field], "averageUtilization").filter(|_| is_cpu)
}

/// Converts a `v2` metric to the annotation format.
fn metric_to_v1(metric: &Value, value_field: &str) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for (_, source_field) in SOURCES.iter().filter(|(_, source_field)| metric[source_field].is_object()) {
        let mut source = Map::new();
        for (_, v2_path, v1_field) in FIELD_MAPPINGS.iter().filter(|(source_type, _, _)| source_type == source_field) {
            let path = v2_path.replace('@', value_field);
            if let Some(value) = path.split('.').try_fold(&metric[source_field], |value, name| value.get(name)) {
                source.insert(v1_field.replace('@', value_field), value.clone());
            }
        }
        set_field(&mut converted, source_field, source);
    }
    converted
}

/// Converts a metric from the annotation format to `v2`.
fn metric_to_v2(metric: &Value, value_field: &str) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for (_, source_field) in SOURCES.iter().filter(|(_, source_field)| metric[source_field].is_object()) {
        let mut source = json!({});
        for (_, v2_path, v1_field) in FIELD_MAPPINGS.iter().filter(|(source_type, _, _)| source_type == source_field) {
            let value = match metric[source_field].get(v1_field.replace('@', value_field)) {
                None | Some(Value::Null) => continue,
                Some(value) => value.clone(),
            };
            match v2_path.replace('@', value_field).split_once('.') {
                Some((outer, inner)) => {
                    if let Some(outer) = ensure_object(&mut source, outer) {
                        outer.insert(inner.to_owned(), value);
                    }
                }
                None => set_field(&mut source, v2_path, value),
            }
        }
        if let Some(target) = object_field_mut(&mut source, value_field).filter(|_| value_field == "target") {
            let type_ = if is_set(target, "averageUtilization") {
                "Utilization"
            } else if is_set(target, "averageValue") {
                "AverageValue"
            } else {
                "Value"
            };
            set_field(target, "type", type_);
        }
        set_field(&mut converted, source_field, source);
    }
    converted
}

/// Recursively applies `change_case` to the first letter of every key, and drops nulls.
fn recase_keys(value: &Value, change_case: fn(&str) -> String) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, value)| !value.is_null());
            fields
                .map(|(name, value)| {
                    let (head, rest) = name.split_at_checked(1).unwrap_or((name, ""));
                    (change_case(head) + rest, recase_keys(value, change_case))
                })
                .collect()
        }
        Value::Array(items) => items.iter().map(|item| recase_keys(item, change_case)).collect(),
        other => other.clone(),
    }
}
