//! Remembers the last moment of each cluster that was deleted within the window, which no scheduled backup may have.
//!
//! The key `backups/deleted/<workspace>` has those of one workspace, oldest first. Backups include it, so that a
//! restored server finds these moments of its predecessor.
//!
//! The round that sees the start of a deletion lists the moment before it. The [deletion](super::deletion) then replaces
//! that with a later one, which has the last writes.

use crate::backups::Backups;
use anyhow::Result;
use backup::repository::{ClusterInfo, LastMoment, exact_time_of};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use store::keys::KeyKind;
use store::{Commit, Condition, KeyRange, Op, RangeOptions, Store, Txn};

const MAX_CLUSTERS_PER_WORKSPACE: usize = 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeletedCluster {
    pub(crate) cluster: ClusterInfo,
    /// The ID of the last moment that has it.
    pub(crate) moment: String,
    pub(crate) deleted_at: Timestamp,
    delayed_since: Option<Timestamp>,
    /// A time just after its creation. The records of earlier releases have none.
    #[serde(default)]
    pub(crate) created_at: Option<Timestamp>,
}

impl DeletedCluster {
    fn new(cluster: &ClusterInfo, moment: &str, delayed_since: Option<Timestamp>) -> Self {
        Self {
            cluster: cluster.clone(),
            moment: moment.to_owned(),
            deleted_at: Timestamp::now(),
            delayed_since,
            created_at: None,
        }
    }

    pub(crate) fn moment_time(&self) -> Timestamp {
        exact_time_of(&self.moment).unwrap_or(self.deleted_at)
    }

    /// The time of the moment, or the earlier one of which it has the cluster's volumes.
    pub(crate) fn content_time(&self) -> Timestamp {
        self.delayed_since.unwrap_or_else(|| self.moment_time())
    }
}

fn key(workspace: &str) -> String {
    KeyKind::DeletedClusters.key(workspace)
}

impl Backups {
    /// Lists the deleted clusters of a workspace, or of all, that the continuous backup has.
    pub(crate) async fn deleted_clusters(&self, workspace: Option<&str>) -> Result<Vec<DeletedCluster>> {
        let Some(window) = self.window() else { return Ok(Vec::new()) };
        let range = workspace.map_or_else(|| KeyRange::prefix(key("")), |workspace| KeyRange::key(key(workspace)));
        let mut clusters = read(&*self.store, &range).await?.concat();
        let start = Timestamp::now().checked_sub(window)?;
        clusters.retain(|deleted| deleted.deleted_at >= start);
        Ok(clusters)
    }
}

pub(super) async fn record(store: &dyn Store, clusters: &[LastMoment]) -> Result<()> {
    for LastMoment { cluster, moment, delayed_since, .. } in clusters {
        append(store, DeletedCluster::new(cluster, moment, *delayed_since), false).await?;
    }
    Ok(())
}

/// Lists `moment` instead of the one that a round has listed for the cluster's last deletion.
pub(super) async fn replace_moment(
    store: &dyn Store,
    cluster: &ClusterInfo,
    moment: &str,
    delayed_since: Option<Timestamp>,
) -> Result<()> {
    append(store, DeletedCluster::new(cluster, moment, delayed_since), true).await
}

async fn append(store: &dyn Store, mut deleted: DeletedCluster, replaces_last: bool) -> Result<()> {
    let existing = Backups::clusters_in(store, Some(&deleted.cluster.workspace)).await?;
    deleted.created_at = existing.iter().find(|(cluster, _)| *cluster == deleted.cluster).map(|(_, time)| *time);
    let list_key = key(&deleted.cluster.workspace);
    // After a conflict, another deletion has changed the list.
    loop {
        let mut listed: Vec<DeletedCluster> = Vec::new();
        let mut condition = Condition::Absent;
        if let Some(entry) = store.get(list_key.as_bytes(), None).await? {
            listed = serde_json::from_slice(&entry.value)?;
            condition = Condition::ModifiedAt(entry.modified);
        }
        if replaces_last && let Some(index) = listed.iter().rposition(|other| other.cluster == deleted.cluster) {
            listed.remove(index);
        }
        listed.push(deleted.clone());
        let kept = &listed[listed.len().saturating_sub(MAX_CLUSTERS_PER_WORKSPACE)..];
        let ops = vec![Op::Put { key: list_key.clone().into(), value: serde_json::to_vec(kept)?.into() }];
        let conditions = vec![(list_key.clone().into(), condition)];
        if matches!(store.commit(Txn { conditions, ops }).await?, Commit::Done { .. }) {
            return Ok(());
        }
    }
}

/// Deletes the lists whose last cluster was deleted before `start`.
pub(super) async fn forget_before(store: &dyn Store, start: Timestamp) -> Result<()> {
    for entry in store.range(&KeyRange::prefix(key("")), RangeOptions::default()).await?.entries {
        let clusters: Vec<DeletedCluster> = serde_json::from_slice(&entry.value)?;
        if clusters.iter().all(|deleted| deleted.deleted_at < start) {
            let conditions = vec![(entry.key.clone(), Condition::ModifiedAt(entry.modified))];
            store.commit(Txn { conditions, ops: vec![Op::Delete { key: entry.key }] }).await?;
        }
    }
    Ok(())
}

async fn read(store: &dyn Store, range: &KeyRange) -> Result<Vec<Vec<DeletedCluster>>> {
    let entries = store.range(range, RangeOptions::default()).await?.entries;
    entries.iter().map(|entry| Ok(serde_json::from_slice(&entry.value)?)).collect()
}
