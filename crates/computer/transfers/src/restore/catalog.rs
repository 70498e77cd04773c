//! Finds the backups of a cluster in the repository's index, and adds their lag, gaps and damage.

use crate::Transfers;
use crate::backups::health::{Health, Reader};
use api::account::workspace_of;
use apimachinery::status::{ApiError, abbreviate};
use backup::repository::{BackupInfo, ClusterInfo, Gap, Repository, RestorePlan, exact_time_of};
use gateway::{BackupGap, ClusterBackup, RestoreRequest};
use jiff::{SignedDuration, Timestamp};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// The minimum time between two listings of the repository, which limits the requests that accounts can cause.
const LISTING_INTERVAL: Duration = Duration::from_millis(500);
const MAX_LISTED_GAPS: usize = 20;
/// [`Backups::clusters`](crate::backups::Backups::clusters) rounds the time of a creation up by at most this.
const CREATION_ROUNDING: SignedDuration = SignedDuration::from_secs(1);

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
    ClusterBackup {
        id: id.to_owned(),
        created_at: time,
        cluster: cluster.name.clone(),
        workspace: selection.workspace.is_none().then(|| cluster.workspace.clone()),
        ..ClusterBackup::default()
    }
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
        // As in `ClusterBackup::default_source`, the content that a restore has replaced comes last.
        listed.sort_by_cached_key(|backup| (backup.workspace.clone(), backup.cluster.clone(), backup.undoes_restore));
        listed.dedup_by(|a, b| a.workspace == b.workspace && a.cluster == b.cluster);
    }
    listed
}

impl Transfers {
    /// Like [`list`], and adds what the last survey of the repository has found.
    pub(super) async fn list_with_health(
        &self,
        listed: &[BackupInfo],
        mut moments: Vec<ClusterBackup>,
        selection: Selection<'_>,
    ) -> Result<Vec<ClusterBackup>, ApiError> {
        let Some(backups) = &self.backups else { return Ok(list(listed, moments, selection)) };
        let health = backups.health(Reader::Owner).await.map_err(ApiError::internal)?;
        if backups.window().is_some() {
            let mut existing = backups.clusters(selection.workspace).await.map_err(ApiError::internal)?;
            existing.retain(|(cluster, _)| selection.includes(cluster));
            add_lags_and_gaps(&mut moments, &existing, &health, selection, Timestamp::now());
        }
        let mut described = list(listed, moments, selection);
        for backup in &mut described {
            backup.damaged |= health.is_damaged(&backup.id);
        }
        Ok(described)
    }
}

/// Completes the last `moments` of the selected clusters. `existing` has each of those that is not deleted, with the time
/// of its creation. A cluster gets nothing that depends on the volumes of another one.
fn add_lags_and_gaps(
    moments: &mut Vec<ClusterBackup>,
    existing: &[(ClusterInfo, Timestamp)],
    health: &Health,
    selection: Selection<'_>,
    now: Timestamp,
) {
    for moment in moments.iter_mut() {
        set_gaps(moment, health, None);
    }
    let plan = health.plan();
    for (cluster, created_at) in existing {
        // A deleted cluster with the same name has an earlier moment.
        let is_own = |moment: &ClusterBackup| {
            let is_in_workspace = moment.workspace.as_ref().is_none_or(|workspace| *workspace == cluster.workspace);
            if !is_in_workspace || moment.cluster != cluster.name {
                return false;
            }
            exact_time_of(&moment.id).is_some_and(|time| time + CREATION_ROUNDING >= *created_at)
        };
        if !moments.iter().any(is_own) {
            moments.extend(plan.and_then(|plan| planned_moment(plan, cluster, *created_at, selection)));
        }
        let Some(moment) = moments.iter_mut().rfind(|moment| is_own(moment)) else { continue };
        moment.damaged = health.has_lost_last_moment() && plan.is_none_or(|plan| plan.id != moment.id);
        let complete_until = if health.has_last_moment() {
            Some(moment.created_at)
        } else {
            plan.map(|plan| time_in_plan(plan, cluster))
        };
        moment.lag_seconds = complete_until.map(|time| now.duration_since(time).as_secs().max(0) as u64);
        set_gaps(moment, health, Some(&cluster.logical_cluster));
    }
}

/// Describes the last moment in the repository, for a server that has added none since its start.
fn planned_moment(
    plan: &RestorePlan,
    cluster: &ClusterInfo,
    created_at: Timestamp,
    selection: Selection<'_>,
) -> Option<ClusterBackup> {
    if !plan.is_moment() || plan.captured_at < created_at {
        return None;
    }
    let time = time_in_plan(plan, cluster);
    let directory = volumes_directory(&cluster.logical_cluster);
    let mut described = describe(cluster, &plan.id, time, selection);
    described.incomplete = plan.omissions.iter().chain(&plan.pending).any(|path| path.starts_with(&directory));
    described.continuous_since = continuous_since(plan.first_moment_at?, created_at, plan.captured_at);
    Some(described)
}

/// Returns the time before which a restore of the server has all writes of `cluster`.
fn time_in_plan(plan: &RestorePlan, cluster: &ClusterInfo) -> Timestamp {
    cluster.delayed_since(&plan.delays).map_or(plan.captured_at, |since| since.min(plan.captured_at))
}

/// Returns the first time that is known to restore a cluster. The moments begin at `start`, and the one of
/// `last_moment_at` has the cluster. The first moment that has it follows its creation by less than the length of a gap.
pub(super) fn continuous_since(
    start: Timestamp,
    created_at: Timestamp,
    last_moment_at: Timestamp,
) -> Option<Timestamp> {
    let saved_at = created_at.checked_add(Gap::MIN_DELAY).ok()?.min(last_moment_at);
    next_second(saved_at.max(start))
}

/// Clients show whole seconds, and the time that they show must have a moment.
fn next_second(time: Timestamp) -> Option<Timestamp> {
    Timestamp::from_second(time.as_second() + 1).ok()
}

/// Lists the newest gaps in the period that `moment` offers. A period that would begin in a gap begins after it.
fn set_gaps(moment: &mut ClusterBackup, health: &Health, logical_cluster: Option<&str>) {
    let Some(mut start) = moment.continuous_since else { return };
    let mut gaps = health.gaps(logical_cluster);
    for gap in &gaps {
        if gap.from < start && start < gap.to {
            start = next_second(gap.to).unwrap_or(gap.to);
        }
    }
    gaps.retain(|gap| gap.to > start && gap.from < moment.created_at);
    let newest = &gaps[gaps.len().saturating_sub(MAX_LISTED_GAPS)..];
    moment.continuous_since = Some(start);
    moment.gaps = newest.iter().map(|gap| BackupGap::new(gap.from, gap.to)).collect();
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
    with_missing_volumes_reason(ApiError::new(409, "Conflict", message))
}

/// Marks a refusal that the user can override by allowing missing volumes.
pub(super) fn with_missing_volumes_reason(error: ApiError) -> ApiError {
    error.with_details(serde_json::json!({"reason": gateway::Error::MISSING_VOLUMES}))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::backups::health::tests::{MOMENT, health, time};

    const SELECTION: Selection<'static> = Selection { workspace: Some("root"), name: None };

    fn cluster() -> ClusterInfo {
        ClusterInfo { workspace: "root".to_owned(), name: "shop".to_owned(), logical_cluster: "shop-1".to_owned() }
    }

    /// Returns the moment of a cluster at the second 1003. The leader may have reported one of the second 1000.
    fn listed(health: &Health, is_reported: bool) -> ClusterBackup {
        let mut moments = Vec::new();
        if is_reported {
            let mut moment = describe(&cluster(), MOMENT, time(1000), SELECTION);
            moment.continuous_since = Some(time(6));
            moments.push(moment);
        }
        add_lags_and_gaps(&mut moments, &[(cluster(), time(1))], health, SELECTION, time(1003));
        assert_eq!(moments.len(), 1);
        moments.remove(0)
    }

    #[test]
    fn an_owner_sees_the_lag_and_the_gaps_of_only_their_cluster() {
        let gap = |from, cluster: Option<&str>| Gap {
            from: time(from),
            to: time(from + 90),
            cluster: cluster.map(Into::into),
        };
        let gaps = vec![gap(100, None), gap(300, Some("shop-1")), gap(500, Some("other-1"))];
        let moment = listed(&health(|plan| plan.gaps = gaps), true);
        assert_eq!((moment.lag_seconds, moment.damaged), (Some(3), false));
        assert_eq!(moment.gaps, [BackupGap::new(time(100), time(190)), BackupGap::new(time(300), time(390))]);
    }

    #[test]
    fn the_period_begins_when_a_moment_has_the_cluster() {
        for (start, created_at, last_moment_at, expected) in
            [(500, 1, 1000, 501), (5, 100, 1000, 161), (5, 100, 104, 105)]
        {
            assert_eq!(continuous_since(time(start), time(created_at), time(last_moment_at)), Some(time(expected)));
        }
        let gaps = vec![Gap { from: time(5), to: time(200), cluster: None }];
        let moment = listed(&health(|plan| plan.gaps = gaps), true);
        assert_eq!((moment.continuous_since, moment.gaps), (Some(time(201)), Vec::new()));
    }

    #[test]
    fn without_the_last_moment_the_lag_counts_from_the_one_that_can_be_restored() {
        let earlier = "20260101-000008-000-0000000b";
        let health = health(|plan| {
            plan.id = earlier.to_owned();
            plan.last_moment = Some(earlier.to_owned());
            plan.captured_at = time(8);
        });
        let lost = listed(&health, true);
        assert_eq!((lost.lag_seconds, lost.damaged), (Some(995), true));
        let planned = listed(&health, false);
        assert_eq!((planned.id.as_str(), planned.lag_seconds, planned.damaged), (earlier, Some(995), false));
    }
}
