//! Keeps a restore from making data public, and from allowing outbound connections.
//!
//! A cluster that returns under its own name has the protections that it had at the time of the backup, and those that it
//! had when it was deleted. It is private if the latter are unknown, or if a route has become private in between. An
//! existing cluster keeps its own in a restore in place.

use super::catalog::Source;
use super::{Restore, Selection};
use crate::deleted::Content;
use crate::private_routes::PrivateRoutes;
use crate::{Protections, Transfers, api_error};
use api::Cluster;
use api::access::AccessMode;
use apimachinery::status::ApiError;
use apiserver::registry::ClusterContent;
use backup::repository::{Repository, server_of};
use gateway::{CliHint as _, RestoreRequest};
use tokio::runtime::Handle;

/// The protections that the source of a restore may have gained since the backup.
pub(super) struct LastState {
    protections: Protections,
    private_routes: PrivateRoutes,
}

impl LastState {
    pub(super) fn with(protections: Protections) -> Self {
        Self { protections, private_routes: PrivateRoutes::default() }
    }

    fn of(cluster: &Cluster, content: &ClusterContent) -> Self {
        Self { protections: Protections::of_returning(cluster), private_routes: PrivateRoutes::of(content) }
    }

    /// Returns the protections of a cluster that is restored from `saved` and its `content`.
    pub(super) fn protections_for(&self, saved: &Cluster, content: &ClusterContent) -> Protections {
        let protections = self.protections.union(Protections::of_returning(saved));
        if self.private_routes.find_public_in(content).is_some() {
            return protections.union(Protections::PRIVATE);
        }
        protections
    }
}

impl Transfers {
    /// Reads the last state of a deleted cluster. This function blocks.
    pub(super) fn last_state(&self, repository: &Repository, source: &Source, restore: &Restore) -> LastState {
        if restore.request.access.is_some() && restore.request.outbound.is_some() {
            return LastState::with(Protections::NONE);
        }
        // Damage to the newest backup is a common reason to choose an earlier one, so the restore continues.
        self.read_last_state(repository, source, restore).unwrap_or_else(|error| {
            let cluster = &source.logical_cluster;
            tracing::warn!(cluster, %error, "cannot read the last access mode of a deleted cluster; its restore is private");
            LastState::with(Protections::PRIVATE)
        })
    }

    fn read_last_state(
        &self,
        repository: &Repository,
        source: &Source,
        restore: &Restore,
    ) -> Result<LastState, ApiError> {
        let runtime = Handle::current();
        let selection = Selection { workspace: Some(&restore.source_workspace), name: Some(&restore.request.source) };
        let kept = runtime.block_on(self.kept.list(selection))?;
        if let Some(kept) = kept.iter().find(|kept| kept.files.logical_cluster() == source.logical_cluster) {
            let key = runtime.block_on(self.kept.key(&kept.files))?;
            let content = Content::read(&kept.files.content_path(), key).map_err(api_error)?;
            return Ok(LastState::of(&content.cluster, &content.objects));
        }
        let backup = runtime.block_on(self.find_newest_backup(repository, source, restore))?;
        if backup == source.backup {
            return Ok(LastState::with(Protections::NONE));
        }
        let newest = Source { backup, logical_cluster: source.logical_cluster.clone() };
        let (object, content, _) = self.download(repository, &newest, restore)?;
        Ok(LastState::of(&object, &content))
    }

    /// Refuses to make a private route of an existing cluster public, unless the request accepts that.
    pub(super) async fn check_routes_in_place(
        &self,
        existing: &Cluster,
        source: &Source,
        saved: &ClusterContent,
        request: &RestoreRequest,
    ) -> Result<(), ApiError> {
        if existing.is_private() || request.access == Some(AccessMode::Public) {
            return Ok(());
        }
        let private_routes = PrivateRoutes::of(&self.registry.read_cluster(&source.logical_cluster).await?);
        let Some(route) = private_routes.find_public_in(saved) else { return Ok(()) };
        let cluster = &request.source;
        let message =
            format!("{route} is private, and was public at the time of this backup; make the cluster private first");
        Err(ApiError::new(409, "Conflict", message).with_cli_hint(format!(
            " with `cluster update {cluster} --access private`, or pass --access public to `cluster restore`"
        )))
    }

    /// Returns the ID of the newest backup or moment that has the source's logical cluster, or may have it. IDs sort by
    /// time.
    async fn find_newest_backup(
        &self,
        repository: &Repository,
        source: &Source,
        restore: &Restore,
    ) -> Result<String, ApiError> {
        let mut newest = source.backup.clone();
        for backup in self.list_backups(restore.requester).await?.iter() {
            if backup.clusters.iter().any(|cluster| cluster.logical_cluster == source.logical_cluster) {
                newest = newest.max(backup.id.clone());
            }
        }
        if let Some(backups) = &self.backups
            && backups.window().is_some()
        {
            // Only a round lists a cluster as deleted.
            backups.report_after_next_round().await;
            let workspace = Some(restore.source_workspace.as_str());
            for deleted in backups.deleted_clusters(workspace).await.map_err(ApiError::internal)? {
                if deleted.cluster.logical_cluster == source.logical_cluster {
                    newest = newest.max(deleted.moment);
                }
            }
        }
        // The list of a backup's clusters is in its manifest. Unrelated servers can share the repository.
        let servers = [self.server_id().await?, server_of(&newest).to_owned()];
        let listing = repository.list().await.map_err(|error| restore.requester.repository_error(&error))?;
        for backup in listing.unreadable {
            if servers.iter().any(|server| server == server_of(&backup.id)) {
                newest = newest.max(backup.id);
            }
        }
        Ok(newest)
    }
}

/// Refuses the options that a restore cannot apply to an existing cluster.
pub(super) fn check_options_in_place(existing: &Cluster, request: &RestoreRequest) -> Result<(), ApiError> {
    if request.access.is_some_and(|mode| mode != existing.access_mode()) {
        return Err(ApiError::bad_request("a restore in place keeps the cluster's access; change that first"));
    }
    if request.outbound.is_some_and(|setting| setting != existing.outbound()) {
        return Err(ApiError::bad_request(
            "a restore in place keeps the cluster's outbound setting; change that first",
        ));
    }
    if request.suspend_cron_jobs == Some(true) {
        return Err(ApiError::bad_request("a restore in place cannot suspend CronJobs; restore to a new cluster"));
    }
    Ok(())
}

/// Refuses to put the data of a private cluster into a public one, unless the request accepts that.
pub(super) fn check_content_in_place(
    existing: &Cluster,
    saved: &Cluster,
    request: &RestoreRequest,
) -> Result<(), ApiError> {
    if saved.is_private() && !existing.is_private() && request.access != Some(AccessMode::Public) {
        let message = "the cluster was private at the time of this backup, and is public now; make it private first";
        return Err(ApiError::new(409, "Conflict", message).with_cli_hint(", or pass --access public"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::access::AccessMode::{Private, Public};

    #[test]
    fn a_restore_in_place_changes_no_access_and_publishes_no_private_data() {
        let cluster = |mode| {
            let mut cluster = Cluster::default();
            cluster.set_access_mode(mode);
            cluster
        };
        for (existing, saved, requested, refusal) in [
            (Private, Public, None, None),
            (Private, Public, Some(Public), Some(400)),
            (Public, Public, Some(Private), Some(400)),
            (Public, Private, None, Some(409)),
            (Public, Private, Some(Public), None),
        ] {
            let request = RestoreRequest { access: requested, ..RestoreRequest::default() };
            let result = check_options_in_place(&cluster(existing), &request)
                .and_then(|()| check_content_in_place(&cluster(existing), &cluster(saved), &request));
            assert_eq!(result.err().map(|error| error.code), refusal, "{existing:?} {saved:?} {requested:?}");
        }
    }
}
