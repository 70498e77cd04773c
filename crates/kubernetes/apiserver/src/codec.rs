//! The representations and wire encodings in which objects are sent to clients.

use apimachinery::parse::yaml;
use apimachinery::protobuf;
use apimachinery::status::ApiError;
use serde_json::{Value, json};

/// The initial buffer capacity for an encoded object. Most objects fit without reallocation.
pub(crate) const TYPICAL_OBJECT_BYTES: usize = 2 << 10;

/// The representation of an object in a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Representation {
    /// The full object.
    Object,
    /// A `Table`.
    Table(MetaVersion),
    /// `PartialObjectMetadata`.
    PartialMetadata(MetaVersion),
}

/// A version of `meta.k8s.io`. Its kinds have the same fields in both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum MetaVersion {
    V1,
    V1Beta1,
}

impl MetaVersion {
    pub(crate) fn api_version(self) -> &'static str {
        match self {
            Self::V1 => "meta.k8s.io/v1",
            Self::V1Beta1 => "meta.k8s.io/v1beta1",
        }
    }

    /// Converts a `v1` Table, and the metadata in its rows, to this version.
    pub(crate) fn convert_table(self, table: &mut Value) {
        if self == Self::V1 {
            return;
        }
        table["apiVersion"] = self.api_version().into();
        for row in table["rows"].as_array_mut().into_iter().flatten() {
            if row["object"]["apiVersion"] == Self::V1.api_version() {
                row["object"]["apiVersion"] = self.api_version().into();
            }
        }
    }
}

/// The serialization format of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Encoding {
    Json,
    Yaml,
    Protobuf,
}

impl Encoding {
    pub(crate) fn from_media_type(media_type: &str) -> Option<Self> {
        let is_media_type = |name: &str| media_type.eq_ignore_ascii_case(name);
        if is_media_type("application/json") || is_media_type("application/*") || is_media_type("*/*") {
            return Some(Self::Json);
        }
        [Self::Yaml, Self::Protobuf].into_iter().find(|encoding| is_media_type(encoding.media_type()))
    }

    pub(crate) fn media_type(self) -> &'static str {
        match self {
            Self::Json => "application/json",
            Self::Yaml => "application/yaml",
            Self::Protobuf => protobuf::MEDIA_TYPE,
        }
    }

    pub(crate) fn encode(self, value: &Value) -> Result<Vec<u8>, ApiError> {
        match self {
            Self::Json => {
                let mut bytes = Vec::with_capacity(TYPICAL_OBJECT_BYTES);
                serde_json::to_writer(&mut bytes, value).map_err(ApiError::internal)?;
                Ok(bytes)
            }
            Self::Yaml => Ok(yaml::from_json(value).into()),
            Self::Protobuf => protobuf::encode(value).map_err(ApiError::internal),
        }
    }
}

/// Converts an object to `PartialObjectMetadata`.
pub(crate) fn to_partial_metadata(object: &Value, version: MetaVersion) -> Value {
    json!({
        "kind": "PartialObjectMetadata",
        "apiVersion": version.api_version(),
        "metadata": object.get("metadata").cloned().unwrap_or_default(),
    })
}
