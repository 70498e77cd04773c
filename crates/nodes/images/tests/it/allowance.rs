//! Tests how accounts share the pulls that a registry allows to the host.

use images::SharedPulls;
use oci::RegistryAuth;

use crate::fixtures::layer;
use crate::host::{TestHost, assert_fails};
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
    let shared = shared_pulls().credential(registry.address.clone(), RegistryAuth::Bearer("revoked".into()));
    let host = TestHost::new(&[&registry]).with_shared_pulls(shared);
    let public = registry.push("public", &[&layer("public", 1)]);
    let digest = oci::Digest::of(&registry.manifest("public"));
    registry.inject_fault("HEAD /v2/public", Fault::Status(format!("200 OK\r\ndocker-content-digest: {digest}")));
    for _ in 0..2 {
        registry.inject_fault("HEAD /v2/public", Fault::Status("401 Unauthorized".into()));
    }
    host.pull("ann-one", &public, &[]).await.unwrap();
    assert_eq!(registry.request_count(&["revoked"]), 1);
}
