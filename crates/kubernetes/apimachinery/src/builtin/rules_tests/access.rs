//! Tests of CertificateSigningRequest and the flow control kinds.
//!
//! `assert_valid` and `errors_for` default and validate an object, and return the result or the error messages. Their
//! last argument is the stored object for an update, or `None` for a create.

use super::*;
use crate::auth::UserInfo;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

fn pem(type_: &str, der: &[u8]) -> String {
    STANDARD.encode(format!("-----BEGIN {type_}-----\n{}\n-----END {type_}-----\n", STANDARD.encode(der)))
}

fn sample_csr() -> Value {
    // An ASN.1 SEQUENCE header for 256 bytes of content.
    let der = [&[0x30, 0x82, 0x01, 0x00][..], &[0; 256]].concat();
    json!({"metadata": {"name": "r"}, "spec": {
        "request": pem("CERTIFICATE REQUEST", &der), "signerName": "example.com/signer", "usages": ["client auth"],
    }})
}

#[test]
fn server_sets_csr_requester() {
    let forged = with_spec(with_spec(sample_csr(), "username", json!("admin")), "groups", json!(["system:masters"]));
    let mut stored = assert_valid("CertificateSigningRequest", forged, None);
    assert!(stored["spec"].get("username").is_none() && stored["spec"].get("groups").is_none());
    let user = UserInfo { name: "me".into(), groups: vec!["us".into()], ..UserInfo::default() };
    certificates::set_requester(&mut stored, &user);
    assert_eq!((&stored["spec"]["username"], &stored["spec"]["groups"]), (&json!("me"), &json!(["us"])));
    let updated =
        assert_valid("CertificateSigningRequest", with_spec(sample_csr(), "username", json!("admin")), Some(&stored));
    assert_eq!(updated["spec"], stored["spec"], "the spec is immutable");
}

#[test]
fn csr_errors_match_upstream() {
    for (field, value, expected) in [
        ("usages", json!([]), "spec.usages: Required value: usages must be provided"),
        (
            "signerName",
            json!("signer"),
            "spec.signerName: Invalid value: \"signer\": must be a fully qualified domain and path of the form \
             'example.com/signer-name'",
        ),
        (
            "signerName",
            json!("example/signer"),
            "spec.signerName: Invalid value: \"example\": should be a domain with at least two segments separated by dots",
        ),
        (
            "expirationSeconds",
            json!(60),
            "spec.expirationSeconds: Invalid value: 60: may not specify a duration less than 600 seconds (10 minutes)",
        ),
    ] {
        assert_eq!(errors_for("CertificateSigningRequest", with_spec(sample_csr(), field, value), None), [expected]);
    }
    for wrong_request in
        ["", "bm90IGEgcmVxdWVzdA==", &pem("CERTIFICATE", &[0x30, 0]), &pem("CERTIFICATE REQUEST", &[1])]
    {
        let errors =
            errors_for("CertificateSigningRequest", with_spec(sample_csr(), "request", json!(wrong_request)), None);
        assert!(errors[0].ends_with("PEM block type must be CERTIFICATE REQUEST"), "{errors:?}");
    }
    let mut reviewed = assert_valid("CertificateSigningRequest", sample_csr(), None);
    reviewed["status"]["conditions"] =
        json!([{"type": "Approved", "status": "True"}, {"type": "Denied", "status": "True"}]);
    assert!(
        errors_for("CertificateSigningRequest", reviewed.clone(), Some(&reviewed))[0].ends_with("mutually exclusive")
    );
    reviewed["status"]["conditions"] = json!([{"type": "Checked", "status": "Maybe"}]);
    assert_eq!(
        errors_for("CertificateSigningRequest", reviewed.clone(), Some(&reviewed)),
        ["status.conditions[0].status: Unsupported value: \"Maybe\": supported values: \"False\", \"True\", \
             \"Unknown\""]
    );
    reviewed["status"] =
        json!({"conditions": [{"type": "Approved", "status": "True"}], "certificate": pem("CERTIFICATE", &[0x30, 0])});
    assert_eq!(
        cells(&table_row("CertificateSigningRequest", reviewed), &["SignerName", "RequestedDuration", "Condition"]),
        ["example.com/signer", "<none>", "Approved,Issued"]
    );
}

#[test]
fn flow_control_defaults_and_validation() {
    let level = json!({"metadata": {"name": "l"}, "spec": {
        "type": "Limited", "limited": {"limitResponse": {"type": "Queue", "queuing": {}}},
    }});
    let stored = assert_valid("PriorityLevelConfiguration", level, None);
    let headings = ["Type", "NominalConcurrencyShares", "Queues", "HandSize", "QueueLengthLimit"];
    assert_eq!(cells(&table_row("PriorityLevelConfiguration", stored), &headings), ["Limited", "30", "64", "8", "50"]);
    let schema = json!({"metadata": {"name": "s"}, "spec": {
        "priorityLevelConfiguration": {"name": "l"},
        "rules": [{
            "subjects": [{"kind": "Group", "group": {"name": "us"}}],
            "nonResourceRules": [{"verbs": ["*"], "nonResourceURLs": ["*"]}],
        }],
    }});
    let stored = assert_valid("FlowSchema", schema, None);
    assert_eq!(stored["spec"]["matchingPrecedence"], 1000);
    for (field, value, expected) in [
        (
            "matchingPrecedence",
            json!(1),
            "spec.matchingPrecedence: Invalid value: 1: only the schema named 'exempt' may have matchingPrecedence 1",
        ),
        (
            "priorityLevelConfiguration",
            json!({"name": ""}),
            "spec.priorityLevelConfiguration.name: Required value: must reference a priority level",
        ),
        (
            "rules",
            json!([{"subjects": [{"kind": "User"}], "nonResourceRules": [{"verbs": ["get"], "nonResourceURLs": ["/x"]}]}]),
            "spec.rules[0].subjects[0].user: Required value: user is required when subject kind is 'User'",
        ),
    ] {
        assert_eq!(errors_for("FlowSchema", with_spec(stored.clone(), field, value), None), [expected]);
    }
}
