//! The programs and the image under test. `cargo xtask artifacts` builds them.

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The name of the busybox image that the test server imports.
pub const IMAGE: &str = "localhost/busybox:1";

const ARTIFACTS_VARIABLE: &str = "E2E_ARTIFACTS";

/// Paths of the test artifacts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Artifacts {
    /// The `socialweb-computer` executable.
    pub program: PathBuf,
    /// The node agent, a static executable.
    pub agent: PathBuf,
    /// An archive of [`IMAGE`], which holds a static busybox.
    pub image: PathBuf,
    /// An unmodified kubectl.
    pub kubectl: PathBuf,
}

impl Artifacts {
    /// Reads the paths from `E2E_ARTIFACTS`.
    ///
    /// # Errors
    /// If the variable is unset or invalid. `cargo xtask e2e` sets it.
    pub fn from_environment() -> Result<Self> {
        let json = std::env::var(ARTIFACTS_VARIABLE).with_context(|| {
            format!("{ARTIFACTS_VARIABLE} is not set: run these tests with `cargo xtask e2e [filter]`")
        })?;
        serde_json::from_str(&json)
            .with_context(|| format!("{ARTIFACTS_VARIABLE} must be the output of `cargo xtask artifacts`"))
    }

    /// Returns the name and value of the variable that [`Self::from_environment`] reads.
    ///
    /// # Errors
    /// When a path is not UTF-8.
    pub fn to_variable(&self) -> Result<(&'static str, String)> {
        Ok((ARTIFACTS_VARIABLE, serde_json::to_string(self)?))
    }
}
