//! Tests of ratcheting and repair. The end-to-end tests compare the rules themselves with kube-apiserver.

use super::*;
use crate::builtin::all;
use crate::builtin::conditions::has_condition;
use serde_json::json;

const CREATED: &str = "2026-01-01T00:00:00Z";

fn gvk(kind: &str) -> &'static GroupVersionKind {
    all().iter().map(|definition| &definition.gvk).find(|gvk| gvk.kind == kind).unwrap()
}

fn object(spec: &Value, status: Value) -> Value {
    json!({"metadata": {"creationTimestamp": CREATED}, "spec": spec, "status": status})
}

fn rejected_fields(kind: &str, status: Value, old_status: Value) -> Vec<String> {
    let (new, old) = (object(&json!({}), status), object(&json!({}), old_status));
    validate_status(gvk(kind), &new, Some(&old)).into_iter().map(|error| error.field).collect()
}

#[test]
fn only_new_errors_count() {
    let (invalid, valid) = (json!({"type": "a b"}), json!({"type": "Ready"}));
    let stored = || json!({"conditions": [invalid]});
    assert!(rejected_fields("Pod", json!({"conditions": [valid, invalid]}), stored()).is_empty());
    assert_eq!(
        rejected_fields("Pod", json!({"conditions": [invalid, invalid]}), stored()),
        ["status.conditions[1].type"]
    );
    assert_eq!(
        rejected_fields("Pod", json!({"conditions": [{"type": "c d"}]}), stored()),
        ["status.conditions[0].type"]
    );
}

#[test]
fn many_old_errors_do_not_hide_a_new_one() {
    let conditions = vec![json!({"type": "a b"}); MAX_ERRORS];
    let stored = json!({"conditions": conditions});
    assert!(rejected_fields("Pod", stored.clone(), stored.clone()).is_empty());
    assert!(!rejected_fields("Pod", json!({"conditions": conditions, "nominatedNodeName": "/"}), stored).is_empty());
}

#[test]
fn indexes_are_never_expanded() {
    let spec = json!({"completionMode": "Indexed", "completions": i32::MAX, "backoffLimitPerIndex": 0});
    let every_other = |first: i32| (first..200_000).step_by(2).map(|index| format!("{index},")).collect::<String>();
    let errors = |last_failed: &str| {
        let status = json!({
            "completedIndexes": every_other(0) + "200000-2147483645", "failedIndexes": every_other(1) + last_failed,
        });
        validate_status(gvk("Job"), &object(&spec, status), None)
    };
    assert_eq!(errors("2147483646"), []);
    assert_eq!(errors("2147483645")[0].detail, "index 2147483645 is also in status.completedIndexes");
}

#[test]
fn repair_resets_only_the_invalid_fields() {
    let spec = json!({"completionMode": "Indexed", "completions": 3, "names": {"plural": "shirts", "kind": "Shirt"}});
    for (kind, status, expected) in [
        (
            "ReplicaSet",
            json!({"replicas": -1, "readyReplicas": 1, "observedGeneration": 2}),
            json!({"replicas": 0, "readyReplicas": 0, "observedGeneration": 2}),
        ),
        ("Job", json!({"completedIndexes": "0-9", "succeeded": 10, "failed": 1}), json!({"failed": 1})),
        ("Pod", json!({"phase": "Failed", "podIP": "a", "podIPs": [{"ip": "a"}]}), json!({"phase": "Failed"})),
        ("Namespace", json!({"phase": "Terminating"}), json!({"phase": "Active"})),
        (
            "CustomResourceDefinition",
            json!({"acceptedNames": {"plural": "a/b"}}),
            json!({"acceptedNames": spec["names"]}),
        ),
        (
            "ResourceClaim",
            json!({"allocation": {"nodeSelector": {}}, "reservedFor": [{"resource": "a", "name": "a", "uid": "a"}]}),
            json!({}),
        ),
    ] {
        let mut repaired = object(&spec, status);
        assert!(repair_status(gvk(kind), &mut repaired), "{kind}");
        assert_eq!(repaired["status"], expected, "{kind}");
        assert!(!repair_status(gvk(kind), &mut repaired), "{kind}");
    }
}

#[test]
fn a_repaired_job_stays_finished() {
    for types in [&["Complete"][..], &["Failed"], &["Complete", "FailureTarget", "Failed"]] {
        let conditions: Vec<Value> = types.iter().map(|type_| json!({"type": type_, "status": "True"})).collect();
        let status = json!({"conditions": conditions, "active": 1, "completionTime": "2020-01-01T00:00:00Z"});
        let mut job = object(&json!({}), status);
        assert!(repair_status(gvk("Job"), &mut job));
        assert!(has_condition(&job, types[0]), "{job}");
        assert_eq!(validate_status(gvk("Job"), &job, None), []);
    }
}
