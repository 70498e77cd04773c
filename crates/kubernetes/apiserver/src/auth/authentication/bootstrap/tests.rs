//! Tests the verification of bootstrap tokens.

use super::*;
use serde_json::json;

const TOKEN: &str = "07401b.f395accd246ae52d";

fn secret(changes: &[(&str, &str)]) -> Value {
    let mut data = vec![
        ("token-id", "07401b"),
        ("token-secret", "f395accd246ae52d"),
        ("expiration", "2030-01-01T00:00:00Z"),
        ("usage-bootstrap-authentication", "true"),
        ("auth-extra-groups", "system:bootstrappers:kubeadm:default-node-token,system:bootstrappers:x"),
    ];
    data.retain(|(key, _)| !changes.iter().any(|(changed, _)| changed == key));
    data.extend(changes);
    let data: serde_json::Map<_, _> =
        data.into_iter().map(|(key, value)| (key.to_owned(), STANDARD.encode(value).into())).collect();
    json!({"type": SECRET_TYPE, "metadata": {"name": "bootstrap-token-07401b"}, "data": data})
}

fn authenticate(token: &str, secret: &Value) -> Option<UserInfo> {
    verify(token, secret, "2029-01-01T00:00:00Z".parse().unwrap())
}

#[test]
fn accepts_a_valid_token() {
    assert_eq!(secret_name(TOKEN).as_deref(), Some("bootstrap-token-07401b"));
    let user = authenticate(TOKEN, &secret(&[])).unwrap();
    assert_eq!(user.name, "system:bootstrap:07401b");
    let groups = [
        "system:bootstrappers",
        "system:bootstrappers:kubeadm:default-node-token",
        "system:bootstrappers:x",
        "system:authenticated",
    ];
    assert_eq!(user.groups, groups);
    assert!(authenticate(TOKEN, &secret(&[("expiration", ""), ("auth-extra-groups", "")])).is_some());
}

#[test]
fn rejects_invalid_tokens() {
    for text in ["", "07401b", "07401b.", "07401b.f395accd246ae52", "07401B.f395accd246ae52d", "a.b.c"] {
        assert_eq!(secret_name(text), None, "{text}");
    }
    assert_eq!(authenticate("07401b.f395accd246ae52e", &secret(&[])), None);
    for change in [
        ("token-id", "07401c"),
        ("token-secret", ""),
        ("expiration", "2028-12-31T23:59:59Z"),
        ("expiration", "tomorrow"),
        ("usage-bootstrap-authentication", "yes"),
        ("auth-extra-groups", "system:masters"),
        ("auth-extra-groups", "system:bootstrappers:"),
        ("auth-extra-groups", "system:bootstrappers:A"),
    ] {
        assert_eq!(authenticate(TOKEN, &secret(&[change])), None, "{change:?}");
    }
    let mut wrong_type = secret(&[]);
    wrong_type["type"] = "Opaque".into();
    assert_eq!(authenticate(TOKEN, &wrong_type), None);
    let mut deleted = secret(&[]);
    deleted["metadata"]["deletionTimestamp"] = "2029-01-01T00:00:00Z".into();
    assert_eq!(authenticate(TOKEN, &deleted), None);
}
