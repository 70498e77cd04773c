use super::*;
use api::Cluster;
use serde_json::json;

const OK: Option<Answer> = Some(Answer::Status(200));
const TIMEOUT_SECONDS: i64 = 600;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn pod(mut container: Value) -> Value {
    container["name"] = "app".into();
    let is_ready = if container["ready"] == true { "True" } else { "False" };
    json!({
        "metadata": {"name": "shop-a", "uid": "a"},
        "spec": {"nodeName": "node"},
        "status": {"conditions": [{"type": "Ready", "status": is_ready}], "containerStatuses": [container]},
    })
}

fn running(ready: bool, restarts: u64) -> Value {
    let exit = json!({"terminated": {"exitCode": 3, "startedAt": at(0)}});
    pod(
        json!({"ready": ready, "restartCount": restarts, "state": {"running": {"startedAt": at(0)}}, "lastState": exit}),
    )
}

fn waiting(reason: &str, restarts: u64) -> Value {
    let exit = json!({"terminated": {"exitCode": 3, "startedAt": at(1)}});
    pod(json!({"restartCount": restarts, "state": {"waiting": {"reason": reason}}, "lastState": exit}))
}

/// Judges a release that was submitted at 0, and returns the second and the result of the first verdict.
fn first_verdict(started_at: i64, observe: impl Fn(i64) -> (Value, Option<Answer>)) -> (i64, Verdict) {
    let cluster = Cluster::default();
    let mut progress = Progress::new(String::new(), at(started_at));
    for second in started_at..started_at + 2 * TIMEOUT_SECONDS {
        let (pod, answer) = observe(second);
        let snapshot = Snapshot::new(&cluster, json!({"spec": {"replicas": 1}}), vec![pod], at(second));
        let timeout = SignedDuration::from_secs(TIMEOUT_SECONDS);
        let observation = Observation {
            snapshot: &snapshot,
            answer,
            has_restarted: false,
            needs_http: true,
            deferred_replicas: None,
            submitted_at: Some(at(0)),
            timeout,
            has_chosen_timeout: true,
        };
        match judge(&observation, &mut progress) {
            Verdict::Wait(_) => {}
            verdict => return (second, verdict),
        }
    }
    panic!("the release has no verdict");
}

/// Returns the observation of a release that answers.
fn answering<'a>(snapshot: &'a Snapshot<'a>) -> Observation<'a> {
    Observation {
        snapshot,
        answer: OK,
        has_restarted: false,
        needs_http: true,
        deferred_replicas: None,
        submitted_at: Some(at(0)),
        timeout: SignedDuration::from_secs(TIMEOUT_SECONDS),
        has_chosen_timeout: true,
    }
}

fn summary((second, verdict): (i64, Verdict)) -> String {
    match verdict {
        Verdict::Failed { findings, .. } | Verdict::TimedOut(findings) => {
            format!("{second}: {}", findings.cause.unwrap())
        }
        _ => format!("{second}: worked"),
    }
}

#[test]
fn a_release_works_once_it_has_answered_for_five_seconds() {
    assert_eq!(summary(first_verdict(0, |_| (running(true, 0), OK))), "5: worked");
    assert_eq!(summary(first_verdict(0, |_| (running(true, 0), Some(Answer::Status(404))))), "5: worked");
    let warms_up = |second| (running(true, 0), if second < 60 { Some(Answer::Status(503)) } else { OK });
    assert_eq!(summary(first_verdict(0, warms_up)), "65: worked");
    let migrates = |second| if second < 300 { (running(false, 0), None) } else { (running(true, 0), OK) };
    assert_eq!(summary(first_verdict(0, migrates)), "305: worked");
    let is_late = |second| if second < 598 { (running(false, 0), None) } else { (running(true, 0), OK) };
    assert_eq!(summary(first_verdict(0, is_late)), "603: worked");
}

#[test]
fn errors_and_exits_fail_a_release_before_its_timeout() {
    let errors = first_verdict(0, |_| (running(true, 0), Some(Answer::Status(500))));
    assert_eq!(summary(errors), "10: the app responds to / with status 500");
    let closes = first_verdict(0, |_| (running(true, 0), Some(Answer::NotHttp)));
    assert_eq!(summary(closes), "10: the app sends no HTTP response to a request for /");
    let restarts = first_verdict(0, |second| (running(true, u64::from(second >= 4)), OK));
    assert_eq!(summary(restarts), "4: container app exited with code 3 soon after its start");
    let crashes = first_verdict(0, |second| (waiting(CRASH_LOOP, u64::from(second >= 2)), None));
    assert!(matches!(crashes.1, Verdict::Failed { since, .. } if since == at(1)));
    assert_eq!(summary(crashes), "2: container app exited with code 3");
    assert!(
        summary(first_verdict(0, |_| (waiting("ErrImagePull", 0), None))).starts_with("0: container app cannot start")
    );
}

#[test]
fn a_container_whose_start_has_failed_has_not_written_to_its_volumes() {
    let mut pod = waiting(CRASH_LOOP, 1);
    assert!(has_run(&pod));
    pod["status"]["containerStatuses"][0]["lastState"]["terminated"]["reason"] = START_ERROR.into();
    assert!(!has_run(&pod));
}

#[test]
fn only_the_timeout_ends_the_wait_for_a_port_or_a_registry() {
    for (pod, answer) in [
        (running(false, 0), None),
        (running(true, 0), Some(Answer::Silent)),
        (running(true, 0), Some(Answer::Unreachable)),
        (waiting(REGISTRY_UNAVAILABLE, 0), None),
    ] {
        let verdict = summary(first_verdict(0, |_| (pod.clone(), answer)));
        assert!(verdict.starts_with("600: the release is not ready after 600 s"), "{verdict}");
    }
}

#[test]
fn the_default_timeout_does_not_stop_a_container_that_may_be_migrating_a_volume() {
    let cluster = Cluster::default();
    let template = json!({"spec": {"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]}});
    let snapshot = Snapshot::new(&cluster, json!({"spec": {"template": template}}), vec![running(false, 0)], at(900));
    for has_chosen_timeout in [false, true] {
        let observation = Observation {
            snapshot: &snapshot,
            answer: None,
            has_restarted: false,
            needs_http: true,
            deferred_replicas: None,
            submitted_at: Some(at(0)),
            timeout: SignedDuration::from_secs(TIMEOUT_SECONDS),
            has_chosen_timeout,
        };
        let verdict = judge(&observation, &mut Progress::new(String::new(), at(0)));
        assert_eq!(matches!(verdict, Verdict::TimedOut(_)), has_chosen_timeout);
    }
}

#[test]
fn a_restart_of_the_server_neither_fails_a_release_nor_repeats_its_timeout() {
    assert_eq!(summary(first_verdict(5000, |_| (running(true, 0), OK))), "5005: worked");
    assert_eq!(first_verdict(5000, |_| (running(false, 0), None)).0, 5120);
    assert_eq!(first_verdict(100, |_| (running(false, 0), None)).0, 600);
}

#[test]
fn a_restart_that_the_status_lacks_fails_a_release_at_the_end_of_the_period() {
    let cluster = Cluster::default();
    let stale = pod(json!({"ready": true, "restartCount": 0, "state": {"running": {"startedAt": at(0)}}}));
    let snapshot_at = |second| Snapshot::new(&cluster, json!({}), vec![stale.clone()], at(second));
    let mut progress = Progress::new(String::new(), at(0));
    for second in 1..6 {
        let snapshot = snapshot_at(second);
        assert_eq!(progress.pod_to_confirm(&snapshot), None);
        assert_eq!(judge(&answering(&snapshot), &mut progress), Verdict::Wait(POLL_INTERVAL));
    }
    let last = snapshot_at(6);
    assert_eq!(progress.pod_to_confirm(&last), Some(&stale));
    assert!(matches!(judge(&answering(&last), &mut progress.clone()), Verdict::Worked(_)));
    let verdict = judge(&Observation { has_restarted: true, ..answering(&last) }, &mut progress);
    assert!(matches!(verdict, Verdict::Failed { since, .. } if since == at(0)), "{verdict:?}");
}

#[test]
fn a_release_that_lowers_the_replicas_needs_only_its_own_number_of_pods() {
    let cluster = Cluster::default();
    let snapshot_at =
        |second| Snapshot::new(&cluster, json!({"spec": {"replicas": 3}}), vec![running(true, 0)], at(second));
    let mut progress = Progress::new(String::new(), at(0));
    for second in [0, 5] {
        let snapshot = snapshot_at(second);
        assert_eq!(judge(&answering(&snapshot), &mut progress), Verdict::Wait(POLL_INTERVAL));
    }
    let last = snapshot_at(5);
    let verdict = judge(&Observation { deferred_replicas: Some(1), ..answering(&last) }, &mut progress);
    assert!(matches!(verdict, Verdict::Worked(_)), "{verdict:?}");
}
