//! The outputs of `listBackups` and `restoreCluster`.

use api::Cluster;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The annotation of a Cluster with the start time of a restore in place that ended before it replaced anything.
pub const INTERRUPTED_RESTORE_ANNOTATION: &str = "socialweb.computer/interrupted-restore";
/// The time for which an interrupted operation is reported.
pub const INTERRUPTION_LIFETIME: jiff::SignedDuration = jiff::SignedDuration::from_hours(7 * 24);

/// The copy of one cluster in a backup of the server.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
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
    /// Whether the server has found that its backup storage has lost or changed a part of this backup.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub damaged: bool,
    /// In the last moment of a cluster that exists, the age of the newest state that can be restored. It is absent if
    /// the server could not check that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag_seconds: Option<u64>,
    /// The newest periods since `continuous_since` whose states cannot be restored, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub gaps: Vec<BackupGap>,
    /// Present if this is the last state of a deleted cluster, which the server keeps on its disk until about this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_until: Option<Timestamp>,
}

/// A period whose states a continuous backup lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupGap {
    /// The time of the last state before it.
    pub from: Timestamp,
    /// The time of the first state after it.
    pub to: Timestamp,
}

impl BackupGap {
    /// Returns the gap between two states.
    pub fn new(from: Timestamp, to: Timestamp) -> Self {
        Self { from, to }
    }
}

impl ClusterBackup {
    /// Selects the backup for a restore that names none. A repeated restore must not undo the first.
    pub fn default_source(newest_first: Vec<Self>) -> Option<Self> {
        let index = newest_first.iter().position(|backup| !backup.undoes_restore).unwrap_or(0);
        newest_first.into_iter().nth(index)
    }

    /// Returns the refusal of a restore that names no backup, if the server keeps several deleted clusters with its name.
    pub fn describe_ambiguity(listed: &[Self]) -> Option<String> {
        let deleted: Vec<&Self> = listed.iter().filter(|backup| backup.kept_until.is_some()).collect();
        let [first, _, ..] = deleted[..] else { return None };
        let describe = |backup: &&Self| format!("--backup {} (deleted at {:.0})", backup.id, backup.created_at);
        let choices: Vec<String> = deleted.iter().map(describe).collect();
        Some(format!(
            "the server keeps {} deleted clusters named {:?}; pass {}",
            deleted.len(),
            first.cluster,
            choices.join(" or ")
        ))
    }
}

/// The result of a restore in place.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct RestoredCluster {
    /// The cluster.
    pub cluster: Cluster,
    /// The ID of the backup that has the replaced content. There is none if the cluster had been deleted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undo_backup: Option<String>,
}
