//! Images as the container runtime sees them.

use std::path::PathBuf;

use oci::ImageConfig;

/// An image whose layers are unpacked and that can be run.
#[derive(Debug, Clone, Default)]
pub struct PreparedImage {
    /// `sha256:...` of the configuration, the image's id.
    pub id: String,
    /// `name@sha256:...` of the manifest, when it came from a registry or an OCI layout.
    pub repo_digest: Option<String>,
    /// Defaults for containers.
    pub config: ImageConfig,
    /// Unpacked layers, the lowest first.
    pub layers: Vec<PathBuf>,
    /// Bytes of all layers' files.
    pub size: u64,
}

/// An image in the store, for `status.images` of a Node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageSummary {
    /// `sha256:...` of the configuration.
    pub id: String,
    /// Every name, with tag or digest.
    pub names: Vec<String>,
    /// Bytes of all layers' files.
    pub size: u64,
}

/// When to pull an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PullPolicy {
    /// On every container start.
    Always,
    /// When the store has no such image.
    IfNotPresent,
    /// Never.
    Never,
}
