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
