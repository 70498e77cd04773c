//! Keeps a restore from making data public.
//!
//! A restored cluster is private if its source was at the time of the backup, is now, or was when it was deleted. An
//! existing cluster keeps its access in a restore in place.

use super::Restore;
use super::catalog::Source;
use crate::Transfers;
use api::Cluster;
use api::access::AccessMode;
use apimachinery::status::ApiError;
use backup::repository::Repository;
use gateway::RestoreRequest;
use tokio::runtime::Handle;

impl Transfers {
    /// Whether the last known state of a restore's source is private. This function blocks.
    pub(super) fn has_become_private(
        &self,
        repository: &Repository,
        source: &Source,
        restore: &Restore,
    ) -> Result<bool, ApiError> {
        let Restore { source_workspace, request, .. } = restore;
        if request.access.is_some() {
            return Ok(false);
        }
        let existing = Handle::current().block_on(self.find_cluster(source_workspace, &request.source))?;
        if let Some(cluster) = existing
            && cluster.status.logical_cluster.as_ref() == Some(&source.logical_cluster)
        {
            return Ok(cluster.is_private());
        }
        if request.backup.is_none() {
            return Ok(false);
        }
        // Damage to the newest backup is a common reason to choose an earlier one.
        Ok(self.is_private_in_newest_backup(repository, source, restore).unwrap_or_else(|error| {
            let cluster = &source.logical_cluster;
            tracing::info!(cluster, %error, "cannot read the last access mode of a deleted cluster");
            false
        }))
    }

    fn is_private_in_newest_backup(
        &self,
        repository: &Repository,
        source: &Source,
        restore: &Restore,
    ) -> Result<bool, ApiError> {
        let mut request = restore.request.clone();
        request.backup = None;
        request.allow_missing_volumes = true;
        let newest =
            Handle::current().block_on(self.find_source(restore.requester, &restore.source_workspace, &request))?;
        if newest.backup == source.backup || newest.logical_cluster != source.logical_cluster {
            return Ok(false);
        }
        let (object, ..) = self.download(repository, &newest, restore)?;
        Ok(object.is_private())
    }
}

/// Refuses the options that a restore cannot apply to an existing cluster.
pub(super) fn check_options_in_place(existing: &Cluster, request: &RestoreRequest) -> Result<(), ApiError> {
    if request.access.is_some_and(|mode| mode != existing.access_mode()) {
        return Err(ApiError::bad_request("a restore in place keeps the cluster's access; change that first"));
    }
    if request.suspend_cron_jobs {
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
        let message = "the cluster was private at the time of this backup, and is public now; make it private first, \
                       or pass --access public";
        return Err(ApiError::new(409, "Conflict", message));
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
            let mut request = RestoreRequest::default();
            request.access = requested;
            let result = check_options_in_place(&cluster(existing), &request)
                .and_then(|()| check_content_in_place(&cluster(existing), &cluster(saved), &request));
            assert_eq!(result.err().map(|error| error.code), refusal, "{existing:?} {saved:?} {requested:?}");
        }
    }
}
