//! Tests of the ReplicaSet controller's decisions and status. The last argument of `decide` limits the number of Pods
//! that one reconcile creates or deletes.

use super::*;
use serde_json::json;

fn replica_set(replicas: i32, min_ready: i32) -> ReplicaSet {
    test_support::from_value(json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "rs", "generation": 2},
        "spec": {"replicas": replicas, "minReadySeconds": min_ready, "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}}}},
    }))
    .unwrap()
}

fn pod(name: &str, phase: &str, node: &str, ready: bool) -> Arc<Pod> {
    let ready = if ready { "True" } else { "False" };
    Arc::new(
        test_support::from_value(json!({
            "metadata": {"name": name, "labels": {"app": "web"}, "creationTimestamp": "2026-01-01T00:00:00Z"},
            "spec": {"nodeName": node, "containers": []},
            "status": {"phase": phase, "conditions": [
                {"type": "Ready", "status": ready, "lastTransitionTime": "2026-01-01T00:00:10Z"}]},
        }))
        .unwrap(),
    )
}

#[test]
fn missing_and_finished_pods_are_replaced() {
    let pods = [pod("a", "Running", "n1", true), pod("b", "Failed", "n1", false)];
    assert_eq!(decide(&replica_set(3, 0), &pods, 500), Step::Create(2));
    assert_eq!(decide(&replica_set(3, 0), &pods, 1), Step::Create(1), "bounded");
    assert_eq!(decide(&replica_set(1, 0), &pods, 500), Step::Nothing);
    let mut deleted = Pod::clone(&pods[0]);
    deleted.metadata.deletion_timestamp =
        Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(jiff::Timestamp::UNIX_EPOCH));
    assert_eq!(decide(&replica_set(1, 0), &[Arc::new(deleted)], 500), Step::Create(1), "a terminating Pod is replaced");
}

#[test]
fn scale_down_follows_deletion_rank() {
    let pods = [
        pod("ready", "Running", "n1", true),
        pod("crowded", "Running", "n2", true),
        pod("crowded-2", "Running", "n2", true),
        pod("unready", "Running", "n3", false),
        pod("pending", "Pending", "n4", false),
        pod("unassigned", "Pending", "", false),
    ];
    let Step::Delete(deleted) = decide(&replica_set(2, 0), &pods, 500) else { panic!("too many") };
    let names: Vec<&str> = deleted.iter().map(|pod| crate::meta::name(&pod.metadata)).collect();
    assert_eq!(names, ["unassigned", "pending", "unready", "crowded"]);
}

#[test]
fn status_has_counts_and_requeue_delay() {
    let now: jiff::Timestamp = "2026-01-01T00:00:15Z".parse().unwrap();
    let pods = [pod("a", "Running", "n", true), pod("b", "Running", "n", false)];
    let StatusUpdate { status: first, requeue_after } = status(&replica_set(2, 30), &pods, None, now);
    assert_eq!((first.replicas, first.ready_replicas, first.available_replicas), (2, Some(1), None));
    assert_eq!((first.fully_labeled_replicas, first.observed_generation), (Some(2), Some(2)));
    assert_eq!(requeue_after, Some(std::time::Duration::from_secs(25)));
    let StatusUpdate { status: later, requeue_after } = status(&replica_set(2, 5), &pods, None, now);
    assert_eq!((later.available_replicas, requeue_after), (Some(1), None));
}

#[test]
fn failure_condition_is_set_and_cleared() {
    let mut set = replica_set(1, 0);
    let at = |second| jiff::Timestamp::from_second(second).unwrap();
    let first = status(&set, &[], Some(("FailedCreate", "quota".into())), at(1)).status;
    set.status = Some(first.clone());
    let again = status(&set, &[], Some(("FailedCreate", "quota, for another Pod".into())), at(2)).status;
    assert_eq!(again, first, "the same failure does not change the status");
    assert_eq!(status(&set, &[], None, at(3)).status.conditions, None);
}

#[test]
fn replication_controller_behaves_like_replica_set() {
    let mut controller: ReplicationController = test_support::from_value(json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "rc", "generation": 2},
        "spec": {"replicas": 3, "selector": {"app": "web"}, "template": {"metadata": {"labels": {"app": "web"}}}},
        "status": {"replicas": 0},
    }))
    .unwrap();
    let pods = [pod("a", "Running", "n1", true)];
    assert_eq!(decide(&controller.as_set(), &pods, 500), Step::Create(2));
    let spec = controller.as_set().spec.clone().unwrap();
    assert!(selector(&spec.selector).matches(pods[0].metadata.labels.as_ref().unwrap()));

    let at = jiff::Timestamp::from_second(1).unwrap();
    let failure_status =
        |object: &ReplicationController| status(&object.as_set(), &pods, Some(("FailedCreate", "quota".into())), at);
    controller = controller.with_status(failure_status(&controller).status).unwrap();
    let written = controller.status.clone().unwrap();
    assert_eq!((written.replicas, written.ready_replicas, written.observed_generation), (1, Some(1), Some(2)));
    assert_eq!(written.conditions.unwrap()[0].type_, "ReplicaFailure");
    assert!(controller.with_status(failure_status(&controller).status).is_none(), "the status is unchanged");
}

#[test]
fn the_first_ready_pod_the_last_one_and_a_lost_one_are_not_partial_progress() {
    let status_with = |ready_count: usize| {
        let pods: Vec<_> = (0..4).map(|index| pod("p", "Running", "n", index < ready_count)).collect();
        status(&replica_set(4, 0), &pods, None, jiff::Timestamp::UNIX_EPOCH).status
    };
    for (before, after, expected) in [(0, 1, false), (1, 3, true), (3, 4, false), (3, 2, false), (1, 0, false)] {
        assert_eq!(is_partial_progress(&status_with(before), &status_with(after)), expected, "{before} to {after}");
    }
}
