//! Tests of the StatefulSet controller's plans, status and PersistentVolumeClaims. The set `db` has the uid `s`, and
//! `db-a` and `db-b` are its old and new revisions.

use super::*;
use jiff::Timestamp;
use serde_json::{Value, json};

fn stateful_set(spec: Value) -> StatefulSet {
    let mut object = json!({
        "metadata": {"name": "db", "namespace": "n", "uid": "s", "generation": 1},
        "spec": {"serviceName": "db", "selector": {"matchLabels": {"app": "db"}},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
            "template": {"metadata": {"labels": {"app": "db"}}, "spec": {"containers": []}}},
    });
    for (field, value) in spec.as_object().unwrap() {
        object["spec"][field] = value.clone();
    }
    test_support::from_value(object).unwrap()
}

const NO_UPDATE: Revisions<'_> = Revisions { current: "db-a", update: "db-a" };
const ROLLING: Revisions<'_> = Revisions { current: "db-a", update: "db-b" };

/// A Pod of an ordinal: `r` ready, `u` not ready, `t` terminating, `f` failed.
fn pod(db: &StatefulSet, ordinal: i32, revision: &str, state: char) -> Arc<Pod> {
    let spec = db.spec.as_ref().unwrap();
    let mut pod = decide::build_pod(db, spec, &spec.template, revision, ordinal);
    let ready = if state == 'r' { "True" } else { "False" };
    let phase = if state == 'f' { "Failed" } else { "Running" };
    let since = "2026-01-01T00:00:00Z";
    pod.status = test_support::from_value(json!({"phase": phase, "conditions": [
        {"type": "Ready", "status": ready, "lastTransitionTime": since}]}))
    .unwrap();
    if state == 't' {
        pod.metadata.deletion_timestamp = test_support::from_value(json!(since)).unwrap();
    }
    Arc::new(pod)
}

/// The limit on Pods per reconcile.
const MAX_PODS: usize = 50;

/// Formats the plan: `+0:db-a` creates a Pod and `-2` deletes one. `pods` holds `(ordinal, revision, state)`.
fn next_steps(db: &StatefulSet, revisions: Revisions<'_>, pods: &[(i32, &str, char)]) -> String {
    let pods: Vec<_> = pods.iter().map(|(ordinal, revision, state)| pod(db, *ordinal, revision, *state)).collect();
    let plan = plan(db, db.spec.as_ref().unwrap(), revisions, &pods, MAX_PODS, now());
    let created = plan.pods_to_create.iter().map(|(ordinal, revision)| format!("+{ordinal}:{revision}"));
    let deleted = plan.pods_to_delete.iter().map(|pod| format!("-{}", ordinal(db, pod).unwrap()));
    created.chain(deleted).collect::<Vec<_>>().join(" ")
}

fn now() -> Timestamp {
    "2026-01-01T00:00:30Z".parse().unwrap()
}

#[test]
fn pods_are_created_and_deleted_in_order() {
    let three_replicas = stateful_set(json!({"replicas": 3}));
    let old = "db-a";
    for (pods, expected) in [
        (vec![], "+0:db-a"),
        (vec![(0, old, 'u')], ""),
        (vec![(0, old, 't')], ""),
        (vec![(0, old, 'r')], "+1:db-a"),
        (vec![(0, old, 'f')], "-0"),
        (vec![(0, old, 'r'), (2, old, 'r')], "+1:db-a"),
        (vec![(0, old, 'r'), (1, old, 'r'), (2, old, 'r')], ""),
        // Scaling down deletes the highest ordinal first, one at a time.
        (vec![(0, old, 'r'), (1, old, 'r'), (2, old, 'r'), (3, old, 'r'), (4, old, 'r')], "-4"),
        (vec![(0, old, 'r'), (1, old, 'r'), (2, old, 'r'), (3, old, 'r'), (4, old, 't')], ""),
        (vec![(0, old, 'r'), (1, old, 'r'), (2, old, 'u'), (3, old, 'r')], ""),
        // An unhealthy surplus Pod is deleted only if no lower ordinal is unhealthy.
        (vec![(0, old, 'r'), (1, old, 'r'), (2, old, 'r'), (3, old, 'u')], "-3"),
        (vec![(0, old, 'r'), (1, old, 'r'), (2, old, 'r'), (3, old, 'u'), (4, old, 'u')], ""),
    ] {
        assert_eq!(next_steps(&three_replicas, NO_UPDATE, &pods), expected, "{pods:?}");
    }
    let shifted = stateful_set(json!({"replicas": 2, "ordinals": {"start": 5}}));
    assert_eq!(next_steps(&shifted, NO_UPDATE, &[(5, old, 'r')]), "+6:db-a");
    assert_eq!(next_steps(&shifted, NO_UPDATE, &[(0, old, 'r'), (5, old, 'r'), (6, old, 'r')]), "-0");
    let many = stateful_set(json!({"replicas": i32::MAX, "podManagementPolicy": "Parallel"}));
    assert_eq!(next_steps(&many, NO_UPDATE, &[]).split(' ').count(), MAX_PODS);
    let parallel = stateful_set(json!({"replicas": 3, "podManagementPolicy": "Parallel"}));
    assert_eq!(next_steps(&parallel, NO_UPDATE, &[(1, old, 'u'), (4, old, 'u'), (5, old, 't')]), "+0:db-a +2:db-a -4");
    let min_ready = stateful_set(json!({"replicas": 2, "minReadySeconds": 60}));
    assert_eq!(next_steps(&min_ready, NO_UPDATE, &[(0, old, 'r')]), "", "ready for 30 s only");
}

#[test]
fn update_descends_to_the_partition() {
    let (old, new) = ("db-a", "db-b");
    let three_replicas = stateful_set(json!({"replicas": 3}));
    for (pods, expected) in [
        (vec![(0, old, 'r'), (1, old, 'r'), (2, old, 'r')], "-2"),
        (vec![(0, old, 'r'), (1, old, 'r'), (2, old, 't')], ""),
        (vec![(0, old, 'r'), (1, old, 'r')], "+2:db-b"),
        (vec![(0, old, 'r'), (1, old, 'r'), (2, new, 'u')], ""),
        (vec![(0, old, 'r'), (1, old, 'r'), (2, new, 'r')], "-1"),
        (vec![(0, new, 'r'), (1, new, 'r'), (2, new, 'r')], ""),
    ] {
        assert_eq!(next_steps(&three_replicas, ROLLING, &pods), expected, "{pods:?}");
    }
    let canary = stateful_set(
        json!({"replicas": 3, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}}),
    );
    assert_eq!(next_steps(&canary, ROLLING, &[(0, old, 'r'), (1, old, 'r'), (2, new, 'r')]), "");
    assert_eq!(
        next_steps(&canary, ROLLING, &[(0, old, 'r'), (2, new, 'r')]),
        "+1:db-a",
        "old revision below the partition"
    );
    // The partition counts from the first ordinal.
    let shifted = |partition: i32| {
        stateful_set(json!({"replicas": 3, "ordinals": {"start": 5},
            "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": partition}}}))
    };
    assert_eq!(next_steps(&shifted(6), ROLLING, &[(5, old, 'r'), (6, old, 'r'), (7, old, 'r')]), "");
    assert_eq!(next_steps(&shifted(6), ROLLING, &[(5, old, 'r'), (6, old, 'r')]), "+7:db-a");
    assert_eq!(next_steps(&shifted(1), ROLLING, &[(5, old, 'r'), (6, old, 'r'), (7, new, 'r')]), "-6");
    assert_eq!(next_steps(&shifted(1), ROLLING, &[(5, old, 'r'), (6, new, 'r'), (7, new, 'r')]), "");
    let on_delete = stateful_set(json!({"replicas": 2, "updateStrategy": {"type": "OnDelete"}}));
    assert_eq!(next_steps(&on_delete, ROLLING, &[(0, old, 'r'), (1, old, 'r')]), "");
    assert_eq!(next_steps(&on_delete, ROLLING, &[(0, old, 'r')]), "+1:db-b");
}

#[test]
fn status_counts_pods_by_revision_and_completes_the_update() {
    let db = stateful_set(json!({"replicas": 2}));
    let spec = db.spec.as_ref().unwrap();
    let count = |pods: &[(i32, &str, char)]| {
        let pods: Vec<_> = pods.iter().map(|(ordinal, revision, state)| pod(&db, *ordinal, revision, *state)).collect();
        let status = status(&db, spec, ROLLING, &pods, now()).0;
        let counts = [Some(status.replicas), status.ready_replicas, status.current_replicas, status.updated_replicas];
        (counts.map(|count| count.unwrap_or(0)), status.current_revision.unwrap())
    };
    assert_eq!(count(&[(0, "db-a", 'r'), (1, "db-b", 'u')]), ([2, 1, 1, 1], "db-a".into()));
    assert_eq!(count(&[(0, "db-b", 'r'), (1, "db-b", 'u')]), ([2, 1, 0, 2], "db-a".into()));
    assert_eq!(count(&[(0, "db-b", 'r'), (1, "db-b", 'r')]), ([2, 2, 2, 2], "db-b".into()));
    assert_eq!(count(&[]), ([0, 0, 0, 0], "db-a".into()), "missing Pods do not complete an update");
}

#[test]
fn pod_identity_derives_from_ordinal() {
    let db = stateful_set(json!({}));
    let created = pod(&db, 7, "db-a", 'r');
    assert_eq!(created.metadata.generate_name.as_deref(), Some("db-"));
    let labels = created.metadata.labels.as_ref().unwrap();
    assert_eq!(labels["statefulset.kubernetes.io/pod-name"], "db-7");
    assert_eq!(labels["apps.kubernetes.io/pod-index"], "7");
    let spec = created.spec.as_ref().unwrap();
    assert_eq!((spec.hostname.as_deref(), spec.subdomain.as_deref()), (Some("db-7"), Some("db")));
    for (name, expected) in [("db-0", Some(0)), ("db-12", Some(12)), ("db-01", None), ("db-x", None), ("dbx-1", None)] {
        let named = test_support::from_value(json!({"metadata": {"name": name}})).unwrap();
        assert_eq!(ordinal(&db, &named), expected, "{name}");
    }
}

fn with_storage(policy: Value) -> StatefulSet {
    stateful_set(json!({"replicas": 2, "persistentVolumeClaimRetentionPolicy": policy, "volumeClaimTemplates": [{
        "metadata": {"name": "data", "labels": {"tier": "one"}},
        "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
    }]}))
}

#[test]
fn every_pod_has_claims_of_its_own() {
    let mut db = with_storage(json!({}));
    let volumes = json!([{"name": "data", "emptyDir": {}}, {"name": "tmp", "emptyDir": {}}]);
    db.spec.as_mut().unwrap().template.spec.as_mut().unwrap().volumes = test_support::from_value(volumes).unwrap();
    let spec = db.spec.as_ref().unwrap();
    let [template] = claims::templates(spec) else { panic!("one template") };
    let claim = &claims::build_claim(&db, spec, template, 1);
    assert_eq!(crate::meta::name(&claim.metadata), "data-db-1");
    let labels = claim.metadata.labels.as_ref().unwrap();
    assert_eq!((labels["tier"].as_str(), labels["app"].as_str()), ("one", "db"));
    assert_eq!(claim.metadata.owner_references, None);
    let created = pod(&db, 1, "db-a", 'r');
    let volumes = created.spec.as_ref().unwrap().volumes.as_ref().unwrap();
    let claimed = volumes[0].persistent_volume_claim.as_ref().map(|claim| claim.claim_name.as_str());
    assert_eq!((volumes.len(), claimed, volumes[1].name.as_str()), (2, Some("data-db-1"), "tmp"));
    for (name, expected) in [("data-db-1", true), ("data-db-x", false), ("data-dbs-1", false), ("other-db-1", false)] {
        assert_eq!(claims::matches_template_name(&db, name), expected, "{name}");
    }
}

#[test]
fn claim_owners_follow_retention_policy() {
    let (retain, delete) = ("Retain", "Delete");
    // `whenDeleted`, `whenScaled`, and the expected claim owner for a desired Pod and for a surplus Pod.
    for (deleted, scaled, desired, surplus) in [
        (retain, retain, "", ""),
        (delete, retain, "s", "s"),
        (retain, delete, "", "pod"),
        (delete, delete, "s", "pod"),
    ] {
        let db = with_storage(json!({"whenDeleted": deleted, "whenScaled": scaled}));
        let spec = db.spec.as_ref().unwrap();
        for (ordinal, expected) in [(0, desired), (2, surplus)] {
            let mut pod = Pod::clone(&pod(&db, ordinal, "db-a", 'r'));
            pod.metadata.uid = Some("pod".into());
            let mut claim = claims::build_claim(&db, spec, &claims::templates(spec)[0], ordinal);
            if let Some(owners) = claims::updated_owners(&db, spec, &pod, &claim) {
                claim.metadata.owner_references = Some(owners);
            }
            let owners: Vec<&str> =
                claim.metadata.owner_references.iter().flatten().map(|owner| owner.uid.as_str()).collect();
            assert_eq!(owners.join(" "), expected, "{deleted} {scaled} {ordinal}");
            assert_eq!(claims::updated_owners(&db, spec, &pod, &claim), None, "idempotent");

            // A new Pod of the same name must wait for a claim that the old Pod owns.
            pod.metadata.uid = None;
            assert_eq!(claims::is_stale(spec, &claim, &pod), expected == "pod", "{deleted} {scaled} {ordinal}");
        }
    }
}

#[test]
fn foreign_claims_are_not_modified() {
    let db = with_storage(json!({"whenDeleted": "Delete", "whenScaled": "Retain"}));
    let spec = db.spec.as_ref().unwrap();
    let pod = pod(&db, 0, "db-a", 'r');
    let owned_by = |kind: &str, name: &str, uid: &str| {
        let mut claim = claims::build_claim(&db, spec, &claims::templates(spec)[0], 0);
        claim.metadata.owner_references = test_support::from_value(json!([
            {"apiVersion": "v1", "kind": kind, "name": name, "uid": uid, "controller": true}]))
        .unwrap();
        claim
    };
    assert_eq!(claims::updated_owners(&db, spec, &pod, &owned_by("Backup", "b", "x")), None);
    assert_eq!(
        claims::updated_owners(&db, spec, &pod, &owned_by("StatefulSet", "db", "before")),
        None,
        "owned by a deleted set"
    );
}

/// A set that had three Pods when its cluster fell asleep, and has none now.
fn after_sleep(spec: Value) -> StatefulSet {
    let mut db = stateful_set(spec);
    for replicas in [3, 0] {
        db.status.get_or_insert_default().replicas = replicas;
        let count = wake::count_during_sleep(&db);
        let conditions = wake::conditions_with_count(&db, db.spec.as_ref().unwrap(), count, now());
        db.status.get_or_insert_default().conditions = conditions;
    }
    db
}

#[test]
fn a_wake_restores_only_former_members_past_an_unready_one() {
    let spec = json!({"replicas": 4, "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 2}}});
    let db = after_sleep(spec.clone());
    let never_slept = stateful_set(spec);
    // Each unready Pod has run for the given seconds, or has not started.
    for (db, run_times, expected_pod, expected_delay) in [
        (&db, vec![], Some((0, "db-a")), None),
        (&db, vec![None], None, None),
        (&db, vec![Some(5)], None, Some(10)),
        (&db, vec![Some(15)], Some((1, "db-a")), None),
        (&db, vec![Some(20), None], None, None),
        (&db, vec![Some(20), Some(0)], Some((2, "db-b")), None),
        (&db, vec![Some(20); 3], None, None),
        (&never_slept, vec![Some(20)], None, None),
    ] {
        let mut pods = Vec::new();
        for (ordinal, run_time) in (0..).zip(run_times.iter().copied()) {
            let started_at = run_time.map(|seconds: u64| (now() - std::time::Duration::from_secs(seconds)).to_string());
            let containers = json!([{"name": "main", "state": {"running": {"startedAt": started_at}}}]);
            let mut member = Arc::unwrap_or_clone(pod(db, ordinal, "db-a", 'u'));
            member.status.as_mut().unwrap().container_statuses = test_support::from_value(containers).unwrap();
            pods.push(Arc::new(member));
        }
        let spec = db.spec.as_ref().unwrap();
        let mut plan = plan(db, spec, ROLLING, &pods, MAX_PODS, now());
        let delay = wake::restore_next_member(&mut plan, db, spec, ROLLING, &pods, now());
        let created = plan.pods_to_create.last().map(|(ordinal, revision)| (*ordinal, revision.as_str()));
        assert_eq!(created, expected_pod, "{run_times:?}");
        assert_eq!(delay.map(|delay| delay.as_secs()), expected_delay, "{run_times:?}");
        assert!(plan.pods_to_delete.is_empty());
    }
}

#[test]
fn the_member_count_is_stored_until_all_members_exist() {
    let db = after_sleep(json!({"replicas": 3}));
    let spec = db.spec.as_ref().unwrap();
    let pods = [0, 1, 2].map(|ordinal| pod(&db, ordinal, "db-a", 'u'));
    assert_eq!(wake::count_while_awake(&db, spec, &pods[..2]), 3);
    assert_eq!(wake::count_while_awake(&db, spec, &pods), 0);
    assert_eq!(wake::conditions_with_count(&db, spec, 0, now()), None);
}
