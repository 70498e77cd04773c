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
use std::fs;
use std::os::unix::fs::MetadataExt;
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

/// Returns the space that the purge of a cluster's volumes frees. During its deletion or its restore, they have a second link.
/// This function blocks.
fn reclaimable_bytes(cluster: &KeptCluster) -> u64 {
    let volumes = cluster.record.volumes.iter().filter_map(|name| fs::metadata(cluster.files.path(name)).ok());
    volumes.filter(|volume| volume.nlink() == 1).map(|volume| volume.blocks() * 512).sum()
}

/// Selects the oldest clusters whose purge restores the reserve or, if all of them cannot, the minimum that other work needs.
/// Selects none if that is out of reach too. Each cluster comes with its [`reclaimable_bytes`].
fn select_for_purge(mut kept: Vec<(KeptCluster, u64)>, mut free_bytes: u64, total_bytes: u64) -> Vec<KeptCluster> {
    let attainable_bytes = free_bytes + kept.iter().map(|(_, bytes)| bytes).sum::<u64>();
    let targets = [reserve_bytes(total_bytes), MIN_RESERVE_BYTES];
    let Some(target_bytes) = targets.into_iter().find(|bytes| *bytes <= attainable_bytes) else { return Vec::new() };
    // The age comes first, because the wall clock may have been wrong at a deletion.
    kept.sort_by_key(|(cluster, _)| (Reverse(cluster.age), cluster.record.deleted_at));
    let mut selected = Vec::new();
    for (cluster, bytes) in kept {
        if bytes > 0 && free_bytes < target_bytes {
            free_bytes += bytes;
            selected.push(cluster);
        }
    }
    selected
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
                if let Err(error) = self.make_room().await {
                    tracing::warn!(%error, "cannot purge a deleted cluster to free space");
                    // The next sweep finds out whether any is left.
                    has_clusters = false;
                }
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

    /// Returns the free and the total bytes of the disk.
    async fn disk_space(&self) -> Result<(u64, u64), ApiError> {
        let directory = ClustersDirectory::new(&self.disk.state_dir).path().to_owned();
        blocking(move || backup::file_system_space(&directory)).await
    }

    /// Whether the disk has enough free space for the deleted clusters to stay.
    pub(super) async fn has_room(&self) -> Result<bool, ApiError> {
        let (free_bytes, total_bytes) = self.disk_space().await?;
        Ok(free_bytes >= reserve_bytes(total_bytes))
    }

    /// Purges the oldest deleted clusters if the disk is short of space, and that helps. Returns false if it still is.
    pub(super) async fn make_room(&self) -> Result<bool, ApiError> {
        let _guard = self.kept.making_room.lock().await;
        if self.has_room().await? {
            return Ok(true);
        }
        let mut kept = self.kept.list(ALL).await?;
        let restoring = self.registry.staged_clusters().await?;
        kept.retain(|cluster| !restoring.iter().any(|name| name == cluster.files.logical_cluster()));
        let with_size = |cluster: KeptCluster| {
            let bytes = reclaimable_bytes(&cluster);
            (cluster, bytes)
        };
        let kept: Vec<(KeptCluster, u64)> = blocking(move || Ok(kept.into_iter().map(with_size).collect())).await?;
        let (free_bytes, total_bytes) = self.disk_space().await?;
        for cluster in select_for_purge(kept, free_bytes, total_bytes) {
            self.kept.purge_early(cluster).await?;
        }
        self.has_room().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use jiff::Timestamp;
    use stored_files::deleted::{DeletedClusters, Record};

    /// Returns the names of the clusters that give way on a disk whose reserve is 1,024 MiB.
    fn purged_names(free_mib: u64, sizes_mib: [u64; 3]) -> Vec<String> {
        let clusters = [("first", 2000, 600), ("second", 2001, 600), ("clock-behind", 1, 0)];
        let mut kept = Vec::new();
        for ((name, second, age_seconds), size_mib) in clusters.into_iter().zip(sizes_mib).rev() {
            let deleted_at = Timestamp::from_second(second).unwrap();
            let cluster = KeptCluster {
                files: DeletedClusters::new("/state".as_ref()).of_deletion("root", name, deleted_at),
                record: Record { workspace: "root".into(), name: name.into(), deleted_at, volumes: Vec::new() },
                age: Duration::from_secs(age_seconds),
            };
            kept.push((cluster, size_mib << 20));
        }
        select_for_purge(kept, free_mib << 20, 100 << 30).into_iter().map(|cluster| cluster.record.name).collect()
    }

    #[test]
    fn only_as_many_clusters_as_needed_are_purged_oldest_first_whatever_the_wall_clock_was() {
        assert_eq!(purged_names(1000, [100, 100, 100]), ["first"]);
        assert_eq!(purged_names(900, [100, 100, 100]), ["first", "second"]);
        assert_eq!(purged_names(100, [100, 100, 100]), ["first", "second"], "these let other work continue");
    }

    #[test]
    fn no_cluster_is_purged_if_that_cannot_help() {
        assert_eq!(purged_names(1000, [0, 100, 100]), ["second"]);
        assert!(purged_names(500, [100, 100, 100]).is_empty());
        assert!(purged_names(0, [10, 10, 10]).is_empty());
    }
}
