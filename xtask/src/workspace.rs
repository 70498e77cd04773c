//! The packages of the workspace, their targets and their source files.

use crate::step::{cargo, read_output, workspace_root};
use anyhow::{Context, Result};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

#[derive(Deserialize)]
pub(crate) struct Package {
    pub(crate) name: String,
    pub(crate) manifest_path: PathBuf,
    pub(crate) features: BTreeMap<String, Vec<String>>,
    pub(crate) targets: Vec<Target>,
}

#[derive(Deserialize)]
pub(crate) struct Target {
    pub(crate) name: String,
    kind: Vec<String>,
    pub(crate) src_path: PathBuf,
    /// Whether a plain `cargo test` runs the target's tests.
    #[serde(rename = "test")]
    pub(crate) is_tested: bool,
}

impl Target {
    /// `lib`, `bin`, `test`, `example` or `custom-build`.
    pub(crate) fn kind(&self) -> &str {
        self.kind.first().map_or("", String::as_str)
    }

    pub(crate) fn is_library(&self) -> bool {
        self.kind() == "lib"
    }

    /// The directory that has the target's modules.
    pub(crate) fn source_directory(&self) -> &Path {
        self.src_path.parent().expect("a source file is in a directory")
    }
}

pub(crate) fn packages() -> Result<Vec<Package>> {
    #[derive(Deserialize)]
    struct Metadata {
        packages: Vec<Package>,
    }
    let json = read_output(&mut cargo(&["metadata", "--format-version=1", "--no-deps"]))?;
    Ok(serde_json::from_str::<Metadata>(&json).context("cannot parse the output of `cargo metadata`")?.packages)
}

pub(crate) struct Source {
    /// Relative to the root of the workspace.
    pub(crate) path: String,
    pub(crate) text: String,
}

/// Reads the Rust files in `directory` and its subdirectories.
pub(crate) fn read_sources(directory: &Path) -> Result<Vec<Source>> {
    let mut sources = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))? {
        let path = entry?.path();
        if path.is_dir() {
            sources.extend(read_sources(&path)?);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
            let path = path.strip_prefix(workspace_root()).unwrap_or(&path).display().to_string();
            sources.push(Source { path, text });
        }
    }
    Ok(sources)
}
