//! Converts HorizontalPodAutoscaler between `v1` and `v2`. `v1` supports only a CPU target, so other fields round-trip
//! through annotations, as upstream.

use super::cpu;
use super::metrics::SOURCES;
use crate::builtin::common::value::{default, existing, int, is_empty, is_set, list, object, remove, set, text};
use crate::definition::{GroupVersionKind, StorageConversion};
use serde_json::{Map, Value, json};

pub(super) const API_VERSION: &str = "autoscaling/v1";
const METRICS: &str = "autoscaling.alpha.kubernetes.io/metrics";
const CURRENT_METRICS: &str = "autoscaling.alpha.kubernetes.io/current-metrics";
const CONDITIONS: &str = "autoscaling.alpha.kubernetes.io/conditions";
const BEHAVIOR: &str = "autoscaling.alpha.kubernetes.io/behavior";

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

/// Returns the conversion to the storage version, `v2`.
pub(crate) fn kept_as() -> StorageConversion {
    let (group, version, kind) = ("autoscaling".into(), "v2".into(), "HorizontalPodAutoscaler".into());
    StorageConversion { gvk: GroupVersionKind { group, version, kind }, keep: to_v2, show: to_v1 }
}

/// Converts from `v1` to `v2`, dropping malformed annotations.
pub(super) fn to_v2(autoscaler: &mut Value) {
    set(autoscaler, "apiVersion", "autoscaling/v2");
    let [metrics, current, conditions, behavior] = take_annotations(autoscaler);
    if let Some(spec) = existing(autoscaler, "spec") {
        let mut all: Vec<Value> = into_list(metrics).iter().map(|metric| metric_to_v2(metric, "target")).collect();
        if let Some(utilization) = int(spec, "targetCPUUtilizationPercentage") {
            all.push(cpu(utilization));
        }
        remove(spec, "targetCPUUtilizationPercentage");
        if !all.is_empty() {
            set(spec, "metrics", all);
        }
        if let Some(behavior) = behavior {
            set(spec, "behavior", recase_keys(&behavior, str::to_ascii_lowercase));
        }
    }
    if (current.is_some() || conditions.is_some()) && object(autoscaler, "status").is_none() {
        return;
    }
    if let Some(status) = existing(autoscaler, "status") {
        let annotated = into_list(current);
        if !annotated.is_empty() {
            set(
                status,
                "currentMetrics",
                annotated.iter().map(|metric| metric_to_v2(metric, "current")).collect::<Vec<_>>(),
            );
        } else if let Some(utilization) = int(status, "currentCPUUtilizationPercentage") {
            let current = json!({"averageUtilization": utilization});
            let metric = json!({"type": "Resource", "resource": {"name": "cpu", "current": current}});
            set(status, "currentMetrics", json!([metric]));
        }
        remove(status, "currentCPUUtilizationPercentage");
        if let Some(conditions) = conditions {
            set(status, "conditions", conditions);
        }
    }
}

/// Converts from `v2` to `v1`.
fn to_v1(autoscaler: &mut Value) {
    set(autoscaler, "apiVersion", API_VERSION);
    // Discard user-written conversion annotations; the fields are authoritative.
    take_annotations(autoscaler);
    let mut annotations = Map::new();
    if let Some(spec) = existing(autoscaler, "spec") {
        let mut others = list(spec, "metrics").to_vec();
        if let Some(at) = others.iter().position(|metric| utilization(metric, "target").is_some()) {
            let utilization = utilization(&others.remove(at), "target");
            set(spec, "targetCPUUtilizationPercentage", utilization);
        }
        remove(spec, "metrics");
        if !others.is_empty() {
            let others: Vec<Value> = others.iter().map(|metric| metric_to_v1(metric, "target")).collect();
            annotations.insert(METRICS.into(), json!(others).to_string().into());
        }
        if is_set(spec, "behavior") {
            // Upstream serializes this annotation with Go field names.
            let behavior = recase_keys(&spec["behavior"], str::to_ascii_uppercase);
            annotations.insert(BEHAVIOR.into(), behavior.to_string().into());
        }
        remove(spec, "behavior");
    }
    if let Some(status) = existing(autoscaler, "status") {
        // The CPU metric also stays in the annotation, since it can hold more than a utilization.
        let metrics = list(status, "currentMetrics").to_vec();
        if let Some(utilization) = metrics.iter().find_map(|metric| utilization(metric, "current")) {
            set(status, "currentCPUUtilizationPercentage", utilization);
        }
        if !metrics.is_empty() {
            let metrics: Vec<Value> = metrics.iter().map(|metric| metric_to_v1(metric, "current")).collect();
            annotations.insert(CURRENT_METRICS.into(), json!(metrics).to_string().into());
        }
        if !is_empty(status, "conditions") {
            annotations.insert(CONDITIONS.into(), status["conditions"].to_string().into());
        }
        remove(status, "currentMetrics");
        remove(status, "conditions");
        default(status, "currentReplicas", 0);
        default(status, "desiredReplicas", 0);
    }
    let metadata = existing(autoscaler, "metadata").filter(|_| !annotations.is_empty());
    if let Some(all) = metadata.and_then(|metadata| object(metadata, "annotations")) {
        all.extend(annotations);
    }
}

/// Removes and parses the annotations for metrics, current metrics, conditions and behavior.
fn take_annotations(autoscaler: &mut Value) -> [Option<Value>; 4] {
    let Some(metadata) = existing(autoscaler, "metadata") else {
        return [const { None }; 4];
    };
    let taken = [METRICS, CURRENT_METRICS, CONDITIONS, BEHAVIOR].map(|name| {
        let annotation = existing(metadata, "annotations")?.as_object_mut()?.remove(name)?;
        serde_json::from_str(annotation.as_str()?).ok()
    });
    if taken.iter().any(Option::is_some) && is_empty(metadata, "annotations") {
        remove(metadata, "annotations");
    }
    taken
}

fn into_list(value: Option<Value>) -> Vec<Value> {
    match value {
        Some(Value::Array(items)) => items,
        _ => Vec::new(),
    }
}

/// Returns the utilization if this is a CPU resource metric.
fn utilization(metric: &Value, at: &str) -> Option<i64> {
    let resource = &metric["resource"];
    let is_cpu = text(metric, "type") == "Resource" && text(resource, "name") == "cpu";
    int(&resource[at], "averageUtilization").filter(|_| is_cpu)
}

/// Converts a `v2` metric to the annotation format.
fn metric_to_v1(metric: &Value, at: &str) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for (_, kind) in SOURCES.iter().filter(|(_, kind)| metric[kind].is_object()) {
        let mut source = Map::new();
        for (_, new, old) in FIELD_MAPPINGS.iter().filter(|(source_type, _, _)| source_type == kind) {
            let part = new.replace('@', at);
            if let Some(value) = part.split('.').try_fold(&metric[kind], |value, name| value.get(name)) {
                source.insert(old.replace('@', at), value.clone());
            }
        }
        set(&mut converted, kind, source);
    }
    converted
}

/// Converts a metric from the annotation format to `v2`.
fn metric_to_v2(metric: &Value, at: &str) -> Value {
    let mut converted = json!({"type": metric["type"]});
    for (_, kind) in SOURCES.iter().filter(|(_, kind)| metric[kind].is_object()) {
        let mut source = json!({});
        for (_, new, old) in FIELD_MAPPINGS.iter().filter(|(source_type, _, _)| source_type == kind) {
            let value = match metric[kind].get(old.replace('@', at)) {
                None | Some(Value::Null) => continue,
                Some(value) => value.clone(),
            };
            match new.replace('@', at).split_once('.') {
                Some((outer, inner)) => {
                    if let Some(outer) = object(&mut source, outer) {
                        outer.insert(inner.to_owned(), value);
                    }
                }
                None => set(&mut source, new, value),
            }
        }
        if let Some(target) = existing(&mut source, at).filter(|_| at == "target") {
            let type_ = if is_set(target, "averageUtilization") {
                "Utilization"
            } else if is_set(target, "averageValue") {
                "AverageValue"
            } else {
                "Value"
            };
            set(target, "type", type_);
        }
        set(&mut converted, kind, source);
    }
    converted
}

/// Recursively applies `first` to the first letter of every key, and drops nulls.
fn recase_keys(value: &Value, first: fn(&str) -> String) -> Value {
    match value {
        Value::Object(fields) => {
            let fields = fields.iter().filter(|(_, value)| !value.is_null());
            fields
                .map(|(name, value)| {
                    let (head, rest) = name.split_at_checked(1).unwrap_or((name, ""));
                    (first(head) + rest, recase_keys(value, first))
                })
                .collect()
        }
        Value::Array(items) => items.iter().map(|item| recase_keys(item, first)).collect(),
        other => other.clone(),
    }
}
