//! Creates variants of the test image that run a shell script.

use crate::Artifacts;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Writes `web.tar` into `directory`: the test image, with `script` as its command.
pub fn archive_with_script(directory: &Path, script: &str) -> Result<PathBuf> {
    archive_with_config(directory, &json!({"Cmd": ["sh", "-c", script]}))
}

/// Like [`archive_with_script`], for any `fields` of the image's configuration.
pub fn archive_with_config(directory: &Path, fields: &Value) -> Result<PathBuf> {
    write_archive(directory, fields, None)
}

/// Like [`archive_with_script`], with the uncompressed tar file `layer` on top.
pub fn archive_with_layer(directory: &Path, script: &str, layer: &Path) -> Result<PathBuf> {
    write_archive(directory, &json!({"Cmd": ["sh", "-c", script]}), Some(layer))
}

fn write_archive(directory: &Path, fields: &Value, layer: Option<&Path>) -> Result<PathBuf> {
    let (content, archive) = (tempfile::tempdir()?, directory.join("web.tar"));
    let tar = |mode: &str, file: &Path, members: &[&str]| -> Result<()> {
        let status = Command::new("tar").arg(mode).arg(file).arg("-C").arg(content.path()).args(members).status()?;
        ensure!(status.success(), "tar failed");
        Ok(())
    };
    tar("-xf", &Artifacts::from_environment()?.image, &[])?;
    let config_file = content.path().join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&config_file)?)?;
    for (name, value) in fields.as_object().into_iter().flatten() {
        config["config"][name] = value.clone();
    }
    let mut members = vec!["manifest.json", "config.json", "layer.tar"];
    if let Some(layer) = layer {
        let (bytes, manifest_file) = (fs::read(layer)?, content.path().join("manifest.json"));
        let digest: String = atproto::sha256(&bytes).map(|byte| format!("{byte:02x}")).concat();
        config["rootfs"]["diff_ids"] = json!([config["rootfs"]["diff_ids"][0], format!("sha256:{digest}")]);
        let mut manifest: Value = serde_json::from_slice(&fs::read(&manifest_file)?)?;
        manifest[0]["Layers"] = json!(["layer.tar", "top.tar"]);
        fs::write(manifest_file, manifest.to_string())?;
        fs::write(content.path().join("top.tar"), bytes)?;
        members.push("top.tar");
    }
    fs::write(config_file, config.to_string())?;
    tar("-cf", &archive, &members)?;
    Ok(archive)
}
