//! Nodes get the images of their own architecture. Each test cluster is named after the architecture of its nodes.

use oci::{Architecture, Digest};
use serde_json::{Value, json};

use crate::fixtures::{TarBuilder, layer};
use crate::host::{TestHost, assert_fails};
use crate::registry::Registry;

/// An index and its blobs. Each image has its architecture as its only label.
struct MultiPlatformImage {
    index: Vec<u8>,
    blobs: Vec<Vec<u8>>,
}

impl MultiPlatformImage {
    fn new(architectures: &[&str]) -> Self {
        let mut blobs = Vec::new();
        let mut add = |blob: Vec<u8>| {
            let descriptor = json!({"digest": Digest::of(&blob), "size": blob.len()});
            blobs.push(blob);
            descriptor
        };
        let mut manifests = Vec::new();
        for architecture in architectures {
            let layer = add(layer(architecture, 1));
            let (rootfs, defaults) = (json!({"diff_ids": [layer["digest"]]}), json!({"Labels": {*architecture: ""}}));
            let config = add(to_bytes(&json!({"architecture": architecture, "config": defaults, "rootfs": rootfs})));
            let mut manifest = add(to_bytes(&json!({"config": config, "layers": [layer]})));
            manifest["platform"] = json!({"os": "linux", "architecture": architecture});
            manifests.push(manifest);
        }
        Self { index: to_bytes(&json!({"manifests": manifests})), blobs }
    }

    /// Lists the index in a new one, after the indexes of `others`. No entry states a platform.
    fn nest(self, others: Vec<Self>) -> Self {
        let mut blobs = Vec::new();
        let mut manifests = Vec::new();
        for image in others.into_iter().chain([self]) {
            manifests.push(json!({"digest": Digest::of(&image.index)}));
            blobs.extend(image.blobs.into_iter().chain([image.index]));
        }
        Self { index: to_bytes(&json!({"manifests": manifests})), blobs }
    }

    fn push(&self, registry: &Registry, repository: &str) -> String {
        for blob in self.blobs.iter().chain([&self.index]) {
            for kind in ["blobs", "manifests"] {
                registry.put(repository, &format!("{kind}/{}", Digest::of(blob)), blob);
            }
        }
        registry.put(repository, "manifests/1", &self.index);
        format!("{}/{repository}:1", registry.address)
    }

    fn to_archive(&self, name: &str) -> Vec<u8> {
        let descriptor = json!({"digest": Digest::of(&self.index), "annotations": {"io.containerd.image.name": name}});
        let tar = TarBuilder::new().file("index.json", json!({"manifests": [descriptor]}).to_string());
        let blobs = self.blobs.iter().chain([&self.index]);
        blobs.fold(tar, |tar, blob| tar.file(&format!("blobs/sha256/{}", Digest::of(blob).hex()), blob)).finish()
    }
}

fn to_bytes(document: &Value) -> Vec<u8> {
    document.to_string().into_bytes()
}

async fn attached_architecture(host: &TestHost, cluster: &str, name: &str) -> Option<String> {
    host.attach(cluster, name).await?.config.labels.into_keys().next()
}

#[tokio::test]
async fn one_digest_is_cached_once_for_each_architecture() {
    let registry = Registry::start().await;
    let both = MultiPlatformImage::new(&["arm64", "amd64"]).push(&registry, "both");
    let single = MultiPlatformImage::new(&["amd64"]).push(&registry, "single");
    let host = TestHost::new(&[&registry]).with_pods(&[&both, &single]);
    assert_eq!(host.pull("amd64", &both, &[]).await, host.pull("arm64", &both, &[]).await);
    for cluster in ["amd64", "arm64"] {
        assert_eq!(attached_architecture(&host, cluster, &both).await.as_deref(), Some(cluster));
    }
    host.store.remove(&both).unwrap();
    assert!(host.image_names().is_empty());

    host.pull("amd64", &single, &[]).await.unwrap();
    assert_fails(host.pull("arm64", &single, &[]).await, "no image for linux/arm64");
}

#[tokio::test]
async fn an_import_keeps_each_complete_platform() {
    let host = TestHost::new(&[]).with_pods(&["both", "partial"]);
    let listed = host.import(&MultiPlatformImage::new(&["arm64", "amd64"]).to_archive("both")).unwrap();
    let architectures: Vec<_> = listed.iter().map(|image| image.architecture).collect();
    assert_eq!(architectures, [Architecture::Amd64, Architecture::Arm64]);
    for cluster in ["amd64", "arm64"] {
        assert_eq!(attached_architecture(&host, cluster, "both").await.as_deref(), Some(cluster));
    }
    host.store.remove("both").unwrap();
    assert!(host.image_names().is_empty());

    let foreign = Architecture::ALL.iter().find(|architecture| **architecture != Architecture::NATIVE).unwrap();
    let mut partial = MultiPlatformImage::new(&[foreign.as_str(), oci::ARCHITECTURE]);
    // The first blob is the foreign layer.
    partial.blobs.remove(0);
    assert_eq!(host.import(&partial.to_archive("partial")).unwrap().len(), 1);
    assert_eq!(attached_architecture(&host, foreign.as_str(), "partial").await.as_deref(), Some(oci::ARCHITECTURE));
}

#[tokio::test]
async fn nested_indexes_are_searched_up_to_a_limit() {
    let nested =
        |levels: usize| (0..levels).fold(MultiPlatformImage::new(&["arm64"]), |image, _| image.nest(Vec::new()));
    let beside_another = MultiPlatformImage::new(&["arm64"]).nest(vec![MultiPlatformImage::new(&["s390x"])]);
    let registry = Registry::start().await;
    for (repository, image) in [("deep", nested(7)), ("beside", beside_another)] {
        let name = image.push(&registry, repository);
        let host = TestHost::new(&[&registry]).with_pods(&[&name, "imported"]);
        host.pull("arm64", &name, &[]).await.unwrap();
        host.import(&image.to_archive("imported")).unwrap();
        for name in [name.as_str(), "imported"] {
            assert_eq!(attached_architecture(&host, "arm64", name).await.as_deref(), Some("arm64"), "{repository}");
        }
    }

    let name = nested(8).push(&registry, "too-deep");
    let host = TestHost::new(&[&registry]).with_pods(&[&name]);
    assert_fails(host.pull("arm64", &name, &[]).await, "the number of nested indexes is larger than allowed");
    assert_fails(host.import(&nested(8).to_archive("imported")), "the number of nested indexes is larger than allowed");
}
