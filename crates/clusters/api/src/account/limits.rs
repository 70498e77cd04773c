//! Per-account limits. Annotations on a Workspace override the server's defaults.
//!
//! An account is one user of the service and can own several clusters. Its Workspace is the API object that represents
//! it.

use apimachinery::quantity::Quantity;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Overrides the limit on [`Resources::clusters`].
pub const MAX_CLUSTERS_ANNOTATION: &str = "socialweb.computer/max-clusters";
/// Overrides the limit on [`Resources::nodes`].
pub const MAX_NODES_ANNOTATION: &str = "socialweb.computer/max-nodes";
/// Overrides the limit on [`Resources::volume_bytes`], as a quantity such as `20Gi`.
pub const MAX_VOLUME_BYTES_ANNOTATION: &str = "socialweb.computer/max-volume-bytes";
/// Overrides the limit on [`Resources::stored_bytes`], as a quantity such as `64Mi`.
pub const MAX_STORED_BYTES_ANNOTATION: &str = "socialweb.computer/max-stored-bytes";
/// Overrides the server's default for [`MemoryUsage::limit`], as a quantity such as `1Gi`.
pub const MAX_MEMORY_BYTES_ANNOTATION: &str = "socialweb.computer/max-memory-bytes";
/// The memory budget of an account on a server that configures none.
pub const DEFAULT_MAX_MEMORY_BYTES: u64 = 512 << 20;
/// Overrides [`DEFAULT_MAX_WORKSPACES`].
pub const MAX_WORKSPACES_ANNOTATION: &str = "socialweb.computer/max-workspaces";
/// The number of Workspaces that an account may have below its own, at all depths together.
pub(crate) const DEFAULT_MAX_WORKSPACES: u64 = 100;

/// Overrides the number of new certificates that an account gets in 7 days.
pub const MAX_CERTIFICATES_ANNOTATION: &str = "socialweb.computer/max-certificates";

pub(crate) const LIMIT_ANNOTATIONS: [&str; 8] = [
    MAX_CERTIFICATES_ANNOTATION,
    super::MAX_TRAFFIC_BYTES_ANNOTATION,
    MAX_MEMORY_BYTES_ANNOTATION,
    MAX_WORKSPACES_ANNOTATION,
    MAX_CLUSTERS_ANNOTATION,
    MAX_NODES_ANNOTATION,
    MAX_VOLUME_BYTES_ANNOTATION,
    MAX_STORED_BYTES_ANNOTATION,
];

/// Amounts summed over all clusters of an account: either its limits or its usage.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Resources {
    /// Clusters, including stopped and draining ones.
    pub clusters: u64,
    /// Nodes, including those that are starting or being released.
    pub nodes: u64,
    /// The capacity of persistent volumes.
    pub volume_bytes: u64,
    /// The size of API objects in the store.
    pub stored_bytes: u64,
}

impl Resources {
    /// The limits of a server that configures none.
    pub const DEFAULT_LIMITS: Self = Self { clusters: 10, nodes: 10, volume_bytes: 100 << 30, stored_bytes: 256 << 20 };

    /// Applies the limit annotations of a Workspace to these defaults.
    pub fn with_overrides(self, annotations: &BTreeMap<String, String>) -> Self {
        let limit = |key: &str| parse_limit(annotations.get(key)?);
        Self {
            clusters: limit(MAX_CLUSTERS_ANNOTATION).unwrap_or(self.clusters),
            nodes: limit(MAX_NODES_ANNOTATION).unwrap_or(self.nodes),
            volume_bytes: limit(MAX_VOLUME_BYTES_ANNOTATION).unwrap_or(self.volume_bytes),
            stored_bytes: limit(MAX_STORED_BYTES_ANNOTATION).unwrap_or(self.stored_bytes),
        }
    }
}

/// The response of a Workspace's `usage` subresource.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountUsage {
    /// The effective limits.
    pub limits: Resources,
    /// The current usage.
    pub usage: Resources,
}

/// The memory that the server holds for an account, in bytes. It is the `memory` field of the `usage` subresource.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryUsage {
    /// The account's budget.
    pub limit: u64,
    /// The use of all shares together.
    pub used: u64,
    /// The parts of the budget by their purpose, such as `objects` or `responses`.
    pub shares: BTreeMap<String, MemoryShare>,
}

impl MemoryUsage {
    /// Describes a budget of `limit` bytes that is divided into `shares`.
    pub fn new(limit: u64, shares: BTreeMap<String, MemoryShare>) -> Self {
        Self { limit, used: shares.values().map(|share| share.used).sum(), shares }
    }
}

/// The part of an account's memory budget for one purpose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryShare {
    /// The size of the share.
    pub limit: u64,
    /// The bytes that are charged to it.
    pub used: u64,
}

impl MemoryShare {
    /// Describes a share of `limit` bytes, of which `used` are charged.
    pub fn new(limit: u64, used: u64) -> Self {
        Self { limit, used }
    }
}

/// The memory budget of an account whose Workspace has these annotations, unless the server's default applies.
pub fn max_memory_bytes(annotations: &BTreeMap<String, String>) -> Option<u64> {
    parse_limit(annotations.get(MAX_MEMORY_BYTES_ANNOTATION)?)
}

/// The limit on nested workspaces of an account whose Workspace has these annotations.
pub fn max_workspaces(annotations: &BTreeMap<String, String>) -> u64 {
    annotations.get(MAX_WORKSPACES_ANNOTATION).and_then(|text| parse_limit(text)).unwrap_or(DEFAULT_MAX_WORKSPACES)
}

/// The share of new certificates of an account whose Workspace has these annotations, unless the server's default applies.
pub fn max_certificates(annotations: &BTreeMap<String, String>) -> Option<u64> {
    parse_limit(annotations.get(MAX_CERTIFICATES_ANNOTATION)?)
}

/// Parses a non-negative quantity. The suffix `m` (milli) is rejected, because it is a common typo for `Mi`.
pub(crate) fn parse_limit(text: &str) -> Option<u64> {
    u64::try_from(Quantity::parse(text).ok()?.value()).ok().filter(|_| !text.ends_with('m'))
}
