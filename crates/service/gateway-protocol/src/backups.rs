//! The outputs of `listBackups` and `restoreCluster`.

use api::Cluster;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The copy of one cluster in a backup of the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ClusterBackup {
    /// The backup's ID.
    pub id: String,
    /// The time of the backup.
    pub created_at: Timestamp,
    /// The cluster's name at that time.
    pub cluster: String,
    /// The logical cluster of its workspace. Only the operator's list of all workspaces has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workspace: Option<String>,
    /// Whether the server could not copy one of the cluster's volumes.
    pub incomplete: bool,
    /// Present if this is the cluster's last moment in a continuous backup, which has its earlier ones since this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continuous_since: Option<Timestamp>,
    /// Whether a restore of this cluster in place has taken this backup of the content that it replaced.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub undoes_restore: bool,
}

impl ClusterBackup {
    /// Selects the backup for a restore that names none. A repeated restore must not undo the first.
    #[must_use]
    pub fn default_source(newest_first: Vec<Self>) -> Option<Self> {
        let index = newest_first.iter().position(|backup| !backup.undoes_restore).unwrap_or(0);
        newest_first.into_iter().nth(index)
    }
}

/// The result of a restore in place.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct RestoredCluster {
    /// The cluster.
    pub cluster: Cluster,
    /// The ID of the backup that has the replaced content. There is none if the cluster had been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_backup: Option<String>,
}
