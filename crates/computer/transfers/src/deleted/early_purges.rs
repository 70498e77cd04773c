//! Tells an owner of the deleted clusters that were purged for lack of disk space: at once, and when a restore misses one.

use super::{KEY_PREFIX, KeptCluster, KeptClusters, MAX_PER_ACCOUNT, owner_of, vault_error, with_files};
use crate::Transfers;
use crate::restore::Selection;
use apimachinery::status::ApiError;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use stored_files::deleted::DeletedFiles;
use vault::Expected;

pub(super) type Listener = Arc<dyn Fn(&str, &EarlyPurge) + Send + Sync>;

/// A deleted cluster that was purged before its time. The vault has the latest ones of each account, newest first.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct EarlyPurge {
    workspace: String,
    /// The name of the cluster.
    pub name: String,
    /// The time of its deletion.
    pub deleted_at: Timestamp,
    purged_at: Timestamp,
}

pub(super) fn path(owner: &str) -> String {
    format!("{KEY_PREFIX}early-purges-{owner}")
}

impl Transfers {
    /// Calls `listener` with the owner's account ID, or `root`, after each early purge. It replaces an earlier listener.
    pub fn on_early_purge(&self, listener: impl Fn(&str, &EarlyPurge) + Send + Sync + 'static) {
        *self.kept.listener.lock() = Some(Arc::new(listener));
    }
}

impl KeptClusters {
    pub(super) async fn purge_early(&self, cluster: KeptCluster) -> Result<(), ApiError> {
        let KeptCluster { files, record, .. } = cluster;
        tracing::warn!(id = files.id, "purging a deleted cluster early, because the disk is nearly full");
        // The other steps write to the vault, which can fail on this disk after the data is gone.
        with_files(&files, DeletedFiles::remove_data).await?;
        let purge = EarlyPurge {
            workspace: record.workspace,
            name: record.name,
            deleted_at: record.deleted_at,
            purged_at: Timestamp::now(),
        };
        let listener = self.listener.lock().clone();
        if let Some(listener) = listener {
            listener(&files.owner, &purge);
        }

        let mut purges = self.early_purges(&files.owner).await?;
        purges.insert(0, purge);
        purges.truncate(MAX_PER_ACCOUNT);
        let json = serde_json::to_vec(&purges).map_err(ApiError::internal)?;
        self.vault.put(&path(&files.owner), &json, Expected::Any).await.map_err(vault_error)?;
        self.purge(&files).await
    }

    /// Describes the last early purge of a cluster with the selected workspace and name.
    pub(crate) async fn describe_early_purge(&self, selection: Selection<'_>) -> Result<Option<String>, ApiError> {
        let (Some(workspace), Some(name)) = (selection.workspace, selection.name) else { return Ok(None) };
        let purges = self.early_purges(owner_of(workspace)).await?;
        let found = purges.iter().find(|purge| purge.workspace == workspace && purge.name == name);
        let Some(EarlyPurge { deleted_at, purged_at, .. }) = found else { return Ok(None) };
        Ok(Some(format!(
            "the cluster {name:?} that was deleted at {deleted_at:.0} was purged at {purged_at:.0} for lack of disk space"
        )))
    }

    async fn early_purges(&self, owner: &str) -> Result<Vec<EarlyPurge>, ApiError> {
        let Some(stored) = self.vault.get(&path(owner)).await.map_err(vault_error)? else { return Ok(Vec::new()) };
        Ok(serde_json::from_slice(stored.value.expose()).unwrap_or_default())
    }
}
