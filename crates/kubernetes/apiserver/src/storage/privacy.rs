//! Marks the record of a cluster that is private or blocks outbound connections, so that the releases without that
//! setting cannot decode it.
//!
//! They would ignore the setting. Without the record, they cannot authenticate the cluster's nodes, and so
//! reach none of its Pods, and they cannot fork, export or restore it. They keep its data, and serve all other clusters.

use super::{Storage, keys, store_error};
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::{Map, Value};

/// The serialized name of [`LogicalClusterRecord::blocks_outbound`](super::LogicalClusterRecord::blocks_outbound).
const OUTBOUND_FIELD: &str = "blocksOutbound";

/// The settings of a Cluster that its record repeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Marks {
    pub(crate) is_private: bool,
    pub(crate) blocks_outbound: bool,
}

impl Marks {
    /// Reads the marks of an encoded record.
    pub(crate) fn of_record(record: &[u8]) -> Result<Self, ApiError> {
        let fields = parse(record)?;
        let kind = fields.get("kind").and_then(Value::as_str).unwrap_or_default();
        Ok(Self { is_private: kind.starts_with("Private"), blocks_outbound: fields.contains_key(OUTBOUND_FIELD) })
    }

    /// Returns the encoded record of a cluster with these marks.
    pub(crate) fn write(self, record: &[u8]) -> Result<Bytes, ApiError> {
        // These are the aliases of `LogicalClusterKind::Cluster`.
        let kind = match (self.is_private, self.blocks_outbound) {
            (false, false) => "Cluster",
            (true, false) => "PrivateCluster",
            (false, true) => "IsolatedCluster",
            (true, true) => "PrivateIsolatedCluster",
        };
        let mut fields = parse(record)?;
        fields.insert("kind".to_owned(), kind.into());
        if self.blocks_outbound {
            fields.insert(OUTBOUND_FIELD.to_owned(), true.into());
        } else {
            fields.remove(OUTBOUND_FIELD);
        }
        serde_json::to_vec(&fields).map(Bytes::from).map_err(ApiError::internal)
    }
}

fn parse(record: &[u8]) -> Result<Map<String, Value>, ApiError> {
    serde_json::from_slice(record).map_err(|_| ApiError::internal("the record of the logical cluster is corrupt"))
}

impl Storage {
    /// Whether a logical cluster exists and is private.
    pub(crate) async fn is_private(&self, cluster: &str) -> Result<bool, ApiError> {
        match self.store().get(&keys::logical_cluster(cluster), None).await.map_err(store_error)? {
            Some(entry) => Ok(Marks::of_record(&entry.value)?.is_private),
            None => Ok(false),
        }
    }
}
