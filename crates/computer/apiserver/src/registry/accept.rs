//! What form of an answer a client asks for.

use super::definitions::Kind;
use super::respond::USUAL_BYTES;
use apimachinery::parse::yaml;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use http::HeaderMap;
use http::header::ACCEPT;
use serde_json::Value;

/// How an object is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Shape {
    /// As it is.
    Object,
    /// A `Table`.
    Table,
    /// `PartialObjectMetadata`.
    Partial,
}

/// How it is written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

impl Encoding {
    /// How a client wants what has but one shape, such as what is said of an error.
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let found = forms(headers).find_map(|form| {
            let mut parts = form.split(';').map(str::trim);
            let encoding = Self::named(parts.next()?)?;
            parts.all(|part| !part.starts_with("as=")).then_some(encoding)
        });
        found.unwrap_or(Self::Json)
    }

    fn named(media_type: &str) -> Option<Self> {
        let is = |name: &str| media_type.eq_ignore_ascii_case(name);
        if is("application/json") || is("application/*") || is("*/*") {
            return Some(Self::Json);
        }
        [Self::Yaml, Self::Protobuf].into_iter().find(|encoding| is(encoding.media_type()))
    }

    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => protobuf::MEDIA_TYPE,
        }
    }

    pub(crate) fn write(self, value: &Value) -> Result<Vec<u8>, ApiError> {
        match self {
            Self::Json => {
                let mut bytes = Vec::with_capacity(USUAL_BYTES);
                serde_json::to_writer(&mut bytes, value).map_err(ApiError::internal)?;
                Ok(bytes)
            }
            Self::Yaml => Ok(yaml::from_json(value).into()),
            Self::Protobuf => protobuf::encode(value).map_err(ApiError::internal),
        }
    }
}

/// What an `Accept` header lists.
fn forms(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let headers = headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    headers.flat_map(|header| header.split(',')).map(str::trim).filter(|form| !form.is_empty())
}

/// What the client asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Accept {
    pub(super) shape: Shape,
    pub(super) encoding: Encoding,
}

const ACCEPTED: &[&str] = &["application/json", "application/yaml", protobuf::MEDIA_TYPE];

impl Accept {
    /// Whether objects are sent as they are kept.
    pub(super) fn is_plain(self) -> bool {
        self == Self { shape: Shape::Object, encoding: Encoding::Json }
    }

    /// Reads the header: the first form wins that objects of the kind have.
    pub(super) fn of(headers: &HeaderMap, kind: &Kind) -> Result<Self, ApiError> {
        let mut any = false;
        for form in forms(headers) {
            any = true;
            if let Some(accept) = Self::form(form).filter(|accept| accept.is_spoken(kind)) {
                return Ok(accept);
            }
        }
        if any {
            return Err(ApiError::not_acceptable(ACCEPTED));
        }
        Ok(Self { shape: Shape::Object, encoding: Encoding::Json })
    }

    fn form(form: &str) -> Option<Self> {
        let mut parts = form.split(';').map(str::trim);
        let encoding = Encoding::named(parts.next()?)?;
        let (mut shape, mut group, mut version) = (Shape::Object, None, None);
        for (key, value) in parts.filter_map(|part| part.split_once('=')) {
            match (key, value) {
                ("as", "Table") => shape = Shape::Table,
                ("as", "PartialObjectMetadata" | "PartialObjectMetadataList") => shape = Shape::Partial,
                ("as", _) => return None,
                ("g", value) => group = Some(value),
                ("v", value) => version = Some(value),
                _ => {}
            }
        }
        let spoken = shape == Shape::Object
            || (group.is_none_or(|group| group == "meta.k8s.io") && version.is_none_or(|version| version == "v1"));
        spoken.then_some(Self { shape, encoding })
    }

    /// Protobuf has no Tables, and of custom kinds nothing but the metadata.
    fn is_spoken(self, kind: &Kind) -> bool {
        match (self.encoding, self.shape) {
            (Encoding::Json | Encoding::Yaml, _) | (_, Shape::Partial) => true,
            (_, Shape::Table) => false,
            _ => kind.is_built_in() && protobuf::is_known(&kind.gvk.api_version(), &kind.gvk.kind),
        }
    }
}
