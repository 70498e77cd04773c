//! Tests pulls that involve more than one host: redirects to other registries, mirrors and proxies.

use oci::Digest;

use crate::fixtures::layer;
use crate::host::{TestHost, assert_fails};
use crate::registry::{Fault, Registry, TOKEN};

fn host_with_mirrors(registry: &Registry, mirrors: &[(&Registry, &str)]) -> TestHost {
    let registries: Vec<&Registry> = mirrors.iter().map(|(mirror, _)| *mirror).chain([registry]).collect();
    let mirrors = mirrors.iter().map(|(mirror, path)| format!("{}{path}", mirror.address)).collect();
    TestHost::new(&registries).restart(|options, _| {
        options.registries.mirrors.insert(registry.address.clone(), mirrors);
    })
}

#[tokio::test]
async fn each_host_of_a_redirect_gets_its_own_token() {
    let (front, back) = (Registry::start().await, Registry::start().await);
    let host = TestHost::new(&[&front, &back]);
    back.push("team/app", &[&layer("a", 1)]);
    back.require_token("back-token", "repository:team/app:pull");
    front.redirect("/v2/private/", &format!("http://{}/v2/team/app/", back.address));

    host.pull("a", &format!("{}/private:1", front.address), &[TOKEN]).await.unwrap();
    assert_eq!(back.request_count(&["GET /token?scope=repository:team/app:pull "]), 1);
    assert_eq!(back.request_count(&["/token", "authorization"]), 0);
    assert_eq!([back.request_count(&[TOKEN]), front.request_count(&["back-token"])], [0, 0]);
}

#[tokio::test]
async fn another_host_cannot_direct_a_credential_to_another_repository() {
    let (registry, other) = (Registry::start().await, Registry::start().await);
    let host = TestHost::new(&[&registry, &other]);
    registry.push("private-b", &[&layer("a", 1)]);
    registry.redirect("/v2/private-a/", &format!("http://{}/v2/app/", other.address));
    other.redirect("/v2/app/", &format!("http://{}/v2/private-b/", registry.address));

    assert_fails(host.pull("a", &format!("{}/private-a:1", registry.address), &[TOKEN]).await, "access denied");
    assert_eq!(registry.request_count(&["private-b", TOKEN]), 0);
}

#[tokio::test]
async fn the_path_of_a_mirror_is_a_prefix_of_its_repositories() {
    let (registry, mirror) = (Registry::start().await, Registry::start().await);
    let host = host_with_mirrors(&registry, &[(&mirror, "/cache/hub")]);
    mirror.push("cache/hub/team/app", &[&layer("a", 1)]);
    mirror.require_token("mirror-token", "repository:cache/hub/team/app:pull");

    let name = format!("{}/team/app", registry.address);
    let repo_digest = host.pull("a", &format!("{name}:1"), &[]).await.unwrap();
    assert!(repo_digest.starts_with(&format!("{name}@")), "{repo_digest}");
    assert_eq!(registry.request_count(&[]), 0);
}

#[tokio::test]
async fn each_blob_comes_from_the_first_host_that_has_it() {
    let (registry, first, second) = (Registry::start().await, Registry::start().await, Registry::start().await);
    let host = host_with_mirrors(&registry, &[(&first, ""), (&second, "")]);
    let layers = ["missing", "corrupt", "present"].map(|name| layer(name, 1));
    let [missing, corrupt, present] = layers.each_ref().map(|layer| format!("blobs/{}", Digest::of(layer)));
    let layers = layers.each_ref().map(Vec::as_slice);
    let name = registry.push("app", &layers);
    first.push_manifest("app", &layers);
    first.inject_fault("/blobs/", Fault::Status("404 Not Found".into()));
    first.put("app", &corrupt, b"something else");
    first.put("app", &present, layers[2]);
    second.put("app", &corrupt, layers[1]);

    host.pull("a", &name, &[]).await.unwrap();
    let downloads = [&missing, &corrupt, &present].map(|blob| registry.request_count(&["GET", blob]));
    assert_eq!(downloads, [1, 0, 0]);
    // The file system is cached, so this pull only checks the access to each layer.
    first.push_manifest("copy", &layers);
    host.pull("a", &registry.push("copy", &layers), &[]).await.unwrap();
    assert_eq!(registry.request_count(&["GET /v2/copy"]), 0);
}

#[tokio::test]
async fn a_manifest_that_a_mirror_lacks_comes_from_the_registry_without_a_credential() {
    let (registry, mirror) = (Registry::start().await, Registry::start().await);
    let host = host_with_mirrors(&registry, &[(&mirror, "")]);
    let [public, private] = ["public", "private"].map(|repository| {
        let name = registry.push(repository, &[&layer(repository, 1)]);
        let digest = Digest::of(&registry.manifest(repository));
        let found = Fault::Status(format!("200 OK\r\ndocker-content-digest: {digest}"));
        mirror.inject_fault(&format!("HEAD /v2/{repository}/manifests/1"), found);
        name
    });

    host.pull("a", &public, &[]).await.unwrap();
    assert_eq!(registry.request_count(&["GET /v2/public/manifests/sha256:"]), 1);
    assert_fails(host.pull("a", &private, &[TOKEN]).await, "pull access denied");
    assert_eq!(registry.request_count(&[TOKEN]), 0);
}

#[tokio::test]
async fn an_unreachable_mirror_is_tried_again_only_if_the_registry_fails() {
    let (registry, mirror) = (Registry::start().await, Registry::start().await);
    let host = host_with_mirrors(&registry, &[(&mirror, "")]);
    (0..2).for_each(|_| mirror.inject_fault("HEAD", Fault::Disconnect));
    host.pull("a", &registry.push("app", &[]), &[]).await.unwrap();
    assert_eq!(mirror.request_count(&[]), 1);
    mirror.push("mirrored", &[]);
    host.pull("a", &format!("{}/mirrored:1", registry.address), &[]).await.unwrap();
    assert_eq!(mirror.request_count(&["HEAD /v2/mirrored/manifests/1"]), 2);
}

#[tokio::test]
async fn a_manifest_on_a_mirror_gives_no_access_to_private_layers() {
    let (registry, mirror) = (Registry::start().await, Registry::start().await);
    let host = host_with_mirrors(&registry, &[(&mirror, "")]);
    let secret = layer("secret", 1);
    let name = registry.push("app", &[&secret]);
    registry.require_token(TOKEN, "repository:other:pull");
    registry.inject_fault("/token", Fault::Status("403 Forbidden".into()));
    mirror.push_manifest("app", &[&secret]);

    assert_fails(host.pull("a", &name, &[TOKEN]).await, "not found");
    assert_eq!(registry.request_count(&[TOKEN]), 0);
}

#[tokio::test]
async fn a_name_that_only_the_proxy_could_resolve_fails_on_the_host() {
    let proxy = Registry::start().await;
    let host = TestHost::new(&[]).restart(|options, _| {
        options.registries.proxy = Some(images::parse_proxy(&proxy.address).unwrap());
    });
    // The label is too long for DNS, so the lookup fails without a query.
    let registry = format!("{}.invalid", "a".repeat(64));

    let error = host.pull("a", &format!("{registry}/app:1"), &[]).await.unwrap_err();
    assert!(error.starts_with("the server cannot resolve"), "{error}");
    assert!(error.contains(&format!("--allow-registry {registry}")), "{error}");
    assert_eq!(proxy.request_count(&[]), 0);
}
