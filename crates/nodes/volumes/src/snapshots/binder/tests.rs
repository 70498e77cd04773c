use super::*;
use crate::snapshots::objects::DEFAULT_CLASS_ANNOTATION;
use crate::snapshots::{default_class, definitions};

fn parse<T: serde::de::DeserializeOwned>(value: &Value) -> T {
    test_support::from_value(value.clone()).unwrap()
}

fn snapshot() -> Value {
    json!({"metadata": {"namespace": "shop", "name": "daily", "uid": "s", "finalizers": [FINALIZER]},
        "spec": {"source": {"persistentVolumeClaimName": "data"}}})
}

fn content() -> Value {
    let claim = json!({"metadata": {"name": "data", "uid": "c"}, "spec": {"volumeName": "v", "volumeMode": "Block"}});
    let volume = json!({"metadata": {"name": "v"},
        "spec": {"claimRef": {"uid": "c"}, "csi": {"driver": DRIVER, "volumeHandle": "pvc-c"}}});
    let class = parse(&default_class());
    new_content(&parse(&snapshot()), Some(&class), Some(&parse(&claim)), Some(&parse(&volume))).unwrap()
}

/// Returns the name of the next step.
fn step(snapshot: &Value, content: Option<&Value>) -> String {
    let (snapshot, content): (VolumeSnapshot, Option<Content>) = (parse(snapshot), content.map(parse));
    let step = decide(&snapshot, content.as_ref()).map(|step| format!("{step:?}")).unwrap_or_default();
    step.chars().take_while(char::is_ascii_alphabetic).collect()
}

#[test]
fn a_new_content_matches_its_schema_and_names_both_sides() {
    let mut pruned = content();
    definitions()[1].schema.prune(&mut pruned);
    assert_eq!(pruned["spec"], content()["spec"]);
    assert_eq!(pruned["spec"]["source"], json!({"volumeHandle": "pvc-c"}));
    assert_eq!([&pruned["spec"]["sourceVolumeMode"], &pruned["spec"]["deletionPolicy"]], ["Block", "Delete"]);
    assert!(parse::<Content>(&content()).is_bound_to(&parse(&snapshot())));
}

#[test]
fn a_claim_that_names_the_volume_of_another_claim_is_not_copied() {
    let claim = json!({"metadata": {"name": "data", "uid": "mine"}, "spec": {"volumeName": "v"}});
    let volume = json!({"metadata": {"name": "v"},
        "spec": {"claimRef": {"uid": "theirs"}, "csi": {"driver": DRIVER, "volumeHandle": "pvc-theirs"}}});
    let error = new_content(&parse(&snapshot()), None, Some(&parse(&claim)), Some(&parse(&volume))).unwrap_err();
    assert_eq!(error, "waiting for the PersistentVolumeClaim data to be bound");
}

#[test]
fn the_status_follows_the_content_and_a_lost_content_is_not_taken_again() {
    let (mut snapshot, mut content) = (snapshot(), content());
    assert_eq!(step(&snapshot, None), "CreateContent");
    content["status"] = json!({"readyToUse": true, "restoreSize": 1 << 30, "creationTime": 1_000_000_000});
    snapshot["status"] = changed_status(&parse(&snapshot), &parse(&content)).unwrap();
    let expected = json!({"boundVolumeSnapshotContentName": "snapcontent-s", "readyToUse": true, "restoreSize": "1Gi",
        "creationTime": "1970-01-01T00:00:01Z", "error": null});
    assert_eq!(snapshot["status"], expected);
    assert_eq!(step(&snapshot, Some(&content)), "");
    assert_eq!(step(&snapshot, None), "Fail");
}

#[test]
fn only_the_snapshot_that_a_content_names_binds_and_deletes_it() {
    for (field, value, live, deleted) in [
        ("/spec/volumeSnapshotRef/uid", json!("s"), "UpdateStatus", "DeleteContent"),
        ("/spec/deletionPolicy", json!("Retain"), "UpdateStatus", "RemoveFinalizer"),
        ("/spec/volumeSnapshotRef/uid", Value::Null, "Bind", "RemoveFinalizer"),
        ("/spec/volumeSnapshotRef/uid", json!("earlier"), "Fail", "RemoveFinalizer"),
        ("/spec/volumeSnapshotRef/namespace", json!("other"), "Fail", "RemoveFinalizer"),
        ("/spec/driver", json!("example.com"), "", "RemoveFinalizer"),
    ] {
        let (mut snapshot, mut content) = (snapshot(), content());
        *content.pointer_mut(field).unwrap() = value;
        assert_eq!(step(&snapshot, Some(&content)), live, "{content}");
        snapshot["metadata"]["deletionTimestamp"] = "2026-01-01T00:00:00Z".into();
        assert_eq!(step(&snapshot, Some(&content)), deleted, "{content}");
    }
}

#[test]
fn a_default_class_of_the_user_takes_precedence() {
    let default = |name: &str, driver: &str| -> Class {
        parse(&json!({"metadata": {"name": name, "annotations": {DEFAULT_CLASS_ANNOTATION: "true"}}, "driver": driver}))
    };
    let classes = [default("own", DRIVER), parse(&default_class()), default("foreign", "example.com")];
    let mut snapshot = snapshot();
    let chosen = |snapshot: &Value| choose_class(&parse(snapshot), &classes).map(|class| class.map(Class::name));
    assert_eq!(chosen(&snapshot), Ok(Some("own")));
    snapshot["spec"]["volumeSnapshotClassName"] = "missing".into();
    assert!(chosen(&snapshot).unwrap_err().starts_with("the VolumeSnapshotClass missing does not exist"));
}
