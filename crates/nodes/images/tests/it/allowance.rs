//! Tests how accounts share the pulls that a registry allows to the host.

use images::SharedPulls;
use oci::RegistryAuth;

use crate::fixtures::layer;
use crate::host::{TestHost, assert_fails};
use crate::refusals::refusal;
use crate::registry::{Fault, Registry, TOKEN};

/// A cluster is named `ACCOUNT-NAME`, or `NAME` if it is the operator's.
fn shared_pulls() -> SharedPulls {
    SharedPulls::new(|cluster| Some(cluster.split_once('-')?.0))
}

#[tokio::test]
async fn one_account_leaves_pulls_for_the_others() {
    let registry = Registry::start().await;
    let host = TestHost::new(&[&registry]).with_shared_pulls(shared_pulls());
    let names = ["a", "b", "c", "d", "e", "f"].map(|name| registry.push(name, &[&layer(name, 1)]));
    registry.limit_anonymous_pulls(5);
    for (cluster, name) in ["ann-one", "ann-two", "ann-one"].iter().zip(&names) {
        host.pull(cluster, name, &[]).await.unwrap();
    }
    assert_fails(host.pull("ann-three", &names[3], &[]).await, "add an image pull secret");
    // Cached images, and pulls with the tenant's credential, are not limited.
    host.pull("ann-three", &names[0], &[]).await.unwrap();
    registry.inject_fault("HEAD /v2/d", Fault::Status("401 Unauthorized".into()));
    host.pull("ann-three", &names[3], &[TOKEN]).await.unwrap();
    host.pull("bob-one", &names[4], &[]).await.unwrap();
    host.pull("operator", &names[5], &[]).await.unwrap();
}

#[tokio::test]
async fn the_operators_credential_pulls_public_images_only() {
    let registry = Registry::start().await;
    let shared = shared_pulls().credential(registry.address.clone(), RegistryAuth::Bearer(TOKEN.into()));
    let host = TestHost::new(&[&registry]).with_shared_pulls(shared);
    let [public, private] = ["public", "private"].map(|name| registry.push(name, &[&layer(name, 1)]));
    registry.limit_anonymous_pulls(0);
    assert_fails(host.pull("ann-one", &private, &[]).await, "pull access denied");
    assert_eq!(registry.request_count(&[TOKEN]), 0);
    // Docker Hub challenges every new session. The first one gets an anonymous token, which is left out here.
    let digest = oci::Digest::of(&registry.manifest("public"));
    registry.inject_fault("HEAD /v2/public", Fault::Status(format!("200 OK\r\ndocker-content-digest: {digest}")));
    registry.inject_fault("HEAD /v2/public", Fault::Status("401 Unauthorized".into()));
    host.pull("ann-one", &public, &[]).await.unwrap();
}

#[tokio::test]
async fn a_revoked_credential_of_the_operator_does_not_prevent_public_pulls() {
    let registry = Registry::start().await;
    let (host, public) = host_with_login(&registry, "revoked");
    registry.inject_fault("revoked", Fault::Status("401 Unauthorized".into()));
    host.pull("ann-one", &public, &[]).await.unwrap();
    assert_eq!(registry.request_count(&["revoked"]), 1);
}

/// A host with the operator's login, and the name of the image `public`. The registry serves one anonymous request for
/// that name, and challenges the next.
fn host_with_login(registry: &Registry, login: &str) -> (TestHost, String) {
    let shared = shared_pulls().credential(registry.address.clone(), RegistryAuth::Bearer(login.into()));
    let public = registry.push("public", &[&layer("public", 1)]);
    let digest = oci::Digest::of(&registry.manifest("public"));
    registry.inject_fault("HEAD /v2/public", Fault::Status(format!("200 OK\r\ndocker-content-digest: {digest}")));
    registry.inject_fault("HEAD /v2/public", Fault::Status("401 Unauthorized".into()));
    (TestHost::new(&[registry]).with_shared_pulls(shared), public)
}

#[tokio::test]
async fn a_throttled_login_does_not_prevent_or_delay_public_pulls() {
    let registry = Registry::start().await;
    let (host, public) = host_with_login(&registry, "revoked");
    (0..3).for_each(|_| registry.inject_fault("revoked", refusal("429 Slow", "too many failed logins")));
    host.pull("ann-one", &public, &[]).await.unwrap();
    assert_eq!(registry.request_count(&["revoked"]), 1);
}

#[tokio::test]
async fn tenants_do_not_see_the_reasons_that_the_operators_login_gets() {
    let registry = Registry::start().await;
    let (host, public) = host_with_login(&registry, TOKEN);
    (0..3)
        .for_each(|_| registry.inject_fault("GET /v2/public", refusal("429 Slow", "the user carol is over the limit")));
    let error = host.pull("ann-one", &public, &[]).await.unwrap_err();
    assert!(error.ends_with("429 Too Many Requests"), "{error}");
    assert!(host.warnings.lock().iter().all(|warning| !warning.contains("carol")));
}

#[tokio::test]
async fn at_the_anonymous_limit_the_login_pulls_public_images_only() {
    let registry = Registry::start().await;
    let shared = shared_pulls().credential(registry.address.clone(), RegistryAuth::Bearer(TOKEN.into()));
    let host = TestHost::new(&[&registry]).with_shared_pulls(shared);
    let push_at_limit = |repository: &str, tag_list: &str| {
        registry.put(repository, "tags/list?n=1", tag_list.as_bytes());
        let head = format!("HEAD /v2/{repository}/");
        registry.inject_fault(&head, Fault::Status("429 Slow\r\nretry-after: 3600".into()));
        registry.inject_fault(&head, Fault::Status("401 Unauthorized".into()));
        registry.push(repository, &[&layer(repository, 1)])
    };
    for (repository, tag_list) in [("private", r#"{"tags": ["1"]}"#), ("filtered", r#"{"tags": []}"#), ("page", "<p>")]
    {
        assert_fails(host.pull("ann-one", &push_at_limit(repository, tag_list), &[]).await, "429 Too Many Requests");
    }
    assert_eq!(registry.request_count(&[TOKEN]), 0);

    host.pull("ann-one", &push_at_limit("public", r#"{"tags": ["1"]}"#), &[]).await.unwrap();
    assert_eq!(registry.request_count(&["GET /v2/public/manifests/", TOKEN]), 1);
}
