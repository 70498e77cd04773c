//! Tests the parsing of `AdmissionReview` responses.

use super::exchange::{WebhookResponse, negotiate_version, parse_response};
use apimachinery::status::ApiError;
use serde_json::{Map, Value, json};

fn review_with(response: Value) -> Value {
    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response})
}

fn parse_error(is_mutating: bool, body: &Value) -> String {
    parse_response("w.example.com", "v1", "u", is_mutating, body).unwrap_err()
}

#[test]
fn selects_the_first_supported_version() {
    assert_eq!(negotiate_version(&json!(["v2", "v1", "v1beta1"])), Some("v1"));
    assert_eq!(negotiate_version(&json!(["v1beta1", "v1"])), Some("v1beta1"));
    assert_eq!(negotiate_version(&json!(["v2"])), None);
}

#[test]
fn malformed_responses_are_rejected() {
    for (is_mutating, response, expected) in [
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
        assert_eq!(parse_error(is_mutating, &review_with(response)), expected);
    }
    let wrong_kind = json!({"apiVersion": "v1", "kind": "Pod", "response": {"uid": "u"}});
    let expected = "expected webhook response of admission.k8s.io/v1, Kind=AdmissionReview, got v1, Kind=Pod";
    assert_eq!(parse_error(true, &wrong_kind), expected);
}

#[test]
fn denials_name_the_webhook_and_the_reason() {
    let denied = "admission webhook \"w.example.com\" denied the request";
    for (status, code, reason, expected) in [
        (Value::Null, 400, "", " without explanation"),
        (json!({"message": "no"}), 400, "", ": no"),
        (json!({"reason": "Forbidden", "code": 403}), 403, "Forbidden", ": Forbidden"),
        (json!({"message": "no", "code": 200}), 400, "", ": no"),
    ] {
        let body = review_with(json!({"uid": "u", "allowed": false, "status": status}));
        let denial = parse_response("w.example.com", "v1", "u", false, &body).unwrap().denial;
        assert_eq!(denial, Some(ApiError::new(code, reason, format!("{denied}{expected}"))));
    }
}

#[test]
fn parses_patch_warnings_and_annotations() {
    let response = json!({
        "uid": "u", "allowed": true, "patchType": "JSONPatch", "patch": "W10=", "warnings": ["w"],
        "auditAnnotations": {"a": "b"},
    });
    let annotations = Map::from_iter([("a".to_owned(), json!("b"))]);
    let expected = WebhookResponse { patch: b"[]".to_vec(), warnings: vec!["w".into()], annotations, denial: None };
    assert_eq!(parse_response("w", "v1", "u", true, &review_with(response)), Ok(expected));
}
