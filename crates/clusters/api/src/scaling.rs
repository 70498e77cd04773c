//! The operator's settings for the nodes of all clusters.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The server's defaults and limits for the nodes of all clusters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Scaling {
    /// How long an unneeded node is kept, unless its Cluster sets a time (--hold).
    pub hold_seconds: u32,
    /// The maximum virtual CPUs of a new node (--max-node-cpus).
    pub max_node_cpus: u32,
    /// The maximum memory of a new node in MiB (--max-node-memory).
    #[serde(rename = "maxNodeMemoryMiB")]
    pub max_node_memory_mib: u32,
    /// The maximum disk of a new node in MiB (--max-node-disk).
    #[serde(rename = "maxNodeDiskMiB")]
    pub max_node_disk_mib: u32,
}

impl Default for Scaling {
    fn default() -> Self {
        Self { hold_seconds: 120, max_node_cpus: 4, max_node_memory_mib: 8 << 10, max_node_disk_mib: 200 << 10 }
    }
}
