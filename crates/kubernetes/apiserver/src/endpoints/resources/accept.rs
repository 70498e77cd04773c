//! Content negotiation for resource requests.

use crate::codec::{Encoding, Representation};
use crate::http_util::respond;
use crate::storage::Kind;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use http::HeaderMap;

/// The negotiated representation and encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Accept {
    pub(super) representation: Representation,
    pub(super) encoding: Encoding,
}

const SUPPORTED_MEDIA_TYPES: &[&str] = &["application/json", "application/yaml", protobuf::MEDIA_TYPE];

impl Accept {
    /// Whether the response is the full object as JSON, so that the stored bytes can be sent without decoding.
    pub(super) fn is_plain_json(self) -> bool {
        self == Self { representation: Representation::Object, encoding: Encoding::Json }
    }

    /// Selects the first media range that `kind` supports.
    pub(super) fn negotiate(headers: &HeaderMap, kind: &Kind) -> Result<Self, ApiError> {
        Self::select(headers, |accept| accept.is_supported(kind))
    }

    /// Selects the first media range that can be streamed.
    pub(super) fn negotiate_without_protobuf(headers: &HeaderMap) -> Result<Self, ApiError> {
        Self::select(headers, |accept| accept.encoding != Encoding::Protobuf)
    }

    fn select(headers: &HeaderMap, is_usable: impl Fn(&Self) -> bool) -> Result<Self, ApiError> {
        let mut has_media_range = false;
        for media_range in respond::media_ranges(headers) {
            has_media_range = true;
            if let Some(accept) = Self::parse_media_range(media_range).filter(&is_usable) {
                return Ok(accept);
            }
        }
        if has_media_range {
            return Err(ApiError::not_acceptable(SUPPORTED_MEDIA_TYPES));
        }
        Ok(Self { representation: Representation::Object, encoding: Encoding::Json })
    }

    fn parse_media_range(media_range: &str) -> Option<Self> {
        let mut parts = media_range.split(';').map(str::trim);
        let encoding = Encoding::from_media_type(parts.next()?)?;
        let (mut representation, mut group, mut version) = (Representation::Object, None, None);
        for (key, value) in parts.filter_map(|part| part.split_once('=')) {
            match (key, value) {
                ("as", "Table") => representation = Representation::Table,
                ("as", "PartialObjectMetadata" | "PartialObjectMetadataList") => {
                    representation = Representation::PartialMetadata
                }
                ("as", _) => return None,
                ("g", value) => group = Some(value),
                ("v", value) => version = Some(value),
                _ => {}
            }
        }
        let supported = representation == Representation::Object
            || (group.is_none_or(|group| group == "meta.k8s.io") && version.is_none_or(|version| version == "v1"));
        supported.then_some(Self { representation, encoding })
    }

    /// Protobuf cannot encode Tables, and can encode only the metadata of custom resources.
    fn is_supported(self, kind: &Kind) -> bool {
        match (self.encoding, self.representation) {
            (Encoding::Json | Encoding::Yaml, _) | (_, Representation::PartialMetadata) => true,
            (_, Representation::Table) => false,
            _ => kind.is_built_in() && protobuf::is_known(&kind.gvk.api_version(), &kind.gvk.kind),
        }
    }
}
