//! Marks the record of a private cluster, so that earlier releases cannot decode it.
//!
//! They ignore the Cluster's access settings. Without the record, they cannot authenticate the cluster's nodes, and so
//! reach none of its Pods, and they cannot fork, export or restore it. They keep its data, and serve all other clusters.

use super::{Storage, keys, store_error};
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::{Map, Value};

/// An alias of [`LogicalClusterKind::Cluster`](super::LogicalClusterKind::Cluster).
const PRIVATE_KIND: &str = "PrivateCluster";
const PUBLIC_KIND: &str = "Cluster";

fn parse(record: &[u8]) -> Result<Map<String, Value>, ApiError> {
    serde_json::from_slice(record).map_err(|_| ApiError::internal("the record of the logical cluster is corrupt"))
}

/// Whether an encoded record has the mark.
pub(crate) fn is_marked(record: &[u8]) -> Result<bool, ApiError> {
    Ok(parse(record)?.get("kind").and_then(Value::as_str) == Some(PRIVATE_KIND))
}

/// Adds the mark to the encoded record of a cluster, or removes it.
pub(crate) fn with_mark(record: &[u8], is_private: bool) -> Result<Bytes, ApiError> {
    let mut fields = parse(record)?;
    fields.insert("kind".to_owned(), Value::from(if is_private { PRIVATE_KIND } else { PUBLIC_KIND }));
    serde_json::to_vec(&fields).map(Bytes::from).map_err(ApiError::internal)
}

impl Storage {
    /// Whether a logical cluster exists and is private.
    pub(crate) async fn is_private(&self, cluster: &str) -> Result<bool, ApiError> {
        match self.store().get(&keys::logical_cluster(cluster), None).await.map_err(store_error)? {
            Some(entry) => is_marked(&entry.value),
            None => Ok(false),
        }
    }
}
