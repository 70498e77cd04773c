//! Finds the backups of a cluster in the repository's index.

use api::account::workspace_of;
use apimachinery::status::{ApiError, abbreviate};
use backup::repository::{BackupInfo, ClusterInfo, Repository};
use gateway::{ClusterBackup, RestoreRequest};
use jiff::Timestamp;
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The minimum time between two listings of the repository, which limits the requests that accounts can cause.
const LISTING_INTERVAL: Duration = Duration::from_millis(500);

/// The backups of this server and its predecessors, oldest first.
type Listing = Result<Arc<[BackupInfo]>, Arc<backup::Error>>;

/// Lists the repository for concurrent requests.
#[derive(Default)]
pub(super) struct Catalog {
    /// The last listing, and the time at which it started.
    last: Mutex<Option<(Instant, Listing)>>,
}

impl Catalog {
    /// Returns a listing that started after this call did. The callers that wait at the same time share one.
    pub(super) async fn backups(&self, repository: &Repository, server: &str) -> Listing {
        let requested_at = Instant::now();
        let mut last = self.last.lock().await;
        if let Some((started_at, listing)) = &*last {
            if *started_at > requested_at {
                return listing.clone();
            }
            tokio::time::sleep_until(*started_at + LISTING_INTERVAL).await;
        }
        let started_at = Instant::now();
        let listing = repository.own_backups(server).await.map(Arc::from).map_err(Arc::new);
        last.insert((started_at, listing)).1.clone()
    }
}

/// The clusters to list. `None` selects all.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Selection<'a> {
    pub(crate) workspace: Option<&'a str>,
    pub(crate) name: Option<&'a str>,
}

impl Selection<'_> {
    pub(super) fn includes(self, cluster: &ClusterInfo) -> bool {
        self.workspace.is_none_or(|workspace| workspace == cluster.workspace)
            && self.name.is_none_or(|name| name == cluster.name)
            // The name of a logical cluster determines its owner, whatever the status of a Cluster claims.
            && workspace_of(&cluster.logical_cluster) == cluster.workspace
    }
}

/// The copy of one cluster in one backup.
#[derive(Debug)]
pub(super) struct Source {
    pub(super) backup: String,
    pub(super) logical_cluster: String,
}

/// The directory of a cluster's volumes, in the state directory and in a backup.
pub(super) fn volumes_directory(logical_cluster: &str) -> String {
    stored_files::Kind::Volumes.relative_path(logical_cluster)
}

/// Iterates over the selected clusters of all backups, newest first.
fn select<'a>(
    backups: &'a [BackupInfo],
    selection: Selection<'a>,
) -> impl Iterator<Item = (&'a BackupInfo, &'a ClusterInfo)> {
    let all = backups.iter().rev().flat_map(|backup| backup.clusters.iter().map(move |cluster| (backup, cluster)));
    all.filter(move |(_, cluster)| selection.includes(cluster))
}

pub(super) fn lacks_volumes(backup: &BackupInfo, cluster: &ClusterInfo) -> bool {
    let directory = volumes_directory(&cluster.logical_cluster);
    backup.omissions.iter().any(|omission| omission.path.starts_with(&directory))
}

pub(super) fn describe(cluster: &ClusterInfo, id: &str, time: Timestamp, selection: Selection<'_>) -> ClusterBackup {
    let mut described = ClusterBackup::default();
    described.id = id.to_owned();
    described.created_at = time;
    described.cluster.clone_from(&cluster.name);
    described.workspace = selection.workspace.is_none().then(|| cluster.workspace.clone());
    described
}

/// Lists the backups and `moments` of the selected name, newest first. Without a name, lists the newest of each cluster.
pub(super) fn list(
    backups: &[BackupInfo],
    moments: Vec<ClusterBackup>,
    selection: Selection<'_>,
) -> Vec<ClusterBackup> {
    let mut listed = moments;
    for (backup, cluster) in select(backups, selection) {
        let mut described = describe(cluster, &backup.id, backup.created_at, selection);
        described.incomplete = lacks_volumes(backup, cluster);
        described.undoes_restore = backup.replaced_cluster.as_ref() == Some(&cluster.logical_cluster);
        listed.push(described);
    }
    listed.sort_by_key(|backup| Reverse(backup.created_at));
    if selection.name.is_none() {
        listed.sort_by(|a, b| (&a.workspace, &a.cluster).cmp(&(&b.workspace, &b.cluster)));
        listed.dedup_by(|a, b| a.workspace == b.workspace && a.cluster == b.cluster);
    }
    listed
}

/// Finds the copy that `request` names. The error does not depend on the clusters of other workspaces.
pub(super) fn find(backups: &[BackupInfo], workspace: &str, request: &RestoreRequest) -> Result<Source, ApiError> {
    let RestoreRequest { source: name, backup: id, allow_missing_volumes, .. } = request;
    let mut copies = select(backups, Selection { workspace: Some(workspace), name: Some(name) });
    let Some((backup, cluster)) = copies.find(|(backup, _)| id.as_ref().is_none_or(|id| *id == backup.id)) else {
        let message = match id {
            Some(id) => {
                format!("cluster {name:?} has no backup {:?}; list its backups, and choose one of them", abbreviate(id))
            }
            None => format!("no backup has a cluster {name:?}"),
        };
        return Err(ApiError::new(404, "NotFound", message));
    };
    if lacks_volumes(backup, cluster) && !allow_missing_volumes {
        return Err(missing_volume(&backup.id, "a volume of the cluster, which the server could not copy"));
    }
    Ok(Source { backup: backup.id.clone(), logical_cluster: cluster.logical_cluster.clone() })
}

pub(super) fn missing_volume(backup: &str, volume: &str) -> ApiError {
    let message = format!("backup {backup} lacks {volume}; choose another backup, or allow missing volumes");
    ApiError::new(409, "Conflict", message)
}
