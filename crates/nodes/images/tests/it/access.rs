//! Tests that the host's shared image cache isolates tenants, and that pulls cannot reach private addresses.
//!
//! The first argument of `host.pull` and `host.attach` names the calling cluster, and the last argument of `pull` lists
//! its registry tokens. `attach` requests a cached image as a disk, and returns `None` if the cluster may not use it.
//! The fake registry requires `TOKEN` for the repository `private`. An error that starts with `direct:` means that the
//! host declined the pull and told the node to pull by itself. `restart` reopens the service with edited options.

use std::time::Duration;

use oci::Digest;
use oci::protocol::{PullStatus, Request};

use crate::fixtures::layer;
use crate::host::{TestHost, assert_fails, pull_parameters};
use crate::registry::{Fault, Registry, TOKEN};

#[tokio::test]
async fn a_private_image_is_attached_only_to_clusters_that_pulled_it() {
    let registry = Registry::start().await;
    let (host, name) = (TestHost::new(&[&registry]), registry.push("private", &[&layer("a", 1)]));
    let repo_digest = host.pull("owner", &name, &["expired", TOKEN]).await.unwrap();
    let (host, requests) = (host.restart(|_, _| {}), registry.request_count(&[]));
    let image = host.attach("owner", &name).await.unwrap();
    assert_eq!(registry.request_count(&[]), requests);
    for reference in [&name, &repo_digest] {
        assert_fails(host.pull("other", reference, &[]).await, "access denied");
        assert_fails(host.pull("other", reference, &["guess"]).await, "access denied");
    }
    for reference in [&name, &repo_digest, image.id.as_str(), image.rootfs.as_str()] {
        assert_eq!(host.attach("other", reference).await, None);
    }
    let downloads = registry.request_count(&["GET"]);
    host.pull("other", &name, &[TOKEN]).await.unwrap();
    assert_eq!((host.attach("other", &name).await, registry.request_count(&["GET"])), (Some(image), downloads));
}

#[tokio::test]
async fn a_node_gets_only_the_images_of_its_pods() {
    let registry = Registry::start().await;
    let (own, other) = (registry.push("public", &[&layer("a", 1)]), registry.push("private", &[&layer("b", 1)]));
    let host = TestHost::new(&[&registry]);
    // Another node of the cluster has pulled the private image.
    let other_digest = host.pull("cluster", &other, &[TOKEN]).await.unwrap();
    let other_id = host.attach("cluster", &other).await.unwrap().id;

    let host = host.with_pods(&[&own, "busybox", "not a name"]);
    let own_digest = host.pull("cluster", &own, &[]).await.unwrap();
    assert!(host.attach("cluster", &own).await.is_some() && host.attach("cluster", &own_digest).await.is_some());
    assert_eq!(host.attach("cluster", "docker.io/library/busybox:latest").await, None, "allowed, but not cached");
    for reference in [&other, &other_digest, other_id.as_str()] {
        let attach = Request::Attach(reference.into());
        assert_fails(host.call::<serde_json::Value>("cluster", &attach).await, "no Pod on this node uses the image");
    }
    assert_fails(host.pull("cluster", &other, &[TOKEN]).await, "no Pod on this node uses the image");
}

#[tokio::test]
async fn naming_a_private_digest_does_not_obtain_its_content() {
    let (registry, other_registry) = (Registry::start().await, Registry::start().await);
    let (host, private_layer) = (TestHost::new(&[&registry, &other_registry]), layer("secret", 1));
    let repo_digest = host.pull("owner", &registry.push("private", &[&private_layer]), &[TOKEN]).await.unwrap();
    // The first manifest matches the cached file system, the second only the cached layer.
    for layers in [&[&private_layer[..]][..], &[&private_layer, &private_layer]] {
        assert_fails(host.pull("other", &registry.push_manifest("public", layers), &[]).await, "not found");
    }
    // Another registry claims to have the layer, then the whole image.
    let name = other_registry.push_manifest("app", &[&private_layer]);
    other_registry.put("app", &format!("blobs/{}", Digest::of(&private_layer)), b"something else");
    assert_fails(host.pull("other", &name, &[]).await, "corrupt");
    other_registry.inject_fault(
        "HEAD",
        Fault::Status(format!("200 OK\r\ndocker-content-digest: {}", repo_digest.split_once('@').unwrap().1)),
    );
    assert_fails(host.pull("other", &format!("{}/private:1", other_registry.address), &[TOKEN]).await, "not found");
}

#[tokio::test]
async fn names_redirects_and_realms_do_not_reach_private_addresses() {
    let (registry, listener) = (Registry::start().await, std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let (host, name) = (TestHost::new(&[&registry]), registry.push("app", &[&layer("a", 1)]));
    for spelling in ["127.0.0.1", "localhost", "0x7f.1", "2130706433", "[::ffff:127.0.0.1]"] {
        let private_address = format!("{spelling}:{}", listener.local_addr().unwrap().port());
        let expected_error = format!("direct: {private_address} is not a public address");
        assert_fails(host.pull("a", &format!("{private_address}/app:1"), &[]).await, &expected_error);
        for status in ["307 Redirect\r\nlocation: ", "401 Unauthorized\r\nwww-authenticate: Bearer realm="] {
            registry.inject_fault("/blobs/", Fault::Status(format!("{status}http://{private_address}/")));
            assert_fails(host.pull("a", &name, &[]).await, &expected_error);
        }
    }
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn mirrors_and_blob_stores_get_no_credentials() {
    let (registry, mirror, blob_store) = (Registry::start().await, Registry::start().await, Registry::start().await);
    let host = TestHost::new(&[&registry, &mirror]).restart(|options, _| {
        options.allowed_hosts.push(blob_store.address.clone());
        options.registries.mirrors.insert(registry.address.clone(), vec![mirror.address.clone()]);
    });
    mirror.push("app", &[&layer("a", 1)]);
    host.pull("a", &format!("{}/app:1", registry.address), &[TOKEN]).await.unwrap();
    assert_eq!(registry.request_count(&[]), 0);
    let layer = layer("b", 1);
    blob_store.put("bucket", "blob", &layer);
    let redirect = format!("307 Redirect\r\nlocation: http://{}/v2/bucket/blob", blob_store.address);
    registry.inject_fault(Digest::of(&layer).hex(), Fault::Status(redirect));
    host.pull("a", &registry.push_manifest("private", &[&layer]), &[TOKEN]).await.unwrap();
    assert_eq!([mirror.request_count(&[TOKEN]), blob_store.request_count(&[TOKEN])], [0, 0]);
}

#[tokio::test]
async fn a_hanging_registry_fills_only_its_own_clusters_queue() {
    let (slow, fast, layer) = (Registry::start().await, Registry::start().await, layer("a", 1));
    let host = TestHost::new(&[&slow, &fast]).restart(|options, _| {
        (options.queue_per_cluster, options.builds, options.poll_timeout) = (8, 1, Duration::from_millis(50));
    });
    slow.inject_fault(Digest::of(&layer).hex(), Fault::Hang);
    for index in 0..8 {
        let request = Request::Pull(pull_parameters(&slow.push(&format!("app{index}"), &[&layer]), &[]));
        assert!(matches!(host.call("slow", &request).await, Ok(PullStatus::Pending(None))));
    }
    let name = fast.push("app", &[&layer]);
    host.pull("fast", &name, &[]).await.unwrap();
    assert_fails(host.pull("slow", &name, &[]).await, "8 pulls in progress");
}
