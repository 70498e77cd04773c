//! Builds `probe.c` into an image for both architectures, and pushes it to a registry.

use anyhow::{Result, ensure};
use e2e::Registry;
use serde_json::{Value, json};
use std::fs;
use std::path::Path;
use std::process::Command;
use test_artifacts::Target;

/// Returns the name of the pushed image.
pub(super) fn push(registry: &Registry) -> Result<String> {
    let directory = tempfile::tempdir()?;
    let root = directory.path();
    let run = |line: String| {
        let output = Command::new("timeout").args(["600", "sh", "-ec", &line]).current_dir(root).output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    };
    fs::write(root.join("probe.c"), include_str!("probe.c"))?;
    fs::create_dir_all(root.join("blobs/sha256"))?;
    let mut manifests = Vec::new();
    for target in [Target::AMD64, Target::ARM64] {
        run(format!("{} -static -Wall -Werror -o probe probe.c; tar -cf layer.tar probe", target.tool("gcc")))?;
        let layer = add_blob(root, "layer.v1.tar", &fs::read(root.join("layer.tar"))?)?;
        let platform = json!({"architecture": target.architecture, "os": "linux"});
        let mut config = platform.clone();
        config["rootfs"] = json!({"type": "layers", "diff_ids": [layer["digest"]]});
        let config = add_blob(root, "config.v1+json", config.to_string().as_bytes())?;
        let manifest = json!({"schemaVersion": 2, "config": config, "layers": [layer]});
        let mut descriptor = add_blob(root, "manifest.v1+json", manifest.to_string().as_bytes())?;
        descriptor["platform"] = platform;
        manifests.push(descriptor);
    }
    let to_index = |manifests: &[Value]| json!({"schemaVersion": 2, "manifests": manifests}).to_string();
    let index = add_blob(root, "index.v1+json", to_index(&manifests).as_bytes())?;
    fs::write(root.join("index.json"), to_index(&[index]))?;
    fs::write(root.join("oci-layout"), json!({"imageLayoutVersion": "1.0.0"}).to_string())?;
    let image = format!("{}/probe:1", registry.address());
    run(format!("skopeo --insecure-policy copy --all --dest-tls-verify=false oci:. docker://{image}"))?;
    Ok(image)
}

/// Adds a blob to the OCI layout in `root`, and returns its descriptor.
fn add_blob(root: &Path, media_type: &str, content: &[u8]) -> Result<Value> {
    let hex = data_encoding::HEXLOWER.encode(&atproto::sha256(content));
    fs::write(root.join("blobs/sha256").join(&hex), content)?;
    let media_type = format!("application/vnd.oci.image.{media_type}");
    Ok(json!({"mediaType": media_type, "digest": format!("sha256:{hex}"), "size": content.len()}))
}
