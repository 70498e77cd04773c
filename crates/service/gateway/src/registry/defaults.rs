//! Reads the exposed ports and the volumes of an image in the caller's registry.

use super::images::with_index;
use crate::auth::Caller;
use crate::{Error, Result};
use deploy::{ImageDefaults, ImageDocument};
use image_registry::Registry;
use oci::{Architecture, Digest};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use std::io::Read;

const MAX_DOCUMENT_BYTES: u64 = 256 << 10;
const IMAGE_CONFIGURATIONS: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];

/// An image manifest or an index.
#[derive(Deserialize)]
struct Manifest {
    config: Option<Descriptor>,
    #[serde(default)]
    manifests: Vec<Descriptor>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Descriptor {
    #[serde(default)]
    media_type: String,
    digest: Digest,
    platform: Option<Platform>,
}

#[derive(Deserialize)]
struct Platform {
    architecture: String,
}

enum Content {
    Image(ImageDefaults),
    /// A chart or an attachment.
    Artifact,
}

/// Returns `None` if the manifest is missing, too large, or has no image for the architecture. The pull then reports that.
pub(crate) async fn read(caller: &Caller, digest: Digest, architecture: Architecture) -> Result<Option<ImageDefaults>> {
    let content = with_index(caller.registry().await?, move |registry| Ok(inspect(registry, &digest, architecture)));
    match content.await? {
        Some(Content::Image(defaults)) => Ok(Some(defaults)),
        Some(Content::Artifact) => {
            Err(Error::invalid("this is a chart or another artifact, not a container image; deploy an image"))
        }
        None => Ok(None),
    }
}

fn inspect(registry: &Registry, digest: &Digest, architecture: Architecture) -> Option<Content> {
    let mut manifest: Manifest = read_document(registry, digest)?;
    let is_selected = |entry: &&Descriptor| {
        entry.platform.as_ref().is_some_and(|platform| platform.architecture == architecture.as_str())
    };
    if let Some(entry) = manifest.manifests.iter().find(is_selected) {
        manifest = read_document(registry, &entry.digest)?;
    }
    let config = manifest.config?;
    if !IMAGE_CONFIGURATIONS.contains(&config.media_type.as_str()) {
        return Some(Content::Artifact);
    }
    Some(Content::Image(read_document::<ImageDocument>(registry, &config.digest)?.into()))
}

#[expect(clippy::disallowed_methods, reason = "the document is small, and an account reads one at a time")]
fn read_document<T: DeserializeOwned>(registry: &Registry, digest: &Digest) -> Option<T> {
    let mut bytes = Vec::new();
    registry.open_blob(digest).ok()?.take(MAX_DOCUMENT_BYTES).read_to_end(&mut bytes).ok()?;
    serde_json::from_slice(&bytes).ok()
}
