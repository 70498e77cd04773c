//! Purges the deleted clusters that are seven days old, and the oldest ones while the disk is short of space.
//!
//! Their age is the time for which the sweep has run, by the monotonic clock. A wrong wall clock therefore purges nothing,
//! and neither does a long outage.

use super::{KeptCluster, RETENTION, blocking, with_files};
use crate::Transfers;
use crate::restore::Selection;
use apimachinery::status::ApiError;
use runtime::TaskSet;
use std::cmp::Reverse;
use std::time::{Duration, Instant};
use stored_files::ClustersDirectory;
use stored_files::deleted::DeletedFiles;

const ALL: Selection<'static> = Selection { workspace: None, name: None };
/// How often the ages are updated. A cluster gets the whole interval in which it was deleted.
const AGE_INTERVAL: Duration = Duration::from_mins(5);
/// How often the free space is checked while there is a deleted cluster.
const SPACE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the sweep looks for a cluster that another replica has kept, while there is none.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
const MIN_RESERVE_BYTES: u64 = 256 << 20;
const MAX_RESERVE_BYTES: u64 = 1 << 30;

/// Returns the free space below which deleted clusters give way. It is above the limits at which other work stops.
pub(crate) fn reserve_bytes(total_bytes: u64) -> u64 {
    (total_bytes / 20).clamp(MIN_RESERVE_BYTES, MAX_RESERVE_BYTES)
}

fn is_expired(age: Duration) -> bool {
    age >= RETENTION + AGE_INTERVAL
}

/// The age comes first, because the wall clock may have been wrong at a deletion.
fn oldest(kept: Vec<KeptCluster>) -> Option<KeptCluster> {
    kept.into_iter().max_by_key(|cluster| (cluster.age, Reverse(cluster.record.deleted_at)))
}

impl Transfers {
    /// Starts the sweep. Only the leader calls this.
    pub fn start_sweep_of_deleted(&self, tasks: &mut TaskSet) {
        let transfers = self.clone();
        server_base::tasks::spawn_until_shutdown(tasks, "deleted clusters", move || {
            let transfers = transfers.clone();
            async move {
                Box::pin(transfers.run_sweep()).await;
                Ok(())
            }
        });
    }

    async fn run_sweep(&self) {
        let mut aged_at = Instant::now();
        let mut has_clusters = self.sweep(Duration::ZERO).await;
        loop {
            if has_clusters {
                tokio::time::sleep(SPACE_INTERVAL).await;
                // The next sweep finds out whether any is left.
                has_clusters = self.make_room().await.unwrap_or_else(|error| {
                    tracing::warn!(%error, "cannot purge a deleted cluster to free space");
                    false
                });
                if aged_at.elapsed() >= AGE_INTERVAL {
                    has_clusters = self.sweep(AGE_INTERVAL).await;
                    aged_at = Instant::now();
                }
            } else {
                let _ = tokio::time::timeout(IDLE_INTERVAL, self.kept.added.notified()).await;
                has_clusters = self.sweep(Duration::ZERO).await;
                aged_at = Instant::now();
            }
        }
    }

    /// Adds `elapsed` to each age, and purges what is no longer needed. Returns whether any directory may be left.
    async fn sweep(&self, elapsed: Duration) -> bool {
        let directories = match self.kept.directories_of(None).await {
            Ok(directories) => directories,
            Err(error) => {
                tracing::warn!(%error, "cannot list the deleted clusters");
                return true;
            }
        };
        for files in &directories {
            if let Err(error) = self.sweep_one(files, elapsed).await {
                tracing::warn!(id = files.id, %error, "cannot check a deleted cluster");
            }
        }
        !directories.is_empty()
    }

    async fn sweep_one(&self, files: &DeletedFiles, elapsed: Duration) -> Result<(), ApiError> {
        let age = with_files(files, DeletedFiles::age).await?.saturating_add(elapsed);
        // This comes first, so that a directory with a corrupt record expires too.
        if !elapsed.is_zero() && !is_expired(age) {
            with_files(files, move |files| files.set_age(age)).await?;
        }
        if is_expired(age) || self.is_left_over(files).await? {
            tracing::info!(id = files.id, age_hours = age.as_secs() / 3600, "purging a deleted cluster");
            self.kept.purge(files).await?;
        }
        Ok(())
    }

    /// Whether a crash has interrupted the purge of this directory, or has preceded it after a restore in place.
    async fn is_left_over(&self, files: &DeletedFiles) -> Result<bool, ApiError> {
        // A directory is written only while its logical cluster exists, so this is read before the record.
        let has_logical_cluster = self.registry.has_logical_cluster(files.logical_cluster()).await?;
        let Some(record) = with_files(files, DeletedFiles::record).await? else { return Ok(!has_logical_cluster) };
        if !has_logical_cluster {
            return Ok(false);
        }
        let cluster = self.find_cluster(&record.workspace, &record.name).await?;
        let has_returned = cluster.is_some_and(|cluster| {
            cluster.metadata.deletion_timestamp.is_none()
                && cluster.status.logical_cluster.as_deref() == Some(files.logical_cluster())
        });
        // A cluster that has returned from a backup has other files.
        Ok(has_returned && with_files(files, move |files| files.shares_volumes(&record)).await?)
    }

    /// Whether the disk has enough free space for the deleted clusters to stay.
    pub(super) async fn has_room(&self) -> Result<bool, ApiError> {
        let directory = ClustersDirectory::new(&self.disk.state_dir).path().to_owned();
        let (free_bytes, total_bytes) = blocking(move || backup::file_system_space(&directory)).await?;
        Ok(free_bytes >= reserve_bytes(total_bytes))
    }

    /// Purges the oldest deleted clusters while the disk is short of space. Returns false if it still is.
    pub(super) async fn make_room(&self) -> Result<bool, ApiError> {
        while !self.has_room().await? {
            let Some(KeptCluster { files, .. }) = oldest(self.kept.list(ALL).await?) else { return Ok(false) };
            tracing::warn!(id = files.id, "purging a deleted cluster early, because the disk is nearly full");
            self.kept.purge(&files).await?;
        }
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use stored_files::deleted::{DeletedClusters, Record};

    #[test]
    fn the_oldest_cluster_is_found_whatever_the_wall_clock_was() {
        let kept = |name: &str, second, age_seconds| {
            let deleted_at = Timestamp::from_second(second).unwrap();
            KeptCluster {
                files: DeletedClusters::new("/state".as_ref()).of_deletion("root", name, deleted_at),
                record: Record { workspace: "root".into(), name: name.into(), deleted_at, volumes: Vec::new() },
                age: Duration::from_secs(age_seconds),
            }
        };
        let clusters = vec![kept("clock-behind", 1, 0), kept("second", 2001, 600), kept("first", 2000, 600)];
        assert_eq!(oldest(clusters).unwrap().record.name, "first");
    }
}
