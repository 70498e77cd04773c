//! Remembers the last moment of each cluster that was deleted within the window, which no scheduled backup may have.
//!
//! The key `backups/deleted/<workspace>` has those of one workspace, oldest first. Only the leader writes it.
//! Backups include it, so that a restored server finds these moments of its predecessor.

use crate::backups::Backups;
use anyhow::Result;
use backup::repository::{ClusterInfo, LastMoment, exact_time_of};
use backup::server::STATUS_PREFIX;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use store::{KeyRange, Op, RangeOptions, Store, Txn};

const MAX_CLUSTERS_PER_WORKSPACE: usize = 20;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct DeletedCluster {
    pub(crate) cluster: ClusterInfo,
    /// The ID of the last moment that has it.
    pub(crate) moment: String,
    pub(crate) deleted_at: Timestamp,
    delayed_since: Option<Timestamp>,
}

impl DeletedCluster {
    pub(crate) fn moment_time(&self) -> Timestamp {
        exact_time_of(&self.moment).unwrap_or(self.deleted_at)
    }

    /// The time of the moment, or the earlier one of which it has the cluster's volumes.
    pub(crate) fn content_time(&self) -> Timestamp {
        self.delayed_since.unwrap_or_else(|| self.moment_time())
    }
}

fn key(workspace: &str) -> String {
    format!("{STATUS_PREFIX}deleted/{workspace}")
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
        let mut listed = read(store, &KeyRange::key(key(&cluster.workspace))).await?.concat();
        listed.push(DeletedCluster {
            cluster: cluster.clone(),
            moment: moment.clone(),
            deleted_at: Timestamp::now(),
            delayed_since: *delayed_since,
        });
        let kept = &listed[listed.len().saturating_sub(MAX_CLUSTERS_PER_WORKSPACE)..];
        commit(store, Op::Put { key: key(&cluster.workspace).into(), value: serde_json::to_vec(kept)?.into() }).await?;
    }
    Ok(())
}

/// Deletes the lists whose last cluster was deleted before `start`.
pub(super) async fn forget_before(store: &dyn Store, start: Timestamp) -> Result<()> {
    for entry in store.range(&KeyRange::prefix(key("")), RangeOptions::default()).await?.entries {
        let clusters: Vec<DeletedCluster> = serde_json::from_slice(&entry.value)?;
        if clusters.iter().all(|deleted| deleted.deleted_at < start) {
            let conditions = vec![(entry.key.clone(), store::Condition::ModifiedAt(entry.modified))];
            store.commit(Txn { conditions, ops: vec![Op::Delete { key: entry.key }] }).await?;
        }
    }
    Ok(())
}

async fn read(store: &dyn Store, range: &KeyRange) -> Result<Vec<Vec<DeletedCluster>>> {
    let entries = store.range(range, RangeOptions::default()).await?.entries;
    entries.iter().map(|entry| Ok(serde_json::from_slice(&entry.value)?)).collect()
}

async fn commit(store: &dyn Store, op: Op) -> Result<()> {
    Ok(store.commit(Txn { conditions: Vec::new(), ops: vec![op] }).await.map(drop)?)
}
