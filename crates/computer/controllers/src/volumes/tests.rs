//! Tables and properties of which claim has which volume.

use super::claim::Seen;
use super::matching::{BOUND_BY_CONTROLLER, Seeker, best, class_of, is_bound};
use super::*;
use crate::meta::name;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Node;
use proptest::prelude::*;
use serde_json::{Value, json};

fn merged(mut base: Value, over: &Value) -> Value {
    fn merge(base: &mut Value, over: &Value) {
        match (base, over) {
            (Value::Object(base), Value::Object(over)) => {
                for (key, value) in over {
                    merge(base.entry(key).or_insert(Value::Null), value);
                }
            }
            (base, over) => *base = over.clone(),
        }
    }
    merge(&mut base, over);
    base
}

fn claim(over: Value) -> PersistentVolumeClaim {
    let base = json!({
        "metadata": {"name": "data", "namespace": "n", "uid": "c", "finalizers": ["kubernetes.io/pvc-protection"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "storageClassName": "",
            "resources": {"requests": {"storage": "5Gi"}}},
        "status": {"phase": "Pending"},
    });
    test_support::from_value(merged(base, &over)).unwrap()
}

fn volume(name: &str, over: Value) -> Arc<PersistentVolume> {
    let base = json!({
        "metadata": {"name": name, "uid": name, "finalizers": ["kubernetes.io/pv-protection"]},
        "spec": {"accessModes": ["ReadWriteOnce"], "capacity": {"storage": "5Gi"}, "hostPath": {"path": "/data"},
            "persistentVolumeReclaimPolicy": "Retain"},
        "status": {"phase": "Available"},
    });
    Arc::new(test_support::from_value(merged(base, &over)).unwrap())
}

fn class(over: Value) -> Option<Arc<StorageClass>> {
    let base = json!({"metadata": {"name": "fast"}, "provisioner": "kubernetes.io/no-provisioner",
        "volumeBindingMode": "Immediate"});
    Some(Arc::new(test_support::from_value(merged(base, &over)).unwrap()))
}

fn sized(name: &str, size: &str) -> Arc<PersistentVolume> {
    volume(name, json!({"spec": {"capacity": {"storage": size}}}))
}

/// The name of the best volume, or nothing.
fn chosen(claim: &PersistentVolumeClaim, volumes: &[Arc<PersistentVolume>], seeker: Seeker<'_>) -> String {
    best(claim, volumes, seeker).map(|volume| name(&volume.metadata).to_owned()).unwrap_or_default()
}

#[test]
fn the_smallest_that_fits() {
    let all = [sized("large", "20Gi"), sized("small", "1Gi"), sized("right", "6Gi"), sized("same", "6Gi")];
    assert_eq!(chosen(&claim(json!({})), &all, Seeker::Binder), "right");
    let reserved = json!({"spec": {"claimRef": {"namespace": "n", "name": "data"}, "capacity": {"storage": "9Gi"}}});
    let mut with = all.to_vec();
    with.push(volume("kept", reserved));
    assert_eq!(chosen(&claim(json!({})), &with, Seeker::Binder), "kept", "for this claim");
    assert_eq!(chosen(&claim(json!({})), &with, Seeker::BinderThatWaits), "kept");
    assert_eq!(chosen(&claim(json!({})), &all, Seeker::BinderThatWaits), "");

    // What can do more is left to those who need it, unless the scheduler has to choose.
    let shared = json!({"spec": {"accessModes": ["ReadWriteOnce", "ReadWriteMany"]}});
    let all = [volume("shared", shared), sized("plain", "9Gi")];
    assert_eq!(chosen(&claim(json!({})), &all, Seeker::Binder), "plain");
    assert_eq!(chosen(&claim(json!({})), &all, Seeker::Scheduler(&Node::default())), "shared");
}

#[test]
fn only_what_suits() {
    let any = json!({});
    for (of_claim, of_volume, fits) in [
        (any.clone(), any.clone(), true),
        (any.clone(), json!({"spec": {"capacity": {"storage": "4Gi"}}}), false),
        (any.clone(), json!({"spec": {"storageClassName": "fast"}}), false),
        (json!({"spec": {"storageClassName": "fast"}}), json!({"spec": {"storageClassName": "fast"}}), true),
        (
            json!({"metadata": {"annotations": {"volume.beta.kubernetes.io/storage-class": "fast"}}}),
            json!({"spec": {"storageClassName": "fast"}}),
            true,
        ),
        (json!({"spec": {"accessModes": ["ReadWriteMany"]}}), any.clone(), false),
        (json!({"spec": {"volumeMode": "Block"}}), any.clone(), false),
        (any.clone(), json!({"spec": {"volumeMode": "Filesystem"}}), true),
        (json!({"spec": {"selector": {"matchLabels": {"disk": "ssd"}}}}), any.clone(), false),
        (
            json!({"spec": {"selector": {"matchLabels": {"disk": "ssd"}}}}),
            json!({"metadata": {"labels": {"disk": "ssd"}}}),
            true,
        ),
        (any.clone(), json!({"spec": {"claimRef": {"namespace": "n", "name": "other"}}}), false),
        (any.clone(), json!({"spec": {"claimRef": {"namespace": "n", "name": "data", "uid": "before"}}}), false),
        (any.clone(), json!({"status": {"phase": "Released"}}), false),
        (any.clone(), json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}}), false),
    ] {
        let chosen = chosen(&claim(of_claim.clone()), &[volume("v", of_volume.clone())], Seeker::Binder);
        assert_eq!(chosen == "v", fits, "{of_claim} {of_volume}");
    }
}

/// What a plan comes to: the volume, the phase, what is written and what is told.
fn told(claim: &PersistentVolumeClaim, seen: &Seen) -> (String, String, Value, String) {
    let plan = super::claim::plan(claim, seen);
    let status = super::claim::status(claim, &plan);
    let bound = plan.bind.as_ref().map(|volume| name(&volume.metadata).to_owned()).unwrap_or_default();
    let patch = super::claim::patch(claim, &plan).unwrap_or_default();
    let notice = plan.notice.map(|notice| format!("{}: {}", notice.reason, notice.message)).unwrap_or_default();
    (bound, status.phase.unwrap(), patch, notice)
}

#[test]
fn a_claim_is_bound_and_stays_bound() {
    let free = volume("v", json!({}));
    let seen = Seen { volumes: vec![free.clone()], ..Seen::default() };
    let open = claim(json!({}));
    let (bound, phase, patch, _) = told(&open, &seen);
    assert_eq!((bound.as_str(), phase.as_str()), ("v", "Bound"));
    assert_eq!(patch["spec"]["volumeName"], "v");
    assert_eq!(patch["metadata"]["annotations"]["pv.kubernetes.io/bound-by-controller"], "yes");
    let of_volume = bind(&free, &open).unwrap();
    assert_eq!(of_volume["spec"]["claimRef"]["uid"], "c");
    assert_eq!(of_volume["metadata"]["annotations"]["pv.kubernetes.io/bound-by-controller"], "yes");

    // Afterwards there is nothing to do, whatever else there is.
    let bound = claim(merged(patch, &json!({"status": {"phase": "Bound", "accessModes": ["ReadWriteOnce"]}})));
    let taken = volume("v", of_volume);
    let status = super::claim::status(&bound, &super::claim::plan(&bound, &Seen::default()));
    assert_eq!(status.phase.as_deref(), Some("Lost"));
    let seen = Seen { volumes: vec![taken.clone()], ..Seen::default() };
    assert_eq!(told(&bound, &seen), ("v".into(), "Bound".into(), Value::Null, String::new()));
    assert_eq!(bind(&taken, &bound), None);
    assert!(is_bound(&bound) && !is_bound(&open));
}

#[test]
fn what_a_claim_waits_for() {
    let fast = json!({"spec": {"storageClassName": "fast"}});
    let unsaid = json!({"spec": {"storageClassName": null}});
    let named = json!({"spec": {"volumeName": "v"}});
    let later = json!({"volumeBindingMode": "WaitForFirstConsumer"});
    let of = |volumes: Vec<Arc<PersistentVolume>>| Seen { volumes, ..Seen::default() };
    let waiting = |pods: &[&str]| Seen {
        class: class(later.clone()),
        waiting: pods.iter().map(|pod| (*pod).to_owned()).collect(),
        volumes: vec![volume("v", fast.clone())],
        ..Seen::default()
    };
    let external = merged(later.clone(), &json!({"provisioner": "example.com/disk"}));
    let selected = merged(fast.clone(), &json!({"metadata": {"annotations": {SELECTED_NODE: "n1"}}}));
    for (over, seen, expected) in [
        (
            json!({}),
            of(vec![]),
            "FailedBinding: no persistent volumes available for this claim and no storage class is set",
        ),
        (unsaid.clone(), Seen { default_class: Some("fast".into()), ..Seen::default() }, ""),
        (fast.clone(), of(vec![]), "ProvisioningFailed: storageclass.storage.k8s.io \"fast\" not found"),
        (
            fast.clone(),
            Seen { class: class(json!({})), ..Seen::default() },
            "ProvisioningFailed: no volume plugin matched name: kubernetes.io/no-provisioner",
        ),
        (fast.clone(), waiting(&[]), "WaitForFirstConsumer: waiting for first consumer to be created before binding"),
        (fast.clone(), waiting(&["p"]), "WaitForPodScheduled: waiting for pod p to be scheduled"),
        (fast.clone(), waiting(&["p", "q"]), "WaitForPodScheduled: waiting for pods p,q to be scheduled"),
        (
            selected,
            Seen { class: class(external), ..Seen::default() },
            "ExternalProvisioning: Waiting for a volume to be created either by the external provisioner \
             'example.com/disk' or manually by the system administrator. If volume creation is delayed, please verify \
             that the provisioner is running and correctly registered.",
        ),
        (named.clone(), of(vec![]), ""),
        (
            named.clone(),
            of(vec![sized("v", "1Gi")]),
            "VolumeMismatch: Cannot bind to requested volume \"v\": requested PV is too small",
        ),
        (
            named,
            of(vec![volume("v", json!({"spec": {"claimRef": {"namespace": "n", "name": "x"}}}))]),
            "FailedBinding: volume \"v\" already bound to a different claim.",
        ),
    ] {
        let claim = claim(over.clone());
        let (bound, phase, patch, notice) = told(&claim, &seen);
        assert_eq!((bound.as_str(), phase.as_str(), notice.as_str()), ("", "Pending", expected), "{over}");
        assert_eq!(patch["spec"]["storageClassName"] == "fast", over == unsaid, "{over}");
        let asked = notice.starts_with("ExternalProvisioning").then_some("example.com/disk");
        let asking = &patch["metadata"]["annotations"]["volume.kubernetes.io/storage-provisioner"];
        assert_eq!(asking.as_str(), asked, "{over}");
    }
}

#[test]
fn a_claim_whose_volume_is_gone_is_lost() {
    let bound = |volume: &str| {
        claim(json!({"metadata": {"annotations": {BIND_COMPLETED: "yes"}}, "spec": {"volumeName": volume}}))
    };
    let another = volume("v", json!({"spec": {"claimRef": {"namespace": "n", "name": "data", "uid": "other"}}}));
    for (claim, volumes, expected) in [
        (
            bound(""),
            vec![],
            "ClaimLost: Bound claim has lost reference to PersistentVolume. Data on the volume is lost!",
        ),
        (bound("v"), vec![], "ClaimLost: Bound claim has lost its PersistentVolume. Data on the volume is lost!"),
        (
            bound("v"),
            vec![another],
            "ClaimMisbound: Two claims are bound to the same volume, this one is bound incorrectly",
        ),
    ] {
        let (_, phase, _, notice) = told(&claim, &Seen { volumes, ..Seen::default() });
        assert_eq!((phase.as_str(), notice.as_str()), ("Lost", expected));
    }
}

#[test]
fn phases_of_a_volume() {
    let reference = json!({"spec": {"claimRef": {"namespace": "n", "name": "data", "uid": "c"}}});
    let policy = |policy: &str| merged(reference.clone(), &json!({"spec": {"persistentVolumeReclaimPolicy": policy}}));
    let made = json!({"metadata": {"annotations": {"pv.kubernetes.io/provisioned-by": "example.com/disk"}}});
    let chosen = json!({"metadata": {"annotations": {BOUND_BY_CONTROLLER: "yes"}}});
    let (its, elsewhere) = (claim(json!({"spec": {"volumeName": "v"}})), claim(json!({"spec": {"volumeName": "w"}})));
    let no_deleter = "error getting deleter volume plugin for volume \"v\": no deletable volume plugin matched";
    for (over, claim, phase, message, patch) in [
        (json!({}), None, "Available", "", Value::Null),
        (json!({"spec": {"claimRef": {"namespace": "n", "name": "data"}}}), None, "Available", "", Value::Null),
        (reference.clone(), Some(&its), "Bound", "", Value::Null),
        (reference.clone(), Some(&claim(json!({}))), "Pending", "", Value::Null),
        (reference.clone(), None, "Released", "", Value::Null),
        (policy("Delete"), None, "Failed", no_deleter, Value::Null),
        (policy("Recycle"), None, "Failed", "No recycler plugin found for the volume!", Value::Null),
        (merged(policy("Delete"), &made), None, "Released", "", Value::Null),
        (merged(policy("Delete"), &made), Some(&elsewhere), "Released", "", Value::Null),
        (reference.clone(), Some(&elsewhere), "Available", "", json!({"spec": {"claimRef": {"uid": null}}})),
        (
            merged(reference.clone(), &chosen),
            Some(&elsewhere),
            "Available",
            "",
            json!({"spec": {"claimRef": null}, "metadata": {"annotations": {BOUND_BY_CONTROLLER: null}}}),
        ),
    ] {
        let volume = volume("v", merged(over.clone(), &json!({"status": {"phase": "Pending"}})));
        let plan = super::volume::plan(&volume, claim);
        let status = super::volume::status(&volume, &plan, Timestamp::UNIX_EPOCH);
        assert_eq!(status.phase.as_deref(), Some(phase), "{over}");
        assert_eq!(status.message.unwrap_or_default(), message, "{over}");
        assert_eq!(plan.notice.map(|notice| notice.message).unwrap_or_default(), message, "{over}");
        let plan = super::volume::plan(&volume, claim);
        assert_eq!(super::volume::patch(&volume, &plan).unwrap_or_default(), patch, "{over}");
    }
}

#[test]
fn what_is_used_is_kept() {
    use super::protection::{VOLUME_FINALIZER, keeps_claim, with_finalizer, without_finalizer};
    let pod = |node: &str| -> Pod {
        test_support::from_value(json!({"metadata": {"name": "p", "namespace": "n"}, "spec": {"nodeName": node,
            "containers": [], "volumes": [
                {"name": "a", "persistentVolumeClaim": {"claimName": "data"}}, {"name": "b", "ephemeral": {}}]}}))
        .unwrap()
    };
    assert_eq!(claims_of(&pod("n1")).collect::<Vec<_>>(), ["data", "p-b"]);
    assert!(keeps_claim(&pod("n1"), "data") && keeps_claim(&pod("n1"), "p-b"));
    assert!(!keeps_claim(&pod(""), "data") && !keeps_claim(&pod("n1"), "other"));
    let mut metadata = volume("v", json!({"metadata": {"finalizers": ["x"]}})).metadata.clone();
    let all = with_finalizer(&metadata, VOLUME_FINALIZER).unwrap();
    assert_eq!(all, ["x", VOLUME_FINALIZER]);
    metadata.finalizers = Some(all);
    assert_eq!(with_finalizer(&metadata, VOLUME_FINALIZER), None);
    assert_eq!(without_finalizer(&metadata, VOLUME_FINALIZER), None, "it stays");
    metadata.deletion_timestamp = test_support::from_value(json!("2026-01-01T00:00:00Z")).unwrap();
    assert_eq!(without_finalizer(&metadata, VOLUME_FINALIZER).unwrap(), ["x"]);
}

#[test]
fn the_claims_of_ephemeral_volumes_are_their_pods() {
    let pod: Pod = test_support::from_value(json!({
        "metadata": {"name": "p", "namespace": "n", "uid": "u"},
        "spec": {"containers": [], "volumes": [{"name": "scratch", "ephemeral": {"volumeClaimTemplate": {
            "metadata": {"labels": {"a": "b"}}, "spec": {"storageClassName": "fast"}}}}]},
    }))
    .unwrap();
    let volume = &pod.spec.as_ref().unwrap().volumes.as_ref().unwrap()[0];
    let claim = ephemeral::claim(&pod, volume).unwrap();
    assert_eq!((name(&claim.metadata), class_of(&claim)), ("p-scratch", "fast"));
    assert_eq!(claim.metadata.owner_references.unwrap()[0].uid, "u");
}

proptest! {
    /// However claims come and whatever volumes there are, no volume is promised twice, none is too
    /// small, and a claim that gets none could have had none.
    #[test]
    fn no_volume_has_two_claims(sizes in proptest::collection::vec(1u8..9, 0..8), asked in proptest::collection::vec(1u8..9, 0..8)) {
        let mut volumes: Vec<_> = sizes.iter().enumerate().map(|(at, size)| sized(&format!("v{at}"), &format!("{size}Gi"))).collect();
        for (at, size) in asked.iter().enumerate() {
            let over = json!({"metadata": {"name": format!("c{at}"), "uid": format!("c{at}")},
                "spec": {"resources": {"requests": {"storage": format!("{size}Gi")}}}});
            let claim = claim(over);
            let free = |volume: &PersistentVolume| volume.spec.as_ref().unwrap().claim_ref.is_none();
            let enough = |at: usize| sizes[at] >= *size;
            let fits: Vec<usize> = (0..volumes.len()).filter(|at| free(&volumes[*at]) && enough(*at)).collect();
            let (bound, _, _, _) = told(&claim, &Seen { volumes: volumes.clone(), ..Seen::default() });
            match bound.strip_prefix('v').map(|at| at.parse::<usize>().unwrap()) {
                None => prop_assert!(fits.is_empty()),
                Some(chosen) => {
                    prop_assert!(fits.contains(&chosen));
                    prop_assert!(fits.iter().all(|other| sizes[*other] >= sizes[chosen]), "the smallest");
                    let patch = bind(&volumes[chosen], &claim).unwrap();
                    let before = test_support::to_value(&*volumes[chosen]).unwrap();
                    volumes[chosen] = Arc::new(test_support::from_value(merged(before, &patch)).unwrap());
                }
            }
        }
    }
}
