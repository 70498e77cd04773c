//! Ends the life of a staged cluster that is not published. If it belongs to a restore in place, that restore is first
//! finished or cancelled. Every step can be repeated, so the same code recovers from a crash.

use crate::staging::StagingGuard;
use crate::{Transfers, api_error};
use apimachinery::status::ApiError;
use apiserver::registry::DataReplacement;
use durable_files::ignore_not_found;
use server_base::vault_errors::redacted_api_error;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;
use stored_files::Kind;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// The directory of the staged cluster that receives the old volumes, and is deleted with it.
const REPLACED_DIRECTORY: &str = "replaced";

impl Transfers {
    /// Returns whether this call has finished a committed restore. After an error, a task tries again until it succeeds.
    pub(crate) async fn settle(&self, staging: StagingGuard) -> Result<bool, ApiError> {
        let result = self.try_settle(staging.cluster()).await;
        if result.is_err() {
            let this = self.clone();
            runtime::spawn(async move {
                let retry = async {
                    loop {
                        tokio::time::sleep(RETRY_INTERVAL).await;
                        if this.try_settle(staging.cluster()).await.is_ok() {
                            return;
                        }
                    }
                };
                this.restores.shutdown.unless_triggered(retry).await;
            });
        }
        result
    }

    async fn try_settle(&self, staged: &str) -> Result<bool, ApiError> {
        let result = Box::pin(self.settle_restore(staged)).await;
        match &result {
            Ok(_) => Box::pin(self.discard(staged)).await,
            Err(error) => tracing::warn!(staged, %error, "cannot end a restore in place; trying again"),
        }
        result
    }

    async fn settle_restore(&self, staged: &str) -> Result<bool, ApiError> {
        let Some(restore) = self.registry.in_place_restore(staged).await? else { return Ok(false) };
        let cluster = restore.cluster().to_owned();
        let undo_backup = restore.saved_backup().map(str::to_owned);
        let replace_data = async {
            let data = self.replace_data(staged, &cluster).await?;
            if data == DataReplacement::Unconfirmed {
                let message =
                    "the volumes of a restore in place are lost, so the cluster stays stopped; restore it again";
                tracing::error!(cluster, undo_backup, "{message}");
            }
            Ok(data)
        };
        self.registry.settle_restore(restore, replace_data).await?;
        Ok(undo_backup.is_some())
    }

    async fn replace_data(&self, staged: &str, cluster: &str) -> Result<DataReplacement, ApiError> {
        let file_error = |error: io::Error| api_error(error.into());
        self.vaults.replace_all(staged, cluster).await.map_err(redacted_api_error)?;
        self.inventory.require_mounted().await.map_err(file_error)?;
        self.inventory.forget_owner(cluster).await.map_err(file_error)?;
        let source = Kind::Volumes.path(&self.disk.state_dir, staged);
        let target = Kind::Volumes.path(&self.disk.state_dir, cluster);
        let moved = runtime::spawn_blocking(move || move_volumes(&source, &target)).await;
        let has_moved = moved.map_err(ApiError::internal)?.map_err(file_error)?;
        self.inventory.record_staged(cluster).await.map_err(file_error)?;
        // Replicas without volumes need not share their files.
        let has_volumes = self.volume_options.max_cluster_bytes > 0;
        Ok(if has_moved || !has_volumes { DataReplacement::Complete } else { DataReplacement::Unconfirmed })
    }
}

/// Creates the directory of a staged cluster's volumes, even if it has none, so that its absence shows that it was
/// moved. This function blocks.
pub(super) fn create_volumes_directory(state_dir: &Path, staged: &str) -> io::Result<()> {
    let directory = Kind::Volumes.path(state_dir, staged);
    create_directory(&directory)?;
    directory.ancestors().take_while(|path| path.starts_with(state_dir)).try_for_each(durable_files::sync)
}

fn create_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Replaces the directory `target` with `source`, unless an earlier call has. Returns false if the parent of `source`
/// is absent, as on a server that was restored from a backup of this moment. This function blocks.
fn move_volumes(source: &Path, target: &Path) -> io::Result<bool> {
    let staged_directory = durable_files::parent_directory(source);
    if !staged_directory.try_exists()? {
        return Ok(false);
    }
    let cluster_directory = durable_files::parent_directory(target);
    if source.try_exists()? {
        create_directory(cluster_directory)?;
        let replaced = staged_directory.join(REPLACED_DIRECTORY);
        if !replaced.try_exists()? {
            ignore_not_found(durable_files::rename(target, &replaced))?;
        }
        durable_files::rename(source, target)?;
    }
    durable_files::sync(staged_directory)?;
    durable_files::sync(cluster_directory)?;
    durable_files::sync_parent(cluster_directory)?;
    Ok(true)
}
