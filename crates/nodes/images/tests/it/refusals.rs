//! Tests that a failed pull shows the registry's own reason.

use oci::wire_messages::TEMPORARY_FAILURE_PREFIX;

use crate::fixtures::layer;
use crate::host::{TestHost, assert_fails};
use crate::registry::{Fault, Registry, TOKEN};

pub(crate) fn refusal(status: &'static str, message: &str) -> Fault {
    Fault::Refuse(status, serde_json::json!({"errors": [{"code": "DENIED", "message": message}]}).to_string())
}

#[tokio::test]
async fn each_refusal_has_its_reason() {
    let blob = format!("/blobs/{}", oci::Digest::of(&layer("a", 1)));
    for (step, status, requests, expected) in [
        ("/manifests/1", "403 Forbidden", 2, "pull access denied"),
        ("/manifests/1", "412 Precondition Failed", 2, "unexpected status 412"),
        ("GET /token", "401 Unauthorized", 1, "pull access denied"),
        ("GET /v2/app/manifests/", "429 Slow", 3, "unexpected status 429"),
        (blob.as_str(), "451 Blocked", 1, "unexpected status 451"),
    ] {
        let registry = Registry::start().await;
        let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[&layer("a", 1)]));
        registry.require_token("token", "repository:");
        (0..requests).for_each(|_| registry.inject_fault(step, refusal(status, "the plan\nhas ended")));
        let error = host.pull("a", &name, &[]).await.unwrap_err();
        assert!(error.contains(expected) && error.ends_with("; the registry's reason: the plan has ended"), "{error}");
        assert_eq!(error.starts_with(TEMPORARY_FAILURE_PREFIX), status.starts_with("429"), "{error}");
        assert_eq!(registry.request_count(&[step]), requests, "{step}");
    }
}

#[tokio::test]
async fn only_the_last_credential_is_sent_again_for_a_reason() {
    let registry = Registry::start().await;
    let (host, name) = (TestHost::new(&[&registry]), registry.push("private", &[]));
    (0..3).for_each(|_| registry.inject_fault("Bearer stale", refusal("403 Forbidden", "expired")));
    host.pull("a", &name, &["stale", TOKEN]).await.unwrap();
    assert_eq!(registry.request_count(&["Bearer stale"]), 1);
    assert_fails(host.pull("b", &name, &["stale"]).await, "the registry's reason: expired");
}

#[tokio::test]
async fn a_large_error_response_gives_no_reason() {
    let registry = Registry::start().await;
    let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[]));
    registry.inject_fault("GET", refusal("403 Forbidden", &"x".repeat(1 << 20)));
    let error = host.pull("a", &name, &[]).await.unwrap_err();
    assert!(error.ends_with("may require authorization"), "{error}");
}
