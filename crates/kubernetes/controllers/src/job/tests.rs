//! Tests of the Job controller's `plan` function. Times are in seconds. As upstream, a finished Pod is first "recorded"
//! in `status.uncountedTerminatedPods`, then loses its tracking finalizer (it is "untracked" or "released"), and is
//! finally "counted" in `status.succeeded` or `status.failed`.

use super::*;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::JobStatus;
use serde_json::{Value, json};

fn job(spec: Value) -> Job {
    let mut spec_value = json!({"template": {"spec": {"containers": [{"name": "c"}], "restartPolicy": "Never"}}});
    spec_value.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
    test_support::from_value(json!({"metadata": {"name": "work", "namespace": "n", "uid": "j"}, "spec": spec_value}))
        .unwrap()
}

fn pod(name: &str, phase: &str, finished_at: i64, index: Option<i32>) -> Arc<Pod> {
    let annotations = index.map(|index| json!({"batch.kubernetes.io/job-completion-index": index.to_string()}));
    Arc::new(
        test_support::from_value(json!({
            "metadata": {"name": name, "uid": name, "annotations": annotations, "creationTimestamp": at(finished_at),
                "finalizers": [tracking::TRACKING_FINALIZER]},
            "spec": {"containers": [], "nodeName": "n"},
            "status": {"phase": phase},
        }))
        .unwrap(),
    )
}

/// The limit on Pods per reconcile.
const MAX_PODS: usize = 50;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// Replans until all finished Pods are counted, and returns the last plan.
fn settled_plan(job: &Job, pods: &[Arc<Pod>], now: i64) -> Plan {
    let (mut job, mut pods) = (job.clone(), pods.to_vec());
    loop {
        let plan = plan(&job, job.spec.as_ref().unwrap(), &pods, MAX_PODS, at(now));
        if plan.pods_to_untrack.is_empty() {
            return plan;
        }
        job.status = Some(plan.status);
        for pod in pods.iter_mut().filter(|pod| plan.pods_to_untrack.contains(pod)) {
            Arc::make_mut(pod).metadata.finalizers = None;
        }
    }
}

fn true_conditions(status: &JobStatus) -> Vec<&str> {
    let list = status.conditions.iter().flatten();
    list.filter(|condition| condition.status == "True").map(|condition| condition.type_.as_str()).collect()
}

#[test]
fn creations_per_reconcile_are_limited() {
    for spec in [
        json!({"parallelism": i32::MAX}),
        json!({"parallelism": i32::MAX, "completions": i32::MAX, "completionMode": "Indexed"}),
    ] {
        assert_eq!(settled_plan(&job(spec), &[], 0).pods_to_create.len(), MAX_PODS);
    }
}

#[test]
fn pods_run_in_parallel_until_completions_are_reached() {
    let job = job(json!({"completions": 3, "parallelism": 2}));
    assert_eq!(settled_plan(&job, &[], 0).pods_to_create.len(), 2);
    let two_succeeded = [pod("a", "Succeeded", 0, None), pod("b", "Succeeded", 0, None)];
    assert_eq!(settled_plan(&job, &two_succeeded, 0).pods_to_create.len(), 1, "one completion remains");
    let mut pods = two_succeeded.to_vec();
    pods.push(pod("c", "Running", 0, None));
    let plan = settled_plan(&job, &pods, 0);
    assert!(plan.pods_to_create.is_empty() && true_conditions(&plan.status).is_empty());
    pods[2] = pod("c", "Succeeded", 0, None);
    let plan = settled_plan(&job, &pods, 5);
    assert_eq!(true_conditions(&plan.status), ["SuccessCriteriaMet", "Complete"]);
    assert_eq!((plan.status.succeeded, plan.status.active), (Some(3), None));
    assert!(plan.status.completion_time.is_some());
}

#[test]
fn finished_pod_is_counted_once() {
    let mut job = job(json!({"completions": 5, "parallelism": 1}));
    job.status = Some(settled_plan(&job, &[pod("a", "Succeeded", 0, None), pod("b", "Succeeded", 0, None)], 0).status);
    // The first two Pods have been deleted.
    let third = [pod("c", "Succeeded", 0, None)];
    let step = |job: &Job, pods: &[Arc<Pod>]| plan(job, job.spec.as_ref().unwrap(), pods, MAX_PODS, at(0));
    let recorded = step(&job, &third);
    let uids = |status: &JobStatus| status.uncounted_terminated_pods.clone().unwrap();
    assert_eq!((recorded.status.succeeded, uids(&recorded.status).succeeded), (Some(2), Some(vec!["c".to_owned()])));
    assert_eq!((recorded.pods_to_untrack.len(), recorded.pods_to_create.len()), (1, 1));
    job.status = Some(recorded.status);
    // After a restart at this point, the Pod is not recorded twice.
    let retried = step(&job, &third);
    assert_eq!((Some(&retried.status), retried.pods_to_untrack.len()), (job.status.as_ref(), 1));
    // The Pod is counted once it has no finalizer or is deleted.
    let mut released = Pod::clone(&third[0]);
    released.metadata.finalizers = None;
    for pods in [&[Arc::new(released)][..], &[]] {
        let counted = step(&job, pods);
        assert_eq!((counted.status.succeeded, uids(&counted.status).succeeded), (Some(3), None));
        assert!(counted.pods_to_untrack.is_empty() && counted.pods_to_create.len() == 1);
    }
}

#[test]
fn pods_beyond_the_batch_limit_affect_the_outcome() {
    let finished = |phase: &str, count: usize| -> Vec<Arc<Pod>> {
        (0..count).map(|n| pod(&format!("{phase}{n}"), phase, 0, None)).collect()
    };
    for (completions, phase, pods_to_create, expected) in [
        (MAX_PODS + 20, "Succeeded", 10, vec![]),
        (MAX_PODS + 10, "Succeeded", 0, vec!["SuccessCriteriaMet"]),
        (MAX_PODS + 10, "Failed", 0, vec!["FailureTarget"]),
    ] {
        let job = job(json!({"completions": completions, "parallelism": completions, "backoffLimit": MAX_PODS + 5}));
        let plan = plan(&job, job.spec.as_ref().unwrap(), &finished(phase, MAX_PODS + 10), MAX_PODS, at(10_000));
        assert_eq!(
            (plan.pods_to_create.len(), true_conditions(&plan.status)),
            (pods_to_create, expected),
            "{completions} {phase}"
        );
        let recorded = plan.status.uncounted_terminated_pods.unwrap();
        let recorded = recorded.succeeded.or(recorded.failed).unwrap();
        assert_eq!((recorded.len(), plan.pods_to_untrack.len()), (MAX_PODS, MAX_PODS));
    }
}

#[test]
fn recorded_pods_are_released_first() {
    let mut job = job(json!({"completions": 5, "parallelism": 1}));
    let mut pods = vec![pod("b", "Succeeded", 0, None)];
    for _ in 0..2 {
        let plan = plan(&job, job.spec.as_ref().unwrap(), &pods, 1, at(0));
        assert_eq!(plan.pods_to_untrack, [pod("b", "Succeeded", 0, None)]);
        let recorded = plan.status.uncounted_terminated_pods.clone().unwrap();
        assert_eq!(recorded.succeeded, Some(vec!["b".to_owned()]));
        job.status = Some(plan.status);
        pods.insert(0, pod("a", "Succeeded", 0, None));
    }
}

#[test]
fn terminating_pod_counts_as_failed_depending_on_policy() {
    let mut terminating = Pod::clone(&pod("a", "Running", 0, None));
    terminating.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(0)));
    let pods = [Arc::new(terminating)];
    for (policy, expected) in [("TerminatingOrFailed", Some(1)), ("Failed", None)] {
        let job = job(json!({"completions": 1, "podReplacementPolicy": policy}));
        assert_eq!(settled_plan(&job, &pods, 0).status.failed, expected, "{policy}");
    }
}

#[test]
fn untracked_pod_does_not_complete_its_index() {
    let job = job(json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed"}));
    let mut stopped = Pod::clone(&pod("a", "Succeeded", 0, Some(0)));
    stopped.metadata.finalizers = None;
    let plan = settled_plan(&job, &[Arc::new(stopped), pod("b", "Succeeded", 0, Some(1))], 0);
    assert_eq!((plan.status.completed_indexes.as_deref(), plan.pods_to_create), (Some("1"), vec![Some(0)]));
}

#[test]
fn failed_pod_is_kept_until_its_index_has_a_replacement() {
    let job = job(json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed", "backoffLimitPerIndex": 3}));
    let mut pods = vec![failed_pod("a", 0, Some(0), 1), pod("b", "Running", 0, Some(1))];
    let before = settled_plan(&job, &pods, 0);
    assert_eq!((before.status.failed, before.pods_to_untrack.len()), (None, 0));
    pods.push(pod("c", "Running", 20, Some(0)));
    assert_eq!(settled_plan(&job, &pods, 20).status.failed, Some(1));
}

#[test]
fn failures_back_off_until_the_limit() {
    let job = job(json!({"completions": 1, "backoffLimit": 1}));
    let one_failure = [pod("a", "Failed", 100, None)];
    let plan = settled_plan(&job, &one_failure, 103);
    assert_eq!((plan.pods_to_create.len(), plan.requeue_after), (0, Some(std::time::Duration::from_secs(7))));
    assert_eq!(settled_plan(&job, &one_failure, 111).pods_to_create.len(), 1);
    let two_failures = [pod("a", "Failed", 100, None), pod("b", "Failed", 120, None), pod("c", "Running", 121, None)];
    let plan = settled_plan(&job, &two_failures, 125);
    assert_eq!(true_conditions(&plan.status), ["FailureTarget"], "one still runs");
    assert_eq!(plan.pods_to_delete.len(), 1);
    let plan = settled_plan(&job, &two_failures[..2], 125);
    assert_eq!(true_conditions(&plan.status), ["FailureTarget", "Failed"]);
    let failed = plan.status.conditions.as_ref().unwrap().last().unwrap();
    assert_eq!(failed.reason.as_deref(), Some("BackoffLimitExceeded"));
}

#[test]
fn active_deadline_fails_the_job() {
    let mut job = job(json!({"completions": 1, "activeDeadlineSeconds": 10}));
    let plan = settled_plan(&job, &[], 100);
    assert_eq!(plan.requeue_after, Some(std::time::Duration::from_secs(10)));
    job.status = Some(plan.status);
    let plan = settled_plan(&job, &[], 110);
    assert_eq!(true_conditions(&plan.status), ["FailureTarget", "Failed"]);
    assert_eq!(plan.event.unwrap().reason, "DeadlineExceeded");
}

#[test]
fn finished_job_expires_after_ttl() {
    let mut job = job(json!({"completions": 1, "ttlSecondsAfterFinished": 60}));
    job.status = Some(settled_plan(&job, &[pod("a", "Succeeded", 0, None)], 100).status);
    let plan = settled_plan(&job, &[], 130);
    assert_eq!((plan.ttl_expired, plan.requeue_after), (false, Some(std::time::Duration::from_secs(30))));
    assert_eq!(plan.status.succeeded, Some(1), "the count is preserved");
    assert!(settled_plan(&job, &[], 160).ttl_expired);
}

#[test]
fn every_index_runs_once() {
    let job = job(json!({"completions": 4, "parallelism": 4, "completionMode": "Indexed"}));
    let pods = [pod("a", "Succeeded", 0, Some(1)), pod("b", "Running", 0, Some(2)), pod("c", "Running", 0, Some(2))];
    let plan = settled_plan(&job, &pods, 0);
    assert_eq!(plan.pods_to_create, [Some(0), Some(3)]);
    assert_eq!(plan.pods_to_delete.len(), 1, "the duplicate is deleted");
    assert_eq!(plan.status.completed_indexes.as_deref(), Some("1"));
    let created = decide::build_pod(&job, job.spec.as_ref().unwrap(), Some(3), None);
    assert_eq!(created.metadata.generate_name.as_deref(), Some("work-3-"));
    let env = &created.spec.unwrap().containers[0].env.clone().unwrap()[0];
    let from = env.value_from.as_ref().and_then(|from| from.field_ref.as_ref()).unwrap();
    let label = "metadata.labels['batch.kubernetes.io/job-completion-index']";
    assert_eq!((env.name.as_str(), from.field_path.as_str()), ("JOB_COMPLETION_INDEX", label));
}

#[test]
fn a_suspended_job_runs_nothing() {
    let mut job = job(json!({"completions": 1, "suspend": true}));
    let plan = settled_plan(&job, &[pod("a", "Running", 0, None)], 0);
    assert_eq!((plan.pods_to_delete.len(), plan.pods_to_create.len()), (1, 0));
    assert_eq!(true_conditions(&plan.status), ["Suspended"]);
    assert_eq!(plan.status.start_time, None);
    job.status = Some(plan.status);
    job.spec.as_mut().unwrap().suspend = Some(false);
    let plan = settled_plan(&job, &[], 9);
    assert!(true_conditions(&plan.status).is_empty());
    assert_eq!(plan.pods_to_create.len(), 1);
}

#[test]
fn a_work_queue_is_done_when_one_has_succeeded_and_none_runs() {
    let job = job(json!({"parallelism": 2}));
    let pods = [pod("a", "Succeeded", 0, None), pod("b", "Running", 0, None)];
    let plan = settled_plan(&job, &pods, 0);
    assert!(
        plan.pods_to_create.is_empty() && plan.pods_to_delete.is_empty() && true_conditions(&plan.status).is_empty()
    );
    assert_eq!(true_conditions(&settled_plan(&job, &pods[..1], 0).status), ["SuccessCriteriaMet", "Complete"]);
}

/// A failed Pod whose container exited with `code`.
fn failed_pod(name: &str, finished_at: i64, index: Option<i32>, code: i32) -> Arc<Pod> {
    let mut pod = Pod::clone(&pod(name, "Failed", finished_at, index));
    pod.metadata.namespace = Some("n".into());
    pod.status.as_mut().unwrap().container_statuses = test_support::from_value(json!([
        {"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"terminated": {"exitCode": code}}}]))
    .unwrap();
    Arc::new(pod)
}

fn last_condition_reason(plan: &Plan) -> (&str, &str) {
    let last = plan.status.conditions.as_ref().unwrap().last().unwrap();
    (last.reason.as_deref().unwrap(), last.message.as_deref().unwrap())
}

#[test]
fn failure_policy_applies_first_matching_rule() {
    let policy = json!({"rules": [
        {"action": "FailJob", "onExitCodes": {"containerName": "c", "operator": "In", "values": [42]}},
        {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},
        {"action": "Ignore", "onExitCodes": {"operator": "NotIn", "values": [1, 2]}},
    ]});
    let job = job(json!({"completions": 1, "backoffLimit": 0, "podFailurePolicy": policy}));
    let plan = settled_plan(&job, &[failed_pod("a", 0, None, 42)], 100);
    assert_eq!(true_conditions(&plan.status), ["FailureTarget", "Failed"]);
    let message = "Container c for pod n/a failed with exit code 42 matching FailJob rule at index 0";
    assert_eq!(last_condition_reason(&plan), ("PodFailurePolicy", message));
    assert_eq!(plan.event.unwrap().reason, "PodFailurePolicy");

    let ignored = settled_plan(&job, &[failed_pod("a", 0, None, 7)], 100);
    assert_eq!((ignored.pods_to_create.len(), ignored.status.failed), (1, None));
    let mut disrupted = Pod::clone(&failed_pod("a", 0, None, 1));
    let condition = json!([{"type": "DisruptionTarget", "status": "True"}]);
    disrupted.status.as_mut().unwrap().conditions = test_support::from_value(condition).unwrap();
    assert_eq!(settled_plan(&job, &[Arc::new(disrupted)], 100).pods_to_create.len(), 1);
    assert_eq!(
        last_condition_reason(&settled_plan(&job, &[failed_pod("a", 0, None, 1)], 100)).0,
        "BackoffLimitExceeded"
    );
}

#[test]
fn indexes_back_off_and_fail_independently() {
    let spec = json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed", "backoffLimit": i32::MAX,
        "backoffLimitPerIndex": 1, "podFailurePolicy": {"rules": [
            {"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [9]}}]}});
    let mut job = job(spec.clone());
    let first_failure = failed_pod("a", 0, Some(0), 1);
    let plan = settled_plan(&job, std::slice::from_ref(&first_failure), 5);
    assert_eq!(plan.pods_to_create, [Some(1), Some(2)], "the others do not wait");
    assert!(plan.requeue_after.is_some());
    let index_failures =
        policies::IndexFailures::of(job.spec.as_ref().unwrap(), "", std::slice::from_ref(&first_failure));
    let retried = decide::build_pod(&job, job.spec.as_ref().unwrap(), Some(0), index_failures.as_ref());
    assert_eq!(retried.metadata.annotations.as_ref().unwrap()["batch.kubernetes.io/job-index-failure-count"], "1");

    let mut second_failure = Pod::clone(&failed_pod("b", 20, Some(0), 1));
    second_failure.metadata.annotations = retried.metadata.annotations;
    let pods =
        [first_failure, Arc::new(second_failure), failed_pod("c", 0, Some(1), 9), pod("d", "Running", 0, Some(2))];
    let plan = settled_plan(&job, &pods, 100);
    assert_eq!((plan.status.failed_indexes.as_deref(), plan.pods_to_create.len()), (Some("0,1"), 0));
    assert!(true_conditions(&plan.status).is_empty(), "one still runs");
    let mut all_finished = pods.to_vec();
    all_finished[3] = pod("d", "Succeeded", 0, Some(2));
    let plan = settled_plan(&job, &all_finished, 100);
    assert_eq!(last_condition_reason(&plan), ("FailedIndexes", "Job has failed indexes"));
    assert_eq!(plan.status.completed_indexes.as_deref(), Some("2"));

    job.spec.as_mut().unwrap().max_failed_indexes = Some(1);
    let plan = settled_plan(&job, &pods, 100);
    assert_eq!((last_condition_reason(&plan).0, plan.pods_to_delete.len()), ("MaxFailedIndexesExceeded", 1));
}

#[test]
fn a_completed_index_is_not_also_failed() {
    let job = job(json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed", "backoffLimitPerIndex": 0}));
    let pods = [failed_pod("replaced", 2, Some(0), 1), pod("successor", "Succeeded", 1, Some(0))];
    let status = settled_plan(&job, &pods, 3).status;
    assert_eq!((status.completed_indexes.as_deref(), status.failed_indexes.as_deref()), (Some("0"), Some("")));
}

#[test]
fn success_policy_completes_the_job_early() {
    let job_with_rules = |rules: Value| {
        job(json!({"completions": 5, "parallelism": 5, "completionMode": "Indexed", "successPolicy": {"rules": rules}}))
    };
    let pods = [pod("a", "Succeeded", 0, Some(0)), pod("b", "Succeeded", 0, Some(2)), pod("c", "Running", 0, Some(3))];
    for (rules, expected) in [
        (json!([{"succeededIndexes": "0,2"}]), Some("Matched rules at index 0")),
        (json!([{"succeededIndexes": "0-2"}]), None),
        (json!([{"succeededIndexes": "0-2", "succeededCount": 2}]), Some("Matched rules at index 0")),
        (json!([{"succeededCount": 3}, {"succeededCount": 2}]), Some("Matched rules at index 1")),
    ] {
        let mut job = job_with_rules(rules.clone());
        let plan = settled_plan(&job, &pods, 0);
        let met = plan.status.conditions.as_ref().map(|_| last_condition_reason(&plan));
        assert_eq!(met, expected.map(|message| ("SuccessPolicy", message)), "{rules}");
        if met.is_none() {
            continue;
        }
        assert_eq!((true_conditions(&plan.status), plan.pods_to_delete.len()), (vec!["SuccessCriteriaMet"], 1));
        job.status = Some(plan.status);
        let plan = settled_plan(&job, &pods[..2], 1);
        assert_eq!(true_conditions(&plan.status), ["SuccessCriteriaMet", "Complete"]);
        assert_eq!(last_condition_reason(&plan).0, "SuccessPolicy");
    }
}

#[test]
fn replacement_follows_pod_replacement_policy() {
    let mut terminating = Pod::clone(&pod("a", "Running", 0, None));
    terminating.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(0)));
    let pods = [Arc::new(terminating)];
    for (policy, expected) in [("TerminatingOrFailed", 1), ("Failed", 0)] {
        let job = job(json!({"completions": 1, "podReplacementPolicy": policy}));
        assert_eq!(settled_plan(&job, &pods, 0).pods_to_create.len(), expected, "{policy}");
    }
}

#[test]
fn the_cost_of_index_sets_does_not_depend_on_their_numbers() {
    let mut job = job(json!({
        "completions": i32::MAX, "parallelism": 5, "completionMode": "Indexed", "backoffLimitPerIndex": 1,
        "successPolicy": {"rules": [{"succeededIndexes": "0-2147483646"}]},
    }));
    let status = json!({"completedIndexes": "0-999999999", "failedIndexes": "1000000001-2147483645"});
    job.status = Some(test_support::from_value(status).unwrap());
    let plan = settled_plan(&job, &[], 0);
    assert_eq!(plan.pods_to_create, [Some(1_000_000_000), Some(2_147_483_646)]);
    assert_eq!(plan.status.succeeded, Some(1_000_000_000));
}

#[test]
fn extreme_deadlines_and_restart_counts_do_not_overflow() {
    let mut job = job(json!({"activeDeadlineSeconds": i64::MAX}));
    job.status = Some(test_support::from_value(json!({"startTime": at(1000)})).unwrap());
    assert_eq!(settled_plan(&job, &[], 0).pods_to_create.len(), 1);
    job.spec.as_mut().unwrap().template.spec.as_mut().unwrap().restart_policy = Some("OnFailure".into());
    let mut restarted = pod("a", "Running", 0, None);
    let statuses = test_support::from_value(json!([{"name": "c", "restartCount": i32::MAX}])).unwrap();
    Arc::make_mut(&mut restarted).status.as_mut().unwrap().container_statuses = statuses;
    assert_eq!(true_conditions(&settled_plan(&job, &[restarted.clone(), restarted], 0).status), ["FailureTarget"]);
}
