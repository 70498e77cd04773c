//! Content negotiation for resource requests.

use crate::codec::{Encoding, MetaVersion, Representation};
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
        let (mut kind, mut group, mut version) = (None, "meta.k8s.io", "v1");
        for (key, value) in parts.filter_map(|part| part.split_once('=')) {
            match key {
                "as" => kind = Some(value),
                "g" => group = value,
                "v" => version = value,
                _ => {}
            }
        }
        let version = match (group, version) {
            ("meta.k8s.io", "v1") => Some(MetaVersion::V1),
            ("meta.k8s.io", "v1beta1") => Some(MetaVersion::V1Beta1),
            _ => None,
        };
        let representation = match kind {
            None => Representation::Object,
            Some("Table") => Representation::Table(version?),
            Some("PartialObjectMetadata" | "PartialObjectMetadataList") => Representation::PartialMetadata(version?),
            Some(_) => return None,
        };
        Some(Self { representation, encoding })
    }

    /// Protobuf cannot encode Tables, and can encode only the metadata of custom resources.
    fn is_supported(self, kind: &Kind) -> bool {
        match (self.encoding, self.representation) {
            (Encoding::Json | Encoding::Yaml, _) | (_, Representation::PartialMetadata(_)) => true,
            (_, Representation::Table(_)) => false,
            _ => kind.is_built_in() && protobuf::is_known(&kind.gvk.api_version(), &kind.gvk.kind),
        }
    }
}
