//! Images as the container runtime sees them.

use std::path::PathBuf;

use oci::ImageConfig;

/// An image whose layers are unpacked and that can be run.
#[derive(Debug, Clone, Default)]
pub struct PreparedImage {
    /// The image ID, which is the digest of its configuration.
    pub id: String,
    /// The name and manifest digest (`name@sha256:...`), if the image came from a registry or an OCI layout.
    pub repo_digest: Option<String>,
    /// Defaults for containers.
    pub config: ImageConfig,
    /// Unpacked layers, the lowest first.
    pub layers: Vec<PathBuf>,
    /// Total size of the files in all layers, in bytes.
    pub size: u64,
}

/// An image in the store, for `status.images` of a Node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageSummary {
    /// The image ID, which is the digest of its configuration.
    pub id: String,
    /// Every name, with tag or digest.
    pub names: Vec<String>,
    /// Total size of the files in all layers, in bytes.
    pub size: u64,
}

/// When to pull an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PullPolicy {
    /// Pull on every container start.
    Always,
    /// Pull only if the image is not in the store.
    IfNotPresent,
    /// Fail if the image is not in the store.
    Never,
}
