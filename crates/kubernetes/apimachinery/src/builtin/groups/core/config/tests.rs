//! Tests of ConfigMap and Secret defaults and validation.

use super::*;
use serde_json::json;

#[test]
fn string_data_becomes_data() {
    let mut secret = json!({"data": {"a": "b2xk"}, "stringData": {"a": "x", "b": "xy", "c": "xyz", "d": ""}});
    default_secret(&mut secret);
    assert_eq!(secret, json!({"type": "Opaque", "data": {"a": "eA==", "b": "eHk=", "c": "eHl6", "d": ""}}));
}

fn messages(errors: Vec<FieldError>) -> Vec<String> {
    errors.iter().map(ToString::to_string).collect()
}

#[test]
fn immutable_config_map_rejects_updates() {
    let old = json!({"data": {"a": "b"}, "immutable": true});
    assert!(validate_config_map(&old, Some(&old)).is_empty());
    let new = json!({"data": {"a": "c"}});
    assert_eq!(
        messages(validate_config_map(&new, Some(&old))),
        [
            "immutable: Forbidden: field is immutable when `immutable` is set",
            "data: Forbidden: field is immutable when `immutable` is set"
        ]
    );
}

#[test]
fn size_and_encoding_are_checked() {
    let big = json!({"data": {"a": "x".repeat(MAX_DATA_BYTES + 1)}});
    assert_eq!(messages(validate_config_map(&big, None)).len(), 1);
    assert_eq!(messages(validate_secret(&json!({"type": "Opaque", "data": {"a": "no!"}}), None)).len(), 1);
    assert!(validate_secret(&json!({"type": "Opaque", "data": {"a": "eA=="}}), None).is_empty());
}

#[test]
fn typed_secrets_require_their_keys() {
    let errors = validate_secret(&json!({"type": "kubernetes.io/tls", "data": {"tls.crt": ""}}), None);
    assert_eq!(messages(errors), ["data[tls.key]: Required value"]);
    let old = json!({"type": "Opaque"});
    let errors = validate_secret(&json!({"type": "kubernetes.io/x"}), Some(&old));
    assert_eq!(messages(errors), ["type: Invalid value: \"kubernetes.io/x\": field is immutable"]);
}
