//! What upstream refuses and completes of the workloads, in its words.

use super::{good, template, with, workload, wrong};
use serde_json::{Value, json};

fn job(more: Value) -> Value {
    let mut spec = json!({"template": template(Some("Never"))});
    spec.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    json!({"metadata": {"name": "j"}, "spec": spec})
}

fn indexed(more: Value) -> Value {
    let mut job = job(more);
    job["spec"]["completionMode"] = "Indexed".into();
    job["spec"]["completions"] = 3.into();
    job
}

#[test]
fn indexes_that_may_fail_are_counted() {
    for (job, expected) in [
        (indexed(json!({"maxFailedIndexes": 3, "backoffLimitPerIndex": 1})), vec![]),
        (
            indexed(json!({"maxFailedIndexes": 4, "backoffLimitPerIndex": 1})),
            vec!["spec.maxFailedIndexes: Invalid value: 4: must be less than or equal to completions"],
        ),
        (
            indexed(json!({"maxFailedIndexes": 2})),
            vec!["spec.backoffLimitPerIndex: Required value: when maxFailedIndexes is specified"],
        ),
        (
            job(json!({"maxFailedIndexes": 2, "backoffLimitPerIndex": 1})),
            vec![
                "spec.backoffLimitPerIndex: Invalid value: 1: requires indexed completion mode",
                "spec.maxFailedIndexes: Invalid value: 2: requires indexed completion mode",
            ],
        ),
    ] {
        assert_eq!(wrong("Job", job, None), expected);
    }
}

#[test]
fn jobs_say_when_they_have_succeeded() {
    let rules = |rules: Value| json!({"successPolicy": {"rules": rules}});
    good("Job", indexed(rules(json!([{"succeededIndexes": "0,1-2", "succeededCount": 3}]))), None);
    let errors = wrong("Job", job(rules(json!([{"succeededCount": 1}]))), None);
    let expected =
        "spec.successPolicy: Invalid value: {\"rules\":[{\"succeededCount\":1}]}: requires indexed completion mode";
    assert_eq!(errors, [expected]);
    for (indexes, why) in [
        ("2-1", "non-increasing order, previous: 2, current: 1"),
        ("0-1,1", "non-increasing order, previous: 1, current: 1"),
        ("0,", "cannot convert string to integer for index: \"\""),
        ("0-x", "cannot convert string to integer for index: \"x\""),
        ("0-5", "too large index: \"5\""),
        (
            "0-1-2",
            "the fragment \"0-1-2\" violates the requirement that an index interval can have at most two parts separated by '-'",
        ),
    ] {
        let errors = wrong("Job", indexed(rules(json!([{"succeededIndexes": indexes}]))), None);
        let path = "spec.successPolicy.rules[0].succeededIndexes";
        assert_eq!(errors, [format!("{path}: Invalid value: {indexes:?}: error parsing succeededIndexes: {why}")]);
    }
    let rule = "spec.successPolicy.rules[0]";
    for (said, expected) in [
        (
            json!({}),
            format!("{rule}: Required value: at least one of succeededCount or succeededIndexes must be specified"),
        ),
        (
            json!({"succeededCount": 4}),
            format!(
                "{rule}.succeededCount: Invalid value: 4: must be less than or equal to 3 (the number of specified completions)"
            ),
        ),
        (
            json!({"succeededCount": 3, "succeededIndexes": "0,2"}),
            format!(
                "{rule}.succeededCount: Invalid value: 3: must be less than or equal to 2 (the number of indexes in the specified succeededIndexes field)"
            ),
        ),
    ] {
        assert_eq!(wrong("Job", indexed(rules(json!([said]))), None), [expected]);
    }
}

#[test]
fn jobs_say_what_failed_pods_mean() {
    let rule = |rule: Value| json!({"podFailurePolicy": {"rules": [rule]}});
    let codes = |operator: &str, values: &[i64]| json!({"operator": operator, "values": values});
    let ignore = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]});
    good("Job", job(rule(ignore.clone())), None);
    good("Job", job(rule(json!({"action": "FailJob", "onExitCodes": codes("NotIn", &[0, 3])}))), None);
    let path = "spec.podFailurePolicy.rules[0]";
    for (said, expected) in [
        (
            json!({"action": "FailIndex", "onExitCodes": codes("In", &[1])}),
            ".action: Invalid value: \"FailIndex\": requires the backoffLimitPerIndex to be set",
        ),
        (
            json!({"action": "FailJob", "onExitCodes": codes("In", &[0, 1])}),
            ".onExitCodes.values[0]: Invalid value: 0: must not be 0 for the In operator",
        ),
        (
            json!({"action": "FailJob", "onExitCodes": codes("In", &[2, 1])}),
            ".onExitCodes.values: Invalid value: [2,1]: must be ordered",
        ),
        (
            json!({"action": "FailJob", "onExitCodes": codes("In", &[])}),
            ".onExitCodes.values: Invalid value: []: at least one value is required",
        ),
        (json!({"action": "Ignore"}), ": Invalid value: specifying one of OnExitCodes and OnPodConditions is required"),
        (
            json!({"action": "Ignore", "onExitCodes": codes("In", &[1]), "onPodConditions": [{"type": "a"}]}),
            ": Invalid value: specifying both OnExitCodes and OnPodConditions is not supported",
        ),
    ] {
        assert_eq!(wrong("Job", job(rule(said)), None), [format!("{path}{expected}")]);
    }
    let errors = wrong("Job", with(job(rule(ignore)), "podReplacementPolicy", json!("TerminatingOrFailed")), None);
    let expected =
        "spec.podReplacementPolicy: Unsupported value: \"TerminatingOrFailed\": supported values: \"Failed\"";
    assert_eq!(errors, [expected]);
}

#[test]
fn others_look_after_jobs_by_their_full_names() {
    good("Job", job(json!({"managedBy": "a.b/c"})), None);
    for name in ["a b", "a.b/", "/c"] {
        let errors = wrong("Job", job(json!({"managedBy": name})), None);
        let why = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        assert_eq!(errors, [format!("spec.managedBy: Invalid value: {name:?}: {why}")]);
    }
}

#[test]
fn jobs_of_cron_jobs_are_checked_and_complete() {
    let cron = |more: Value| json!({"metadata": {"name": "c"}, "spec": {"schedule": "@daily", "jobTemplate": {"spec": job(more)["spec"]}}});
    let mut bare = cron(json!({}));
    bare["spec"]["jobTemplate"]["spec"]["template"].as_object_mut().unwrap().remove("metadata");
    let stored = good("CronJob", bare, None);
    let job = &stored["spec"]["jobTemplate"];
    assert_eq!((&job["metadata"], &job["spec"]["template"]["metadata"]), (&json!({}), &json!({})));
    for (more, expected) in [
        (
            json!({"selector": {"matchLabels": {"a": "b"}}}),
            "selector: Invalid value: {\"matchLabels\":{\"a\":\"b\"}}: `selector` will be auto-generated",
        ),
        (
            json!({"manualSelector": true}),
            "manualSelector: Unsupported value: \"true\": supported values: \"nil\", \"false\"",
        ),
        (json!({"parallelism": -1}), "parallelism: Invalid value: -1: must be greater than or equal to 0"),
    ] {
        assert_eq!(wrong("CronJob", cron(more), None), [format!("spec.jobTemplate.spec.{expected}")]);
    }
}

#[test]
fn stateful_sets_name_what_can_be_named() {
    let stored = good("StatefulSet", workload(), None);
    assert_eq!(stored["spec"]["serviceName"], "");
    let mut before = stored.clone();
    before["spec"].as_object_mut().unwrap().remove("serviceName");
    good("StatefulSet", stored.clone(), Some(&before));
    let claims = json!([{"metadata": {"name": "data"}, "spec": {}}]);
    let path = "spec.volumeClaimTemplates[0].spec";
    for (field, value, expected) in [
        ("serviceName", json!("a.b"), vec!["spec.serviceName: Invalid value: \"a.b\": must not contain dots".to_owned()]),
        (
            "persistentVolumeClaimRetentionPolicy",
            json!({"whenDeleted": "x"}),
            vec![
                "spec.persistentVolumeClaimRetentionPolicy.whenDeleted: Unsupported value: \"x\": supported values: \"Retain\", \"Delete\""
                    .to_owned(),
            ],
        ),
        (
            "volumeClaimTemplates",
            claims,
            vec![
                format!("{path}.accessModes: Required value: at least 1 access mode is required"),
                format!("{path}.resources[storage]: Required value"),
            ],
        ),
    ] {
        assert_eq!(wrong("StatefulSet", with(workload(), field, value), None), expected);
    }
    let mut dotted = stored;
    dotted["metadata"]["name"] = "a.b".into();
    let expected = "metadata.name: Invalid value: \"a.b\": must not contain dots";
    assert_eq!(wrong("StatefulSet", dotted.clone(), None), [expected]);
    good("StatefulSet", dotted.clone(), Some(&dotted));
}

#[test]
fn autoscalers_name_the_group_of_what_they_scale() {
    let scaler = |target: Value, behavior: Value| json!({"metadata": {"name": "h"}, "spec": {"maxReplicas": 3, "scaleTargetRef": target, "behavior": behavior}});
    const KIND: &str = "autoscaling/v2 HorizontalPodAutoscaler";
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    good(KIND, scaler(deployment.clone(), json!({})), None);
    good(KIND, scaler(json!({"kind": "ReplicationController", "name": "d"}), json!({})), None);
    for version in ["", "v1"] {
        let errors =
            wrong(KIND, scaler(json!({"apiVersion": version, "kind": "Deployment", "name": "d"}), json!({})), None);
        let field = "spec.scaleTargetRef.apiVersion";
        assert_eq!(errors, [format!("{field}: Invalid value: {version:?}: apiVersion must specify API group")]);
    }
    let errors = wrong(KIND, scaler(deployment, json!({"scaleDown": {"selectPolicy": "x"}})), None);
    let expected = "spec.behavior.scaleDown.selectPolicy: Unsupported value: \"x\": supported values: \"Disabled\", \"Max\", \"Min\"";
    assert_eq!(errors, [expected]);
}
