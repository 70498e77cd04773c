//! The scheduler's queue and triggers.

use super::controller::{in_order, node_matters, pod_matters, waits};
use controller_runtime::{Change, ObjectKey};
use k8s_openapi::api::core::v1::{Node, Pod};
use serde_json::{Value, json};
use std::sync::Arc;

fn merged(mut base: Value, over: Value) -> Value {
    fn merge(base: &mut Value, over: Value) {
        match (base, over) {
            (Value::Object(base), Value::Object(over)) => {
                for (key, value) in over {
                    merge(base.entry(key).or_insert(Value::Null), value);
                }
            }
            (base, over) => *base = over,
        }
    }
    merge(&mut base, over);
    base
}

fn node_json(name: &str, over: Value) -> Value {
    merged(
        json!({
            "metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}},
            "spec": {},
            "status": {
                "allocatable": {"cpu": "2", "memory": "4Gi", "pods": "10"},
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        }),
        over,
    )
}

fn node(name: &str, over: Value) -> Arc<Node> {
    Arc::new(test_support::from_value(node_json(name, over)).unwrap())
}

fn pod(name: &str, over: Value) -> Arc<Pod> {
    let base = json!({
        "metadata": {"name": name, "namespace": "default", "uid": name},
        "spec": {"containers": [{"name": "c", "image": "i"}]},
    });
    Arc::new(test_support::from_value(merged(base, over)).unwrap())
}

#[test]
fn which_pods_wait() {
    let table = [
        (json!({}), true),
        (json!({"spec": {"schedulerName": "default-scheduler"}}), true),
        (json!({"spec": {"schedulerName": "mine"}}), false),
        (json!({"spec": {"nodeName": "n"}}), false),
        (json!({"spec": {"schedulingGates": [{"name": "g"}]}}), false),
        (json!({"status": {"phase": "Failed"}}), false),
        (json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), false),
    ];
    for (over, expected) in table {
        assert_eq!(waits(&pod("p", over.clone())), expected, "{over}");
    }
}

#[test]
fn the_important_and_the_old_come_first() {
    let of = |name: &str, priority: i32, created: &str| {
        let over = json!({"metadata": {"creationTimestamp": created}, "spec": {"priority": priority}});
        (ObjectKey::new("c", "default", name), pod(name, over))
    };
    let mut pods = vec![
        of("young", 0, "2026-01-01T00:00:02Z"),
        of("b", 0, "2026-01-01T00:00:01Z"),
        of("a", 0, "2026-01-01T00:00:01Z"),
        of("high", 9, "2026-01-01T00:00:03Z"),
    ];
    in_order(&mut pods);
    let names: Vec<&str> = pods.iter().map(|(key, _)| &*key.name).collect();
    assert_eq!(names, ["high", "a", "b", "young"]);
}

#[test]
fn only_what_matters_brings_a_cluster_back() {
    let key = ObjectKey::new("c", "", "x");
    let of_nodes =
        |over: Value| Change { key: key.clone(), before: Some(node("n", json!({}))), after: Some(node("n", over)) };
    assert!(!node_matters(&of_nodes(json!({"status": {"conditions": [
        {"type": "Ready", "status": "True", "lastHeartbeatTime": "2026-01-01T00:00:00Z"},
    ]}}))));
    assert!(node_matters(&of_nodes(json!({"status": {"conditions": []}}))));
    assert!(node_matters(&of_nodes(json!({"metadata": {"labels": {"a": "b"}}}))));
    assert!(node_matters(&of_nodes(json!({"status": {"allocatable": {"cpu": "3"}}}))));
    let of_pods =
        |over: Value| Change { key: key.clone(), before: Some(pod("p", json!({}))), after: Some(pod("p", over)) };
    assert!(!pod_matters(&of_pods(json!({"status": {"conditions": [{"type": "PodScheduled", "status": "False"}]}}))));
    assert!(pod_matters(&of_pods(json!({"status": {"phase": "Failed"}}))));
    assert!(pod_matters(&of_pods(json!({"spec": {"nodeName": "n"}}))));
}
