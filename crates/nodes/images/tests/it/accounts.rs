//! Pulls from the registry of a cluster's own account. The account of the cluster `web-alice` is `alice`.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt, stream};
use image_registry::{Quota, Registry, Storage, api};
use images::SharedPulls;
use oci::protocol::{Pull, PullStatus, Request};
use oci::{ARCHITECTURE, Digest};
use serde_json::json;

use crate::fixtures::layer;
use crate::host::{TestHost, assert_fails, pull_parameters};

const HOST: &str = "gateway.invalid";
const IMAGE: &str = "gateway.invalid/web:1";

struct Unlimited;

#[async_trait]
impl Quota for Unlimited {
    async fn storage(&self) -> image_registry::Result<Storage> {
        Ok(Storage::new(u64::MAX, 0))
    }
}

fn with_accounts(host: TestHost) -> TestHost {
    let accounts = SharedPulls::new(|cluster| cluster.split_once('-').map(|(_, account)| account));
    host.with_shared_pulls(accounts).with_account_registries(HOST)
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
