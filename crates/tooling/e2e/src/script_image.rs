//! Creates variants of the test image that run a shell script.

use crate::Artifacts;
use anyhow::{Result, ensure};
use serde_json::{Value, json};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Writes `web.tar` into `directory`: the test image, with `script` as its command.
pub fn archive_with_script(directory: &Path, script: &str) -> Result<PathBuf> {
    let (content, archive) = (tempfile::tempdir()?, directory.join("web.tar"));
    let tar = |mode: &str, file: &Path, members: &[&str]| -> Result<()> {
        let status = Command::new("tar").arg(mode).arg(file).arg("-C").arg(content.path()).args(members).status()?;
        ensure!(status.success(), "tar failed");
        Ok(())
    };
    tar("-xf", &Artifacts::from_environment()?.image, &[])?;
    let config_file = content.path().join("config.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&config_file)?)?;
    config["config"]["Cmd"] = json!(["sh", "-c", script]);
    fs::write(config_file, config.to_string())?;
    tar("-cf", &archive, &["manifest.json", "config.json", "layer.tar"])?;
    Ok(archive)
}
