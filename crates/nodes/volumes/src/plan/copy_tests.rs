//! Tests of the decisions about clones and snapshots.
//!
//! The test cluster is limited to 4 GiB. Claim `a` is bound to the 1 GiB image `pvc-a`.

use super::tests::{bound_claim, claim, volume};
use super::*;
use crate::snapshots::objects::{GROUP, MODE_CHANGE_ANNOTATION};
use serde_json::{Value, json};

fn object<T: serde::de::DeserializeOwned>(value: &Value) -> Arc<T> {
    Arc::new(test_support::from_value(value.clone()).unwrap())
}

fn image(handle: &str, state: ImageState) -> (String, Image) {
    (handle.to_owned(), Image { bytes: 1 << 30, state })
}

fn copy_of(source: &str) -> ImageState {
    ImageState::Reserved { source: source.to_owned() }
}

fn inventory() -> Inventory {
    Inventory {
        claims: vec![object(&bound_claim("1Gi"))],
        volumes: vec![object(&volume("Delete", "Bound"))],
        snapshots: Vec::new(),
        contents: Vec::new(),
        images: [image("pvc-a", ImageState::Committed)].into(),
        max_bytes: 4 << 30,
        max_volumes: 8,
        account: None,
    }
}

/// The content of the VolumeSnapshot `daily`, whose image is `snapshot-c`.
fn content() -> Value {
    json!({"metadata": {"name": "snapcontent-s", "uid": "c", "finalizers": [FINALIZER]}, "spec": {
        "driver": DRIVER, "deletionPolicy": "Delete", "source": {"volumeHandle": "pvc-a"},
        "sourceVolumeMode": "Filesystem", "volumeSnapshotRef": {"namespace": "", "name": "daily", "uid": "s"}}})
}

fn ready_content() -> Value {
    let mut content = content();
    content["status"] = json!({"readyToUse": true, "snapshotHandle": "snapshot-c", "restoreSize": 1 << 30});
    content
}

fn with_snapshot(content: &Value, state: Option<ImageState>) -> Inventory {
    let mut inventory = inventory();
    inventory.snapshots.push(object(&json!({"metadata": {"name": "daily", "uid": "s"}})));
    inventory.contents.push(object(content));
    inventory.images.extend(state.map(|state| image("snapshot-c", state)));
    inventory
}

fn claim_from(kind: &str, name: &str, size: &str) -> Value {
    let mut claim = claim("b", size);
    let group = (kind == "VolumeSnapshot").then_some(GROUP);
    claim["spec"]["dataSourceRef"] = json!({"apiGroup": group, "kind": kind, "name": name});
    claim
}

/// Adds claims to an inventory, runs the planner, and describes the steps as text.
fn steps(mut inventory: Inventory, claims: &[Value]) -> String {
    inventory.claims.extend(claims.iter().map(object));
    let describe = |step| match step {
        Step::Reserve { source, bytes, .. } => format!("reserve {} from {source}", quantity(bytes)),
        Step::Reject { message, .. } | Step::FailContent { message, .. } => message,
        Step::ReleaseContent { deletes_image, .. } => if deletes_image { "delete" } else { "retain" }.to_owned(),
        other => format!("{other:?}").chars().take_while(char::is_ascii_alphabetic).collect(),
    };
    plan(&inventory).into_iter().map(describe).collect::<Vec<String>>().join(", ")
}

#[test]
fn a_clone_needs_a_source_that_fits_in_its_namespace() {
    let clone = |size| claim_from("PersistentVolumeClaim", "a", size);
    assert_eq!(steps(inventory(), &[clone("2Gi")]), "reserve 2Gi from pvc-a");
    assert!(steps(inventory(), &[clone("512Mi")]).starts_with("the source has 1Gi"));
    assert!(steps(inventory(), &[clone("4Gi")]).starts_with("4Gi more would exceed"));
    for (section, field, value, expected) in [
        ("metadata", "namespace", json!("other"), "the source claim a does not exist"),
        ("spec", "volumeMode", json!("Block"), "the source has volumeMode Filesystem"),
        ("spec", "dataSourceRef", json!({"kind": "PersistentVolumeClaim", "name": "a", "namespace": "x"}), "namespace"),
    ] {
        let mut clone = clone("1Gi");
        clone[section][field] = value;
        assert!(steps(inventory(), &[clone]).contains(expected), "{expected}");
    }
    let mut impostor = claim("impostor", "1Gi");
    impostor["spec"]["volumeName"] = "pvc-a".into();
    let clone = claim_from("PersistentVolumeClaim", "impostor", "1Gi");
    assert_eq!(steps(inventory(), &[impostor, clone]), "waiting for the source claim impostor to be bound");
}

#[test]
fn a_copy_keeps_its_deleted_source_until_it_is_complete_or_cancelled() {
    let with_deleted_source = |state| {
        let mut inventory = inventory();
        (inventory.claims, inventory.volumes) = (Vec::new(), vec![object(&volume("Delete", "Released"))]);
        inventory.images.extend([image("pvc-b", state)]);
        inventory
    };
    let clone = [claim_from("PersistentVolumeClaim", "a", "1Gi")];
    assert_eq!(steps(with_deleted_source(copy_of("pvc-a")), &clone), "Copy");
    assert_eq!(steps(with_deleted_source(ImageState::Pending), &clone), "Delete, Provision");
    assert_eq!(steps(with_deleted_source(copy_of("pvc-a")), &[]), "Discard, Delete");
}

#[test]
fn a_snapshot_that_waits_for_capacity_keeps_its_deleted_source() {
    let deletes_source = |content: &Value, state| {
        let volumes = vec![object(&volume("Delete", "Released"))];
        let inventory = Inventory { claims: Vec::new(), volumes, max_bytes: 1 << 30, ..with_snapshot(content, state) };
        plan(&inventory).iter().any(|step| matches!(step, Step::Delete(_)))
    };
    assert!(!deletes_source(&content(), None));
    assert!(deletes_source(&content(), Some(ImageState::Pending)));
    assert!(deletes_source(&ready_content(), None), "a lost image is not copied again");
    let mut cancelled = content();
    cancelled["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    assert!(deletes_source(&cancelled, None));
}

#[test]
fn a_snapshot_is_taken_once_and_counts_toward_the_limits() {
    assert_eq!(steps(with_snapshot(&content(), None), &[]), "reserve 1Gi from pvc-a");
    assert_eq!(steps(with_snapshot(&content(), Some(copy_of("pvc-a"))), &[]), "Copy");
    assert_eq!(steps(with_snapshot(&content(), Some(ImageState::Pending)), &[]), "CompleteContent");
    assert_eq!(steps(with_snapshot(&ready_content(), Some(ImageState::Committed)), &[]), "");
    assert!(steps(with_snapshot(&ready_content(), None), &[]).starts_with("this cluster has no snapshot"));

    let rejection = steps(with_snapshot(&ready_content(), Some(ImageState::Committed)), &[claim("b", "3Gi")]);
    assert!(rejection.contains("(2Gi in use)") && rejection.ends_with("count as volumes: snapshot-c"), "{rejection}");
    let account = Some(Budget { limit: 2 << 30, used_elsewhere: 1 << 30 });
    let rejection = steps(Inventory { account, ..with_snapshot(&content(), None) }, &[]);
    assert!(rejection.contains("the account's volume limit"), "{rejection}");
}

#[test]
fn a_handle_names_only_an_image_of_its_own_kind_and_cluster() {
    for (source, expected) in [
        (json!({"volumeHandle": "../../other/volumes/pvc-a"}), "this cluster has no volume"),
        (json!({"snapshotHandle": "snapshot-of-another-cluster"}), "this cluster has no snapshot"),
        (json!({"snapshotHandle": "pvc-a"}), "this cluster has no snapshot"),
    ] {
        let mut content = content();
        content["spec"]["source"] = source;
        assert!(steps(with_snapshot(&content, None), &[]).starts_with(expected), "{content}");
        content["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert_eq!(steps(Inventory { snapshots: Vec::new(), ..with_snapshot(&content, None) }, &[]), "retain");
    }
}

#[test]
fn a_claim_is_restored_only_from_the_bound_content() {
    let restore = |content: &Value, mode: &str| {
        let mut claim = claim_from("VolumeSnapshot", "daily", "2Gi");
        claim["spec"]["volumeMode"] = mode.into();
        steps(with_snapshot(content, Some(ImageState::Committed)), &[claim])
    };
    let mut content = ready_content();
    assert_eq!(restore(&content, "Filesystem"), "reserve 2Gi from snapshot-c");
    assert!(restore(&content, "Block").starts_with("the source has volumeMode Filesystem"));
    content["metadata"]["annotations"] = json!({MODE_CHANGE_ANNOTATION: "true"});
    assert_eq!(restore(&content, "Block"), "reserve 2Gi from snapshot-c");
    content["spec"]["volumeSnapshotRef"]["namespace"] = "other".into();
    assert_eq!(restore(&content, "Filesystem"), "waiting for the VolumeSnapshot daily to be ready");
}

#[test]
fn the_image_of_a_snapshot_is_deleted_only_when_nothing_needs_it() {
    let mut content = ready_content();
    content["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
    let bound = |content: &Value| with_snapshot(content, Some(ImageState::Committed));
    let released = |content: &Value| Inventory { snapshots: Vec::new(), ..bound(content) };
    assert_eq!(steps(bound(&content), &[]), "");
    assert_eq!(steps(released(&content), &[]), "delete");

    let mut restoring = released(&content);
    restoring.images.extend([image("pvc-b", copy_of("snapshot-c"))]);
    assert_eq!(steps(restoring, &[claim_from("VolumeSnapshot", "daily", "1Gi")]), "Copy");
    let (mut shared, mut imported) = (released(&content), ready_content());
    imported["spec"]["source"] = json!({"snapshotHandle": "snapshot-c"});
    shared.contents.push(object(&imported));
    assert_eq!(steps(shared, &[]), "retain");
    content["spec"]["deletionPolicy"] = "Retain".into();
    assert_eq!(steps(released(&content), &[]), "retain");
}
