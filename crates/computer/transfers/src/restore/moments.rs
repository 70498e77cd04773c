//! Finds a cluster in the moments of the continuous backup. A moment is restored by its ID, as a backup is.

use super::catalog::{self, Selection, Source};
use super::{Requester, too_many_restores};
use crate::Transfers;
use apimachinery::status::ApiError;
use backup::repository::{BackupInfo, ClusterInfo, Delay, exact_time_of};
use gateway::{ClusterBackup, RestoreRequest};
use jiff::{SignedDuration, Timestamp};
use runtime::{Rate, RateLimiter};
use std::time::{Duration, Instant};
use tokio::sync::Semaphore;

/// The lookup of a moment downloads all changes since its checkpoint. A restore to a time needs two lookups.
const LOOKUP_BURST: u32 = 40;
const LOOKUP_INTERVAL: Duration = Duration::from_secs(5 * 60);
const MAX_CONCURRENT_LOOKUPS: usize = 2;
/// A time is refused if the continuous backup ends more than this before it.
const MAX_LAG: SignedDuration = SignedDuration::from_mins(10);

/// The limits of the accounts' lookups.
pub(super) struct Lookups {
    /// By account ID.
    rates: RateLimiter<String>,
    running: Semaphore,
}

impl Default for Lookups {
    fn default() -> Self {
        let rates = RateLimiter::new(Rate::new(LOOKUP_INTERVAL, LOOKUP_BURST), usize::MAX);
        Self { rates, running: Semaphore::new(MAX_CONCURRENT_LOOKUPS) }
    }
}

/// The moment to look up.
#[derive(Clone, Copy)]
enum Wanted<'a> {
    Id(&'a str),
    At(Timestamp),
}

impl Transfers {
    /// Lists the last moment of each selected cluster that exists, or was deleted within the window.
    pub(super) async fn last_moments(&self, selection: Selection<'_>) -> Result<Vec<ClusterBackup>, ApiError> {
        let Some(backups) = &self.backups else { return Ok(Vec::new()) };
        let Some(window) = backups.window() else { return Ok(Vec::new()) };
        let existing = backups.clusters(selection.workspace).await.map_err(ApiError::internal)?;
        let mut report = backups.report(None).await;
        // Only a round lists a cluster as deleted. Before that, a restore would select an older backup.
        let is_absent = existing.iter().all(|(cluster, _)| !selection.includes(cluster));
        let is_starting = report.as_ref().is_some_and(|report| report.captured_at.is_none());
        if selection.name.is_some() && (is_absent || is_starting) {
            report = backups.report_after_next_round().await;
        }
        let window_start = Timestamp::now().checked_sub(window).map_err(ApiError::internal)?;
        // Until the leader has counted the moments, only the last one is known.
        let first_moment_at = report.as_ref().and_then(|report| report.first_moment_at.or(report.captured_at));
        let start = first_moment_at.map(|time| time.max(window_start));
        let mut listed = Vec::new();
        for deleted in backups.deleted_clusters(selection.workspace).await.map_err(ApiError::internal)? {
            if !selection.includes(&deleted.cluster) {
                continue;
            }
            let mut described = catalog::describe(&deleted.cluster, &deleted.moment, deleted.content_time(), selection);
            if let (Some(start), Some(created_at)) = (start, deleted.created_at) {
                // No later moment has the cluster, so one that was deleted within a minute is restored only by its ID.
                let since = catalog::continuous_since(start, created_at, deleted.moment_time());
                described.continuous_since = since.filter(|since| *since <= deleted.moment_time());
            }
            listed.push(described);
        }
        let (Some(report), Some(start)) = (report, start) else { return Ok(listed) };
        let (Some(moment), Some(captured_at)) = (&report.moment, report.captured_at) else { return Ok(listed) };
        for (cluster, created_at) in existing {
            if selection.includes(&cluster) && created_at < captured_at {
                let time = time_of_cluster(&cluster, captured_at, &report.delays);
                let mut described = catalog::describe(&cluster, moment, time, selection);
                described.continuous_since = catalog::continuous_since(start, created_at, captured_at);
                listed.push(described);
            }
        }
        // A time in the future is refused, and the rounding can add up to a second.
        if let Some(latest) = listed.iter().filter_map(|moment| moment.continuous_since).max() {
            let remaining = Duration::try_from(latest.duration_since(Timestamp::now())).unwrap_or_default();
            tokio::time::sleep(remaining.min(Duration::from_secs(1))).await;
        }
        Ok(listed)
    }

    /// Returns the last moment of a cluster that has no write after `time`.
    pub(crate) async fn cluster_at(
        &self,
        requester: Requester,
        workspace: &str,
        name: &str,
        time: Timestamp,
    ) -> Result<ClusterBackup, ApiError> {
        let now = Timestamp::now();
        if time > now {
            return Err(ApiError::bad_request(format!("this time is in the future; the server's time is {now:.0}")));
        }
        let info = self.look_up(requester, workspace, Wanted::At(time)).await?;
        let selection = Selection { workspace: Some(workspace), name: Some(name) };
        let found =
            info.as_ref().and_then(|info| Some((info, info.clusters.iter().find(|other| selection.includes(other))?)));
        let Some((info, cluster)) = found else {
            let message = format!("the continuous backup has no cluster {name:?} at {time:.0}; choose another time");
            return Err(ApiError::new(404, "NotFound", message));
        };
        // An old moment is the state at that time only if the server has been idle, and has followed its changes.
        let report = match &self.backups {
            Some(backups) => backups.report(None).await,
            None => None,
        };
        let followed_until =
            report.and_then(|report| report.captured_at).unwrap_or(info.created_at).max(info.created_at);
        if time.duration_since(followed_until) > MAX_LAG {
            let message = format!(
                "the continuous backup has no state of {time:.0}; its last one before that is {}, of {:.0}",
                info.id, info.created_at
            );
            return Err(ApiError::new(404, "NotFound", message));
        }
        let delays = info.moment.as_ref().map_or(&[][..], |moment| &moment.delays);
        let created_at = time_of_cluster(cluster, info.created_at, delays);
        let mut described = catalog::describe(cluster, &info.id, created_at, selection);
        described.incomplete = catalog::lacks_volumes(info, cluster);
        Ok(described)
    }

    /// Finds the copy that `request` names, in a scheduled backup or in a moment.
    pub(super) async fn find_source(
        &self,
        requester: Requester,
        workspace: &str,
        request: &RestoreRequest,
    ) -> Result<Source, ApiError> {
        let backups = self.list_backups(requester).await?;
        let mut request = request.clone();
        if request.backup.is_none() {
            let selection = Selection { workspace: Some(workspace), name: Some(&request.source) };
            let moments = self.last_moments(selection).await?;
            let listed = self.list_with_health(&backups, moments, selection).await?;
            request.backup = ClusterBackup::default_source(listed).map(|backup| backup.id);
        }
        if let Some(id) = &request.backup
            && exact_time_of(id).is_some()
            && backups.iter().all(|backup| backup.id != *id)
        {
            let moment = self.look_up(requester, workspace, Wanted::Id(id)).await?;
            return catalog::find(moment.as_slice(), workspace, &request);
        }
        catalog::find(&backups, workspace, &request)
    }

    /// Returns the description of a moment, or `None` if the repository has none with this ID.
    async fn look_up(
        &self,
        requester: Requester,
        workspace: &str,
        wanted: Wanted<'_>,
    ) -> Result<Option<BackupInfo>, ApiError> {
        let repository = self.require_repository()?;
        let server = self.server_id().await?;
        let lookups = &self.restores.lookups;
        let mut _permit = None;
        if requester == Requester::Owner {
            if !lookups.rates.try_take(workspace.to_owned(), 1, Instant::now()) {
                return Err(too_many_restores(LOOKUP_INTERVAL));
            }
            _permit = Some(lookups.running.acquire().await.map_err(ApiError::internal)?);
        }
        let read = async {
            let id = match wanted {
                Wanted::Id(id) => id.to_owned(),
                Wanted::At(time) => repository.own_moment_at(&server, time).await?,
            };
            Ok(repository.read(&id, |_| false).await?.info().clone())
        };
        match read.await {
            Ok(info) => self.with_deleted_clusters(workspace, info).await.map(Some),
            Err(backup::Error::NoSuchBackup(_)) => Ok(None),
            Err(error @ backup::Error::NoSuchMoment(_)) => Err(ApiError::new(404, "NotFound", error.to_string())),
            Err(error) => Err(requester.repository_error(&error)),
        }
    }

    /// Adds the clusters that a moment has saved for their deletion. Its own list lacks those whose deletion has started.
    async fn with_deleted_clusters(&self, workspace: &str, mut info: BackupInfo) -> Result<BackupInfo, ApiError> {
        let Some(backups) = &self.backups else { return Ok(info) };
        for deleted in backups.deleted_clusters(Some(workspace)).await.map_err(ApiError::internal)? {
            if deleted.moment == info.id && !info.clusters.contains(&deleted.cluster) {
                info.clusters.push(deleted.cluster);
            }
        }
        Ok(info)
    }
}

/// Returns the time of a moment, or the earlier one of which it has the cluster's volumes.
fn time_of_cluster(cluster: &ClusterInfo, time: Timestamp, delays: &[Delay]) -> Timestamp {
    cluster.delayed_since(delays).map_or(time, |since| since.min(time))
}
