//! A registry whose tags move.

use crate::deployment::ROOTS_FILE;
use crate::namespace;
use anyhow::Result;
use e2e::Registry;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;

pub(crate) struct Images {
    registry: Registry,
    /// The only layer of all versions.
    layer: PathBuf,
}

impl Images {
    /// `directory` is that of the deployment.
    pub(crate) fn start(directory: &Path) -> Result<Self> {
        let layer = directory.join("layer.tar");
        namespace::run(Command::new("tar").arg("-cf").arg(&layer).arg("-C").arg(directory).arg(ROOTS_FILE))?;
        Ok(Self { registry: Registry::start_public()?, layer })
    }

    pub(crate) fn serve_flag(&self) -> String {
        self.registry.serve_flag()
    }

    /// Moves `tag` to a version, and returns the image's name.
    pub(crate) fn push(&self, tag: &str, version: u32) -> Result<String> {
        let config = json!({"Env": [format!("VERSION={version}")]});
        self.registry.push(&format!("site:{tag}"), &[self.layer.as_path()], &config)
    }
}
