//! Tests that every source of images reads their documents as containerd does.

use oci::Digest;
use serde_json::json;

use crate::fixtures::{TarBuilder, layer};
use crate::host::TestHost;
use crate::registry::Registry;

#[tokio::test]
async fn keys_are_read_in_any_letter_case() {
    let layer = layer("a", 1);
    let defaults = json!({"user": "1000", "cmd": ["run"]});
    let config = json!({"config": defaults, "RootFS": {"diff_ids": [Digest::of(&layer)]}}).to_string().into_bytes();
    let descriptor = |blob: &[u8]| json!({"Digest": Digest::of(blob), "Size": blob.len()});
    let manifest = json!({"Config": descriptor(&config), "Layers": [descriptor(&layer)]}).to_string().into_bytes();
    let path = |blob: &[u8]| format!("blobs/sha256/{}", Digest::of(blob).hex());
    let archive_with = |name: &str, listing: serde_json::Value| {
        let tar = TarBuilder::new().file(name, listing.to_string());
        [&layer, &config, &manifest].into_iter().fold(tar, |tar, blob| tar.file(&path(blob), blob)).finish()
    };

    let registry = Registry::start().await;
    let host = TestHost::new(&[&registry]);
    let pulled = registry.push("app", &[&layer]);
    registry.put("app", &format!("blobs/{}", Digest::of(&config)), &config);
    registry.put("app", &format!("manifests/{}", Digest::of(&manifest)), &manifest);
    registry.put("app", "manifests/1", &manifest);
    host.pull("a", &pulled, &[]).await.unwrap();
    let saved = json!([{"config": path(&config), "repoTags": ["saved"], "layers": [path(&layer)]}]);
    host.import(&archive_with("manifest.json", saved)).unwrap();
    let entry = json!({"Digest": Digest::of(&manifest), "Annotations": {"io.containerd.image.name": "layout"}});
    host.import(&archive_with("index.json", json!({"Manifests": [entry]}))).unwrap();

    for name in [pulled.as_str(), "saved", "layout"] {
        let config = host.attach("a", name).await.unwrap().config;
        assert_eq!((config.user.as_str(), config.cmd), ("1000", vec!["run".to_owned()]), "{name}");
    }
}

#[tokio::test]
async fn a_cached_image_whose_user_an_earlier_release_has_missed_is_read_again() {
    let layer = layer("a", 1);
    let config = json!({"config": {"user": "1000"}, "rootfs": {"diff_ids": [Digest::of(&layer)]}}).to_string();
    let descriptor = |blob: &[u8]| json!({"digest": Digest::of(blob), "size": blob.len()});
    let manifest = json!({"config": descriptor(config.as_bytes()), "layers": [descriptor(&layer)]}).to_string();
    let registry = Registry::start().await;
    let host = TestHost::new(&[&registry]);
    let name = registry.push("app", &[&layer]);
    registry.put("app", &format!("blobs/{}", Digest::of(config.as_bytes())), config.as_bytes());
    registry.put("app", &format!("manifests/{}", Digest::of(manifest.as_bytes())), manifest.as_bytes());
    registry.put("app", "manifests/1", manifest.as_bytes());
    host.pull("a", &name, &[]).await.unwrap();

    let path = host.files("cache", ".json").remove(0);
    let mut record: serde_json::Value = serde_json::from_slice(&std::fs::read(&path).unwrap()).unwrap();
    record.as_object_mut().unwrap().remove("parser_version").unwrap();
    record["image"]["config"]["User"] = "".into();
    std::fs::write(&path, record.to_string()).unwrap();

    // The Pod keeps its image, although the tag has moved.
    registry.push("app", &[&crate::fixtures::layer("b", 1)]);
    assert_eq!(host.attach("a", &name).await.unwrap().config.user, "1000");
}
