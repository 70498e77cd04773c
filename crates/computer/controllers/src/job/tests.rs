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

fn pod(name: &str, phase: &str, ended: i64, index: Option<i32>) -> Arc<Pod> {
    let annotations = index.map(|index| json!({"batch.kubernetes.io/job-completion-index": index.to_string()}));
    Arc::new(
        test_support::from_value(json!({
            "metadata": {"name": name, "uid": name, "annotations": annotations, "creationTimestamp": at(ended),
                "finalizers": [tracking::FINALIZER]},
            "spec": {"containers": [], "nodeName": "n"},
            "status": {"phase": phase},
        }))
        .unwrap(),
    )
}

/// Pods that one step makes.
const MOST: usize = 50;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// The plan when every Pod that ended is counted.
fn next(job: &Job, pods: &[Arc<Pod>], now: i64) -> Plan {
    let (mut job, mut pods) = (job.clone(), pods.to_vec());
    loop {
        let plan = plan(&job, job.spec.as_ref().unwrap(), &pods, MOST, at(now));
        if plan.release.is_empty() {
            return plan;
        }
        job.status = Some(plan.status);
        for pod in pods.iter_mut().filter(|pod| plan.release.contains(pod)) {
            Arc::make_mut(pod).metadata.finalizers = None;
        }
    }
}

fn conditions(status: &JobStatus) -> Vec<&str> {
    let list = status.conditions.iter().flatten();
    list.filter(|condition| condition.status == "True").map(|condition| condition.type_.as_str()).collect()
}

#[test]
fn a_step_makes_no_more_pods_than_it_may() {
    for spec in [
        json!({"parallelism": i32::MAX}),
        json!({"parallelism": i32::MAX, "completions": i32::MAX, "completionMode": "Indexed"}),
    ] {
        assert_eq!(next(&job(spec), &[], 0).create.len(), MOST);
    }
}

#[test]
fn pods_run_side_by_side_until_enough_have_succeeded() {
    let job = job(json!({"completions": 3, "parallelism": 2}));
    assert_eq!(next(&job, &[], 0).create.len(), 2);
    let some = [pod("a", "Succeeded", 0, None), pod("b", "Succeeded", 0, None)];
    assert_eq!(next(&job, &some, 0).create.len(), 1, "no more than are lacking");
    let mut all = some.to_vec();
    all.push(pod("c", "Running", 0, None));
    let plan = next(&job, &all, 0);
    assert!(plan.create.is_empty() && conditions(&plan.status).is_empty());
    all[2] = pod("c", "Succeeded", 0, None);
    let plan = next(&job, &all, 5);
    assert_eq!(conditions(&plan.status), ["SuccessCriteriaMet", "Complete"]);
    assert_eq!((plan.status.succeeded, plan.status.active), (Some(3), None));
    assert!(plan.status.completion_time.is_some());
}

#[test]
fn a_pod_that_ended_counts_once() {
    let mut job = job(json!({"completions": 5, "parallelism": 1}));
    job.status = Some(next(&job, &[pod("a", "Succeeded", 0, None), pod("b", "Succeeded", 0, None)], 0).status);
    // Somebody has deleted both.
    let third = [pod("c", "Succeeded", 0, None)];
    let step = |job: &Job, pods: &[Arc<Pod>]| plan(job, job.spec.as_ref().unwrap(), pods, MOST, at(0));
    let named = step(&job, &third);
    let uids = |status: &JobStatus| status.uncounted_terminated_pods.clone().unwrap();
    assert_eq!((named.status.succeeded, uids(&named.status).succeeded), (Some(2), Some(vec!["c".to_owned()])));
    assert_eq!((named.release.len(), named.create.len()), (1, 1));
    job.status = Some(named.status);
    // Whoever stops here finds it named, and does not name it again.
    let again = step(&job, &third);
    assert_eq!((Some(&again.status), again.release.len()), (job.status.as_ref(), 1));
    // It lost the finalizer, or is gone.
    let mut free = Pod::clone(&third[0]);
    free.metadata.finalizers = None;
    for pods in [&[Arc::new(free)][..], &[]] {
        let counted = step(&job, pods);
        assert_eq!((counted.status.succeeded, uids(&counted.status).succeeded), (Some(3), None));
        assert!(counted.release.is_empty() && counted.create.len() == 1);
    }
}

#[test]
fn who_ended_is_known_though_a_step_names_only_some() {
    let ended = |phase: &str, count: usize| -> Vec<Arc<Pod>> {
        (0..count).map(|n| pod(&format!("{phase}{n}"), phase, 0, None)).collect()
    };
    for (completions, phase, create, expected) in [
        (MOST + 20, "Succeeded", 10, vec![]),
        (MOST + 10, "Succeeded", 0, vec!["SuccessCriteriaMet"]),
        (MOST + 10, "Failed", 0, vec!["FailureTarget"]),
    ] {
        let job = job(json!({"completions": completions, "parallelism": completions, "backoffLimit": MOST + 5}));
        let plan = plan(&job, job.spec.as_ref().unwrap(), &ended(phase, MOST + 10), MOST, at(10_000));
        assert_eq!((plan.create.len(), conditions(&plan.status)), (create, expected), "{completions} {phase}");
        let named = plan.status.uncounted_terminated_pods.unwrap();
        let named = named.succeeded.or(named.failed).unwrap();
        assert_eq!((named.len(), plan.release.len()), (MOST, MOST));
    }
}

#[test]
fn who_is_named_is_released_before_others_are_named() {
    let mut job = job(json!({"completions": 5, "parallelism": 1}));
    let mut pods = vec![pod("b", "Succeeded", 0, None)];
    for _ in 0..2 {
        let plan = plan(&job, job.spec.as_ref().unwrap(), &pods, 1, at(0));
        assert_eq!(plan.release, [pod("b", "Succeeded", 0, None)]);
        let named = plan.status.uncounted_terminated_pods.clone().unwrap();
        assert_eq!(named.succeeded, Some(vec!["b".to_owned()]));
        job.status = Some(plan.status);
        pods.insert(0, pod("a", "Succeeded", 0, None));
    }
}

#[test]
fn who_is_deleted_while_it_runs_has_failed() {
    let mut going = Pod::clone(&pod("a", "Running", 0, None));
    going.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(0)));
    let pods = [Arc::new(going)];
    for (policy, expected) in [("TerminatingOrFailed", Some(1)), ("Failed", None)] {
        let job = job(json!({"completions": 1, "podReplacementPolicy": policy}));
        assert_eq!(next(&job, &pods, 0).status.failed, expected, "{policy}");
    }
}

#[test]
fn an_index_is_not_done_by_a_pod_that_was_told_to_end() {
    let job = job(json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed"}));
    let mut stopped = Pod::clone(&pod("a", "Succeeded", 0, Some(0)));
    stopped.metadata.finalizers = None;
    let plan = next(&job, &[Arc::new(stopped), pod("b", "Succeeded", 0, Some(1))], 0);
    assert_eq!((plan.status.completed_indexes.as_deref(), plan.create), (Some("1"), vec![Some(0)]));
}

#[test]
fn the_last_failure_of_an_index_stays_until_its_successor_is_there() {
    let job = job(json!({"completions": 2, "parallelism": 2, "completionMode": "Indexed", "backoffLimitPerIndex": 3}));
    let mut pods = vec![failed("a", 0, Some(0), 1), pod("b", "Running", 0, Some(1))];
    let before = next(&job, &pods, 0);
    assert_eq!((before.status.failed, before.release.len()), (None, 0));
    pods.push(pod("c", "Running", 20, Some(0)));
    assert_eq!(next(&job, &pods, 20).status.failed, Some(1));
}

#[test]
fn failures_wait_and_end_the_job() {
    let job = job(json!({"completions": 1, "backoffLimit": 1}));
    let one = [pod("a", "Failed", 100, None)];
    let plan = next(&job, &one, 103);
    assert_eq!((plan.create.len(), plan.look_again), (0, Some(std::time::Duration::from_secs(7))));
    assert_eq!(next(&job, &one, 111).create.len(), 1);
    let two = [pod("a", "Failed", 100, None), pod("b", "Failed", 120, None), pod("c", "Running", 121, None)];
    let plan = next(&job, &two, 125);
    assert_eq!(conditions(&plan.status), ["FailureTarget"], "one still runs");
    assert_eq!(plan.delete.len(), 1);
    let plan = next(&job, &two[..2], 125);
    assert_eq!(conditions(&plan.status), ["FailureTarget", "Failed"]);
    let failed = plan.status.conditions.as_ref().unwrap().last().unwrap();
    assert_eq!(failed.reason.as_deref(), Some("BackoffLimitExceeded"));
}

#[test]
fn a_deadline_ends_it() {
    let mut job = job(json!({"completions": 1, "activeDeadlineSeconds": 10}));
    let plan = next(&job, &[], 100);
    assert_eq!(plan.look_again, Some(std::time::Duration::from_secs(10)));
    job.status = Some(plan.status);
    let plan = next(&job, &[], 110);
    assert_eq!(conditions(&plan.status), ["FailureTarget", "Failed"]);
    assert_eq!(plan.event.unwrap().reason, "DeadlineExceeded");
}

#[test]
fn a_finished_job_goes_after_its_time() {
    let mut job = job(json!({"completions": 1, "ttlSecondsAfterFinished": 60}));
    job.status = Some(next(&job, &[pod("a", "Succeeded", 0, None)], 100).status);
    let plan = next(&job, &[], 130);
    assert_eq!((plan.expire, plan.look_again), (false, Some(std::time::Duration::from_secs(30))));
    assert_eq!(plan.status.succeeded, Some(1), "what was reported stays");
    assert!(next(&job, &[], 160).expire);
}

#[test]
fn every_index_runs_once() {
    let job = job(json!({"completions": 4, "parallelism": 4, "completionMode": "Indexed"}));
    let pods = [pod("a", "Succeeded", 0, Some(1)), pod("b", "Running", 0, Some(2)), pod("c", "Running", 0, Some(2))];
    let plan = next(&job, &pods, 0);
    assert_eq!(plan.create, [Some(0), Some(3)]);
    assert_eq!(plan.delete.len(), 1, "a second of the same index");
    assert_eq!(plan.status.completed_indexes.as_deref(), Some("1"));
    let made = decide::pod(&job, job.spec.as_ref().unwrap(), Some(3), &[]);
    assert_eq!(made.metadata.generate_name.as_deref(), Some("work-3-"));
    let env = &made.spec.unwrap().containers[0].env.clone().unwrap()[0];
    let from = env.value_from.as_ref().and_then(|from| from.field_ref.as_ref()).unwrap();
    let label = "metadata.labels['batch.kubernetes.io/job-completion-index']";
    assert_eq!((env.name.as_str(), from.field_path.as_str()), ("JOB_COMPLETION_INDEX", label));
}

#[test]
fn a_suspended_job_runs_nothing() {
    let mut job = job(json!({"completions": 1, "suspend": true}));
    let plan = next(&job, &[pod("a", "Running", 0, None)], 0);
    assert_eq!((plan.delete.len(), plan.create.len()), (1, 0));
    assert_eq!(conditions(&plan.status), ["Suspended"]);
    assert_eq!(plan.status.start_time, None);
    job.status = Some(plan.status);
    job.spec.as_mut().unwrap().suspend = Some(false);
    let plan = next(&job, &[], 9);
    assert!(conditions(&plan.status).is_empty());
    assert_eq!(plan.create.len(), 1);
}

#[test]
fn a_work_queue_is_done_when_one_has_succeeded_and_none_runs() {
    let job = job(json!({"parallelism": 2}));
    let pods = [pod("a", "Succeeded", 0, None), pod("b", "Running", 0, None)];
    let plan = next(&job, &pods, 0);
    assert!(plan.create.is_empty() && plan.delete.is_empty() && conditions(&plan.status).is_empty());
    assert_eq!(conditions(&next(&job, &pods[..1], 0).status), ["SuccessCriteriaMet", "Complete"]);
}

/// A Pod of an index that failed with that code.
fn failed(name: &str, ended: i64, index: Option<i32>, code: i32) -> Arc<Pod> {
    let mut pod = Pod::clone(&pod(name, "Failed", ended, index));
    pod.metadata.namespace = Some("n".into());
    pod.status.as_mut().unwrap().container_statuses = test_support::from_value(json!([
        {"name": "c", "image": "", "imageID": "", "ready": false, "restartCount": 0,
            "state": {"terminated": {"exitCode": code}}}]))
    .unwrap();
    Arc::new(pod)
}

fn reason(plan: &Plan) -> (&str, &str) {
    let last = plan.status.conditions.as_ref().unwrap().last().unwrap();
    (last.reason.as_deref().unwrap(), last.message.as_deref().unwrap())
}

#[test]
fn a_failure_policy_judges_each_failed_pod() {
    let policy = json!({"rules": [
        {"action": "FailJob", "onExitCodes": {"containerName": "c", "operator": "In", "values": [42]}},
        {"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]},
        {"action": "Ignore", "onExitCodes": {"operator": "NotIn", "values": [1, 2]}},
    ]});
    let job = job(json!({"completions": 1, "backoffLimit": 0, "podFailurePolicy": policy}));
    let plan = next(&job, &[failed("a", 0, None, 42)], 100);
    assert_eq!(conditions(&plan.status), ["FailureTarget", "Failed"]);
    let message = "Container c for pod n/a failed with exit code 42 matching FailJob rule at index 0";
    assert_eq!(reason(&plan), ("PodFailurePolicy", message));
    assert_eq!(plan.event.unwrap().reason, "PodFailurePolicy");

    let ignored = next(&job, &[failed("a", 0, None, 7)], 100);
    assert_eq!((ignored.create.len(), ignored.status.failed), (1, None));
    let mut disrupted = Pod::clone(&failed("a", 0, None, 1));
    let condition = json!([{"type": "DisruptionTarget", "status": "True"}]);
    disrupted.status.as_mut().unwrap().conditions = test_support::from_value(condition).unwrap();
    assert_eq!(next(&job, &[Arc::new(disrupted)], 100).create.len(), 1);
    assert_eq!(reason(&next(&job, &[failed("a", 0, None, 1)], 100)).0, "BackoffLimitExceeded");
}

#[test]
fn every_index_has_a_limit_of_its_own() {
    let spec = json!({"completions": 3, "parallelism": 3, "completionMode": "Indexed", "backoffLimit": i32::MAX,
        "backoffLimitPerIndex": 1, "podFailurePolicy": {"rules": [
            {"action": "FailIndex", "onExitCodes": {"operator": "In", "values": [9]}}]}});
    let mut job = job(spec.clone());
    let once = failed("a", 0, Some(0), 1);
    let plan = next(&job, std::slice::from_ref(&once), 5);
    assert_eq!(plan.create, [Some(1), Some(2)], "the others do not wait");
    assert!(plan.look_again.is_some());
    let again = decide::pod(&job, job.spec.as_ref().unwrap(), Some(0), std::slice::from_ref(&once));
    assert_eq!(again.metadata.annotations.as_ref().unwrap()["batch.kubernetes.io/job-index-failure-count"], "1");

    let mut twice = Pod::clone(&failed("b", 20, Some(0), 1));
    twice.metadata.annotations = again.metadata.annotations;
    let pods = [once, Arc::new(twice), failed("c", 0, Some(1), 9), pod("d", "Running", 0, Some(2))];
    let plan = next(&job, &pods, 100);
    assert_eq!((plan.status.failed_indexes.as_deref(), plan.create.len()), (Some("0,1"), 0));
    assert!(conditions(&plan.status).is_empty(), "one still runs");
    let mut over = pods.to_vec();
    over[3] = pod("d", "Succeeded", 0, Some(2));
    let plan = next(&job, &over, 100);
    assert_eq!(reason(&plan), ("FailedIndexes", "Job has failed indexes"));
    assert_eq!(plan.status.completed_indexes.as_deref(), Some("2"));

    job.spec.as_mut().unwrap().max_failed_indexes = Some(1);
    let plan = next(&job, &pods, 100);
    assert_eq!((reason(&plan).0, plan.delete.len()), ("MaxFailedIndexesExceeded", 1));
}

#[test]
fn some_indexes_may_be_enough() {
    let of = |rules: Value| {
        job(json!({"completions": 5, "parallelism": 5, "completionMode": "Indexed", "successPolicy": {"rules": rules}}))
    };
    let pods = [pod("a", "Succeeded", 0, Some(0)), pod("b", "Succeeded", 0, Some(2)), pod("c", "Running", 0, Some(3))];
    for (rules, expected) in [
        (json!([{"succeededIndexes": "0,2"}]), Some("Matched rules at index 0")),
        (json!([{"succeededIndexes": "0-2"}]), None),
        (json!([{"succeededIndexes": "0-2", "succeededCount": 2}]), Some("Matched rules at index 0")),
        (json!([{"succeededCount": 3}, {"succeededCount": 2}]), Some("Matched rules at index 1")),
    ] {
        let mut job = of(rules.clone());
        let plan = next(&job, &pods, 0);
        let met = plan.status.conditions.as_ref().map(|_| reason(&plan));
        assert_eq!(met, expected.map(|message| ("SuccessPolicy", message)), "{rules}");
        if met.is_none() {
            continue;
        }
        assert_eq!((conditions(&plan.status), plan.delete.len()), (vec!["SuccessCriteriaMet"], 1));
        job.status = Some(plan.status);
        let plan = next(&job, &pods[..2], 1);
        assert_eq!(conditions(&plan.status), ["SuccessCriteriaMet", "Complete"]);
        assert_eq!(reason(&plan).0, "SuccessPolicy");
    }
}

#[test]
fn a_pod_that_is_going_is_replaced_when_the_policy_says() {
    let mut going = Pod::clone(&pod("a", "Running", 0, None));
    going.metadata.deletion_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(at(0)));
    let pods = [Arc::new(going)];
    for (policy, expected) in [("TerminatingOrFailed", 1), ("Failed", 0)] {
        let job = job(json!({"completions": 1, "podReplacementPolicy": policy}));
        assert_eq!(next(&job, &pods, 0).create.len(), expected, "{policy}");
    }
}
