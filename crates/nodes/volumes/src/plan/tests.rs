//! Tests of provisioning, expansion and reclaim decisions.
//!
//! A volume's data is a disk image on the host. It is *pending* until its PersistentVolume exists, and *committed*
//! afterwards. The test cluster is limited to 3 GiB and three volumes, and has at most one existing image: the 1 GiB
//! `pvc-a` of claim `a`.

use super::*;
use serde_json::{Value, json};

pub(super) fn claim(uid: &str, size: &str) -> Value {
    json!({"metadata": {"name": uid, "uid": uid, "annotations": {PROVISIONER: DRIVER}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": size}}}})
}

/// Returns claim `a`, which is bound to 1 GiB and now requests `size`.
pub(super) fn bound_claim(size: &str) -> Value {
    let mut claim = claim("a", size);
    claim["spec"]["volumeName"] = "pvc-a".into();
    claim["status"] = json!({"capacity": {"storage": "1Gi"}});
    claim
}

pub(super) fn volume(policy: &str, phase: &str) -> Value {
    json!({"metadata": {"name": "pvc-a", "finalizers": [FINALIZER]}, "status": {"phase": phase},
        "spec": {"csi": {"driver": DRIVER, "volumeHandle": "pvc-a"}, "claimRef": {"uid": "a"},
            "capacity": {"storage": "1Gi"}, "persistentVolumeReclaimPolicy": policy}})
}

const COMMITTED: Option<Image> = Some(Image { bytes: 1 << 30, state: ImageState::Committed });
const PENDING: Option<Image> = Some(Image { bytes: 1 << 30, state: ImageState::Pending });

/// Runs the planner and describes each step as text. A rejected claim appears as its error message.
fn steps(claims: &[Value], volumes: &[Value], image: Option<Image>) -> Vec<String> {
    steps_in_account(None, claims, volumes, image)
}

/// Like `steps`, with a limit that the cluster shares with the other clusters of its tenant (account).
fn steps_in_account(account: Option<Budget>, claims: &[Value], volumes: &[Value], image: Option<Image>) -> Vec<String> {
    let inventory = Inventory {
        snapshots: Vec::new(),
        contents: Vec::new(),
        claims: claims.iter().map(|claim| Arc::new(test_support::from_value(claim.clone()).unwrap())).collect(),
        volumes: volumes.iter().map(|volume| Arc::new(test_support::from_value(volume.clone()).unwrap())).collect(),
        images: image.map(|image| ("pvc-a".to_owned(), image)).into_iter().collect(),
        max_bytes: 3 << 30,
        max_volumes: 3,
        account,
    };
    let describe = |step| match step {
        Step::Provision { bytes, .. } => format!("provision {}", quantity(bytes)),
        Step::Expand { bytes, .. } => format!("expand {}", quantity(bytes)),
        Step::Reject { message, .. } => message,
        other => format!("{other:?}").split('(').next().unwrap().to_lowercase(),
    };
    plan(&inventory).into_iter().map(describe).collect()
}

#[test]
fn concurrent_claims_and_retained_images_share_the_limits() {
    let claims =
        [("b", "1.5G"), ("c", "1Gi"), ("d", "8Ei"), ("e", "1"), ("f", "1")].map(|(uid, size)| claim(uid, size));
    let steps = steps(&claims, &[], COMMITTED);
    assert_eq!([&steps[0], &steps[3]], ["provision 1431Mi", "provision 16Mi"]);
    assert!(steps[1].starts_with("1Gi more would exceed the cluster's storage limit of 3Gi (2455Mi in use)"));
    assert!(steps[1].ends_with("count too: pvc-a") && steps[2].contains("storage limit"), "{steps:?}");
    assert!(steps[4].contains("maximum of 3 volumes"), "{steps:?}");
}

#[test]
fn an_unsupported_claim_is_rejected_with_a_fix() {
    for (field, value, fix) in [
        ("dataSourceRef", json!({"apiGroup": "example.com", "kind": "Archive", "name": "b"}), "or a VolumeSnapshot"),
        ("volumeAttributesClassName", json!("fast"), "remove volumeAttributesClassName"),
        ("selector", json!({}), "remove the selector"),
    ] {
        let mut claim = claim("a", "1Gi");
        claim["spec"][field] = value;
        assert!(steps(&[claim], &[], None)[0].contains(fix), "{field}");
    }
}

#[test]
fn every_access_mode_and_volume_mode_is_provisioned() {
    for (field, value) in [
        ("accessModes", json!(["ReadWriteMany"])),
        ("accessModes", json!(["ReadOnlyMany"])),
        ("volumeMode", json!("Block")),
    ] {
        let mut claim = claim("a", "1Gi");
        claim["spec"][field] = value;
        assert_eq!(steps(&[claim], &[], None), ["provision 1Gi"], "{field}");
    }
}

#[test]
fn interrupted_provisioning_is_completed_or_undone() {
    assert_eq!(steps(&[claim("a", "1Gi")], &[], PENDING), ["provision 1Gi"]);
    assert_eq!(steps(&[claim("a", "1Gi")], &[volume("Delete", "Pending")], PENDING), ["commit"]);
    assert_eq!(steps(&[], &[], PENDING), ["discard"]);
    assert!(steps(&[], &[], COMMITTED).is_empty());
}

#[test]
fn a_missing_image_is_reported_and_never_created_again() {
    let volumes = [volume("Delete", "Bound")];
    assert!(steps(&[claim("a", "1Gi")], &volumes, None).is_empty());
    assert_eq!(steps(&[bound_claim("2Gi")], &volumes, None), ["reportmissing"]);
    let mut reported = bound_claim("1Gi");
    reported["status"]["conditions"] = json!([{"type": VOLUME_MISSING, "status": "True"}]);
    assert_eq!(steps(&[reported], &volumes, COMMITTED), ["reportfound"]);
}

#[test]
fn expansion_stays_within_the_limit() {
    let expand = |size| steps(&[bound_claim(size)], &[volume("Delete", "Bound")], COMMITTED);
    assert!(expand("1Gi").is_empty());
    assert_eq!(expand("3Gi"), ["expand 3Gi"]);
    assert!(expand("4Gi")[0].starts_with("3Gi more would exceed"));
}

#[test]
fn data_is_deleted_only_by_the_delete_policy_and_only_when_unused() {
    for (policy, phase, deleting, expected) in [
        ("Delete", "Released", false, "delete"),
        ("Delete", "Available", true, "delete"),
        ("Delete", "Available", false, ""),
        ("Delete", "Bound", true, ""),
        ("Retain", "Released", false, ""),
        ("Retain", "Released", true, "retain"),
    ] {
        let mut volume = volume(policy, phase);
        volume["metadata"]["deletionTimestamp"] = json!(deleting.then_some("2026-01-01T00:00:00Z"));
        assert_eq!(steps(&[], &[volume], COMMITTED).concat(), expected, "{policy} {phase} {deleting}");
    }
    let released = || volume("Delete", "Released");
    assert_eq!(
        steps(&[], &[released(), volume("Retain", "Bound")], COMMITTED),
        ["retain"],
        "an image that another volume uses should be kept"
    );
    assert!(
        steps(&[bound_claim("1Gi")], &[released()], COMMITTED).is_empty(),
        "a volume that was bound again should be kept"
    );
    let mut reused = released();
    reused["spec"]["claimRef"] = Value::Null;
    assert!(steps(&[], &[reused], COMMITTED).is_empty(), "a volume whose claimRef was removed should be kept");
}

#[test]
fn an_account_limit_blocks_growth_but_not_deletion() {
    let budget = Some(Budget { limit: 2 << 30, used_elsewhere: 1 << 30 });
    let rejection = "1Gi more would exceed the account's volume limit of 2Gi (2Gi in use";
    let created = steps_in_account(budget, &[claim("a", "1Gi"), claim("b", "1Gi")], &[], None);
    assert!(created[0] == "provision 1Gi" && created[1].starts_with(rejection), "{created:?}");
    let expanded = steps_in_account(budget, &[bound_claim("2Gi")], &[volume("Delete", "Bound")], COMMITTED);
    assert!(expanded[0].starts_with(rejection), "{expanded:?}");
    assert_eq!(steps_in_account(budget, &[], &[volume("Delete", "Released")], COMMITTED), ["delete"]);
}
