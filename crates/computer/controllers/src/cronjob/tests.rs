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

/// A Job that was started at a minute past twelve; `condition` says how it has ended.
fn job(minute: i64, condition: Option<&str>) -> Arc<Job> {
    let at = format!("2026-12-10T12:{minute:02}:00Z");
    let due: Timestamp = at.parse().unwrap();
    let conditions: Vec<Value> = condition.iter().map(|type_| json!({"type": type_, "status": "True"})).collect();
    let mut object = json!({
        "metadata": {"name": format!("tick-{}", due.as_second() / 60), "namespace": "n", "uid": format!("j{minute}")},
        "status": {"startTime": at, "conditions": conditions},
    });
    if condition == Some("Complete") {
        object["status"]["completionTime"] = at.into();
    }
    Arc::new(test_support::from_value(object).unwrap())
}

fn planned(of: &CronJob, jobs: &[Arc<Job>], now: &str) -> Plan {
    plan(of, &of.spec, jobs, now.parse().unwrap())
}

/// For which time a Job is run, which go, and the reasons of events.
fn told(plan: &Plan) -> (Option<String>, Vec<&str>, Vec<&str>) {
    (
        plan.run.as_ref().map(|(_, due)| due.to_string()),
        plan.delete.iter().map(|job| uid(&job.metadata)).collect(),
        plan.notices.iter().map(|notice| notice.reason).collect(),
    )
}

#[test]
fn a_job_is_run_when_it_is_due_and_once() {
    let none = (None, vec![], vec![]);
    let five = (Some("2026-12-10T12:05:00Z".to_owned()), vec![], vec![]);
    let fresh = cron_job(json!({}), json!({}));
    let early = planned(&fresh, &[], "2026-12-10T12:04:00Z");
    assert_eq!(told(&early), none);
    assert_eq!(early.look_again, Some(std::time::Duration::from_millis(60_100)));

    let due = planned(&fresh, &[], "2026-12-10T12:05:01Z");
    assert_eq!(told(&due), five);
    let (made, _) = due.run.unwrap();
    assert_eq!(name(&made.metadata), "tick-29948405");
    assert_eq!(made.metadata.labels.unwrap()["app"], "tick");
    let annotations = made.metadata.annotations.unwrap();
    assert_eq!(annotations["batch.kubernetes.io/cronjob-scheduled-timestamp"], "2026-12-10T12:05:00Z");

    // It exists, though the status does not say so yet; or it is over and gone, and the status says so.
    assert_eq!(told(&planned(&fresh, &[job(5, None)], "2026-12-10T12:05:02Z")), none);
    let acted = cron_job(json!({}), json!({"lastScheduleTime": "2026-12-10T12:05:00Z"}));
    assert_eq!(told(&planned(&acted, &[], "2026-12-10T12:06:00Z")), none);
    // Of several that were missed, the last is run.
    let late = planned(&acted, &[], "2026-12-10T12:31:00Z");
    assert_eq!(told(&late).0.as_deref(), Some("2026-12-10T12:30:00Z"));
    let very_late = planned(&acted, &[], "2026-12-11T12:31:00Z");
    assert_eq!(told(&very_late), (Some("2026-12-11T12:30:00Z".into()), vec![], vec!["TooManyMissedTimes"]));
}

#[test]
fn policies_deadlines_and_suspension() {
    let acted = json!({"lastScheduleTime": "2026-12-10T12:05:00Z"});
    let now = "2026-12-10T12:10:30Z";
    let ten = Some("2026-12-10T12:10:00Z".to_owned());
    let running = [job(5, None)];
    for (spec, expected) in [
        (json!({}), (ten.clone(), vec![], vec![])),
        (json!({"concurrencyPolicy": "Forbid"}), (None, vec![], vec!["JobAlreadyActive"])),
        (json!({"concurrencyPolicy": "Replace"}), (ten.clone(), vec!["j5"], vec![])),
        (json!({"suspend": true}), (None, vec![], vec![])),
        (json!({"startingDeadlineSeconds": 40}), (ten, vec![], vec![])),
        (json!({"startingDeadlineSeconds": 20}), (None, vec![], vec![])),
        (json!({"timeZone": "Nowhere/None"}), (None, vec![], vec!["UnknownTimeZone"])),
        (json!({"schedule": "soon"}), (None, vec![], vec!["UnparseableSchedule"])),
    ] {
        let of = cron_job(spec.clone(), acted.clone());
        assert_eq!(told(&planned(&of, &running, now)), expected, "{spec}");
    }
    let berlin = cron_job(json!({"schedule": "0 14 * * *", "timeZone": "Europe/Berlin"}), json!({}));
    assert_eq!(told(&planned(&berlin, &[], "2026-12-10T13:00:05Z")).0.as_deref(), Some("2026-12-10T13:00:00Z"));
}

#[test]
fn a_history_is_kept_and_no_more() {
    let of = cron_job(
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
    let plan = planned(&of, &jobs, "2026-12-10T12:04:30Z");
    assert_eq!(told(&plan), (None, vec!["j0", "j1"], vec!["SawCompletedJob"]));
    let active = plan.status.active.unwrap();
    let [active] = &active[..] else { panic!("{active:?}") };
    assert_eq!((active.uid.as_deref(), active.resource_version.as_deref()), (Some("j4"), Some("7")), "as it was known");
    assert_eq!(plan.status.last_successful_time.unwrap().0.to_string(), "2026-12-10T12:03:00Z");
}
