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
    let none = AltNameCounts::default();
    let served = AltNameCounts { dns: 1, ip: 1, ..none };
    let node = |alternatives| subject("system:node:a", &["system:nodes"], alternatives);
    let (client, serving) =
        (["digital signature", "client auth"], ["digital signature", "key encipherment", "server auth"]);
    let jane = subject("jane", &["dev", "ops"], none);
    // (signer, usages, subject, expected error)
    let table: [(&str, &[&str], Subject, &str); 18] = [
        (CLIENT, &["client auth"], jane.clone(), ""),
        (CLIENT, &["client auth", "key encipherment", "digital signature"], subject("jane", &[], served), ""),
        (CLIENT, &["digital signature"], jane.clone(), "missing required usage for client certificate: client auth"),
        (CLIENT, &["client auth", "server auth"], jane.clone(), "invalid usage for client certificate: server auth"),
        (NODE_CLIENT, &client, node(none), ""),
        (NODE_CLIENT, &["digital signature", "key encipherment", "client auth"], node(none), ""),
        (NODE_CLIENT, &client, jane.clone(), "subject organization is not system:nodes"),
        (
            NODE_CLIENT,
            &client,
            subject("a", &["system:nodes"], none),
            "subject common name does not begin with system:node:",
        ),
        (
            NODE_CLIENT,
            &client,
            subject("system:node:a", &["system:nodes", "x"], none),
            "subject organization is not system:nodes",
        ),
        (NODE_CLIENT, &client, node(served), "DNS subjectAltNames are not allowed"),
        (NODE_CLIENT, &client, node(AltNameCounts { ip: 1, ..none }), "IP subjectAltNames are not allowed"),
        (NODE_CLIENT, &serving, node(none), "usages did not match [digital signature key encipherment client auth]"),
        (NODE_SERVING, &serving, node(served), ""),
        (NODE_SERVING, &["digital signature", "server auth"], node(served), ""),
        (NODE_SERVING, &serving, node(none), "DNS or IP subjectAltName is required"),
        (NODE_SERVING, &serving, node(AltNameCounts { uri: 1, ..served }), "URI subjectAltNames are not allowed"),
        (NODE_SERVING, &serving, node(AltNameCounts { email: 1, ..served }), "Email subjectAltNames are not allowed"),
        (NODE_SERVING, &client, node(served), "usages did not match [digital signature key encipherment server auth]"),
    ];
    for (signer, usages, subject, message) in table {
        let checked = check(&request(signer, usages), &subject);
        assert_eq!(checked.err().unwrap_or_default(), message, "{signer} {usages:?} {subject:?}");
    }
}

#[test]
fn rejects_client_certificates_for_system_masters() {
    let masters = subject("eve", &["dev", "system:masters"], AltNameCounts::default());
    assert_eq!(
        check_subject(&request(CLIENT, &[]), &masters).unwrap_err(),
        "use of kubernetes.io/kube-apiserver-client signer with system:masters group is not allowed"
    );
    assert_eq!(check_subject(&request("example.com/x", &[]), &masters), Ok(()));
}

#[test]
fn request_is_signed_only_once() {
    let approved = json!([{"type": "Approved", "status": "True"}]);
    let with = |signer: &str, status: Value| json!({"spec": {"signerName": signer}, "status": status});
    let table = [
        (with(CLIENT, json!({"conditions": approved})), true),
        (with("example.com/x", json!({"conditions": approved})), false),
        (with(CLIENT, json!({})), false),
        (with(CLIENT, json!({"conditions": [{"type": "Denied"}]})), false),
        (with(CLIENT, json!({"conditions": approved, "certificate": "x"})), false),
    ];
    for (request, due) in table {
        assert_eq!(is_due(&request), due, "{request}");
    }
    let mut failed = with(CLIENT, json!({"conditions": approved}));
    fail(&mut failed, "because", "2026-01-01T00:00:00Z");
    assert!(!is_due(&failed));
    assert_eq!(failed["status"]["conditions"][1]["message"], "because");
    let mut issued = with(CLIENT, json!({"conditions": approved}));
    set_certificate(&mut issued, "x");
    assert!(!is_due(&issued));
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
        (json!({}), Some(23 * RETENTION)),
        (decided("Denied", ""), Some(Duration::ZERO)),
        (decided("Approved", "x"), Some(Duration::ZERO)),
        (decided("Approved", ""), None),
    ];
    for (request, expected) in table {
        assert_eq!(extra_retention(&request), expected, "{request}");
    }
}
