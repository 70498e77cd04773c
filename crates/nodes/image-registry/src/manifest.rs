//! Validates a pushed manifest or index, and extracts the content that it refers to.

use oci::Digest;
use serde::Deserialize;

use crate::{ErrorKind, Result};

pub(crate) const MAX_MANIFEST_BYTES: usize = 1 << 20;
const MAX_DESCRIPTORS: usize = 2048;

const IMAGE_MEDIA_TYPES: [&str; 2] =
    ["application/vnd.oci.image.manifest.v1+json", "application/vnd.docker.distribution.manifest.v2+json"];
const INDEX_MEDIA_TYPES: [&str; 2] =
    ["application/vnd.oci.image.index.v1+json", "application/vnd.docker.distribution.manifest.list.v2+json"];

/// A reference to a blob or a manifest.
#[derive(Debug, Deserialize)]
pub(crate) struct Descriptor {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Document {
    schema_version: u32,
    media_type: Option<String>,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<IndexEntry>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct IndexEntry {
    media_type: Option<String>,
    digest: Digest,
    size: u64,
}

impl IndexEntry {
    /// BuildKit before 0.21 exports its cache as an index of layers and a configuration.
    fn is_blob(&self) -> bool {
        self.media_type
            .as_deref()
            .is_some_and(|kind| !IMAGE_MEDIA_TYPES.contains(&kind) && !INDEX_MEDIA_TYPES.contains(&kind))
    }
}

/// A valid manifest or index.
#[derive(Debug)]
pub(crate) struct Manifest {
    pub(crate) digest: Digest,
    pub(crate) size: u64,
    pub(crate) media_type: &'static str,
    /// The configuration and the layers of an image.
    pub(crate) blobs: Vec<Descriptor>,
    /// The manifests of an index.
    pub(crate) children: Vec<Descriptor>,
}

impl Manifest {
    /// The media type is the document's own, or else `content_type`.
    #[expect(clippy::disallowed_methods, reason = "a manifest's size and an account's requests are limited")]
    pub(crate) fn parse(bytes: &[u8], content_type: &str) -> Result<Self> {
        let invalid = |reason: &str| ErrorKind::ManifestInvalid.with(format!("invalid manifest: {reason:.200}"));
        let document: Document = serde_json::from_slice(bytes).map_err(|error| invalid(&error.to_string()))?;
        let declared = document.media_type.as_deref().unwrap_or(content_type);
        let supported = IMAGE_MEDIA_TYPES.into_iter().chain(INDEX_MEDIA_TYPES).find(|known| *known == declared);
        let (Some(media_type), 2) = (supported, document.schema_version) else {
            return Err(invalid("its media type is not supported; push in the OCI or Docker schema 2 format"));
        };
        let is_index = INDEX_MEDIA_TYPES.contains(&media_type);
        // Clients disagree about the meaning of a document that has the fields of both kinds.
        let (blobs, children): (Vec<_>, Vec<_>) = match (document.config, document.layers, document.manifests) {
            (Some(config), layers, None) if !is_index => {
                (layers.into_iter().flatten().chain([config]).collect(), Vec::new())
            }
            (None, None, Some(entries)) if is_index => {
                let (blobs, children): (Vec<_>, Vec<_>) = entries.into_iter().partition(IndexEntry::is_blob);
                let to_descriptor = |IndexEntry { digest, size, .. }| Descriptor { digest, size };
                (blobs.into_iter().map(to_descriptor).collect(), children.into_iter().map(to_descriptor).collect())
            }
            _ => return Err(invalid("an image needs `config` and `layers`, and an index needs only `manifests`")),
        };
        if blobs.len() + children.len() > MAX_DESCRIPTORS {
            return Err(invalid(&format!("it refers to more than {MAX_DESCRIPTORS} blobs or manifests")));
        }
        Ok(Self { digest: Digest::of(bytes), size: bytes.len() as u64, media_type, blobs, children })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn an_index_may_list_the_layers_of_a_build_cache() {
        let entry = |media_type: &str| json!({"mediaType": media_type, "digest": Digest::of(b""), "size": 0});
        let entries = [entry("application/vnd.oci.image.layer.v1.tar+gzip"), entry(IMAGE_MEDIA_TYPES[0])];
        let document = json!({"schemaVersion": 2, "manifests": entries}).to_string();
        let manifest = Manifest::parse(document.as_bytes(), INDEX_MEDIA_TYPES[0]).unwrap();
        assert_eq!((manifest.blobs.len(), manifest.children.len()), (1, 1));
    }

    #[test]
    fn malformed_manifests_are_rejected() {
        let blob = json!({"digest": Digest::of(b""), "size": 0});
        let ([image, _], [index, _]) = (IMAGE_MEDIA_TYPES, INDEX_MEDIA_TYPES);
        for (document, content_type, expected) in [
            (json!("text"), image, "invalid type"),
            (json!({"schemaVersion": 1, "config": blob}), image, "not supported"),
            (json!({"schemaVersion": 2, "config": blob}), "text/html", "not supported"),
            (json!({"schemaVersion": 2, "config": blob}), index, "an index needs"),
            (json!({"schemaVersion": 2, "config": blob, "manifests": []}), image, "an image needs"),
            (json!({"schemaVersion": 2, "config": {"digest": "../a", "size": 0}}), image, "not a SHA-256 digest"),
            (json!({"schemaVersion": 2, "manifests": vec![&blob; 2049]}), index, "more than 2048"),
        ] {
            let error = Manifest::parse(document.to_string().as_bytes(), content_type).unwrap_err();
            assert!(error.to_string().contains(expected), "{error}");
        }
    }
}
