//! The part of an object's metadata that its deletion depends on.

use serde::Deserialize;
use serde::de::IgnoredAny;

/// The identity and deletion state of an object. It can be read even if the rest of the object is malformed or nested
/// too deeply, and takes little memory.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ObjectSummary {
    /// The namespace; empty for cluster-scoped kinds.
    pub namespace: String,
    /// The name.
    pub name: String,
    /// The uid.
    pub uid: String,
    /// Whether the object has a deletion timestamp.
    pub is_terminating: bool,
    /// The finalizers.
    pub finalizers: Vec<String>,
}

#[derive(Deserialize)]
pub(super) struct Summarized {
    metadata: Metadata,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Metadata {
    namespace: Option<String>,
    name: Option<String>,
    uid: Option<String>,
    deletion_timestamp: Option<IgnoredAny>,
    finalizers: Option<Vec<Option<String>>>,
}

impl From<Summarized> for ObjectSummary {
    fn from(Summarized { metadata }: Summarized) -> Self {
        Self {
            namespace: metadata.namespace.unwrap_or_default(),
            name: metadata.name.unwrap_or_default(),
            uid: metadata.uid.unwrap_or_default(),
            is_terminating: metadata.deletion_timestamp.is_some(),
            finalizers: metadata.finalizers.into_iter().flatten().flatten().collect(),
        }
    }
}
