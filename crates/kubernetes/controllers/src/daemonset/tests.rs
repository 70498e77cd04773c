//! Tests of the DaemonSet controller's plans and status. `"h"`, `"old"` and `"new"` are template hashes. A test Pod is
//! named after its node and hash, such as `a-old`.

use super::*;
use k8s_openapi::api::apps::v1::DaemonSetSpec;
use serde_json::{Value, json};

fn set(template: Value, max_unavailable: i32) -> DaemonSet {
    test_support::from_value(json!({
        "metadata": {"name": "agent", "namespace": "n", "uid": "d", "generation": 1},
        "spec": {"selector": {"matchLabels": {"app": "agent"}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": max_unavailable}},
            "template": {"metadata": {"labels": {"app": "agent"}}, "spec": template}},
    }))
    .unwrap()
}

fn spec(set: &DaemonSet) -> &DaemonSetSpec {
    set.spec.as_ref().unwrap()
}

fn node(name: &str, labels: Value, taints: Value) -> Arc<Node> {
    Arc::new(
        test_support::from_value(json!({"metadata": {"name": name, "labels": labels}, "spec": {"taints": taints}}))
            .unwrap(),
    )
}

fn pod(daemon_set: &DaemonSet, node_name: &str, hash: &str, ready: bool) -> Arc<Pod> {
    let mut pod = decide::build_pod(daemon_set, spec(daemon_set), hash, node_name);
    pod.metadata.name = Some(format!("{node_name}-{hash}"));
    let ready = if ready { "True" } else { "False" };
    pod.status = Some(
        test_support::from_value(json!({"phase": "Running", "conditions": [
            {"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:00Z"}]}))
        .unwrap(),
    );
    Arc::new(pod)
}

fn names(pods: &[Arc<Pod>]) -> Vec<&str> {
    pods.iter().map(|pod| crate::meta::name(&pod.metadata)).collect()
}

#[test]
fn placement_respects_selectors_and_taints() {
    let now = jiff::Timestamp::now();
    let pod_spec = json!({"containers": [], "nodeSelector": {"disk": "ssd"},
        "tolerations": [{"key": "team", "operator": "Equal", "value": "a", "effect": "NoSchedule"}]});
    let daemon_set = set(pod_spec, 1);
    let nodes = [
        node("fits", json!({"disk": "ssd"}), json!([])),
        node("other-disk", json!({}), json!([])),
        node("tolerated", json!({"disk": "ssd"}), json!([{"key": "team", "value": "a", "effect": "NoSchedule"}])),
        node("untolerated", json!({"disk": "ssd"}), json!([{"key": "team", "value": "b", "effect": "NoSchedule"}])),
        node(
            "cordoned",
            json!({"disk": "ssd"}),
            json!([{"key": "node.kubernetes.io/unschedulable", "effect": "NoSchedule"}]),
        ),
    ];
    let first = plan(spec(&daemon_set), "h", &nodes, &[], now);
    assert_eq!(first.nodes_needing_pod, ["fits", "tolerated", "cordoned"]);
    // A running Pod survives a new NoSchedule taint, but not a selector mismatch.
    let pods = [
        pod(&daemon_set, "untolerated", "h", true),
        pod(&daemon_set, "other-disk", "h", true),
        pod(&daemon_set, "gone", "h", true),
    ];
    let second = plan(spec(&daemon_set), "h", &nodes, &pods, now);
    assert_eq!(names(&second.pods_to_delete), ["other-disk-h", "gone-h"]);
    let (status, _) = status(&daemon_set, spec(&daemon_set), "h", &nodes, &pods, now);
    assert_eq!((status.desired_number_scheduled, status.current_number_scheduled), (3, 0));
    assert_eq!(status.number_misscheduled, 2);
}

#[test]
fn rolling_update_respects_max_unavailable() {
    let now = jiff::Timestamp::now();
    let daemon_set = set(json!({"containers": []}), 1);
    let nodes = ["a", "b", "c"].map(|name| node(name, json!({}), json!([])));
    let all_outdated = ["a", "b", "c"].map(|name| pod(&daemon_set, name, "old", true));
    assert_eq!(names(&plan(spec(&daemon_set), "new", &nodes, &all_outdated, now).pods_to_delete), ["a-old"]);
    let mixed =
        [pod(&daemon_set, "a", "new", false), pod(&daemon_set, "b", "old", true), pod(&daemon_set, "c", "old", false)];
    assert_eq!(
        names(&plan(spec(&daemon_set), "new", &nodes, &mixed, now).pods_to_delete),
        ["c-old"],
        "an unavailable Pod is replaced immediately"
    );
    let ready =
        [pod(&daemon_set, "a", "new", true), pod(&daemon_set, "b", "old", true), pod(&daemon_set, "c", "new", true)];
    assert_eq!(names(&plan(spec(&daemon_set), "new", &nodes, &ready, now).pods_to_delete), ["b-old"]);
    let all_updated = ["a", "b", "c"].map(|name| pod(&daemon_set, name, "new", true));
    let last = plan(spec(&daemon_set), "new", &nodes, &all_updated, now);
    assert!(last.pods_to_delete.is_empty() && last.nodes_needing_pod.is_empty());
    let (status, _) = status(&daemon_set, spec(&daemon_set), "new", &nodes, &all_updated, now);
    assert_eq!(
        (status.updated_number_scheduled, status.number_available, status.number_unavailable),
        (Some(3), Some(3), None)
    );
}

#[test]
fn pod_has_template_generation_label() {
    let mut daemon_set = set(json!({"containers": []}), 1);
    daemon_set.metadata.annotations =
        Some([("deprecated.daemonset.template.generation".to_owned(), "7".to_owned())].into());
    let created = pod(&daemon_set, "a", "h", true);
    let expected = json!({"app": "agent", "controller-revision-hash": "h", "pod-template-generation": "7"});
    assert_eq!(serde_json::to_value(&created.metadata.labels).unwrap(), expected);
}

#[test]
fn duplicate_and_finished_pods_are_deleted() {
    let now = jiff::Timestamp::now();
    let daemon_set = set(json!({"containers": []}), 1);
    let nodes = [node("a", json!({}), json!([]))];
    let mut second = Pod::clone(&pod(&daemon_set, "a", "h", true));
    second.metadata.name = Some("z".into());
    let duplicates = [pod(&daemon_set, "a", "h", true), Arc::new(second)];
    assert_eq!(names(&plan(spec(&daemon_set), "h", &nodes, &duplicates, now).pods_to_delete), ["z"]);
    let mut finished = Pod::clone(&duplicates[0]);
    finished.status.as_mut().unwrap().phase = Some("Failed".into());
    let plan = plan(spec(&daemon_set), "h", &nodes, &[Arc::new(finished)], now);
    assert_eq!(
        (names(&plan.pods_to_delete), plan.nodes_needing_pod.len()),
        (vec!["a-h"], 0),
        "the replacement waits for the deletion"
    );
}

#[test]
fn surge_keeps_old_pod_until_new_pod_is_available() {
    let now = jiff::Timestamp::now();
    let mut daemon_set = set(json!({"containers": []}), 0);
    let strategy = json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": 1, "maxUnavailable": 0}});
    daemon_set.spec.as_mut().unwrap().update_strategy = test_support::from_value(strategy).unwrap();
    let nodes = ["a", "b", "c"].map(|name| node(name, json!({}), json!([])));
    let plan_summary = |pods: &[Arc<Pod>]| {
        let plan = plan(spec(&daemon_set), "new", &nodes, pods, now);
        let pods_to_delete: Vec<String> = names(&plan.pods_to_delete).into_iter().map(str::to_owned).collect();
        (plan.nodes_needing_pod.join(" "), pods_to_delete.join(" "))
    };
    let old = |node_name: &str| pod(&daemon_set, node_name, "old", true);
    let new = |node_name: &str, ready: bool| {
        let mut pod = Pod::clone(&pod(&daemon_set, node_name, "new", ready));
        pod.metadata.creation_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(now));
        Arc::new(pod)
    };
    let expect =
        |nodes_needing_pod: &str, pods_to_delete: &str| (nodes_needing_pod.to_owned(), pods_to_delete.to_owned());
    assert_eq!(plan_summary(&[old("a"), old("b"), old("c")]), expect("a", ""), "one at a time");
    let surge_started = [old("a"), new("a", false), old("b"), old("c")];
    assert_eq!(plan_summary(&surge_started), expect("", ""), "it is not available yet");
    let (status, _) = status(&daemon_set, spec(&daemon_set), "new", &nodes, &surge_started, now);
    assert_eq!((status.number_available, status.updated_number_scheduled), (Some(3), None));
    assert_eq!(plan_summary(&[old("a"), new("a", true), old("b"), old("c")]), expect("b", "a-old"));
    assert_eq!(plan_summary(&[new("a", true), old("b"), old("c")]), expect("b", ""));
    // An unavailable old Pod does not count toward the surge limit.
    let unavailable = pod(&daemon_set, "b", "old", false);
    assert_eq!(plan_summary(&[old("a"), new("a", false), unavailable.clone(), old("c")]), expect("b", ""));
    assert_eq!(plan_summary(&[old("a"), unavailable, new("b", false), old("c")]), expect("a", "b-old"));
}
