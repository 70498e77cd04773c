//! Tests of the Deployment controller's rollout steps, revision history and status.

use super::rollout::{Scale, rolling_update_step, scale_proportionally};
use super::*;
use serde_json::{Value, json};

fn deployment(replicas: i32, strategy: Value, image: &str) -> Deployment {
    test_support::from_value(json!({
        "metadata": {"name": "web", "namespace": "default", "uid": "d", "generation": 1,
            "annotations": {"kubectl.kubernetes.io/last-applied-configuration": "x", "kubernetes.io/change-cause": "me"}},
        "spec": {"replicas": replicas, "strategy": strategy, "progressDeadlineSeconds": 600,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {"metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "c", "image": image}]}}},
    }))
    .unwrap()
}

fn spec(deployment: &Deployment) -> &DeploymentSpec {
    deployment.spec.as_ref().unwrap()
}

/// A ReplicaSet named after `image`, with the given spec, status and available replica counts. `recorded_replicas` is
/// the Deployment's `spec.replicas` when it last scaled this ReplicaSet.
fn replica_set(
    image: &str,
    (spec_replicas, status_replicas, available): (i32, i32, i32),
    revision: i64,
    recorded_replicas: i32,
) -> Arc<ReplicaSet> {
    let web = deployment(recorded_replicas, Value::Null, image);
    let mut set = history::new_replica_set(&web, spec(&web), spec_replicas, revision);
    set.metadata.uid = Some(format!("uid-{image}"));
    set.metadata.name = Some(image.to_owned());
    set.status = Some(
        test_support::from_value(
            json!({"replicas": status_replicas, "readyReplicas": available, "availableReplicas": available}),
        )
        .unwrap(),
    );
    Arc::new(set)
}

fn rolling_strategy(surge: Value, unavailable: Value) -> Value {
    json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": surge, "maxUnavailable": unavailable}})
}

fn scales(list: &[(&str, i32)]) -> Vec<Scale> {
    list.iter().map(|(name, replicas)| Scale { name: (*name).to_owned(), replicas: *replicas }).collect()
}

#[test]
fn large_replica_counts_do_not_overflow() {
    let web = deployment(i32::MAX, rolling_strategy(json!("25%"), json!("25%")), "new");
    let sets = [replica_set("old", (i32::MAX, 7, 7), 1, i32::MAX), replica_set("new", (5, 5, 5), 2, i32::MAX)];
    rolling_update_step(spec(&web), &sets);
    scale_proportionally(spec(&web), &sets);
    assert!(!rollout::is_complete(spec(&web), &sets));
    assert_eq!(rollout::initial_replicas(spec(&web), &sets[..1]), 0);
}

#[test]
fn rolling_update_stays_within_bounds() {
    for (surge, unavailable) in
        [(json!(1), json!(0)), (json!(0), json!(1)), (json!("25%"), json!("25%")), (json!(10), json!(10))]
    {
        let desired = 10;
        let web = deployment(desired, rolling_strategy(surge.clone(), unavailable.clone()), "new");
        let (max_surge, max_unavailable) = rollout::rollout_limits(spec(&web));
        // The spec, status and available replica counts of each ReplicaSet.
        let (mut old, mut new) = ((desired, desired, desired), (0, 0, 0));
        let mut steps = 0;
        loop {
            let sets = [replica_set("old", old, 1, desired), replica_set("new", new, 2, desired)];
            if rollout::is_complete(spec(&web), &sets) {
                break;
            }
            for scale in rolling_update_step(spec(&web), &sets) {
                if scale.name == "old" { old.0 = scale.replicas } else { new.0 = scale.replicas }
            }
            assert!(old.0 + new.0 <= desired + max_surge, "{surge} {unavailable}: {old:?} {new:?}");
            // Old Pods are deleted immediately. New Pods become available one at a time.
            old = (old.0, old.0, old.2.min(old.0));
            new = (new.0, new.0, (new.2 + 1).min(new.0));
            assert!(old.2 + new.2 >= desired - max_unavailable, "{surge} {unavailable}: {old:?} {new:?}");
            steps += 1;
            assert!(steps < 100, "{surge} {unavailable} does not end: {old:?} {new:?}");
        }
        assert_eq!((old.0, new.0), (0, desired));
    }
}

#[test]
fn unavailable_replicas_are_replaced_first() {
    let web = deployment(4, rolling_strategy(json!(0), json!(1)), "new");
    let sets = [replica_set("old", (4, 4, 3), 1, 4), replica_set("new", (0, 0, 0), 2, 4)];
    assert_eq!(rolling_update_step(spec(&web), &sets), scales(&[("old", 3)]));
    let sets = [replica_set("old", (3, 3, 3), 1, 4), replica_set("new", (1, 1, 0), 2, 4)];
    assert_eq!(rolling_update_step(spec(&web), &sets), [], "the new one must become available first");
}

#[test]
fn scaling_is_proportional() {
    let strategy = || rolling_strategy(json!(3), json!(2));
    let sets = [replica_set("old", (8, 8, 8), 1, 10), replica_set("new", (5, 5, 5), 2, 10)];
    let grown = scale_proportionally(spec(&deployment(20, strategy(), "new")), &sets);
    assert_eq!(grown.iter().map(|scale| scale.replicas).sum::<i32>(), 23);
    let shrunk = scale_proportionally(spec(&deployment(4, strategy(), "new")), &sets);
    assert_eq!(shrunk.iter().map(|scale| scale.replicas).sum::<i32>(), 7);
    let to_zero = scale_proportionally(spec(&deployment(0, strategy(), "new")), &sets);
    assert_eq!(to_zero.iter().map(|scale| scale.replicas).sum::<i32>(), 0);
    let single_set = [replica_set("new", (5, 5, 5), 1, 5)];
    assert_eq!(scale_proportionally(spec(&deployment(2, strategy(), "new")), &single_set), scales(&[("new", 2)]));
}

#[test]
fn rollback_gives_old_set_the_highest_revision() {
    let web = deployment(1, Value::Null, "old");
    let sets = [replica_set("old", (0, 0, 0), 1, 1), replica_set("new", (1, 1, 1), 2, 1)];
    let current = rollout::current_set(spec(&web), &sets).expect("the template was rolled back");
    assert_eq!(name(&current.metadata), "old");
    let next = history::next_revision(&sets, Some(current));
    assert_eq!(next, 3);
    let annotations = history::updated_annotations(&web, current, next, spec(&web)).expect("they change");
    assert_eq!(annotations[history::REVISION], "3");
    assert_eq!(annotations["deployment.kubernetes.io/revision-history"], "1");
    assert_eq!(annotations["kubernetes.io/change-cause"], "me");
    assert!(!annotations.contains_key("kubectl.kubernetes.io/last-applied-configuration"));
}

#[test]
fn new_set_has_template_hash_in_name_selector_and_labels() {
    let web = deployment(3, Value::Null, "new");
    let set = history::new_replica_set(&web, spec(&web), 3, 7);
    let set_spec = set.spec.unwrap();
    let hash = set_spec.selector.match_labels.unwrap()["pod-template-hash"].clone();
    assert_eq!(set.metadata.name, Some(format!("web-{hash}")));
    assert_eq!(set.metadata.labels.unwrap()["pod-template-hash"], hash);
    assert_eq!(set_spec.template.unwrap().metadata.unwrap().labels.unwrap()["pod-template-hash"], hash);
    let annotations = set.metadata.annotations.unwrap();
    assert_eq!(annotations[history::REVISION], "7");
    assert_eq!(annotations[history::DESIRED_REPLICAS], "3");
    assert_eq!(annotations[MAX_REPLICAS], "4");
}

#[test]
fn history_limit_prunes_oldest_empty_sets() {
    let mut web = deployment(1, Value::Null, "c");
    web.spec.as_mut().unwrap().revision_history_limit = Some(1);
    let sets = [
        replica_set("a", (0, 0, 0), 1, 1),
        replica_set("b", (0, 0, 0), 2, 1),
        replica_set("c", (1, 1, 1), 3, 1),
        replica_set("d", (1, 1, 1), 0, 1),
    ];
    let pruned: Vec<&str> = history::excess_history(spec(&web), &sets).iter().map(|set| name(&set.metadata)).collect();
    assert_eq!(pruned, ["a"]);
}

fn condition(status: &k8s_openapi::api::apps::v1::DeploymentStatus, type_: &str) -> (String, String) {
    let found = status.conditions.iter().flatten().find(|condition| condition.type_ == type_).unwrap();
    (found.status.clone(), found.reason.clone().unwrap())
}

#[test]
fn a_rollout_progresses_completes_and_times_out() {
    let at = |second| jiff::Timestamp::from_second(second).unwrap();
    let pair = |status: &str, reason: &str| (status.to_owned(), reason.to_owned());
    let mut web = deployment(2, Value::Null, "new");
    let none_available = [replica_set("new", (2, 2, 0), 1, 2)];
    let (status, requeue_after) = progress::status(&web, spec(&web), &none_available, at(0));
    assert_eq!(condition(&status, "Progressing"), pair("True", "NewReplicaSetCreated"));
    assert_eq!(condition(&status, "Available"), pair("False", "MinimumReplicasUnavailable"));
    assert_eq!(requeue_after, Some(std::time::Duration::from_secs(600)));
    web.status = Some(status);
    let (status, _) = progress::status(&web, spec(&web), &none_available, at(601));
    assert_eq!(condition(&status, "Progressing"), pair("False", "ProgressDeadlineExceeded"));
    web.status = Some(status);
    let one_available = [replica_set("new", (2, 2, 1), 1, 2)];
    let (status, _) = progress::status(&web, spec(&web), &one_available, at(700));
    assert_eq!(condition(&status, "Progressing"), pair("True", "ReplicaSetUpdated"));
    web.status = Some(status);
    let all_available = [replica_set("new", (2, 2, 2), 1, 2)];
    let (status, requeue_after) = progress::status(&web, spec(&web), &all_available, at(710));
    assert_eq!(condition(&status, "Progressing"), pair("True", "NewReplicaSetAvailable"));
    assert_eq!(condition(&status, "Available"), pair("True", "MinimumReplicasAvailable"));
    assert_eq!(
        (status.updated_replicas, status.available_replicas, status.unavailable_replicas),
        (Some(2), Some(2), None)
    );
    assert_eq!(requeue_after, None);
    web.status = Some(status.clone());
    let (again, _) = progress::status(&web, spec(&web), &all_available, at(99_999));
    assert_eq!(again, status, "the status is unchanged");
}

/// Stores the next status of `web`, and returns the reason of `Progressing`.
fn sync_progress(web: &mut Deployment, sets: &[Arc<ReplicaSet>], second: i64) -> String {
    let (status, _) = progress::status(web, spec(web), sets, jiff::Timestamp::from_second(second).unwrap());
    let (_, reason) = condition(&status, "Progressing");
    web.status = Some(status);
    reason
}

fn change_spec(web: &mut Deployment, replicas: i32, image: &str) {
    web.spec = deployment(replicas, Value::Null, image).spec;
    web.metadata.generation = web.metadata.generation.map(|generation| generation + 1);
}

#[test]
fn a_finished_rollout_has_no_deadline() {
    let mut web = deployment(2, Value::Null, "one");
    // A sleep deletes the Pods, their replacements stay pending, one becomes ready, and the user adds a third.
    for (second, counts) in [(0, (2, 2, 2)), (1, (2, 0, 0)), (2, (2, 2, 0)), (1000, (2, 2, 1)), (2000, (2, 2, 1))] {
        let reason = sync_progress(&mut web, &[replica_set("one", counts, 1, 2)], second);
        assert_eq!(reason, "NewReplicaSetAvailable", "after {second} s");
    }
    change_spec(&mut web, 3, "one");
    for second in [3000, 4000] {
        assert_eq!(sync_progress(&mut web, &[replica_set("one", (3, 3, 1), 1, 3)], second), "NewReplicaSetAvailable");
    }
}

#[test]
fn a_new_template_restarts_the_deadline_in_its_first_status() {
    let mut web = deployment(1, Value::Null, "one");
    assert_eq!(sync_progress(&mut web, &[replica_set("one", (1, 1, 1), 1, 1)], 0), "NewReplicaSetAvailable");
    // No ReplicaSet has a Pod, so the counts do not show that a rollout begins.
    let mut sets = vec![replica_set("one", (1, 0, 0), 1, 1)];
    for (image, revision, second) in [("two", 2, 1000), ("three", 3, 2000)] {
        change_spec(&mut web, 1, image);
        sets.push(replica_set(image, (1, 0, 0), revision, 1));
        assert_eq!(sync_progress(&mut web, &sets, second), "NewReplicaSetCreated");
        assert_eq!(sync_progress(&mut web, &sets, second + 599), "NewReplicaSetCreated");
        assert_eq!(sync_progress(&mut web, &sets, second + 600), "ProgressDeadlineExceeded");
    }

    // The strategy Recreate creates the ReplicaSet only after the old Pods have stopped.
    change_spec(&mut web, 1, "four");
    assert_eq!(sync_progress(&mut web, &sets, 3000), "ReplicaSetUpdated");
    assert_eq!(sync_progress(&mut web, &sets, 3600), "ProgressDeadlineExceeded");

    change_spec(&mut web, 1, "one");
    let annotations = history::updated_annotations(&web, &sets[0], 4, spec(&web));
    Arc::make_mut(&mut sets[0]).metadata.annotations = annotations;
    assert_eq!(sync_progress(&mut web, &sets, 4000), "ReplicaSetUpdated", "a rollback creates no ReplicaSet");
}

#[test]
fn rollout_with_zero_replicas_completes_immediately() {
    let mut web = deployment(0, Value::Null, "old");
    let summarize = |web: &Deployment, sets: &[Arc<ReplicaSet>], second| {
        let (status, _) = progress::status(web, spec(web), sets, jiff::Timestamp::from_second(second).unwrap());
        let progressing =
            status.conditions.clone().unwrap().into_iter().find(|existing| existing.type_ == "Progressing");
        let progressing = progressing.unwrap();
        let times = [progressing.last_transition_time, progressing.last_update_time];
        (status, progressing.message.unwrap(), times.map(|time| time.unwrap().0.as_second()))
    };
    let old = replica_set("old", (0, 0, 0), 1, 0);
    let (status, message, _) = summarize(&web, std::slice::from_ref(&old), 1);
    assert_eq!(message, "ReplicaSet \"old\" has successfully progressed.");
    web = deployment(0, Value::Null, "new");
    web.status = Some(status);
    let (_, message, times) = summarize(&web, &[old, replica_set("new", (0, 0, 0), 2, 0)], 9);
    assert_eq!((message.as_str(), times), ("ReplicaSet \"new\" has successfully progressed.", [1, 9]));
}

#[test]
fn extreme_counts_and_revisions_do_not_overflow() {
    let values = [i32::MIN, 0, 1, i32::MAX];
    let counts = || values.into_iter().flat_map(|spec| values.map(|status| (spec, status, status)));
    for desired in [0, i32::MAX] {
        let mut web = deployment(desired, rolling_strategy(json!(i32::MAX), json!(0)), "new");
        web.status = Some(test_support::from_value(json!({"replicas": i32::MIN, "updatedReplicas": 1})).unwrap());
        for (old, new) in counts().flat_map(|old| counts().map(move |new| (old, new))) {
            let sets = [replica_set("old", old, i64::MAX, 1), replica_set("new", new, 1, 1)];
            let scales = [rolling_update_step(spec(&web), &sets), scale_proportionally(spec(&web), &sets)].concat();
            assert!(scales.iter().all(|scale| scale.replicas >= 0), "{old:?} {new:?}");
            let (status, _) = progress::status(&web, spec(&web), &sets, jiff::Timestamp::UNIX_EPOCH);
            assert!(status.replicas.unwrap_or(0) >= 0);
            assert_eq!(history::next_revision(&sets, None), i64::MAX);
        }
    }
}
