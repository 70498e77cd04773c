//! Tests of the policy that the built-in signers apply to CertificateSigningRequests.

use super::*;

fn request(signer: &str, usages: &[&str]) -> Value {
    json!({"spec": {"signerName": signer, "usages": usages}})
}

fn subject(name: &str, groups: &[&str], alternatives: AltNameCounts) -> Subject {
    let organisations = groups.iter().map(|group| (*group).to_owned()).collect();
    Subject { common_name: name.into(), organisations, alternatives }
}

#[test]
fn enforces_signer_policies() {
    let no_alt_names = AltNameCounts::default();
    let server_alt_names = AltNameCounts { dns: 1, ip: 1, ..no_alt_names };
    let node = |alternatives| subject("system:node:a", &["system:nodes"], alternatives);
    let (client_usages, serving_usages) =
        (["digital signature", "client auth"], ["digital signature", "key encipherment", "server auth"]);
    let user = subject("jane", &["dev", "ops"], no_alt_names);
    // (signer, usages, subject, expected error)
    let table: [(&str, &[&str], Subject, &str); 18] = [
        (CLIENT_SIGNER, &["client auth"], user.clone(), ""),
        (
            CLIENT_SIGNER,
            &["client auth", "key encipherment", "digital signature"],
            subject("jane", &[], server_alt_names),
            "",
        ),
        (
            CLIENT_SIGNER,
            &["digital signature"],
            user.clone(),
            "missing required usage for client certificate: client auth",
        ),
        (
            CLIENT_SIGNER,
            &["client auth", "server auth"],
            user.clone(),
            "invalid usage for client certificate: server auth",
        ),
        (NODE_CLIENT_SIGNER, &client_usages, node(no_alt_names), ""),
        (NODE_CLIENT_SIGNER, &["digital signature", "key encipherment", "client auth"], node(no_alt_names), ""),
        (NODE_CLIENT_SIGNER, &client_usages, user.clone(), "subject organization is not system:nodes"),
        (
            NODE_CLIENT_SIGNER,
            &client_usages,
            subject("a", &["system:nodes"], no_alt_names),
            "subject common name does not begin with system:node:",
        ),
        (
            NODE_CLIENT_SIGNER,
            &client_usages,
            subject("system:node:a", &["system:nodes", "x"], no_alt_names),
            "subject organization is not system:nodes",
        ),
        (NODE_CLIENT_SIGNER, &client_usages, node(server_alt_names), "DNS subjectAltNames are not allowed"),
        (
            NODE_CLIENT_SIGNER,
            &client_usages,
            node(AltNameCounts { ip: 1, ..no_alt_names }),
            "IP subjectAltNames are not allowed",
        ),
        (
            NODE_CLIENT_SIGNER,
            &serving_usages,
            node(no_alt_names),
            "usages did not match [digital signature key encipherment client auth]",
        ),
        (NODE_SERVING_SIGNER, &serving_usages, node(server_alt_names), ""),
        (NODE_SERVING_SIGNER, &["digital signature", "server auth"], node(server_alt_names), ""),
        (NODE_SERVING_SIGNER, &serving_usages, node(no_alt_names), "DNS or IP subjectAltName is required"),
        (
            NODE_SERVING_SIGNER,
            &serving_usages,
            node(AltNameCounts { uri: 1, ..server_alt_names }),
            "URI subjectAltNames are not allowed",
        ),
        (
            NODE_SERVING_SIGNER,
            &serving_usages,
            node(AltNameCounts { email: 1, ..server_alt_names }),
            "Email subjectAltNames are not allowed",
        ),
        (
            NODE_SERVING_SIGNER,
            &client_usages,
            node(server_alt_names),
            "usages did not match [digital signature key encipherment server auth]",
        ),
    ];
    for (signer, usages, subject, message) in table {
        let result = check(&request(signer, usages), &subject);
        assert_eq!(result.err().unwrap_or_default(), message, "{signer} {usages:?} {subject:?}");
    }
}

#[test]
fn rejects_client_certificates_for_system_masters() {
    let masters = subject("eve", &["dev", "system:masters"], AltNameCounts::default());
    assert_eq!(
        check_subject(&request(CLIENT_SIGNER, &[]), &masters).unwrap_err(),
        "use of kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed"
    );
    assert_eq!(check_subject(&request("example.com/x", &[]), &masters), Ok(()));
}

#[test]
fn request_is_signed_only_once() {
    let approved = json!([{"type": "Approved", "status": "True"}]);
    let request_with_status = |signer: &str, status: Value| json!({"spec": {"signerName": signer}, "status": status});
    let table = [
        (request_with_status(CLIENT_SIGNER, json!({"conditions": approved})), true),
        (request_with_status("example.com/x", json!({"conditions": approved})), false),
        (request_with_status(CLIENT_SIGNER, json!({})), false),
        (request_with_status(CLIENT_SIGNER, json!({"conditions": [{"type": "Denied"}]})), false),
        (request_with_status(CLIENT_SIGNER, json!({"conditions": approved, "certificate": "x"})), false),
    ];
    for (request, expected) in table {
        assert_eq!(awaits_signing(&request), expected, "{request}");
    }
    let mut failed = request_with_status(CLIENT_SIGNER, json!({"conditions": approved}));
    fail(&mut failed, "because", "2026-01-01T00:00:00Z");
    assert!(!awaits_signing(&failed));
    assert_eq!(failed["status"]["conditions"][1]["message"], "because");
    let mut issued = request_with_status(CLIENT_SIGNER, json!({"conditions": approved}));
    set_certificate(&mut issued, "x");
    assert!(!awaits_signing(&issued));
}

#[test]
fn clamps_lifetime() {
    const DAY: Duration = Duration::from_secs(86_400);
    let requesting = |seconds: i64| json!({"spec": {"expirationSeconds": seconds}});
    for (request, seconds) in
        [(json!({}), 86_400), (requesting(3600), 3600), (requesting(1), 600), (requesting(1 << 40), 86_400)]
    {
        assert_eq!(lifetime(&request, DAY), Duration::from_secs(seconds), "{request}");
    }
}

#[test]
fn retention_depends_on_request_state() {
    let decided = |type_: &str, certificate: &str| json!({"status": {"conditions": [{"type": type_}], "certificate": certificate}});
    let table = [
        (json!({}), Some(Duration::from_secs(23 * 3600))),
        (decided("Denied", ""), Some(Duration::ZERO)),
        (decided("Approved", "x"), Some(Duration::ZERO)),
        (decided("Approved", ""), None),
    ];
    for (request, expected) in table {
        assert_eq!(extra_retention(&request), expected, "{request}");
    }
}
