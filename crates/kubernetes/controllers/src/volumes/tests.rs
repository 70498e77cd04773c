//! Table and property tests for volume binding.
//!
//! `MatchMode` names the caller that looks for a volume: the binder, the binder for a `WaitForFirstConsumer` claim
//! (`PreBoundOnly`), or the scheduler.

use super::claim::Observation;
use super::matching::{BOUND_BY_CONTROLLER, MatchMode, best_match, class_of, is_bound};
use super::*;
use crate::meta::name;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use proptest::prelude::*;
use serde_json::{Value, json};

fn merged(mut base: Value, overrides: &Value) -> Value {
    fn merge(base: &mut Value, overrides: &Value) {
        match (base, overrides) {
            (Value::Object(base), Value::Object(overrides)) => {
                for (key, value) in overrides {
                    merge(base.entry(key).or_insert(Value::Null), value);
                }
            }
            (base, overrides) => *base = overrides.clone(),
        }
    }
    merge(&mut base, overrides);
    base
}

fn claim(overrides: Value) -> PersistentVolumeClaim {
    let base = json!({
        "metadata": {"name": "data", "namespace": "n", "uid": "c", "finalizers": ["kubernetes.io/pvc-protection"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "",
            "resources": {"requests": {"storage": "5Gi"}}},
        "status": {"phase": "Pending"},
    });
    test_support::from_value(merged(base, &overrides)).unwrap()
}

fn volume(name: &str, overrides: Value) -> Arc<PersistentVolume> {
    let base = json!({
        "metadata": {"name": name, "uid": name, "finalizers": ["kubernetes.io/pv-protection"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "5Gi"}, "hostPath": {"path": "/data"},
            "persistentVolumeReclaimPolicy": "Retain"},
        "status": {"phase": "Available"},
    });
    Arc::new(test_support::from_value(merged(base, &overrides)).unwrap())
}

fn class(overrides: Value) -> Option<Arc<StorageClass>> {
    let base = json!({"metadata": {"name": "fast"}, "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "Immediate"});
    Some(Arc::new(test_support::from_value(merged(base, &overrides)).unwrap()))
}

fn volume_with_size(name: &str, size: &str) -> Arc<PersistentVolume> {
    volume(name, json!({"spec": {"capacity": {"storage": size}}}))
}

/// The name of the best volume, or an empty string.
fn best_match_name(claim: &PersistentVolumeClaim, volumes: &[Arc<PersistentVolume>], mode: MatchMode<'_>) -> String {
    best_match(claim, volumes, mode).map(|volume| name(&volume.metadata).to_owned()).unwrap_or_default()
}

#[test]
fn smallest_matching_volume_is_chosen() {
    let volumes = [
        volume_with_size("large", "20Gi"),
        volume_with_size("small", "1Gi"),
        volume_with_size("right", "6Gi"),
        volume_with_size("same", "6Gi"),
    ];
    assert_eq!(best_match_name(&claim(json!({})), &volumes, MatchMode::Binder), "right");
    let reserved = json!({"spec": {"claimRef": {"namespace": "n", "name": "data"}, "capacity": {"storage": "9Gi"}}});
    let mut with_reserved = volumes.to_vec();
    with_reserved.push(volume("kept", reserved));
    assert_eq!(best_match_name(&claim(json!({})), &with_reserved, MatchMode::Binder), "kept", "for this claim");
    assert_eq!(best_match_name(&claim(json!({})), &with_reserved, MatchMode::PreBoundOnly), "kept");
    assert_eq!(best_match_name(&claim(json!({})), &volumes, MatchMode::PreBoundOnly), "");

    // The binder prefers fewer access modes. The scheduler prefers the smallest volume.
    let shared = json!({"spec": {"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}});
    let volumes = [volume("shared", shared), volume_with_size("plain", "9Gi")];
    assert_eq!(best_match_name(&claim(json!({})), &volumes, MatchMode::Binder), "plain");
    assert_eq!(best_match_name(&claim(json!({})), &volumes, MatchMode::Scheduler(&Node::default())), "shared");
}

#[test]
fn incompatible_volumes_are_skipped() {
    let defaults = json!({});
    for (claim_patch, volume_patch, fits) in [
        (defaults.clone(), defaults.clone(), true),
        (defaults.clone(), json!({"spec": {"capacity": {"storage": "4Gi"}}}), false),
        (defaults.clone(), json!({"spec": {"storageClassName": "fast"}}), false),
        (json!({"spec": {"storageClassName": "fast"}}), json!({"spec": {"storageClassName": "fast"}}), true),
        (
            json!({"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "fast"}}}),
            json!({"spec": {"storageClassName": "fast"}}),
            true,
        ),
        (json!({"spec": {"accessModes": ["ReadWriteMany"]}}), defaults.clone(), false),
        (json!({"spec": {"volumeMode": "Block"}}), defaults.clone(), false),
        (defaults.clone(), json!({"spec": {"volumeMode": "Filesystem"}}), true),
        (json!({"spec": {"selector": {"matchLabels": {"disk": "ssd"}}}}), defaults.clone(), false),
        (
            json!({"spec": {"selector": {"matchLabels": {"disk": "ssd"}}}}),
            json!({"metadata": {"labels": {"disk": "ssd"}}}),
            true,
        ),
        (defaults.clone(), json!({"spec": {"claimRef": {"namespace": "n", "name": "other"}}}), false),
        (defaults.clone(), json!({"spec": {"claimRef": {"namespace": "n", "name": "data", "uid": "before"}}}), false),
        (defaults.clone(), json!({"status": {"phase": "Released"}}), false),
        (defaults.clone(), json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), false),
    ] {
        let chosen =
            best_match_name(&claim(claim_patch.clone()), &[volume("v", volume_patch.clone())], MatchMode::Binder);
        assert_eq!(chosen == "v", fits, "{claim_patch} {volume_patch}");
    }
}

/// Plans a claim and returns its volume name, phase, patch and event.
fn outcome(claim: &PersistentVolumeClaim, observed: &Observation) -> (String, String, Value, String) {
    let plan = super::claim::plan(claim, observed);
    let status = super::claim::status(claim, &plan);
    let bound = plan.volume_to_bind.as_ref().map(|volume| name(&volume.metadata).to_owned()).unwrap_or_default();
    let patch = super::claim::patch(claim, &plan).unwrap_or_default();
    let event = plan.event.map(|event| format!("{}: {}", event.reason, event.message)).unwrap_or_default();
    (bound, status.phase.unwrap(), patch, event)
}

#[test]
fn a_claim_is_bound_and_stays_bound() {
    let free = volume("v", json!({}));
    let observed = Observation { volumes: vec![free.clone()], ..Observation::default() };
    let unbound = claim(json!({}));
    let (bound, phase, patch, _) = outcome(&unbound, &observed);
    assert_eq!((bound.as_str(), phase.as_str()), ("v", "Bound"));
    assert_eq!(patch["spec"]["volumeName"], "v");
    assert_eq!(patch["metadata"]["annotations"]["pv.kubernetes.io/bound-by-controller"], "yes");
    let volume_patch = bind_patch(&free, &unbound).unwrap();
    assert_eq!(volume_patch["spec"]["claimRef"]["uid"], "c");
    assert_eq!(volume_patch["metadata"]["annotations"]["pv.kubernetes.io/bound-by-controller"], "yes");

    // A bound claim needs no further changes while its volume exists.
    let bound = claim(merged(patch, &json!({"status": {"phase": "Bound", "accessModes": ["ReadWriteOnce"]}})));
    let bound_volume = volume("v", volume_patch);
    let status = super::claim::status(&bound, &super::claim::plan(&bound, &Observation::default()));
    assert_eq!(status.phase.as_deref(), Some("Lost"));
    let observed = Observation { volumes: vec![bound_volume.clone()], ..Observation::default() };
    assert_eq!(outcome(&bound, &observed), ("v".into(), "Bound".into(), Value::Null, String::new()));
    assert_eq!(bind_patch(&bound_volume, &bound), None);
    assert!(is_bound(&bound) && !is_bound(&unbound));
}

#[test]
fn pending_claims_report_the_reason() {
    let fast_class = json!({"spec": {"storageClassName": "fast"}});
    let no_class = json!({"spec": {"storageClassName": null}});
    let named = json!({"spec": {"volumeName": "v"}});
    let delayed = json!({"volumeBindingMode": "WaitForFirstConsumer"});
    let with_volumes = |volumes: Vec<Arc<PersistentVolume>>| Observation { volumes, ..Observation::default() };
    let with_unscheduled_pods = |pods: &[&str]| Observation {
        class: class(delayed.clone()),
        unscheduled_pods: pods.iter().map(|pod| (*pod).to_owned()).collect(),
        volumes: vec![volume("v", fast_class.clone())],
        ..Observation::default()
    };
    let external = merged(delayed.clone(), &json!({"provisioner": "example.com/disk"}));
    let selected = merged(fast_class.clone(), &json!({"metadata": {"annotations": {SELECTED_NODE: "n1"}}}));
    for (overrides, observed, expected) in [
        (
            json!({}),
            with_volumes(vec![]),
            "FailedBinding: no persistent volumes available for this claim and no storage class is set",
        ),
        (no_class.clone(), Observation { default_class: Some("fast".into()), ..Observation::default() }, ""),
        (
            fast_class.clone(),
            with_volumes(vec![]),
            "ProvisioningFailed: storageclass.storage.k8s.io \"fast\" not found",
        ),
        (
            fast_class.clone(),
            Observation { class: class(json!({})), ..Observation::default() },
            "ProvisioningFailed: no volume plugin matched name: kubernetes.io/no-provisioner",
        ),
        (
            fast_class.clone(),
            with_unscheduled_pods(&[]),
            "WaitForFirstConsumer: waiting for first consumer to be created before binding",
        ),
        (fast_class.clone(), with_unscheduled_pods(&["p"]), "WaitForPodScheduled: waiting for pod p to be scheduled"),
        (
            fast_class.clone(),
            with_unscheduled_pods(&["p", "q"]),
            "WaitForPodScheduled: waiting for pods p,q to be scheduled",
        ),
        (
            selected,
            Observation { class: class(external), ..Observation::default() },
            "ExternalProvisioning: Waiting for a volume to be created either by the external provisioner \
             'example.com/disk' or manually by the system administrator. If volume creation is delayed, please verify \
             that the provisioner is running and correctly registered.",
        ),
        (named.clone(), with_volumes(vec![]), ""),
        (
            named.clone(),
            with_volumes(vec![volume_with_size("v", "1Gi")]),
            "VolumeMismatch: Cannot bind to requested volume \"v\": requested PV is too small",
        ),
        (
            named,
            with_volumes(vec![volume("v", json!({"spec": {"claimRef": {"namespace": "n", "name": "x"}}}))]),
            "FailedBinding: volume \"v\" already bound to a different claim.",
        ),
    ] {
        let claim = claim(overrides.clone());
        let (bound, phase, patch, event) = outcome(&claim, &observed);
        assert_eq!((bound.as_str(), phase.as_str(), event.as_str()), ("", "Pending", expected), "{overrides}");
        assert_eq!(patch["spec"]["storageClassName"] == "fast", overrides == no_class, "{overrides}");
        let requested = event.starts_with("ExternalProvisioning").then_some("example.com/disk");
        let annotation = &patch["metadata"]["annotations"]["volume.kubernetes.io/storage-provisioner"];
        assert_eq!(annotation.as_str(), requested, "{overrides}");
    }
}

#[test]
fn a_claim_whose_volume_is_gone_is_lost() {
    let bound = |volume: &str| {
        claim(json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}, "spec": {"volumeName": volume}}))
    };
    let bound_to_other_claim =
        volume("v", json!({"spec": {"claimRef": {"namespace": "n", "name": "data", "uid": "other"}}}));
    for (claim, volumes, expected) in [
        (
            bound(""),
            vec![],
            "ClaimLost: Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
        ),
        (bound("v"), vec![], "ClaimLost: Bound claim has lost its PersistentVolume. Data on the volume is lost!"),
        (
            bound("v"),
            vec![bound_to_other_claim],
            "ClaimMisbound: Two claims are bound to the same volume, this one is bound incorrectly",
        ),
    ] {
        let (_, phase, _, event) = outcome(&claim, &Observation { volumes, ..Observation::default() });
        assert_eq!((phase.as_str(), event.as_str()), ("Lost", expected));
    }
}

#[test]
fn volume_phase_follows_claim_and_reclaim_policy() {
    let reference = json!({"spec": {"claimRef": {"namespace": "n", "name": "data", "uid": "c"}}});
    let policy = |policy: &str| merged(reference.clone(), &json!({"spec": {"persistentVolumeReclaimPolicy": policy}}));
    let provisioned = json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "example.com/disk"}}});
    let chosen = json!({"metadata": {"annotations": {BOUND_BY_CONTROLLER: "yes"}}});
    let (matching, elsewhere) =
        (claim(json!({"spec": {"volumeName": "v"}})), claim(json!({"spec": {"volumeName": "w"}})));
    let no_deleter = "error getting deleter volume plugin for volume \"v\": no deletable volume plugin matched";
    for (overrides, claim, phase, message, patch) in [
        (json!({}), None, "Available", "", Value::Null),
        (json!({"spec": {"claimRef": {"namespace": "n", "name": "data"}}}), None, "Available", "", Value::Null),
        (reference.clone(), Some(&matching), "Bound", "", Value::Null),
        (reference.clone(), Some(&claim(json!({}))), "Pending", "", Value::Null),
        (reference.clone(), None, "Released", "", Value::Null),
        (policy("Delete"), None, "Failed", no_deleter, Value::Null),
        (policy("Recycle"), None, "Failed", "No recycler plugin found for the volume!", Value::Null),
        (merged(policy("Delete"), &provisioned), None, "Released", "", Value::Null),
        (merged(policy("Delete"), &provisioned), Some(&elsewhere), "Released", "", Value::Null),
        (reference.clone(), Some(&elsewhere), "Available", "", json!({"spec": {"claimRef": {"uid": null}}})),
        (
            merged(reference.clone(), &chosen),
            Some(&elsewhere),
            "Available",
            "",
            json!({"spec": {"claimRef": null}, "metadata": {"annotations": {BOUND_BY_CONTROLLER: null}}}),
        ),
    ] {
        let volume = volume("v", merged(overrides.clone(), &json!({"status": {"phase": "Pending"}})));
        let plan = super::volume::plan(&volume, claim);
        let status = super::volume::status(&volume, &plan, Timestamp::UNIX_EPOCH);
        assert_eq!(status.phase.as_deref(), Some(phase), "{overrides}");
        assert_eq!(status.message.unwrap_or_default(), message, "{overrides}");
        assert_eq!(plan.event.map(|event| event.message).unwrap_or_default(), message, "{overrides}");
        let plan = super::volume::plan(&volume, claim);
        assert_eq!(super::volume::patch(&volume, &plan).unwrap_or_default(), patch, "{overrides}");
    }
}

#[test]
fn objects_in_use_are_protected() {
    use super::protection::{VOLUME_FINALIZER, uses_claim, with_finalizer, without_finalizer};
    let pod = |node: &str| -> Pod {
        test_support::from_value(json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"nodeName": node,
            "containers": [], "volumes": [
                {"name": "a", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "b", "ephemeral": {}}]}}))
        .unwrap()
    };
    assert_eq!(claims_of(&pod("n1")).collect::<Vec<_>>(), ["data", "p-b"]);
    assert!(uses_claim(&pod("n1"), "data") && uses_claim(&pod("n1"), "p-b"));
    assert!(!uses_claim(&pod(""), "data") && !uses_claim(&pod("n1"), "other"));
    let mut metadata = volume("v", json!({"metadata": {"finalizers": ["x"]}})).metadata.clone();
    let finalizers = with_finalizer(&metadata, VOLUME_FINALIZER).unwrap();
    assert_eq!(finalizers, ["x", VOLUME_FINALIZER]);
    metadata.finalizers = Some(finalizers);
    assert_eq!(with_finalizer(&metadata, VOLUME_FINALIZER), None);
    assert_eq!(without_finalizer(&metadata, VOLUME_FINALIZER), None, "not terminating");
    metadata.deletion_timestamp = test_support::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
    assert_eq!(without_finalizer(&metadata, VOLUME_FINALIZER).unwrap(), ["x"]);
}

#[test]
fn ephemeral_claims_are_owned_by_their_pod() {
    let pod: Pod = test_support::from_value(json!({
        "metadata": {"name": "p", "namespace": "n", "uid": "u"},
        "spec": {"containers": [], "volumes": [{"name": "scratch", "ephemeral": {"volumeClaimTemplate": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"storageClassName": "fast"}}}}]},
    }))
    .unwrap();
    let volume = &pod.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0];
    let claim = ephemeral::build_claim(&pod, volume).unwrap();
    assert_eq!((name(&claim.metadata), class_of(&claim)), ("p-scratch", "fast"));
    assert_eq!(claim.metadata.owner_references.unwrap()[0].uid, "u");
}

proptest! {
    /// No volume is bound twice or is too small, and a claim stays unbound only if no volume fits.
    #[test]
    fn no_volume_has_two_claims(sizes in proptest::collection::vec(1u8..9, 0..8), requested in proptest::collection::vec(1u8..9, 0..8)) {
        let mut volumes: Vec<_> = sizes.iter().enumerate().map(|(index, size)| volume_with_size(&format!("v{index}"), &format!("{size}Gi"))).collect();
        for (index, size) in requested.iter().enumerate() {
            let overrides = json!({"metadata": {"name": format!("c{index}"), "uid": format!("c{index}")},
                "spec": {"resources": {"requests": {"storage": format!("{size}Gi")}}}});
            let claim = claim(overrides);
            let free = |volume: &PersistentVolume| volume.spec.as_ref().unwrap().claim_ref.is_none();
            let is_large_enough = |index: usize| sizes[index] >= *size;
            let fits: Vec<usize> = (0..volumes.len()).filter(|index| free(&volumes[*index]) && is_large_enough(*index)).collect();
            let (bound, _, _, _) = outcome(&claim, &Observation { volumes: volumes.clone(), ..Observation::default() });
            match bound.strip_prefix('v').map(|index| index.parse::<usize>().unwrap()) {
                None => prop_assert!(fits.is_empty()),
                Some(chosen) => {
                    prop_assert!(fits.contains(&chosen));
                    prop_assert!(fits.iter().all(|other| sizes[*other] >= sizes[chosen]), "the smallest");
                    let patch = bind_patch(&volumes[chosen], &claim).unwrap();
                    let before = test_support::to_value(&*volumes[chosen]).unwrap();
                    volumes[chosen] = Arc::new(test_support::from_value(merged(before, &patch)).unwrap());
                }
            }
        }
    }
}
