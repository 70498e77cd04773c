//! The entries of a registry's listing, and its retention rule.

use jiff::Timestamp;
use oci::Digest;
use serde::{Deserialize, Serialize};

use crate::Repository;

/// The annotation of a policy of `cluster load` with the name of its image, which the server then keeps.
pub const LOADED_IMAGE_ANNOTATION: &str = "socialweb.computer/loaded-image";

/// An image, or another artifact with a manifest. The manifests that belong to an index are not listed separately.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Image {
    /// The repository.
    pub repository: Repository,
    /// The digest of the manifest or index.
    pub digest: Digest,
    /// The tags that refer to it.
    pub tags: Vec<String>,
    /// The size as pushed, including the layers that other images share.
    pub size_bytes: u64,
    /// The time of its first push.
    pub pushed_at: Timestamp,
    /// The time of its latest push, if it had several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pushed_again_at: Option<Timestamp>,
    /// The image's kind. Only `Registry::described_images` sets `kind` and `platforms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<ImageKind>,
    /// The platforms of a container image, such as `linux/amd64`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub platforms: Vec<String>,
    /// The image that an attachment belongs to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub subject: Option<Digest>,
}

impl Image {
    /// Returns an image that was pushed once, and has no tags and no description.
    pub fn new(repository: Repository, digest: Digest, size_bytes: u64, pushed_at: Timestamp) -> Self {
        Self {
            repository,
            digest,
            tags: Vec::new(),
            size_bytes,
            pushed_at,
            pushed_again_at: None,
            kind: None,
            platforms: Vec::new(),
            subject: None,
        }
    }

    /// The time of its latest push.
    pub fn last_push(&self) -> Timestamp {
        self.pushed_again_at.unwrap_or(self.pushed_at)
    }
}

/// Returns the tag with which `deploy` pushes the manifest `digest`.
pub fn deployment_tag(digest: &Digest) -> String {
    format!("deploy-{:.12}", digest.hex())
}

/// The content of an entry of the registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ImageKind {
    /// A container image, which can run.
    Image,
    /// A Helm chart.
    Chart,
    /// A signature, a bill of materials or the like, which belongs to another entry.
    Attachment,
    /// Anything else, such as a build cache.
    #[serde(other)]
    Artifact,
}

/// Removes the old images of each repository, except those in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Retention {
    /// The number of newest images that each repository keeps.
    pub keep: u32,
    /// Younger images are kept too, so that a pipeline can deploy what it has pushed.
    pub min_age_seconds: u32,
}

impl Retention {
    /// Returns a rule.
    pub fn new(keep: u32, min_age_seconds: u32) -> Self {
        Self { keep, min_age_seconds }
    }
}
