//! Tests of the classification of Pods, and of the record of a sleep.

use super::*;
use api::sleep::SleepStatus;
use serde_json::Value;

fn pod_with(image: &str, container_status: Value) -> Pod {
    test_support::from_value(json!({
        "spec": {"containers": [{"name": "main", "image": image}]},
        "status": {"phase": "Pending", "containerStatuses": [container_status]},
    }))
    .unwrap()
}

#[test]
fn only_a_permanent_failure_of_the_current_image_counts() {
    for (image, message, expected) in [
        ("app:1", "app:1: not found", Some("image app:1, which does not exist")),
        ("app:1", "invalid reference format", Some("image app:1, whose name is invalid")),
        ("app:1", "cannot talk to registry.example", None),
        ("app:2", "app:1: not found", None),
    ] {
        let state = json!({"waiting": {"reason": "ImagePullBackOff", "message": message}});
        let pod = pod_with(image, json!({"name": "main", "image": "app:1", "state": state}));
        assert_eq!(pods::image_failure(&pod).as_deref(), expected);
    }
}

#[test]
fn only_a_permanent_configuration_error_counts() {
    for (message, expected) in [
        ("args[0] contains a NUL byte", true),
        ("args[0] exceeds Linux's limit of 128 KiB", true),
        ("container has runAsNonRoot and image will run as root", true),
        ("the mounts could not be prepared", false),
    ] {
        let state = json!({"waiting": {"reason": "CreateContainerConfigError", "message": message}});
        let pod = pod_with("app:1", json!({"name": "main", "state": state}));
        assert_eq!(pods::configuration_failure(&pod).is_some(), expected, "{message}");
    }
}

#[test]
fn a_new_version_of_a_wait_changes_the_checksum() {
    let checksum_of = |version| {
        let mut stuck = Stuck::default();
        stuck.describe("Pod", &ObjectMeta::default(), &Wait { version, ..Wait::default() });
        stuck.checksum
    };
    assert_ne!(checksum_of(1), checksum_of(2));
}

#[test]
fn a_pending_pod_has_run_once_any_container_has() {
    for (status, expected) in [
        (json!({"state": {"waiting": {}}}), true),
        (json!({"state": {"running": {}}}), false),
        (json!({"state": {"waiting": {}}, "lastState": {"terminated": {"exitCode": 1}}}), false),
    ] {
        assert_eq!(pods::has_never_run(&pod_with("app:1", status)), expected);
    }
}

#[test]
fn the_record_is_bounded_and_can_be_removed_from_the_fingerprint() {
    let mut cluster = Cluster::default();
    let fingerprint = "a-b+c".to_owned();
    cluster.status.sleep =
        Some(SleepStatus { phase: SleepPhase::Asleep, since: 0, fingerprint, required_pods: BTreeMap::new() });
    assert!(Record::read(&cluster).is_empty());
    let uids: Vec<String> = (0..=record::MAX_ENTRIES).map(|number| number.to_string()).collect();
    record::write(&mut cluster, uids.iter().map(|uid| (uid.as_str(), 77)));
    assert_eq!(Record::read(&cluster).version_of("0"), Some(77));
    assert_eq!(Record::read(&cluster).version_of(&uids[record::MAX_ENTRIES]), None);
    remove_record(&mut cluster);
    assert_eq!(cluster.status.sleep.unwrap().fingerprint, "a-b+c");
}
