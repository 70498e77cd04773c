//! Table and property tests for node health, taints and eviction.
//!
//! `Health::look_again` is the time left until a node's heartbeat is overdue. The "quarantine" is the time for which a
//! Pod is kept while the node that it is bound to has not registered.

use super::evict::{Eviction, eviction};
use super::health::{Health, health};
use super::*;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Node, Pod, Taint};
use proptest::prelude::*;
use scheduling::taints::{NOT_READY, UNREACHABLE, UNSCHEDULABLE, taints_by_state, taints_to_write};
use serde_json::{Value, json};
use std::time::Duration;

const GRACE: Duration = Duration::from_secs(40);
const STARTUP_GRACE: Duration = Duration::from_secs(60);
const DEFAULT_TOLERATION: Duration = Duration::from_secs(300);

fn node(spec: Value, conditions: Value) -> Node {
    test_support::from_value(json!({
        "metadata": {"name": "n"}, "spec": spec, "status": {"conditions": conditions},
    }))
    .unwrap()
}

fn ready(status: &str) -> Value {
    json!([{"type": "Ready", "status": status}])
}

fn pod(tolerations: Value) -> Pod {
    test_support::from_value(json!({
        "metadata": {"name": "p"}, "spec": {"containers": [], "tolerations": tolerations},
    }))
    .unwrap()
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(1_700_000_000 + second).unwrap()
}

fn format_taints(taints: &[Taint]) -> Vec<String> {
    taints.iter().map(|taint| format!("{}:{}", taint.key, taint.effect)).collect()
}

fn taint(key: &str, added: Option<i64>) -> Taint {
    Taint {
        key: key.to_owned(),
        effect: "NoExecute".to_owned(),
        time_added: added.map(|second| k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(second))),
        ..Taint::default()
    }
}

#[test]
fn taints_follow_from_conditions() {
    let table = [
        (json!({}), ready("True"), vec![]),
        (json!({}), json!([]), vec!["node.kubernetes.io/not-ready:NoSchedule"]),
        (
            json!({}),
            ready("False"),
            vec!["node.kubernetes.io/not-ready:NoSchedule", "node.kubernetes.io/not-ready:NoExecute"],
        ),
        (
            json!({}),
            ready("Unknown"),
            vec!["node.kubernetes.io/unreachable:NoSchedule", "node.kubernetes.io/unreachable:NoExecute"],
        ),
        (json!({"unschedulable": true}), ready("True"), vec!["node.kubernetes.io/unschedulable:NoSchedule"]),
        (
            json!({}),
            json!([{"type": "Ready", "status": "True"}, {"type": "DiskPressure", "status": "True"}]),
            vec!["node.kubernetes.io/disk-pressure:NoSchedule"],
        ),
        (
            json!({"taints": [
                {"key": "mine", "effect": "NoExecute"},
                {"key": "node.kubernetes.io/unreachable", "effect": "NoExecute"},
            ]}),
            ready("True"),
            vec!["mine:NoExecute"],
        ),
    ];
    for (spec, conditions, expected) in table {
        let node = node(spec, conditions);
        assert_eq!(format_taints(&taints_by_state(&node)), expected, "{node:?}");
    }
}

#[test]
fn new_taint_gets_time_added_and_is_not_rewritten() {
    let mut node = node(json!({}), ready("Unknown"));
    let taints = taints_to_write(&node, at(0)).unwrap();
    assert!(taints.iter().all(|taint| taint.time_added.as_ref().unwrap().0 == at(0)));
    node.spec.as_mut().unwrap().taints = Some(taints);
    assert_eq!(taints_to_write(&node, at(9)), None);
}

#[test]
fn conditions_become_unknown_after_grace_period() {
    let node = node(json!({}), ready("True"));
    let within_grace = health(&node, at(0), at(39), GRACE, STARTUP_GRACE);
    assert_eq!(within_grace, Health { conditions: vec![], look_again: Some(Duration::from_secs(1)) });
    let after_grace = health(&node, at(0), at(40), GRACE, STARTUP_GRACE);
    let result: Vec<_> = after_grace
        .conditions
        .iter()
        .map(|c| (c.type_.as_str(), c.status.as_str(), c.reason.as_deref().unwrap(), c.message.as_deref().unwrap()))
        .collect();
    assert_eq!(result[0], ("Ready", "Unknown", "NodeStatusUnknown", "Kubelet stopped posting node status."));
    assert_eq!(result[1], ("MemoryPressure", "Unknown", "NodeStatusNeverUpdated", "Kubelet never posted node status."));
    assert_eq!(result.len(), 4);
}

#[test]
fn new_node_gets_startup_grace() {
    let node = node(json!({}), json!([]));
    assert!(health(&node, at(0), at(59), GRACE, STARTUP_GRACE).conditions.is_empty());
    assert_eq!(health(&node, at(0), at(60), GRACE, STARTUP_GRACE).conditions.len(), 4);
}

#[test]
fn backwards_clock_does_not_expire_grace() {
    let node = node(json!({}), ready("True"));
    assert_eq!(health(&node, at(100), at(0), GRACE, STARTUP_GRACE).look_again, Some(GRACE));
}

#[test]
fn eviction_follows_tolerations() {
    let tolerate_unreachable = |seconds: Option<i64>| {
        let mut toleration = json!({"key": UNREACHABLE, "operator": "Exists", "effect": "NoExecute"});
        if let Some(seconds) = seconds {
            toleration["tolerationSeconds"] = json!(seconds);
        }
        json!([toleration])
    };
    let seconds = Duration::from_secs;
    let table = [
        // Each case is evaluated at second 100. The number in `taint` is the second at which it was added.
        ("no taint", json!([]), vec![], Eviction::Stays),
        ("another effect", json!([]), vec![Taint { effect: "NoSchedule".into(), ..taint("x", None) }], Eviction::Stays),
        ("not tolerated", json!([]), vec![taint("x", Some(0))], Eviction::Now),
        ("default toleration", json!([]), vec![taint(UNREACHABLE, Some(0))], Eviction::After(seconds(200))),
        ("default toleration expired", json!([]), vec![taint(NOT_READY, Some(-200))], Eviction::Now),
        ("for ever", tolerate_unreachable(None), vec![taint(UNREACHABLE, Some(-9999))], Eviction::Stays),
        (
            "for a while",
            tolerate_unreachable(Some(130)),
            vec![taint(UNREACHABLE, Some(0))],
            Eviction::After(seconds(30)),
        ),
        ("for no time", tolerate_unreachable(Some(0)), vec![taint(UNREACHABLE, Some(100))], Eviction::Now),
        ("negative", tolerate_unreachable(Some(-5)), vec![taint(UNREACHABLE, None)], Eviction::Now),
        (
            "the other taint gets the default",
            tolerate_unreachable(None),
            vec![taint(NOT_READY, Some(0))],
            Eviction::After(seconds(200)),
        ),
        (
            "everything",
            json!([{"operator": "Exists"}]),
            vec![taint("x", None), taint(NOT_READY, None)],
            Eviction::Stays,
        ),
    ];
    for (case, tolerations, taints, expected) in table {
        assert_eq!(eviction(&pod(tolerations), &taints, at(100), DEFAULT_TOLERATION), expected, "{case}");
    }
}

#[test]
fn pod_on_missing_node_is_kept_during_quarantine() {
    let pod = |metadata: Value, scheduled: Option<i64>| -> Pod {
        let scheduled = scheduled.map(
            |second| json!({"type": "PodScheduled", "status": "True", "lastTransitionTime": at(second).to_string()}),
        );
        let status = json!({"conditions": scheduled.into_iter().collect::<Vec<_>>()});
        test_support::from_value(json!({"metadata": metadata, "status": status})).unwrap()
    };
    let created = || json!({"creationTimestamp": at(0).to_string()});
    let terminating = json!({"creationTimestamp": at(0).to_string(), "deletionTimestamp": at(1).to_string()});
    for (case, pod, now, remaining) in [
        ("new", pod(created(), None), 1, Some(39)),
        ("old", pod(created(), None), 40, None),
        ("placed late", pod(created(), Some(30)), 40, Some(30)),
        ("terminating", pod(terminating, None), 2, None),
        ("from the future", pod(created(), None), -9, Some(40)),
    ] {
        assert_eq!(super::absent::quarantine_left(&pod, at(now), GRACE), remaining.map(Duration::from_secs), "{case}");
    }
}

#[test]
fn the_pods_that_finished_first_are_deleted_above_the_limit() {
    let pods = [30, 10, 20].map(|finished| {
        let state = json!({"terminated": {"exitCode": 0, "finishedAt": at(finished).to_string()}});
        let pod = json!({"status": {"containerStatuses": [{"name": "c", "state": state}]}});
        std::sync::Arc::new(test_support::from_value::<Pod>(pod).unwrap())
    });
    assert_eq!(super::absent::excess_finished(pods.to_vec(), 1), pods[1..]);
    assert!(super::absent::excess_finished(pods.to_vec(), 3).is_empty());
}

fn any_conditions() -> impl Strategy<Value = Value> {
    let status = || prop_oneof![Just("True"), Just("False"), Just("Unknown")];
    proptest::option::of((status(), status())).prop_map(|conditions| match conditions {
        Some((ready, disk)) => {
            json!([{"type": "Ready", "status": ready}, {"type": "DiskPressure", "status": disk}])
        }
        None => json!([]),
    })
}

fn any_taints() -> impl Strategy<Value = Value> {
    let key = prop_oneof![Just("a"), Just("b"), Just(NOT_READY), Just(UNREACHABLE), Just(UNSCHEDULABLE)];
    let effect = prop_oneof![Just("NoSchedule"), Just("PreferNoSchedule"), Just("NoExecute")];
    proptest::collection::btree_set((key, effect), 0..6)
        .prop_map(|taints| taints.into_iter().map(|(key, effect)| json!({"key": key, "effect": effect})).collect())
}

proptest! {
    /// Taints converge after one write, and custom taints are preserved.
    #[test]
    fn taints_converge(conditions in any_conditions(), taints in any_taints(), cordoned: bool) {
        let mut node = node(json!({"taints": taints, "unschedulable": cordoned}), conditions);
        let custom_taints = |node: &Node| -> Vec<String> {
            let taints = node.spec.as_ref().and_then(|spec| spec.taints.clone()).unwrap_or_default();
            format_taints(&taints).into_iter().filter(|taint| !taint.starts_with("node.kubernetes.io/")).collect()
        };
        let before = custom_taints(&node);
        if let Some(taints) = taints_to_write(&node, at(0)) {
            node.spec.as_mut().unwrap().taints = Some(taints);
        }
        prop_assert_eq!(taints_to_write(&node, at(1)), None);
        prop_assert_eq!(custom_taints(&node), before);
    }

    /// A Pod is evicted exactly when its toleration expires.
    #[test]
    fn eviction_happens_when_toleration_expires(tolerated in 0i64..1000, elapsed in 0i64..1000) {
        let pod = pod(json!([{"key": "x", "operator": "Exists", "tolerationSeconds": tolerated}]));
        let decided = eviction(&pod, &[taint("x", Some(0))], at(elapsed), DEFAULT_TOLERATION);
        match decided {
            Eviction::After(remaining) => prop_assert_eq!(remaining.as_secs(), (tolerated - elapsed).unsigned_abs()),
            Eviction::Now => prop_assert!(elapsed >= tolerated),
            Eviction::Stays => prop_assert!(false),
        }
    }

    /// A node's conditions are written once.
    #[test]
    fn unknown_conditions_are_written_once(conditions in any_conditions(), seconds_since_heartbeat in 0i64..200) {
        let mut node = node(json!({}), conditions);
        let result = health(&node, at(0), at(seconds_since_heartbeat), GRACE, STARTUP_GRACE);
        prop_assert_eq!(result.look_again.is_some(), seconds_since_heartbeat < if condition(&node, "Ready").is_some() { 40 } else { 60 });
        if result.look_again.is_none() {
            let mut updated = node.status.clone().unwrap().conditions.unwrap_or_default();
            updated.retain(|existing| result.conditions.iter().all(|new| new.type_ != existing.type_));
            updated.extend(result.conditions);
            node.status.as_mut().unwrap().conditions = Some(updated);
            prop_assert!(health(&node, at(0), at(seconds_since_heartbeat + 100), GRACE, STARTUP_GRACE).conditions.is_empty());
            prop_assert_eq!(condition(&node, "Ready"), Some("Unknown"));
        }
    }
}
