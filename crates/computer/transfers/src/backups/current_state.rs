//! Saves the content of a cluster before and after a restore in place replaces it.

use super::Backups;
use crate::Transfers;
use crate::restore::Requester;
use anyhow::{Context, Result, ensure};
use apimachinery::status::ApiError;
use backup::repository::BackupInfo;
use std::time::Duration;
use stored_files::Kind;
use tokio::time::timeout;

const PRUNING_TIMEOUT: Duration = Duration::from_secs(60);

impl Transfers {
    /// Returns the ID of a moment or a backup from which the present content of a cluster can be restored. The cluster is stopped,
    /// and has no nodes.
    pub(crate) async fn save_current_state(
        &self,
        requester: Requester,
        logical_cluster: &str,
    ) -> Result<String, ApiError> {
        self.back_up_cluster(logical_cluster).await.map_err(|error| {
            let cause = format!("{error:#}");
            tracing::warn!(cluster = logical_cluster, cause, "cannot back up a cluster before its restore in place");
            // The cause can name the bucket.
            let detail = match requester {
                Requester::Owner => "try again later, or contact the operator",
                Requester::Operator => &cause,
            };
            ApiError::unavailable(format!("cannot back up the cluster's present content, so it was kept: {detail}"))
        })
    }

    async fn back_up_cluster(&self, logical_cluster: &str) -> Result<String> {
        let backups = self.backups.as_ref().context("the server has no backup repository")?;
        if backups.window().is_some() {
            return backups.save_moment(logical_cluster).await;
        }
        let info = backups.take_temporary_backup(Some(logical_cluster)).await?;
        let has_cluster = info.clusters.iter().any(|cluster| cluster.logical_cluster == logical_cluster);
        ensure!(has_cluster, "the cluster is being deleted");
        let directory = Kind::Volumes.relative_path(logical_cluster);
        for omission in info.omissions.iter().filter(|omission| omission.path.starts_with(&directory)) {
            // A volume that is lost already must not prevent its own restore.
            let exists = tokio::fs::try_exists(self.disk.state_dir.join(&omission.path)).await?;
            ensure!(!exists || omission.is_missing_on_host(), "backup {} lacks {}", info.id, omission.path);
        }
        Ok(info.id)
    }
}

impl Backups {
    /// A tenant can cause this backup, so it neither postpones a scheduled one nor makes one expire.
    pub(crate) async fn take_temporary_backup(&self, replaced_cluster: Option<&str>) -> Result<BackupInfo> {
        let server = self.status().await?.server;
        let create = || {
            let source = self.source.clone().temporary(replaced_cluster);
            self.write(self.target.repository.create(source, &server))
        };
        // The cluster may be stopped, so this waits only briefly for a pruning, which may be the cause of a failure.
        match create().await {
            Ok(info) => Ok(info),
            Err(error) => {
                drop(timeout(PRUNING_TIMEOUT, self.operation_lock.lock()).await.map_err(|_| error)?);
                Ok(create().await?)
            }
        }
    }
}
