//! Pulls from the registry of a cluster's own account. The account of the cluster `web-alice` is `alice`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use image_registry::{Quota, Registry, Storage, api};
use images::{AccountRegistries, Overflow, SharedPulls, StorageQuota};
use oci::protocol::{Pull, PullStatus, Request};
use oci::{ARCHITECTURE, Digest};
use serde_json::json;

use crate::fixtures::layer;
use crate::host::{TestHost, assert_fails, pull_parameters};

const HOST: &str = "gateway.invalid";
const IMAGE: &str = "gateway.invalid/web:1";
const INTERNAL_IMAGE: &str = "own.invalid/web:1";

struct Unlimited;

#[async_trait]
impl Quota for Unlimited {
    async fn storage(&self) -> image_registry::Result<Storage> {
        Ok(Storage::new(u64::MAX, 0))
    }
}

fn with_accounts(host: TestHost) -> TestHost {
    let accounts = SharedPulls::new(|cluster| cluster.split_once('-').map(|(_, account)| account));
    let registries = AccountRegistries {
        internal_host: "own.invalid".to_owned(),
        gateway_hosts: vec![HOST.to_owned()],
        operator_account: "root".to_owned(),
    };
    host.with_shared_pulls(accounts).with_account_registries(registries)
}

/// Pushes `web:1` with one layer, whose diff ID the configuration gives as `diff_id`.
async fn push(host: &TestHost, account: &str, layer: &[u8], diff_id: Digest, architecture: &str) {
    let config = json!({"architecture": architecture, "rootfs": {"diff_ids": [diff_id]}}).to_string();
    let describe = |blob: &[u8]| json!({"digest": Digest::of(blob), "size": blob.len()});
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": describe(config.as_bytes()),
        "layers": [describe(layer)],
    });
    let upload = |blob: &[u8]| ("POST", format!("blobs/uploads/?digest={}", Digest::of(blob)), blob.to_vec());
    let requests =
        [upload(layer), upload(config.as_bytes()), ("PUT", "manifests/1".into(), manifest.to_string().into())];
    for (method, path, content) in requests {
        let request = http::Request::builder().method(method).uri(format!("/v2/web/{path}")).body(()).unwrap();
        let registry = Registry::of_account(&host.path("clusters"), account);
        let body = stream::iter([Ok(content.into())]).boxed();
        assert_eq!(api::serve(registry, Arc::new(Unlimited), request.into_parts().0, body).await.status(), 201);
    }
}

#[tokio::test]
async fn only_the_clusters_of_an_account_get_its_images() {
    let host = with_accounts(TestHost::new(&[]));
    let private = layer("private", 10);
    push(&host, "alice", &private, Digest::of(&private), ARCHITECTURE).await;
    let pulled = host.pull("web-alice", IMAGE, &[]).await.unwrap();
    assert_eq!(host.pull("api-alice", IMAGE, &[]).await.unwrap(), pulled);
    let image = host.attach("web-alice", &pulled).await.unwrap();
    assert_eq!((host.files("cache", ".erofs").len(), host.files("cache", ".layer").len()), (1, 0));

    for name in [IMAGE, &pulled] {
        assert_fails(host.pull("web-bob", name, &[]).await, "in the registry of this cluster's account: not found");
        assert_eq!(host.attach("web-bob", name).await, None);
    }
    // Naming the private layer's diff ID does not select its cached file system.
    let own = layer("own", 10);
    push(&host, "bob", &own, Digest::of(&private), ARCHITECTURE).await;
    assert_fails(host.pull("web-bob", IMAGE, &[]).await, "corrupt content");
    push(&host, "bob", &own, Digest::of(&own), ARCHITECTURE).await;
    host.pull("web-bob", IMAGE, &[]).await.unwrap();
    assert_ne!(host.attach("web-bob", IMAGE).await.unwrap().rootfs, image.rootfs);
}

#[tokio::test]
async fn only_the_clusters_of_the_operator_get_its_images() {
    let host = with_accounts(TestHost::new(&[]).restart(|options, _| options.direct = true));
    let private = layer("private", 10);
    push(&host, "root", &private, Digest::of(&private), ARCHITECTURE).await;
    for name in [IMAGE, INTERNAL_IMAGE] {
        let pulled = host.pull("web", name, &[]).await.unwrap();
        let image = host.attach("web", &pulled).await.unwrap();
        assert_fails(host.pull("web-bob", &pulled, &[]).await, "in the registry of this cluster's account: not found");
        for stolen in [name, &pulled, image.id.as_str()] {
            assert_eq!(host.attach("web-bob", stolen).await, None, "{stolen}");
        }
    }
    // A pull secret selects the registry of its token, but only at the gateway.
    assert_fails(host.pull("web", IMAGE, &["token"]).await, "direct: ");
    host.pull("web", INTERNAL_IMAGE, &["token"]).await.unwrap();
}

#[tokio::test]
async fn no_node_is_sent_to_the_internal_host() {
    let host = with_accounts(TestHost::new(&[]).restart(|options, limits| {
        options.direct = true;
        limits.max_bytes = 1 << 20;
    }));
    let content = layer("a", 2 << 20);
    push(&host, "root", &content, Digest::of(&content), ARCHITECTURE).await;
    let unmountable = Pull { in_cluster: true, ..pull_parameters(INTERNAL_IMAGE, &[]) };
    for (pull, expected) in [(unmountable, "lacks NBD"), (pull_parameters("own.invalid:443/web:1", &[]), "has no port")]
    {
        let Ok(PullStatus::Failed(message)) = host.call("web", &Request::Pull(pull)).await else {
            panic!("the pull did not fail with {expected:?}")
        };
        assert!(message.contains(expected), "{message}");
    }
    let too_large = host.pull("web", INTERNAL_IMAGE, &[]).await.unwrap_err();
    assert!(too_large.contains("cache of 1 MiB") && !too_large.starts_with("direct"), "{too_large}");

    let directory = host.path("overflow");
    let host = host.with_overflow(Overflow::new(directory.clone(), 0, Arc::new(SmallQuota(directory))));
    let pulled = host.pull("web", INTERNAL_IMAGE, &[]).await.unwrap();
    assert!(host.attach("web", &pulled).await.is_some());
}

#[tokio::test]
async fn an_image_for_another_cpu_is_explained() {
    let host = with_accounts(TestHost::new(&[]));
    let content = layer("a", 10);
    push(&host, "alice", &content, Digest::of(&content), "s390x").await;
    assert_fails(host.pull("web-alice", IMAGE, &[]).await, "it was built for s390x");
}

#[tokio::test]
async fn the_host_serves_own_images_unless_the_node_cannot_mount_them() {
    let host = with_accounts(TestHost::new(&[]).restart(|options, _| options.direct = true));
    let content = layer("a", 10);
    push(&host, "alice", &content, Digest::of(&content), ARCHITECTURE).await;
    host.pull("web-alice", IMAGE, &[]).await.unwrap();
    let request = Request::Pull(Pull { in_cluster: true, ..pull_parameters(IMAGE, &[]) });
    let Ok(PullStatus::Direct(settings)) = host.call("web-alice", &request).await else { panic!("the host pulled") };
    assert!(settings.reason.unwrap().contains("image pull secret"));
}

/// Allows each account 3 MiB in its directory below this one.
struct SmallQuota(PathBuf);

fn stored_bytes(directory: PathBuf) -> u64 {
    directory.read_dir().into_iter().flatten().map(|file| file.unwrap().metadata().unwrap().len()).sum()
}

#[async_trait]
impl StorageQuota for SmallQuota {
    async fn available_bytes(&self, account: &str) -> std::io::Result<u64> {
        Ok((3_u64 << 20).saturating_sub(stored_bytes(self.0.join(account))))
    }
}

#[tokio::test]
async fn an_account_starts_its_image_while_another_fills_the_cache() {
    let host = with_accounts(TestHost::new(&[]).restart(|_, limits| limits.max_bytes = 3 << 20));
    let directory = host.path("overflow");
    let overflow = Overflow::new(directory.clone(), 0, Arc::new(SmallQuota(directory.clone())));
    let host = host.with_overflow(overflow.clone());
    let push_and_pull = async |account: &str, file_name: &str| {
        let content = layer(file_name, 2 << 20);
        push(&host, account, &content, Digest::of(&content), ARCHITECTURE).await;
        host.pull(&format!("web-{account}"), IMAGE, &[]).await
    };
    push_and_pull("alice", "a").await.unwrap();
    host.attach("web-alice", IMAGE).await.unwrap();

    let pulled = push_and_pull("bob", "b").await.unwrap();
    let image = host.attach("web-bob", IMAGE).await.unwrap();
    assert!(image.size > 2 << 20 && stored_bytes(directory.join("bob")) > image.size);
    assert_eq!(host.pull("api-bob", IMAGE, &[]).await.unwrap(), pulled);
    assert_eq!((host.files("cache", ".erofs").len(), stored_bytes(directory.join("alice"))), (1, 0));
    assert_eq!(host.attach("web-alice", &pulled).await, None);

    assert_fails(
        push_and_pull("bob", "c").await,
        "cache of 3 MiB (CLI: `serve --image-cache-size`), and the \
                                                   account's",
    );
    overflow.remove_unused(Duration::ZERO).unwrap();
    assert_eq!(host.attach("web-bob", &pulled).await.as_ref(), Some(&image));

    host.call::<()>("web-bob", &Request::Detach(image.rootfs)).await.unwrap();
    overflow.remove_unused(Duration::from_secs(3600)).unwrap();
    assert!(stored_bytes(directory.join("bob")) > 0);
    overflow.remove_unused(Duration::ZERO).unwrap();
    assert!(!directory.join("bob").exists());
}

#[tokio::test]
async fn a_test_cluster_gets_no_image_outside_its_scope() {
    let host = with_accounts(TestHost::new(&[])).with_pods(&[IMAGE]);
    let private = layer("private", 10);
    push(&host, "alice", &private, Digest::of(&private), ARCHITECTURE).await;
    host.pull("web-alice", IMAGE, &[]).await.unwrap();
    assert_fails(host.pull("ci-alice", IMAGE, &[]).await, "may not pull the image");
    assert_eq!(host.attach("ci-alice", IMAGE).await, None);
}
