//! Tests of the CronJob controller's plans. By default, the CronJob was created at 12:00:30 and runs every five
//! minutes.

use super::*;
use serde_json::{Value, json};

fn cron_job(spec: Value, status: Value) -> CronJob {
    let mut object = json!({
        "metadata": {"name": "tick", "namespace": "n", "uid": "c", "creationTimestamp": "2026-12-10T12:00:30Z"},
        "spec": {"schedule": "*/5 * * * *", "concurrencyPolicy": "Allow",
            "successfulJobsHistoryLimit": 1, "failedJobsHistoryLimit": 1,
            "jobTemplate": {"metadata": {"labels": {"app": "tick"}}, "spec": {"template": {"spec": {"containers": []}}}}},
        "status": status,
    });
    for (field, value) in spec.as_object().unwrap() {
        object["spec"][field] = value.clone();
    }
    test_support::from_value(object).unwrap()
}

/// A Job that started at 12:`minute`. `condition` is its terminal condition.
fn job(minute: i64, condition: Option<&str>) -> Arc<Job> {
    let start_time = format!("2026-12-10T12:{minute:02}:00Z");
    let due: Timestamp = start_time.parse().unwrap();
    let conditions: Vec<Value> = condition.iter().map(|type_| json!({"type": type_, "status": "True"})).collect();
    let mut object = json!({
        "metadata": {"name": format!("tick-{}", due.as_second() / 60), "namespace": "n", "uid": format!("j{minute}")},
        "status": {"startTime": start_time, "conditions": conditions},
    });
    if condition == Some("Complete") {
        object["status"]["completionTime"] = start_time.into();
    }
    Arc::new(test_support::from_value(object).unwrap())
}

fn plan_at(cron: &CronJob, jobs: &[Arc<Job>], now: &str) -> Plan {
    plan(cron, &cron.spec, jobs, now.parse().unwrap())
}

/// The scheduled time of the new Job, the uids of the deleted Jobs, and the event reasons.
fn summary(plan: &Plan) -> (Option<String>, Vec<&str>, Vec<&str>) {
    (
        plan.job_to_create.as_ref().map(|(_, due)| due.to_string()),
        plan.jobs_to_delete.iter().map(|job| uid(&job.metadata)).collect(),
        plan.events.iter().map(|event| event.reason).collect(),
    )
}

#[test]
fn an_early_reconcile_does_not_postpone_an_interval_schedule() {
    let never_ran = cron_job(json!({"schedule": "@every 1h"}), json!({}));
    for (now, delay_millis) in [("2026-12-10T13:00:25Z", 5_100), ("2026-12-10T13:00:31Z", 3_599_100)] {
        let plan = plan_at(&never_ran, &[], now);
        assert_eq!(plan.requeue_after, Some(std::time::Duration::from_millis(delay_millis)), "{now}");
    }
}

#[test]
fn job_is_created_once_when_due() {
    let no_changes = (None, vec![], vec![]);
    let runs_at_12_05 = (Some("2026-12-10T12:05:00Z".to_owned()), vec![], vec![]);
    let never_ran = cron_job(json!({}), json!({}));
    let early = plan_at(&never_ran, &[], "2026-12-10T12:04:00Z");
    assert_eq!(summary(&early), no_changes);
    // One minute until 12:05, plus the controller's margin of 100 ms.
    assert_eq!(early.requeue_after, Some(std::time::Duration::from_millis(60_100)));

    let due = plan_at(&never_ran, &[], "2026-12-10T12:05:01Z");
    assert_eq!(summary(&due), runs_at_12_05);
    let (created, _) = due.job_to_create.unwrap();
    // The suffix is the scheduled time in minutes since the Unix epoch.
    assert_eq!(name(&created.metadata), "tick-29948405");
    assert_eq!(created.metadata.labels.unwrap()["app"], "tick");
    let annotations = created.metadata.annotations.unwrap();
    assert_eq!(annotations["batch.kubernetes.io/cronjob-scheduled-timestamp"], "2026-12-10T12:05:00Z");

    // No duplicate is created if either the Job or `lastScheduleTime` shows that it ran.
    assert_eq!(summary(&plan_at(&never_ran, &[job(5, None)], "2026-12-10T12:05:02Z")), no_changes);
    let already_ran = cron_job(json!({}), json!({"lastScheduleTime": "2026-12-10T12:05:00Z"}));
    assert_eq!(summary(&plan_at(&already_ran, &[], "2026-12-10T12:06:00Z")), no_changes);
    // Only the most recent missed time runs.
    let late = plan_at(&already_ran, &[], "2026-12-10T12:31:00Z");
    assert_eq!(summary(&late).0.as_deref(), Some("2026-12-10T12:30:00Z"));
    let very_late = plan_at(&already_ran, &[], "2026-12-11T12:31:00Z");
    assert_eq!(summary(&very_late), (Some("2026-12-11T12:30:00Z".into()), vec![], vec!["TooManyMissedTimes"]));
}

#[test]
fn plan_respects_concurrency_policy_deadline_suspend_and_time_zone() {
    let already_ran = json!({"lastScheduleTime": "2026-12-10T12:05:00Z"});
    let now = "2026-12-10T12:10:30Z";
    let time_12_10 = Some("2026-12-10T12:10:00Z".to_owned());
    let running = [job(5, None)];
    for (spec, expected) in [
        (json!({}), (time_12_10.clone(), vec![], vec![])),
        (json!({"concurrencyPolicy": "Forbid"}), (None, vec![], vec!["JobAlreadyActive"])),
        (json!({"concurrencyPolicy": "Replace"}), (time_12_10.clone(), vec!["j5"], vec![])),
        (json!({"suspend": true}), (None, vec![], vec![])),
        (json!({"startingDeadlineSeconds": 40}), (time_12_10, vec![], vec![])),
        (json!({"startingDeadlineSeconds": 20}), (None, vec![], vec![])),
        (json!({"timeZone": "Nowhere/None"}), (None, vec![], vec!["UnknownTimeZone"])),
        (json!({"schedule": "soon"}), (None, vec![], vec!["UnparseableSchedule"])),
        (json!({"schedule": "0 0 30 2 *"}), (None, vec![], vec!["InvalidSchedule"])),
        (json!({"schedule": "0 0 29 2 *"}), (None, vec![], vec![])),
    ] {
        let cron = cron_job(spec.clone(), already_ran.clone());
        assert_eq!(summary(&plan_at(&cron, &running, now)), expected, "{spec}");
    }
    let berlin = cron_job(json!({"schedule": "0 14 * * *", "timeZone": "Europe/Berlin"}), json!({}));
    assert_eq!(summary(&plan_at(&berlin, &[], "2026-12-10T13:00:05Z")).0.as_deref(), Some("2026-12-10T13:00:00Z"));
}

#[test]
fn history_limits_are_enforced() {
    let cron = cron_job(
        json!({"suspend": true}),
        json!({"active": [{"name": "x", "uid": "j3"}, {"name": "y", "uid": "j4", "resourceVersion": "7"}]}),
    );
    let jobs = [
        job(0, Some("Complete")),
        job(1, Some("Failed")),
        job(2, Some("Failed")),
        job(3, Some("Complete")),
        job(4, None),
    ];
    let plan = plan_at(&cron, &jobs, "2026-12-10T12:04:30Z");
    assert_eq!(summary(&plan), (None, vec!["j0", "j1"], vec!["SawCompletedJob"]));
    let active = plan.status.active.unwrap();
    let [active] = &active[..] else { panic!("{active:?}") };
    assert_eq!(
        (active.uid.as_deref(), active.resource_version.as_deref()),
        (Some("j4"), Some("7")),
        "the reference is reused"
    );
    assert_eq!(plan.status.last_successful_time.unwrap().0.to_string(), "2026-12-10T12:03:00Z");
}
