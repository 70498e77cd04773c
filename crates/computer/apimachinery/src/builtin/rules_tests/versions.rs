//! Kinds that are served in two forms and kept in one: autoscalers and Events.

use super::*;
use proptest::prelude::*;

/// What is kept of an object of this version.
fn keep(kind: &str, object: &Value) -> Value {
    let mut object = object.clone();
    (definition(kind).kept_as.as_ref().unwrap().keep)(&mut object);
    object
}

/// What is kept, as an object of this version.
fn show(kind: &str, object: &Value) -> Value {
    let mut object = object.clone();
    (definition(kind).kept_as.as_ref().unwrap().show)(&mut object);
    object
}

const OLDER: &str = "autoscaling/v1 HorizontalPodAutoscaler";
const NEWER: &str = "autoscaling/v2 HorizontalPodAutoscaler";

#[test]
fn versions_are_kept_as_kinds_that_are_served() {
    for definition in all() {
        if let Some(kept_as) = &definition.kept_as {
            let kept = all().iter().find(|other| other.gvk == kept_as.gvk).unwrap();
            assert!(kept.kept_as.is_none());
            assert_eq!(kept.names, definition.names);
        }
    }
}

#[test]
fn autoscalers_of_the_older_version_say_the_rest_in_annotations() {
    let pods = json!({
        "type": "Pods",
        "pods": {"metric": {"name": "requests"}, "target": {"type": "AverageValue", "averageValue": "100"}},
    });
    let used = json!({"type": "Resource", "resource": {"name": "cpu", "current": {
        "averageUtilization": 42, "averageValue": "42m",
    }}});
    let kept = json!({
        "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
        "spec": {
            "scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "minReplicas": 1, "maxReplicas": 3,
            "metrics": [pods, {"type": "Resource", "resource": {"name": "cpu", "target": {
                "type": "Utilization", "averageUtilization": 50,
            }}}],
            "behavior": {"scaleDown": {"selectPolicy": "Min", "policies": [{"type": "Pods", "value": 1}]}},
        },
        "status": {
            "currentReplicas": 2, "desiredReplicas": 3, "currentMetrics": [used],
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
    assert_eq!(show(OLDER, &kept), expected);
    assert_eq!(keep(OLDER, &expected), kept);
    let shown = ["Reference", "Targets", "MinPods", "MaxPods", "Replicas"];
    let seen = ["Deployment/d", "<unknown>/100, cpu: <unknown>/50%", "1", "3", "2"];
    assert_eq!(cells(&row("HorizontalPodAutoscaler", kept), &shown), seen);
    assert_eq!(cells(&row("HorizontalPodAutoscaler", expected), &shown), seen);
}

#[test]
fn autoscalers_look_at_the_cpu_if_they_are_not_told_otherwise() {
    let bare = json!({
        "metadata": {"name": "h"},
        "spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 3, "behavior": {"scaleUp": {}}},
    });
    let stored = good(NEWER, bare.clone(), None);
    let target = json!({"type": "Utilization", "averageUtilization": 80});
    assert_eq!(stored["spec"]["metrics"], json!([{"type": "Resource", "resource": {"name": "cpu", "target": target}}]));
    assert_eq!(stored["spec"]["behavior"]["scaleUp"]["policies"][0]["value"], 4);
    assert_eq!(stored["spec"]["behavior"]["scaleDown"]["selectPolicy"], "Max");
    assert_eq!(good(NEWER, stored.clone(), Some(&stored)), stored);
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
        let errors = wrong(NEWER, with(bare.clone(), field, value), None);
        assert!(errors.contains(&expected.to_owned()), "{errors:?}");
    }
}

fn metric(at: &'static str) -> impl Strategy<Value = Value> {
    let name = || "[a-z]{1,8}";
    let amount = || (1..1000_u32).prop_map(|amount| amount.to_string());
    let named = |name: String| json!({"name": name, "selector": {"matchLabels": {"a": "b"}}});
    prop_oneof![
        (name(), amount()).prop_map(move |(name, amount)| {
            json!({"type": "Pods", "pods": {"metric": named(name), at: {"type": "AverageValue", "averageValue": amount}}})
        }),
        (name(), amount(), any::<bool>()).prop_map(move |(name, amount, average)| {
            let target = match average {
                true => json!({"type": "AverageValue", "averageValue": amount}),
                false => json!({"type": "Value", "value": amount}),
            };
            json!({"type": "External", "external": {"metric": named(name), at: target}})
        }),
        (name(), amount()).prop_map(move |(name, amount)| {
            let object = json!({"apiVersion": "v1", "kind": "Service", "name": "s"});
            json!({"type": "Object", "object": {
                "describedObject": object, "metric": {"name": name}, at: {"type": "Value", "value": amount},
            }})
        }),
        (prop_oneof!["cpu", "memory"], 1..100_u32, any::<bool>()).prop_map(move |(name, share, container)| {
            let target = json!({"type": "Utilization", "averageUtilization": share});
            match container {
                true => json!({"type": "ContainerResource", "containerResource": {
                    "name": name, "container": "c", at: target,
                }}),
                false => json!({"type": "Resource", "resource": {"name": name, at: target}}),
            }
        }),
    ]
}

fn sorted(mut autoscaler: Value) -> Value {
    // The version that knows of the CPU only tells it apart from the others.
    if let Some(metrics) = autoscaler["spec"]["metrics"].as_array_mut() {
        metrics.sort_by_key(ToString::to_string);
    }
    autoscaler
}

proptest! {
    #[test]
    fn autoscalers_lose_nothing_in_the_older_version(
        metrics in prop::collection::vec(metric("target"), 1..5), least in prop::option::of(1..5_u32),
    ) {
        let mut kept = json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "h"},
            "spec": {"maxReplicas": 5, "metrics": metrics},
        });
        if let Some(least) = least {
            kept["spec"]["minReplicas"] = least.into();
        }
        prop_assert_eq!(sorted(keep(OLDER, &show(OLDER, &kept))), sorted(kept));
    }

    #[test]
    fn what_the_older_version_says_survives(
        least in prop::option::of(1..5_u32), share in prop::option::of(1..100_u32), used in prop::option::of(1..100_u32),
        label in "[a-z]{1,5}",
    ) {
        let mut given = json!({
            "apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": "h", "annotations": {"a": label}},
            "spec": {"scaleTargetRef": {"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"}, "maxReplicas": 5},
            "status": {"currentReplicas": 1, "desiredReplicas": 2},
        });
        for (part, field, value) in [
            ("spec", "minReplicas", least),
            ("spec", "targetCPUUtilizationPercentage", share),
            ("status", "currentCPUUtilizationPercentage", used),
        ] {
            if let Some(value) = value {
                given[part][field] = value.into();
            }
        }
        let mut shown = show(OLDER, &keep(OLDER, &given));
        // What is used is told a second time, with more.
        shown["metadata"]["annotations"].as_object_mut().unwrap().retain(|name, _| name == "a");
        prop_assert_eq!(shown, given);
    }
}

const OF_GROUP: &str = "events.k8s.io/v1 Event";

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
    let kept = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": "e", "namespace": "n"},
        "eventTime": "2026-01-01T00:04:00.000000Z", "type": "Normal", "reason": "Started", "action": "Start",
        "message": "Started container c", "involvedObject": {"kind": "Pod", "name": "p", "namespace": "n"},
        "reportingComponent": "kubelet", "reportingInstance": "node",
    });
    assert_eq!(keep(OF_GROUP, &event()), kept);
    assert_eq!(show(OF_GROUP, &kept), event());
    let shown = ["Last Seen", "Object", "Source", "Message", "Count"];
    let seen = ["60s", "pod/p", "kubelet, node", "Started container c", "1"];
    assert_eq!(cells(&row("Event", kept), &shown), seen);
    assert_eq!(cells(&row("Event", event()), &shown), seen);
    let old = json!({
        "apiVersion": "v1", "kind": "Event", "metadata": {"name": "e"}, "count": 3, "source": {"component": "kubelet"},
        "firstTimestamp": "2026-01-01T00:00:00Z", "lastTimestamp": "2026-01-01T00:01:00Z",
    });
    let shown = show(OF_GROUP, &old);
    assert_eq!((&shown["deprecatedCount"], &shown["deprecatedSource"]["component"]), (&json!(3), &json!("kubelet")));
    assert_eq!(keep(OF_GROUP, &shown), old);
}

#[test]
fn events_of_the_newer_group_say_more() {
    good(OF_GROUP, event(), None);
    let but = |field: &str, value: Value| {
        let mut event = event();
        event[field] = value;
        event
    };
    for (event, expected) in [
        (but("eventTime", Value::Null), "eventTime: Required value"),
        (but("action", json!("")), "action: Required value"),
        (but("type", json!("Odd")), "type: Invalid value: \"\": has invalid value: Odd"),
        (but("deprecatedCount", json!(2)), "count: Invalid value: \"\": needs to be unset"),
        (
            but("regarding", json!({"namespace": "other"})),
            "involvedObject.namespace: Invalid value: \"other\": does not match event.namespace",
        ),
    ] {
        assert_eq!(wrong(OF_GROUP, event, None)[0], expected);
    }
    let stored = good(OF_GROUP, event(), None);
    good(
        OF_GROUP,
        but("series", json!({"count": 2, "lastObservedTime": "2026-01-01T00:05:00.000000Z"})),
        Some(&stored),
    );
    assert_eq!(
        wrong(OF_GROUP, but("note", json!("other")), Some(&stored)),
        ["note: Invalid value: \"other\": field is immutable"]
    );
}
