//! What answers mean.

use super::exchange::{Verdict, verdict, version};
use apimachinery::status::ApiError;
use serde_json::{Map, Value, json};

fn answer(response: Value) -> Value {
    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
}

fn why_none(mutating: bool, answer: &Value) -> String {
    verdict("w.example.com", "v1", "u", mutating, answer).unwrap_err()
}

#[test]
fn the_first_version_that_is_known() {
    assert_eq!(version(&json!(["v2", "v1", "v1beta1"])), Some("v1"));
    assert_eq!(version(&json!(["v1beta1", "v1"])), Some("v1beta1"));
    assert_eq!(version(&json!(["v2"])), None);
}

#[test]
fn answers_that_are_none() {
    for (mutating, response, expected) in [
        (true, Value::Null, "webhook response was absent"),
        (true, json!({"uid": "v"}), "expected response.uid=\"u\", got \"v\""),
        (true, json!({"uid": "u", "patch": "W10="}), "webhook returned response.patch but not response.patchType"),
        (
            true,
            json!({"uid": "u", "patchType": "JSONPatch"}),
            "webhook returned response.patchType but not response.patch",
        ),
        (
            true,
            json!({"uid": "u", "patch": "W10=", "patchType": "Merge"}),
            "webhook returned invalid response.patchType of \"Merge\"",
        ),
        (false, json!({"uid": "u", "patch": "W10="}), "validating webhook may not return response.patch"),
        (false, json!({"uid": "u", "patchType": "JSONPatch"}), "validating webhook may not return response.patchType"),
    ] {
        assert_eq!(why_none(mutating, &answer(response)), expected);
    }
    let other = json!({"apiVersion": "v1", "kind": "Pod", "response": {"uid": "u"}});
    let expected = "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got v1, Kind=Pod";
    assert_eq!(why_none(true, &other), expected);
}

#[test]
fn refusals_say_who_and_why() {
    let denied = "admission webhook \"w.example.com\" denied the request";
    for (status, code, reason, expected) in [
        (Value::Null, 400, "", " without explanation"),
        (json!({"message": "no"}), 400, "", ": no"),
        (json!({"reason": "Forbidden", "code": 403}), 403, "Forbidden", ": Forbidden"),
        (json!({"message": "no", "code": 200}), 400, "", ": no"),
    ] {
        let answer = answer(json!({"uid": "u", "allowed": false, "status": status}));
        let refusal = verdict("w.example.com", "v1", "u", false, &answer).unwrap().refusal;
        assert_eq!(refusal, Some(ApiError::new(code, reason, format!("{denied}{expected}"))));
    }
}

#[test]
fn a_whole_verdict() {
    let response = json!({
        "uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": "W10=", "warnings": ["w"],
        "auditAnnotations": {"a": "b"},
    });
    let annotations = Map::from_iter([("a".to_owned(), json!("b"))]);
    let expected = Verdict { patch: b"[]".to_vec(), warnings: vec!["w".into()], annotations, refusal: None };
    assert_eq!(verdict("w", "v1", "u", true, &answer(response)), Ok(expected));
}
