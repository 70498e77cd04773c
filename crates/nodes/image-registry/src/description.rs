//! Tells container images from charts, attachments and other artifacts, by reading their manifests.

use std::io::Read;

use oci::Digest;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::{Image, ImageKind, Registry, Result};

const MAX_DOCUMENT_BYTES: u64 = 1 << 20;
/// One listing reads at most this much. Further images get no kind.
const MAX_TOTAL_BYTES: u64 = 64 << 20;
const MAX_PLATFORMS: usize = 16;
const MAX_PLATFORM_BYTES: usize = 40;
const IMAGE_CONFIGURATIONS: [&str; 2] =
    ["application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"];
const CHART_CONFIGURATION: &str = "application/vnd.cncf.helm.config.v1+json";

#[derive(Deserialize)]
struct Manifest {
    config: Option<Descriptor>,
    subject: Option<Descriptor>,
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

#[derive(Default, Deserialize)]
#[serde(default)]
struct Platform {
    os: String,
    architecture: String,
}

impl Platform {
    /// BuildKit gives its attestations the platform `unknown/unknown`.
    fn name(&self) -> Option<String> {
        let name = format!("{}/{}", self.os, self.architecture);
        (!matches!(self.architecture.as_str(), "" | "unknown") && name.len() <= MAX_PLATFORM_BYTES).then_some(name)
    }
}

/// Without the referrers API, clients tag the attachments of an image `sha256-DIGITS`, with an optional suffix.
fn subject_in_tag(tag: &str) -> Option<Digest> {
    Digest::from_hex(tag.strip_prefix("sha256-")?.split('.').next()?).ok()
}

struct Reader<'a> {
    registry: &'a Registry,
    remaining_bytes: u64,
}

impl Reader<'_> {
    #[expect(clippy::disallowed_methods, reason = "a document is small, and an account reads one at a time")]
    fn read<T: DeserializeOwned>(&mut self, digest: &Digest) -> Option<T> {
        let (mut bytes, limit) = (Vec::new(), self.remaining_bytes.min(MAX_DOCUMENT_BYTES));
        self.remaining_bytes -= self.registry.open_blob(digest).ok()?.take(limit).read_to_end(&mut bytes).ok()? as u64;
        serde_json::from_slice(&bytes).ok()
    }

    fn describe(&mut self, image: &mut Image) -> Option<ImageKind> {
        // An image with a second tag is an entry of its own.
        image.subject = image.tags.first().filter(|_| image.tags.len() == 1).and_then(|tag| subject_in_tag(tag));
        if image.subject.is_some() {
            return Some(ImageKind::Attachment);
        }
        let manifest: Manifest = self.read(&image.digest)?;
        if let Some(subject) = manifest.subject {
            image.subject = Some(subject.digest);
            return Some(ImageKind::Attachment);
        }
        let Some(config) = manifest.config else {
            let platforms = manifest.manifests.iter().filter_map(|entry| entry.platform.as_ref()?.name());
            image.platforms = platforms.take(MAX_PLATFORMS).collect();
            image.platforms.dedup();
            return Some(if image.platforms.is_empty() { ImageKind::Artifact } else { ImageKind::Image });
        };
        if IMAGE_CONFIGURATIONS.contains(&config.media_type.as_str()) {
            image.platforms.extend(self.read::<Platform>(&config.digest).and_then(|platform| platform.name()));
            return Some(ImageKind::Image);
        }
        Some(if config.media_type == CHART_CONFIGURATION { ImageKind::Chart } else { ImageKind::Artifact })
    }
}

impl Registry {
    /// Like [`Self::images`], with the kind, the platforms and the subject of each.
    pub fn described_images(&self) -> Result<Vec<Image>> {
        Ok(self.describe(self.images()?))
    }

    pub(crate) fn describe(&self, mut images: Vec<Image>) -> Vec<Image> {
        let mut reader = Reader { registry: self, remaining_bytes: MAX_TOTAL_BYTES };
        for image in &mut images {
            image.kind = reader.describe(image);
        }
        images
    }
}
