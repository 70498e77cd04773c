//! Restores a cluster under its own logical cluster, which determines its URLs.
//!
//! A deleted cluster is staged and published like a new one. For an existing cluster, the steps are:
//!
//! 1. Check the backup's objects, and write its vault and volumes to a staged cluster.
//! 2. Stop the cluster, and wait until its nodes are released.
//! 3. Back up its present content.
//! 4. Stage the objects, and commit. A failure before the commit leaves the old content, and any later one the new.
//! 5. [Settle](super::settle) the restore, which moves the staged content into the cluster and starts it.
//! 6. Wait until a moment or a backup has the result.

use super::catalog::Source;
use super::{Requester, Restore, SavedData, access};
use crate::{Destination, Transfers, api_error, secrets, settings};
use api::Cluster;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::Replacement;
use backup::repository::Repository;
use gateway::RestoredCluster;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The longest wait for the release of the nodes. A rented node may flush its volumes for 10 minutes.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const RELEASE_POLL_INTERVAL: Duration = Duration::from_millis(250);

impl Transfers {
    pub(crate) async fn restore_in_place(&self, restore: Restore) -> Result<RestoredCluster, ApiError> {
        let Restore { requester, source_workspace, workspace, request, .. } = &restore;
        if source_workspace != workspace || request.name.as_ref().is_some_and(|name| *name != request.source) {
            return Err(ApiError::bad_request("a restore in place cannot change the cluster's name or workspace"));
        }
        if let Some(kept) = self.find_deleted(*requester, workspace, request).await? {
            let cluster = self.restore_deleted(kept, restore, true).await?;
            self.save_restored_state(cluster.status.logical_cluster.as_deref().unwrap_or_default(), false).await;
            return Ok(RestoredCluster { cluster, undo_backup: None });
        }
        let repository = self.require_repository()?.clone();
        let source = self.find_source(*requester, workspace, request).await?;
        let destination = restore.destination();
        let existing = self.find_cluster(workspace, &destination.name).await?;
        match &existing {
            Some(cluster) => {
                access::check_options_in_place(cluster, request)?;
                self.check_replaceable(cluster, &source).await?;
            }
            None => self.check_destination(&destination).await?,
        }
        let permits = (self.admission.admit_copy(workspace)?, self.restores.admit(*requester, workspace)?);
        let this = self.clone();
        // The thread completes or cancels the restore even if the client disconnects.
        let thread = runtime::spawn_blocking(move || {
            let _permits = permits;
            let mut restored = RestoredCluster::default();
            if let Some(existing) = &existing {
                let _running =
                    Handle::current().block_on(this.begin_replacement(&destination, &source.logical_cluster))?;
                restored.undo_backup =
                    Some(this.replace_from(&repository, &source, existing, &destination, &restore)?);
                let cluster =
                    Handle::current().block_on(this.find_cluster(&destination.workspace, &destination.name))?;
                restored.cluster = cluster.ok_or_else(being_deleted)?;
                Handle::current().block_on(this.operations.clear_annotation(&destination, &restored.cluster));
            } else {
                let _running = Handle::current().block_on(this.operations.begin("restore", &destination));
                restored.cluster = this.recreate_from(&repository, &source, &destination, restore)?;
            }
            let undo_backup = restored.undo_backup.as_deref();
            let cluster = &source.logical_cluster;
            Handle::current().block_on(this.save_restored_state(cluster, existing.is_some()));
            tracing::info!(backup = source.backup, cluster, undo_backup, "restored a cluster in place");
            Ok(restored)
        });
        thread.await.map_err(ApiError::internal)?
    }

    /// Waits until the repository has the restored cluster. Earlier moments can lack its volumes, and a restore of the
    /// server would otherwise get the undo backup. The restore is committed, so a failure is only logged.
    async fn save_restored_state(&self, cluster: &str, has_undo_backup: bool) {
        let Some(backups) = &self.backups else { return };
        let shutdown = &self.restores.shutdown;
        let saved = if backups.window().is_some() {
            shutdown.unless_triggered(backups.save_moment(cluster)).await
        } else if has_undo_backup {
            shutdown.unless_triggered(Box::pin(backups.take_temporary_backup(None))).await.map(|info| Ok(info?.id))
        } else {
            return;
        };
        if let Some(Err(error)) = saved {
            let error = format!("{error:#}");
            tracing::warn!(cluster, error, "the backups lack the result of a restore in place");
        }
    }

    async fn check_replaceable(&self, cluster: &Cluster, source: &Source) -> Result<(), ApiError> {
        if cluster.metadata.deletion_timestamp.is_some() {
            return Err(being_deleted());
        }
        if cluster.status.logical_cluster.as_ref() != Some(&source.logical_cluster) {
            let message = format!(
                "backup {} has an earlier cluster with this name; restore it as a new cluster, or delete the present \
                 one first",
                source.backup
            );
            return Err(ApiError::new(409, "Conflict", message));
        }
        self.registry.require_no_restore(&source.logical_cluster).await?;
        self.inventory.require_mounted().await.map_err(|error| api_error(error.into()))
    }

    /// Creates a deleted cluster again. This function blocks.
    fn recreate_from(
        &self,
        repository: &Repository,
        source: &Source,
        destination: &Destination,
        restore: Restore,
    ) -> Result<Cluster, ApiError> {
        let runtime = Handle::current();
        let name = &source.logical_cluster;
        let in_progress = || ApiError::new(409, "Conflict", "another restore of this cluster is in progress");
        let _staging = self.staging.try_begin(name).ok_or_else(in_progress)?;
        let last_state = self.last_state(repository, source, &restore);
        let (deleted, content, data) = self.download(repository, source, &restore)?;
        let spec = destination.spec((restore.filter)(settings(&deleted)?).map_err(ApiError::bad_request)?);
        let cluster = self.registry.returning_cluster(&destination.workspace, &deleted, spec, content.base_uid());
        let mut cluster = runtime.block_on(cluster)?;
        destination.configure(&mut cluster, last_state.protections_for(&deleted, &content));
        cluster.set_content(content);
        super::keep_deploy_annotations(&mut cluster, &deleted);
        runtime.block_on(secrets::require_available(&self.vaults, name))?;
        match runtime.block_on(cluster.claim_name()) {
            Ok(()) => self.fill_and_publish(cluster, data),
            // The data under this name belongs to another request.
            Err(error) if error.code == 409 => Err(error),
            Err(error) => runtime.block_on(self.discard_on_error(name, Err(error))),
        }
    }

    /// Replaces the content of an existing cluster, and returns the backup of the old one. This function blocks.
    fn replace_from(
        &self,
        repository: &Repository,
        source: &Source,
        existing: &Cluster,
        destination: &Destination,
        restore: &Restore,
    ) -> Result<String, ApiError> {
        let runtime = Handle::current();
        let cluster = &source.logical_cluster;
        let (saved, content, data) = self.download(repository, source, restore)?;
        access::check_content_in_place(existing, &saved, &restore.request)?;
        runtime.block_on(self.check_routes_in_place(existing, source, &content, &restore.request))?;
        let mut replacement = runtime.block_on(self.registry.replacement(&destination.name, cluster, content))?;
        let staging = self.staging.begin(replacement.staged_cluster());
        runtime.block_on(secrets::require_available(&self.vaults, staging.cluster()))?;

        let prepared = self
            .stage_data(&mut replacement, destination, cluster, data)
            .and_then(|()| runtime.block_on(self.stop_and_save(&replacement, destination, cluster, restore.requester)));
        let undo_backup = match prepared {
            Ok(id) => id,
            Err(error) => {
                // A task tries again if this fails, and the first error is the one that explains the result.
                let _ = runtime.block_on(self.settle(staging));
                return Err(error);
            }
        };
        let committed = runtime.block_on(replacement.commit(&undo_backup));
        match runtime.block_on(self.settle(staging)) {
            // The store can apply a transaction whose response is an error.
            Ok(true) => Ok(undo_backup),
            Ok(false) => committed.map(|()| undo_backup),
            Err(error) => Err(ApiError::unavailable(format!(
                "the restore was interrupted: {}. The cluster stays stopped while the server tries again. Backup \
                 {undo_backup} has its earlier content",
                error.message
            ))),
        }
    }

    /// Writes the new vault and volumes. This function blocks.
    fn stage_data(
        &self,
        replacement: &mut Replacement,
        destination: &Destination,
        cluster: &str,
        data: SavedData<'_>,
    ) -> Result<(), ApiError> {
        let runtime = Handle::current();
        runtime.block_on(replacement.begin())?;
        let limits = runtime.block_on(self.volume_limits_without(&destination.workspace, Some(cluster)))?;
        self.write_data(replacement.staged_cluster(), data, limits)?;
        let created = super::settle::create_volumes_directory(&self.disk.state_dir, replacement.staged_cluster());
        created.map_err(|error| api_error(error.into()))
    }

    /// Stops all writers of the cluster, and returns the backup of its content.
    async fn stop_and_save(
        &self,
        replacement: &Replacement,
        destination: &Destination,
        cluster: &str,
        requester: Requester,
    ) -> Result<String, ApiError> {
        replacement.stop_cluster(destination.options.stopped).await?;
        let released = self.restores.shutdown.unless_triggered(self.wait_for_release(destination, cluster)).await;
        released.ok_or_else(|| ApiError::unavailable("the server is stopping; restore the cluster again"))??;
        let undo_backup = self.save_current_state(requester, cluster).await?;
        // The account may have provisioned other volumes since the download.
        let bytes = self.volume_bytes(&[replacement.staged_cluster().to_owned()]).await?;
        self.volume_limits_without(&destination.workspace, Some(cluster)).await?.check(0, bytes).map_err(api_error)?;
        Ok(undo_backup)
    }

    /// Waits until the stopped cluster has no NodeClaim. A claim outlasts its machine, and no new one is accepted.
    async fn wait_for_release(&self, destination: &Destination, cluster: &str) -> Result<(), ApiError> {
        let node_claims = GroupResource { group: api::GROUP.to_owned(), resource: "nodeclaims".to_owned() };
        let deadline = Instant::now() + RELEASE_TIMEOUT;
        while Instant::now() < deadline {
            let object = self.find_cluster(&destination.workspace, &destination.name).await?;
            let object =
                object.filter(|object| object.metadata.deletion_timestamp.is_none()).ok_or_else(being_deleted)?;
            let is_stopped = object.status.conditions.iter().any(|condition| condition.reason == api::STOPPED);
            let claims = self.registry.list(&destination.workspace, &node_claims, None).await?;
            if is_stopped && !claims.iter().any(|claim| claim["spec"]["logicalCluster"] == cluster) {
                return Ok(());
            }
            tokio::time::sleep(RELEASE_POLL_INTERVAL).await;
        }
        Err(ApiError::unavailable(format!(
            "the cluster's nodes were not released within {} minutes, so its content was kept; stop the cluster, and \
             restore it when it has no nodes",
            RELEASE_TIMEOUT.as_secs() / 60
        )))
    }
}

fn being_deleted() -> ApiError {
    ApiError::new(409, "Conflict", "the cluster is being deleted; restore it when the deletion has finished")
}
