//! Conversion tests for the kinds served in two versions: HorizontalPodAutoscaler and Event.
//!
//! `assert_valid` and `errors_for` default and validate an object, and return the result or the error messages. Their
//! last argument is the stored object for an update, or `None` for a create.

use super::*;
use proptest::prelude::*;

/// Converts an object to the storage version. `kept_as` holds the conversions in both directions.
fn to_storage(kind: &str, object: &Value) -> Value {
    let mut object = object.clone();
    (definition(kind).kept_as.as_ref().unwrap().keep)(&mut object);
    object
}

/// Converts a stored object to the version in `kind`.
fn from_storage(kind: &str, object: &Value) -> Value {
    let mut object = object.clone();
    (definition(kind).kept_as.as_ref().unwrap().show)(&mut object);
    object
}

const HPA_V1: &str = "autoscaling/v1 HorizontalPodAutoscaler";
const HPA_V2: &str = "autoscaling/v2 HorizontalPodAutoscaler";

#[test]
fn storage_versions_are_served() {
    for definition in all() {
        if let Some(conversion) = &definition.kept_as {
            let stored = all().iter().find(|other| other.gvk == conversion.gvk).unwrap();
            assert!(stored.kept_as.is_none());
            assert_eq!(stored.names, definition.names);
        }
    }
}

#[test]
fn hpa_v1_stores_extra_fields_in_annotations() {
    let pods_metric = json!({
        "type": "Pods",
        "pods": {"metric": {"name": "requests"}, "target": {"type": "AverageValue", "averageValue": "100"}},
    });
    let current_cpu = json!({"type": "Resource", "resource": {"name": "cpu", "current": {
        "averageUtilization": 42, "averageValue": "42m",
    }}});
    let stored = json!({
        "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
        "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "minReplicas": 1, "maxReplicas": 3,
            "metrics": [pods_metric, {"type": "Resource", "resource": {"name": "cpu", "target": {
                "type": "Utilization", "averageUtilization": 50,
            }}}],
            "behavior": {"scaleDown": {"selectPolicy": "Min", "policies": [{"type": "Pods", "value": 1}]}},
        },
        "status": {
            "currentReplicas": 2, "desiredReplicas": 3, "currentMetrics": [current_cpu],
            "conditions": [{"type": "AbleToScale", "status": "True"}],
        },
    });
    let prefix = "autoscaling.alpha.kubernetes.io";
    let expected = json!({
        "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler",
        "metadata": {"name": "h", "annotations": {
            format!("{prefix}/metrics"):
                r#"[{"pods":{"metricName":"requests","targetAverageValue":"100"},"type":"Pods"}]"#,
            format!("{prefix}/behavior"):
                r#"{"ScaleDown":{"Policies":[{"Type":"Pods","Value":1}],"SelectPolicy":"Min"}}"#,
            format!("{prefix}/conditions"): r#"[{"status":"True","type":"AbleToScale"}]"#,
            format!("{prefix}/current-metrics"):
                r#"[{"resource":{"currentAverageUtilization":42,"currentAverageValue":"42m","name":"cpu"},"type":"Resource"}]"#,
        }},
        "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "minReplicas": 1, "maxReplicas": 3,
            "targetCPUUtilizationPercentage": 50,
        },
        "status": {"currentReplicas": 2, "desiredReplicas": 3, "currentCPUUtilizationPercentage": 42},
    });
    assert_eq!(from_storage(HPA_V1, &stored), expected);
    assert_eq!(to_storage(HPA_V1, &expected), stored);
    let headings = ["Reference", "Targets", "MinPods", "MaxPods", "Replicas"];
    let expected_cells = ["Deployment/d", "<unknown>/100, cpu: <unknown>/50%", "1", "3", "2"];
    assert_eq!(cells(&table_row("HorizontalPodAutoscaler", stored), &headings), expected_cells);
    assert_eq!(cells(&table_row("HorizontalPodAutoscaler", expected), &headings), expected_cells);
}

#[test]
fn hpa_defaults_and_validation() {
    let minimal = json!({
        "metadata": {"name": "h"},
        "spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 3, "behavior": {"scaleUp": {}}},
    });
    let stored = assert_valid(HPA_V2, minimal.clone(), None);
    let target = json!({"type": "Utilization", "averageUtilization": 80});
    assert_eq!(stored["spec"]["metrics"], json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]));
    assert_eq!(stored["spec"]["behavior"]["scaleUp"]["policies"][0]["value"], 4);
    assert_eq!(stored["spec"]["behavior"]["scaleDown"]["selectPolicy"], "Max");
    assert_eq!(assert_valid(HPA_V2, stored.clone(), Some(&stored)), stored);
    for (field, value, expected) in [
        ("maxReplicas", json!(0), "spec.maxReplicas: Required value: must be set and greater than 0"),
        ("minReplicas", json!(4), "spec.maxReplicas: Invalid value: 3: must be greater than or equal to `minReplicas`"),
        ("minReplicas", json!(0), "spec.minReplicas: Invalid value: 0: must be greater than or equal to 1"),
        ("scaleTargetRef", json!({"kind": "Deployment"}), "spec.scaleTargetRef.name: Required value"),
        (
            "metrics",
            json!([{"type": "Pods"}]),
            "spec.metrics[0].pods: Required value: must populate information for the given metric source",
        ),
        (
            "metrics",
            json!([{"type": "Resource", "resource": {"name": "cpu", "target": {"type": "Utilization"}}}]),
            "spec.metrics[0].resource.target.averageUtilization: Required value: must set either a target raw value or a \
             target utilization",
        ),
        (
            "behavior",
            json!({"scaleUp": {"policies": []}}),
            "spec.behavior.scaleUp.policies: Required value: must specify at least one Policy",
        ),
    ] {
        let errors = errors_for(HPA_V2, with_spec(minimal.clone(), field, value), None);
        assert!(errors.contains(&expected.to_owned()), "{errors:?}");
    }
}

fn arbitrary_metric(value_field: &'static str) -> impl Strategy<Value = Value> {
    let name = || "[a-z]{1,8}";
    let amount = || (1..1000_u32).prop_map(|amount| amount.to_string());
    let metric_identifier = |name: String| json!({"name": name, "selector": {"matchLabels": {"a": "b"}}});
    prop_oneof![
        (name(), amount()).prop_map(move |(name, amount)| {
            json!({"type": "Pods", "pods": {"metric": metric_identifier(name), value_field: {"type": "AverageValue", "averageValue": amount}}})
        }),
        (name(), amount(), any::<bool>()).prop_map(move |(name, amount, average)| {
            let target = match average {
                true => json!({"type": "AverageValue", "averageValue": amount}),
                false => json!({"type": "Value", "value": amount}),
            };
            json!({"type": "External", "external": {"metric": metric_identifier(name), value_field: target}})
        }),
        (name(), amount()).prop_map(move |(name, amount)| {
            let object = json!({"apiVersion": "v1", "kind": "Service", "name": "s"});
            json!({"type": "Object", "object": {
                "describedObject": object, "metric": {"name": name}, value_field: {"type": "Value", "value": amount},
            }})
        }),
        (prop_oneof!["cpu", "memory"], 1..100_u32, any::<bool>()).prop_map(move |(name, utilization, container)| {
            let target = json!({"type": "Utilization", "averageUtilization": utilization});
            match container {
                true => json!({"type": "ContainerResource", "containerResource": {
                    "name": name, "container": "c", value_field: target,
                }}),
                false => json!({"type": "Resource", "resource": {"name": name, value_field: target}}),
            }
        }),
    ]
}

fn with_sorted_metrics(mut autoscaler: Value) -> Value {
    // A round trip through v1 moves the CPU metric to the end.
    if let Some(metrics) = autoscaler["spec"]["metrics"].as_array_mut() {
        metrics.sort_by_key(ToString::to_string);
    }
    autoscaler
}

proptest! {
    #[test]
    fn hpa_round_trips_through_v1(
        metrics in prop::collection::vec(arbitrary_metric("target"), 1..5), min_replicas in prop::option::of(1..5_u32),
    ) {
        let mut stored = json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
            "spec": {"maxReplicas": 5, "metrics": metrics},
        });
        if let Some(min_replicas) = min_replicas {
            stored["spec"]["minReplicas"] = min_replicas.into();
        }
        prop_assert_eq!(with_sorted_metrics(to_storage(HPA_V1, &from_storage(HPA_V1, &stored))), with_sorted_metrics(stored));
    }

    #[test]
    fn hpa_round_trips_through_v2(
        min_replicas in prop::option::of(1..5_u32), utilization in prop::option::of(1..100_u32), current_utilization in prop::option::of(1..100_u32),
        label in "[a-z]{1,5}",
    ) {
        let mut original = json!({
            "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "h", "annotations": {"a": label}},
            "spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 5},
            "status": {"currentReplicas": 1, "desiredReplicas": 2},
        });
        for (section, field, value) in [
            ("spec", "minReplicas", min_replicas),
            ("spec", "targetCPUUtilizationPercentage", utilization),
            ("status", "currentCPUUtilizationPercentage", current_utilization),
        ] {
            if let Some(value) = value {
                original[section][field] = value.into();
            }
        }
        let mut round_tripped = from_storage(HPA_V1, &to_storage(HPA_V1, &original));
        // Conversion also records the current utilization in an annotation.
        round_tripped["metadata"]["annotations"].as_object_mut().unwrap().retain(|name, _| name == "a");
        prop_assert_eq!(round_tripped, original);
    }
}

const EVENTS_V1: &str = "events.k8s.io/v1 Event";

fn event() -> Value {
    json!({
        "apiVersion": "events.k8s.io/v1", "kind": "Event", "metadata": {"name": "e", "namespace": "n"},
        "eventTime": "2026-01-01T00:04:00.000000Z", "type": "Normal", "reason": "Started", "action": "Start",
        "note": "Started container c", "regarding": {"kind": "Pod", "name": "p", "namespace": "n"},
        "reportingController": "kubelet", "reportingInstance": "node",
    })
}

#[test]
fn events_are_one_kind_in_two_groups() {
    let stored = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "n"},
        "eventTime": "2026-01-01T00:04:00.000000Z", "type": "Normal", "reason": "Started", "action": "Start",
        "message": "Started container c", "involvedObject": {"kind": "Pod", "name": "p", "namespace": "n"},
        "reportingComponent": "kubelet", "reportingInstance": "node",
    });
    assert_eq!(to_storage(EVENTS_V1, &event()), stored);
    assert_eq!(from_storage(EVENTS_V1, &stored), event());
    let headings = ["Last Seen", "Object", "Source", "Message", "Count"];
    let expected_cells = ["60s", "pod/p", "kubelet, node", "Started container c", "1"];
    assert_eq!(cells(&table_row("Event", stored), &headings), expected_cells);
    assert_eq!(cells(&table_row("Event", event()), &headings), expected_cells);
    let old = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "count": 3, "source": {"component": "kubelet"},
        "firstTimestamp": "2026-01-01T00:00:00Z", "lastTimestamp": "2026-01-01T00:01:00Z",
    });
    let converted = from_storage(EVENTS_V1, &old);
    assert_eq!(
        (&converted["deprecatedCount"], &converted["deprecatedSource"]["component"]),
        (&json!(3), &json!("kubelet"))
    );
    assert_eq!(to_storage(EVENTS_V1, &converted), old);
}

#[test]
fn events_v1_has_stricter_validation() {
    assert_valid(EVENTS_V1, event(), None);
    let event_with = |field: &str, value: Value| {
        let mut event = event();
        event[field] = value;
        event
    };
    for (event, expected) in [
        (event_with("eventTime", Value::Null), "eventTime: Required value"),
        (event_with("action", json!("")), "action: Required value"),
        (event_with("type", json!("Odd")), "type: Invalid value: \"\": has invalid value: Odd"),
        (event_with("deprecatedCount", json!(2)), "count: Invalid value: \"\": needs to be unset"),
        (
            event_with("regarding", json!({"namespace": "other"})),
            "involvedObject.namespace: Invalid value: \"other\": does not match event.namespace",
        ),
    ] {
        assert_eq!(errors_for(EVENTS_V1, event, None)[0], expected);
    }
    let stored = assert_valid(EVENTS_V1, event(), None);
    assert_valid(
        EVENTS_V1,
        event_with("series", json!({"count": 2, "lastObservedTime": "2026-01-01T00:05:00.000000Z"})),
        Some(&stored),
    );
    assert_eq!(
        errors_for(EVENTS_V1, event_with("note", json!("other")), Some(&stored)),
        ["note: Invalid value: \"other\": field is immutable"]
    );
}
