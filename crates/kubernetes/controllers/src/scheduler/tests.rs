//! The scheduler's queue and triggers.

use super::bound::BoundPods;
use super::controller::{needs_scheduling, node_affects_scheduling, pod_affects_scheduling, sort_queue};
use controller_runtime::{Change, ObjectKey, Store};
use k8s_openapi::api::core::v1::{Node, Pod};
use scheduling::Snapshot;
use serde_json::{Value, json};
use std::sync::Arc;

fn merged(mut base: Value, overrides: Value) -> Value {
    fn merge(base: &mut Value, overrides: Value) {
        match (base, overrides) {
            (Value::Object(base), Value::Object(overrides)) => {
                for (key, value) in overrides {
                    merge(base.entry(key).or_insert(Value::Null), value);
                }
            }
            (base, overrides) => *base = overrides,
        }
    }
    merge(&mut base, overrides);
    base
}

fn node_json(name: &str, overrides: Value) -> Value {
    merged(
        json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "spec": {},
            "status": {
                "allocatable": {"cpu": "2", "memory": "4Gi", "pods": "10"},
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        }),
        overrides,
    )
}

fn node(name: &str, overrides: Value) -> Arc<Node> {
    Arc::new(test_support::from_value(node_json(name, overrides)).unwrap())
}

fn pod(name: &str, overrides: Value) -> Arc<Pod> {
    let base = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    Arc::new(test_support::from_value(merged(base, overrides)).unwrap())
}

#[test]
fn only_pending_pods_of_this_scheduler_are_queued() {
    let table = [
        (json!({}), true),
        (json!({"spec": {"schedulerName": "default-scheduler"}}), true),
        (json!({"spec": {"schedulerName": "mine"}}), false),
        (json!({"spec": {"nodeName": "n"}}), false),
        (json!({"spec": {"schedulingGates": [{"name": "g"}]}}), false),
        (json!({"status": {"phase": "Failed"}}), false),
        (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), false),
    ];
    for (overrides, expected) in table {
        assert_eq!(needs_scheduling(&pod("p", overrides.clone())), expected, "{overrides}");
    }
}

#[test]
fn queue_is_sorted_by_priority_then_age() {
    let entry = |name: &str, priority: i32, created: &str| {
        let overrides = json!({"metadata": {"creationTimestamp": created}, "spec": {"priority": priority}});
        (ObjectKey::new("c", "default", name), pod(name, overrides))
    };
    let mut pods = vec![
        entry("young", 0, "2026-01-01T00:00:02Z"),
        entry("b", 0, "2026-01-01T00:00:01Z"),
        entry("a", 0, "2026-01-01T00:00:01Z"),
        entry("high", 9, "2026-01-01T00:00:03Z"),
    ];
    sort_queue(&mut pods);
    let names: Vec<&str> = pods.iter().map(|(key, _)| &*key.name).collect();
    assert_eq!(names, ["high", "a", "b", "young"]);
}

#[test]
fn only_relevant_changes_requeue_the_cluster() {
    let key = ObjectKey::new("c", "", "x");
    let node_change = |overrides: Value| Change {
        key: key.clone(),
        before: Some(node("n", json!({}))),
        after: Some(node("n", overrides)),
    };
    assert!(!node_affects_scheduling(&node_change(json!({"status": {"conditions": [
        {"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"},
    ]}}))));
    assert!(node_affects_scheduling(&node_change(json!({"status": {"conditions": []}}))));
    assert!(node_affects_scheduling(&node_change(json!({"metadata": {"labels": {"a": "b"}}}))));
    assert!(node_affects_scheduling(&node_change(json!({"status": {"allocatable": {"cpu": "3"}}}))));
    let pod_change = |overrides: Value| Change {
        key: key.clone(),
        before: Some(pod("p", json!({}))),
        after: Some(pod("p", overrides)),
    };
    assert!(!pod_affects_scheduling(&pod_change(
        json!({"status": {"conditions": [{"type": "PodScheduled", "status": "False"}]}})
    )));
    assert!(pod_affects_scheduling(&pod_change(json!({"status": {"phase": "Failed"}}))));
    assert!(pod_affects_scheduling(&pod_change(json!({"spec": {"nodeName": "n"}}))));
}

#[test]
fn an_assumed_pod_counts_once_whenever_its_binding_arrives() {
    let containers = json!([{"name": "c", "resources": {"requests": {"cpu": "500m"}}}]);
    let [unbound, bound] =
        ["", "n"].map(|node| pod("p", json!({"spec": {"nodeName": node, "containers": containers}})));
    let store = Store::new();
    let bound_pods = BoundPods::new(&store);
    for (assumed, cached) in [(&unbound, &unbound), (&unbound, &bound), (&bound, &bound)] {
        store.apply(&"c".into(), Pod::clone(cached));
        let mut snapshot = Snapshot::new([node("n", json!({}))]);
        bound_pods.place("c", vec![(assumed.clone(), "n")], &mut snapshot);
        assert_eq!(snapshot.free("n").get("cpu"), 1500);
    }
}
