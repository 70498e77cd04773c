//! Checks that workload defaults and validation errors match upstream.
//!
//! `assert_valid` and `errors_for` default and validate an object, and return the result or the error messages. Their
//! last argument is the stored object for an update, or `None` for a create.

use super::{assert_valid, errors_for, pod_template, with_spec, workload};
use serde_json::{Value, json};

fn job(extra: Value) -> Value {
    let mut spec = json!({"template": pod_template(Some("Never"))});
    spec.as_object_mut().unwrap().extend(extra.as_object().unwrap().clone());
    json!({"metadata": {"name": "j"}, "spec": spec})
}

fn indexed_job(extra: Value) -> Value {
    let mut job = job(extra);
    job["spec"]["completionMode"] = "Indexed".into();
    job["spec"]["completions"] = 3.into();
    job
}

#[test]
fn validates_max_failed_indexes() {
    for (job, expected) in [
        (indexed_job(json!({"maxFailedIndexes": 3, "backoffLimitPerIndex": 1})), vec![]),
        (
            indexed_job(json!({"maxFailedIndexes": 4, "backoffLimitPerIndex": 1})),
            vec!["spec.maxFailedIndexes: Invalid value: 4: must be less than or equal to completions"],
        ),
        (
            indexed_job(json!({"maxFailedIndexes": 2})),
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
        assert_eq!(errors_for("Job", job, None), expected);
    }
}

#[test]
fn validates_success_policy() {
    let rules = |rules: Value| json!({"successPolicy": {"rules": rules}});
    assert_valid("Job", indexed_job(rules(json!([{"succeededIndexes": "0,1-2", "succeededCount": 3}]))), None);
    let errors = errors_for("Job", job(rules(json!([{"succeededCount": 1}]))), None);
    let expected =
        "spec.successPolicy: Invalid value: {\"rules\":[{\"succeededCount\":1}]}: requires indexed completion mode";
    assert_eq!(errors, [expected]);
    for (indexes, message) in [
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
        let errors = errors_for("Job", indexed_job(rules(json!([{"succeededIndexes": indexes}]))), None);
        let path = "spec.successPolicy.rules[0].succeededIndexes";
        assert_eq!(errors, [format!("{path}: Invalid value: {indexes:?}: error parsing succeededIndexes: {message}")]);
    }
    let rule = "spec.successPolicy.rules[0]";
    for (input, expected) in [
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
        assert_eq!(errors_for("Job", indexed_job(rules(json!([input]))), None), [expected]);
    }
}

#[test]
fn validates_pod_failure_policy() {
    let rule = |rule: Value| json!({"podFailurePolicy": {"rules": [rule]}});
    let exit_codes = |operator: &str, values: &[i64]| json!({"operator": operator, "values": values});
    let ignore = json!({"action": "Ignore", "onPodConditions": [{"type": "DisruptionTarget"}]});
    assert_valid("Job", job(rule(ignore.clone())), None);
    assert_valid("Job", job(rule(json!({"action": "FailJob", "onExitCodes": exit_codes("NotIn", &[0, 3])}))), None);
    let path = "spec.podFailurePolicy.rules[0]";
    for (input, expected) in [
        (
            json!({"action": "FailIndex", "onExitCodes": exit_codes("In", &[1])}),
            ".action: Invalid value: \"FailIndex\": requires the backoffLimitPerIndex to be set",
        ),
        (
            json!({"action": "FailJob", "onExitCodes": exit_codes("In", &[0, 1])}),
            ".onExitCodes.values[0]: Invalid value: 0: must not be 0 for the In operator",
        ),
        (
            json!({"action": "FailJob", "onExitCodes": exit_codes("In", &[2, 1])}),
            ".onExitCodes.values: Invalid value: [2,1]: must be ordered",
        ),
        (
            json!({"action": "FailJob", "onExitCodes": exit_codes("In", &[])}),
            ".onExitCodes.values: Invalid value: []: at least one value is required",
        ),
        (json!({"action": "Ignore"}), ": Invalid value: specifying one of OnExitCodes and OnPodConditions is required"),
        (
            json!({"action": "Ignore", "onExitCodes": exit_codes("In", &[1]), "onPodConditions": [{"type": "a"}]}),
            ": Invalid value: specifying both OnExitCodes and OnPodConditions is not supported",
        ),
    ] {
        assert_eq!(errors_for("Job", job(rule(input)), None), [format!("{path}{expected}")]);
    }
    let errors =
        errors_for("Job", with_spec(job(rule(ignore)), "podReplacementPolicy", json!("TerminatingOrFailed")), None);
    let expected =
        "spec.podReplacementPolicy: Unsupported value: \"TerminatingOrFailed\": supported values: \"Failed\"";
    assert_eq!(errors, [expected]);
}

#[test]
fn managed_by_must_be_domain_prefixed() {
    assert_valid("Job", job(json!({"managedBy": "a.b/c"})), None);
    for name in ["a b", "a.b/", "/c"] {
        let errors = errors_for("Job", job(json!({"managedBy": name})), None);
        let message = "must be a domain-prefixed path (such as \"acme.io/foo\")";
        assert_eq!(errors, [format!("spec.managedBy: Invalid value: {name:?}: {message}")]);
    }
}

#[test]
fn cron_job_template_is_defaulted_and_validated() {
    let cron_job = |extra: Value| json!({"metadata": {"name": "c"}, "spec": {"schedule": "@daily", "jobTemplate": {"spec": job(extra)["spec"]}}});
    let mut without_metadata = cron_job(json!({}));
    without_metadata["spec"]["jobTemplate"]["spec"]["template"].as_object_mut().unwrap().remove("metadata");
    let stored = assert_valid("CronJob", without_metadata, None);
    let job = &stored["spec"]["jobTemplate"];
    assert_eq!((&job["metadata"], &job["spec"]["template"]["metadata"]), (&json!({}), &json!({})));
    for (extra, expected) in [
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
        assert_eq!(errors_for("CronJob", cron_job(extra), None), [format!("spec.jobTemplate.spec.{expected}")]);
    }
}

#[test]
fn validates_stateful_set_names_and_claims() {
    let stored = assert_valid("StatefulSet", workload(), None);
    assert_eq!(stored["spec"]["serviceName"], "");
    let mut without_service_name = stored.clone();
    without_service_name["spec"].as_object_mut().unwrap().remove("serviceName");
    assert_valid("StatefulSet", stored.clone(), Some(&without_service_name));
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
        assert_eq!(errors_for("StatefulSet", with_spec(workload(), field, value), None), expected);
    }
    let mut dotted = stored;
    dotted["metadata"]["name"] = "a.b".into();
    let expected = "metadata.name: Invalid value: \"a.b\": must not contain dots";
    assert_eq!(errors_for("StatefulSet", dotted.clone(), None), [expected]);
    assert_valid("StatefulSet", dotted.clone(), Some(&dotted));
}

#[test]
fn scale_target_requires_api_group() {
    let autoscaler = |target: Value, behavior: Value| json!({"metadata": {"name": "h"}, "spec": {"maxReplicas": 3, "scaleTargetRef": target, "behavior": behavior}});
    const KIND: &str = "autoscaling/v2 HorizontalPodAutoscaler";
    let deployment = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "d"});
    assert_valid(KIND, autoscaler(deployment.clone(), json!({})), None);
    assert_valid(KIND, autoscaler(json!({"kind": "ReplicationController", "name": "d"}), json!({})), None);
    for version in ["", "v1"] {
        let errors = errors_for(
            KIND,
            autoscaler(json!({"apiVersion": version, "kind": "Deployment", "name": "d"}), json!({})),
            None,
        );
        let field = "spec.scaleTargetRef.apiVersion";
        assert_eq!(errors, [format!("{field}: Invalid value: {version:?}: apiVersion must specify API group")]);
    }
    let errors = errors_for(KIND, autoscaler(deployment, json!({"scaleDown": {"selectPolicy": "x"}})), None);
    let expected = "spec.behavior.scaleDown.selectPolicy: Unsupported value: \"x\": supported values: \"Disabled\", \"Max\", \"Min\"";
    assert_eq!(errors, [expected]);
}
