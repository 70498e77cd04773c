//! Keeps each deleted cluster with volumes for seven days, so that it can be restored without a backup. A server with backups
//! also keeps a private or blocked one, whose backups may be older than that setting.
//!
//! Before the purge of a cluster, its disk images are linked into a [directory](stored_files::deleted) of their own, and
//! its objects and its vault are written to an archive there. The key of that archive is in the server's vault, so the
//! secrets stay as protected as in the store, also across a rotation of its keys. No backup has these directories.

mod content;
mod early_purges;
mod revocations;
mod sweep;

pub(crate) use content::Content;
pub use early_purges::EarlyPurge;
pub(crate) use revocations::Revocations;
pub(crate) use sweep::reserve_bytes;

use crate::private_routes::PrivateRoutes;
use crate::restore::Selection;
use crate::{Transfers, api_error};
use api::Cluster;
use api::account::{ROOT, owning_account};
use apimachinery::status::ApiError;
use async_trait::async_trait;
use gateway::{CliHint as _, ClusterBackup};
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use runtime::BoxError;
use server_base::vault_errors::redacted_api_error;
use std::cmp::Reverse;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use stored_files::deleted::{DeletedClusters, DeletedFiles, Record};
use tokio::sync::{Notify, Semaphore};
use vault::{Expected, KEY_BYTES, Key, Vault};

const RETENTION: Duration = Duration::from_hours(7 * 24);
/// The oldest deleted cluster of an account makes room for another one beyond this number.
const MAX_PER_ACCOUNT: usize = 100;
/// The objects of a cluster are in memory while they are written.
const MAX_CONCURRENT_WRITES: usize = 2;
/// The ID of a deleted cluster follows.
const KEY_PREFIX: &str = "deleted-clusters/";
const DISK_IS_FULL: &str = "the host's disk is nearly full";

/// The directories and the keys of the deleted clusters. Clones share the same state.
#[derive(Clone)]
pub struct KeptClusters {
    directories: DeletedClusters,
    vault: Arc<dyn Vault>,
    writes: Arc<Semaphore>,
    /// Wakes the sweep.
    added: Arc<Notify>,
    /// Held while clusters are purged for space, so that two callers do not both free the same shortfall.
    making_room: Arc<tokio::sync::Mutex<()>>,
    listener: Arc<Mutex<Option<early_purges::Listener>>>,
}

/// A deleted cluster that can be restored.
#[derive(Clone, Debug)]
pub(crate) struct KeptCluster {
    pub(crate) files: DeletedFiles,
    pub(crate) record: Record,
    /// The time for which a server has been running since the deletion.
    age: Duration,
}

impl KeptClusters {
    /// Creates the handle, without I/O.
    pub fn new(state_dir: &Path, vault: Arc<dyn Vault>) -> Self {
        let writes = Arc::new(Semaphore::new(MAX_CONCURRENT_WRITES));
        Self {
            directories: DeletedClusters::new(state_dir),
            vault,
            writes,
            added: Arc::default(),
            making_room: Arc::default(),
            listener: Arc::default(),
        }
    }

    /// Erases the deleted clusters of an account that is being deleted.
    pub async fn purge_account(&self, account: &str) -> Result<(), ApiError> {
        for files in self.directories_of(Some(account)).await? {
            self.purge(&files).await?;
        }
        self.vault.delete(&early_purges::path(account), Expected::Any).await.map_err(vault_error)?;
        let directories = self.directories.clone();
        let account = account.to_owned();
        blocking(move || directories.remove_owner(&account)).await
    }

    async fn directories_of(&self, owner: Option<&str>) -> Result<Vec<DeletedFiles>, ApiError> {
        let directories = self.directories.clone();
        let owner = owner.map(str::to_owned);
        blocking(move || directories.list(owner.as_deref())).await
    }

    /// Lists the selected clusters, newest first. Without a name, an account also has those of its nested workspaces.
    pub(crate) async fn list(&self, selection: Selection<'_>) -> Result<Vec<KeptCluster>, ApiError> {
        let directories = self.directories_of(selection.workspace.map(owner_of)).await?;
        let mut kept = blocking(move || read_records(directories)).await?;
        kept.retain(|KeptCluster { files, record, .. }| {
            let is_owner = |workspace| selection.name.is_none() && workspace == files.owner;
            selection.workspace.is_none_or(|workspace| workspace == record.workspace || is_owner(workspace))
                && selection.name.is_none_or(|name| name == record.name)
        });
        kept.sort_by_key(|cluster| Reverse(cluster.record.deleted_at));
        Ok(kept)
    }

    /// Finds a cluster with this name and ID, also in a nested workspace of an account.
    pub(crate) async fn find(&self, workspace: &str, name: &str, id: &str) -> Result<Option<KeptCluster>, ApiError> {
        let kept = self.list(Selection { workspace: Some(workspace), name: None }).await?;
        Ok(kept.into_iter().find(|cluster| cluster.files.id == id && cluster.record.name == name))
    }

    /// The directory outlasts the key, so the sweep completes an interrupted purge.
    pub(crate) async fn purge(&self, files: &DeletedFiles) -> Result<(), ApiError> {
        with_files(files, DeletedFiles::remove_data).await?;
        self.vault.delete(&key_path(files), Expected::Any).await.map_err(vault_error)?;
        self.vault.delete(&revocations::path(files), Expected::Any).await.map_err(vault_error)?;
        with_files(files, DeletedFiles::remove).await
    }

    pub(crate) async fn key(&self, files: &DeletedFiles) -> Result<Key, ApiError> {
        let stored = self.vault.get(&key_path(files)).await.map_err(vault_error)?;
        let bytes = stored.as_ref().and_then(|stored| stored.value.expose().try_into().ok());
        bytes
            .map(Key::new)
            .ok_or_else(|| ApiError::new(409, "Conflict", "the vault has no key for the deleted cluster"))
    }

    async fn create_key(&self, files: &DeletedFiles) -> Result<Key, ApiError> {
        let bytes: [u8; KEY_BYTES] = rand::random();
        self.vault.put(&key_path(files), &bytes, Expected::Any).await.map_err(vault_error)?;
        Ok(Key::new(&bytes))
    }
}

fn read_records(directories: Vec<DeletedFiles>) -> io::Result<Vec<KeptCluster>> {
    let mut kept = Vec::new();
    for files in directories {
        match files.record() {
            Ok(Some(record)) => kept.push(KeptCluster { age: files.age()?, files, record }),
            Ok(None) => {}
            Err(error) if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) => {
                tracing::warn!(id = files.id, %error, "the record of a deleted cluster is corrupt");
            }
            Err(error) => return Err(error),
        }
    }
    Ok(kept)
}

/// Returns the end of the retention. An outage postpones it. The age is updated only at intervals, so only whole hours
/// count, which keeps the result the same from one call to the next.
fn kept_until(deleted_at: Timestamp, age: Duration, now: Timestamp) -> Option<Timestamp> {
    let planned = deleted_at.checked_add(RETENTION).ok()?;
    let estimated = now.checked_add(RETENTION.saturating_sub(age)).ok()?;
    let delay = SignedDuration::from_hours(estimated.duration_since(planned).as_hours());
    planned.checked_add(delay).ok()
}

fn owner_of(workspace: &str) -> &str {
    owning_account(workspace).unwrap_or(ROOT)
}

fn key_path(files: &DeletedFiles) -> String {
    format!("{KEY_PREFIX}{}", files.id)
}

fn vault_error(error: vault::Error) -> ApiError {
    redacted_api_error(vault::clusters::Error::Vault(error))
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, ApiError> {
    let result = runtime::spawn_blocking(work).await.map_err(ApiError::internal)?;
    result.map_err(|error| api_error(error.into()))
}

async fn with_files<T: Send + 'static>(
    files: &DeletedFiles,
    work: impl FnOnce(&DeletedFiles) -> io::Result<T> + Send + 'static,
) -> Result<T, ApiError> {
    let files = files.clone();
    blocking(move || work(&files)).await
}

#[async_trait]
impl clusters::DeletedClusterKeeper for Transfers {
    async fn keep(&self, workspace: &str, cluster: &Cluster) -> Result<(), BoxError> {
        let Err(error) = self.keep_deleted(workspace, cluster).await else { return Ok(()) };
        // Another attempt would fail too, and the deletion has begun. The gateway checks this before it starts one.
        if matches!(error.code, 413 | 507) {
            let cluster = cluster.status.logical_cluster.as_deref();
            tracing::warn!(cluster, %error, "deleting a cluster without keeping it for a restore");
            return Ok(());
        }
        let annotation = api::expiry::EXPIRES_AT_ANNOTATION;
        Err(format!("cannot keep the deleted cluster: {error}. To delete it anyway, set its {annotation}").into())
    }
}

impl Transfers {
    /// Returns the reason why a cluster with volumes and no expiry would not be kept if it were deleted now.
    pub(crate) async fn obstacle_to_keeping(&self, cluster: &Cluster) -> Result<Option<String>, ApiError> {
        let Some(logical_cluster) = cluster.status.logical_cluster.as_deref() else { return Ok(None) };
        if cluster.is_temporary() {
            return Ok(None);
        }
        let files = self.kept.directories.of_deletion(owner_of(logical_cluster), logical_cluster, Timestamp::now());
        if with_files(&files, DeletedFiles::cluster_volumes).await?.is_empty() {
            return Ok(None);
        }
        if !self.has_room().await? {
            return Ok(Some(DISK_IS_FULL.to_owned()));
        }
        let _permit = self.kept.writes.acquire().await.map_err(ApiError::internal)?;
        match self.registry.read_cluster(logical_cluster).await {
            Err(error) if error.code == 413 => Ok(Some(error.to_string())),
            // After any other error, the deletion waits until the cluster can be kept.
            Ok(_) | Err(_) => Ok(None),
        }
    }

    async fn keep_deleted(&self, workspace: &str, cluster: &Cluster) -> Result<(), ApiError> {
        let Some(logical_cluster) = cluster.status.logical_cluster.as_deref() else { return Ok(()) };
        let Some(requested_at) = &cluster.metadata.deletion_timestamp else { return Ok(()) };
        // A purge deletes the record of the logical cluster first. Without it, an earlier attempt has succeeded.
        if cluster.is_temporary() || !self.registry.has_logical_cluster(logical_cluster).await? {
            return Ok(());
        }
        self.registry.require_no_restore(logical_cluster).await?;
        self.inventory.require_mounted().await.map_err(|error| api_error(error.into()))?;
        let files = self.kept.directories.of_deletion(owner_of(workspace), logical_cluster, requested_at.0);
        let volumes = with_files(&files, DeletedFiles::cluster_volumes).await?;
        if volumes.is_empty() && !self.has_protections_to_keep(cluster, logical_cluster).await? {
            return Ok(());
        }

        let _permit = self.kept.writes.acquire().await.map_err(ApiError::internal)?;
        if !volumes.is_empty() && !self.make_room().await? {
            return Err(ApiError::new(507, "InsufficientStorage", DISK_IS_FULL));
        }
        let content = self.read_content(cluster, logical_cluster).await?;
        let name = cluster.metadata.name.clone().unwrap_or_default();
        let record = Record { workspace: workspace.to_owned(), name, deleted_at: Timestamp::now(), volumes };
        if let Err(error) = self.write_deleted(&files, record, content).await {
            // The links would keep the space of the volumes in use.
            with_files(&files, DeletedFiles::remove_data).await?;
            return Err(error);
        }
        tracing::info!(cluster = logical_cluster, id = files.id, "keeping a deleted cluster for a restore");
        self.kept.added.notify_one();

        if files.owner != ROOT {
            let kept = self.kept.list(Selection { workspace: Some(&files.owner), name: None }).await?;
            for oldest in kept.iter().filter(|other| other.files.id != files.id).skip(MAX_PER_ACCOUNT - 1) {
                self.kept.purge(&oldest.files).await?;
            }
        }
        Ok(())
    }

    /// Whether a restore from a backup needs the cluster's last state, because the backup may lack one of its protections.
    async fn has_protections_to_keep(&self, cluster: &Cluster, logical_cluster: &str) -> Result<bool, ApiError> {
        if self.repository.is_none() {
            return Ok(false);
        }
        if cluster.is_private() || cluster.blocks_outbound() {
            return Ok(true);
        }
        let _permit = self.kept.writes.acquire().await.map_err(ApiError::internal)?;
        Ok(!PrivateRoutes::of(&self.registry.read_cluster(logical_cluster).await?).is_empty())
    }

    async fn write_deleted(&self, files: &DeletedFiles, record: Record, mut content: Content) -> Result<(), ApiError> {
        let volumes = record.volumes.clone();
        with_files(files, move |files| files.create(&volumes)).await?;
        let key = self.kept.create_key(files).await?;
        // An earlier revocation has changed the Cluster, and a later one finds the key.
        if let Some(current) = self.find_cluster(&record.workspace, &record.name).await?
            && current.metadata.uid == content.cluster.metadata.uid
        {
            content.cluster.metadata.annotations = current.metadata.annotations;
        }
        let files = files.clone();
        let write = move || {
            content.write(&files.content_path(), key).map_err(api_error)?;
            files.commit(&record, &content.container_images()?).map_err(|error| api_error(error.into()))
        };
        runtime::spawn_blocking(write).await.map_err(ApiError::internal)?
    }

    /// Lists the selected deleted clusters in the form of backups, newest first.
    pub(crate) async fn list_deleted(&self, selection: Selection<'_>) -> Result<Vec<ClusterBackup>, ApiError> {
        let now = Timestamp::now();
        let describe = |KeptCluster { files, record, age }| ClusterBackup {
            id: files.id,
            created_at: record.deleted_at,
            cluster: record.name,
            workspace: selection.workspace.is_none().then_some(record.workspace),
            kept_until: kept_until(record.deleted_at, age, now),
            ..ClusterBackup::default()
        };
        Ok(self.kept.list(selection).await?.into_iter().map(describe).collect())
    }

    /// Erases the deleted cluster with this name, and lists its ID. If there are several, `id` must choose one.
    pub(crate) async fn purge_deleted(
        &self,
        workspace: &str,
        name: &str,
        id: Option<&str>,
    ) -> Result<Vec<String>, ApiError> {
        self.inventory.require_mounted().await.map_err(|error| api_error(error.into()))?;
        let selected = match id {
            Some(id) => Vec::from_iter(self.kept.find(workspace, name, id).await?),
            None => self.kept.list(Selection { workspace: Some(workspace), name: Some(name) }).await?,
        };
        if selected.len() > 1 {
            let message = format!("the server keeps {} deleted clusters named {name:?}", selected.len());
            let hint = format!("; list them with `cluster backups {name}`, and choose one with --backup");
            return Err(ApiError::new(409, "Conflict", message).with_cli_hint(hint));
        }
        let mut purged = Vec::new();
        for KeptCluster { files, .. } in selected {
            self.kept.purge(&files).await?;
            tracing::info!(id = files.id, "purged a deleted cluster on request");
            purged.push(files.id);
        }
        Ok(purged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_of_the_retention_moves_only_with_an_outage() {
        let retention = |age_seconds, now_seconds| {
            let now = Timestamp::from_second(now_seconds).unwrap();
            let end = kept_until(Timestamp::UNIX_EPOCH, Duration::from_secs(age_seconds), now).unwrap();
            end.duration_since(Timestamp::UNIX_EPOCH)
        };
        for (age_seconds, now_seconds) in [(0, 1), (0, 299), (300, 10), (86_400, 86_500)] {
            assert_eq!(retention(age_seconds, now_seconds), SignedDuration::from_hours(7 * 24));
        }
        assert_eq!(retention(300, 86_400 + 400), SignedDuration::from_hours(8 * 24));
    }
}
