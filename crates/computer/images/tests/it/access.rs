//! Isolation between tenants, and the address guard.

use std::time::Duration;

use oci::Digest;
use oci::protocol::{PullStatus, Request};

use crate::fixtures::layer;
use crate::host::{Host, assert_fails, pull};
use crate::registry::{Fault, Registry, TOKEN};

#[tokio::test]
async fn a_private_image_is_attached_only_to_clusters_that_pulled_it() {
    let registry = Registry::start().await;
    let (host, name) = (Host::new(&[&registry]), registry.push("private", &[&layer("a", 1)]));
    let pinned = host.pull("owner", &name, &["expired", TOKEN]).await.unwrap();
    let (host, requests) = (host.restart(|_, _| {}), registry.count(&[]));
    let image = host.attach("owner", &name).await.unwrap();
    assert_eq!(registry.count(&[]), requests);
    for reference in [&name, &pinned] {
        assert_fails(host.pull("other", reference, &[]).await, "access denied");
        assert_fails(host.pull("other", reference, &["guess"]).await, "access denied");
    }
    for reference in [&name, &pinned, image.id.as_str(), image.rootfs.as_str()] {
        assert_eq!(host.attach("other", reference).await, None);
    }
    let downloads = registry.count(&["GET"]);
    host.pull("other", &name, &[TOKEN]).await.unwrap();
    assert_eq!((host.attach("other", &name).await, registry.count(&["GET"])), (Some(image), downloads));
}

#[tokio::test]
async fn naming_a_private_digest_does_not_obtain_its_content() {
    let (registry, other) = (Registry::start().await, Registry::start().await);
    let (host, secret) = (Host::new(&[&registry, &other]), layer("secret", 1));
    let pinned = host.pull("owner", &registry.push("private", &[&secret]), &[TOKEN]).await.unwrap();
    // The first manifest matches the cached file system, the second only the cached layer.
    for layers in [&[&secret[..]][..], &[&secret, &secret]] {
        assert_fails(host.pull("other", &registry.push_manifest("public", layers), &[]).await, "not found");
    }
    // Another registry claims to have the layer, then the whole image.
    let name = other.push_manifest("app", &[&secret]);
    other.put("app", &format!("blobs/{}", Digest::of(&secret)), b"something else");
    assert_fails(host.pull("other", &name, &[]).await, "corrupt");
    other.inject(
        "HEAD",
        Fault::Status(format!("200 OK\r\ndocker-content-digest: {}", pinned.split_once('@').unwrap().1)),
    );
    assert_fails(host.pull("other", &format!("{}/private:1", other.address), &[TOKEN]).await, "not found");
}

#[tokio::test]
async fn names_redirects_and_realms_do_not_reach_private_addresses() {
    let (registry, listener) = (Registry::start().await, std::net::TcpListener::bind("127.0.0.1:0").unwrap());
    let (host, name) = (Host::new(&[&registry]), registry.push("app", &[&layer("a", 1)]));
    for spelling in ["127.0.0.1", "localhost", "0x7f.1", "2130706433", "[::ffff:127.0.0.1]"] {
        let private = format!("{spelling}:{}", listener.local_addr().unwrap().port());
        let refusal = format!("direct: {private} is not a public address");
        assert_fails(host.pull("a", &format!("{private}/app:1"), &[]).await, &refusal);
        for status in ["307 Redirect\r\nlocation: ", "401 Unauthorized\r\nwww-authenticate: Bearer realm="] {
            registry.inject("/blobs/", Fault::Status(format!("{status}http://{private}/")));
            assert_fails(host.pull("a", &name, &[]).await, &refusal);
        }
    }
    listener.set_nonblocking(true).unwrap();
    assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
}

#[tokio::test]
async fn mirrors_and_blob_stores_get_no_credentials() {
    let (registry, mirror, store) = (Registry::start().await, Registry::start().await, Registry::start().await);
    let host = Host::new(&[&registry, &mirror]).restart(|options, _| {
        options.allowed_hosts.push(store.address.clone());
        options.registries.mirrors.insert(registry.address.clone(), vec![mirror.address.clone()]);
    });
    mirror.push("app", &[&layer("a", 1)]);
    host.pull("a", &format!("{}/app:1", registry.address), &[TOKEN]).await.unwrap();
    assert_eq!(registry.count(&[]), 0);
    let layer = layer("b", 1);
    store.put("bucket", "blob", &layer);
    let redirect = format!("307 Redirect\r\nlocation: http://{}/v2/bucket/blob", store.address);
    registry.inject(Digest::of(&layer).hex(), Fault::Status(redirect));
    host.pull("a", &registry.push_manifest("private", &[&layer]), &[TOKEN]).await.unwrap();
    assert_eq!([mirror.count(&[TOKEN]), store.count(&[TOKEN])], [0, 0]);
}

#[tokio::test]
async fn a_hanging_registry_fills_only_its_own_clusters_queue() {
    let (slow, fast, layer) = (Registry::start().await, Registry::start().await, layer("a", 1));
    let host = Host::new(&[&slow, &fast]).restart(|options, _| {
        (options.queue_per_cluster, options.builds, options.poll_timeout) = (8, 1, Duration::from_millis(50));
    });
    slow.inject(Digest::of(&layer).hex(), Fault::Hang);
    for index in 0..8 {
        let request = Request::Pull(pull(&slow.push(&format!("app{index}"), &[&layer]), &[]));
        assert!(matches!(host.call("slow", &request).await, Ok(PullStatus::Pending(None))));
    }
    let name = fast.push("app", &[&layer]);
    host.pull("fast", &name, &[]).await.unwrap();
    assert_fails(host.pull("slow", &name, &[]).await, "8 pulls in progress");
}
