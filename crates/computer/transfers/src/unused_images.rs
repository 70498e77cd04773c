//! Removes the images that the local `deploy` of earlier releases has imported, once nothing [needs](crate::needed_images) them.

use crate::{Transfers, needed_images};
use images::{CacheLimits, Listed, Source, Unpinned};
use runtime::{BoxError, TaskSet};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use store::Revision;
use stored_files::Owner;
use tokio::sync::MutexGuard;

const MIN_PAUSE: Duration = Duration::from_secs(5);
/// The pause is at least this many times as long as the last search, which reads the workloads of all clusters.
const PAUSE_FACTOR: u32 = 20;
const MAX_PAUSE: Duration = Duration::from_secs(3600);

/// The input of a search. It is not repeated until that changes.
#[derive(PartialEq)]
struct Snapshot {
    revision: Revision,
    candidates: Vec<Unpinned>,
}

impl Transfers {
    pub(crate) fn image_store(&self) -> Result<images::Store, images::Error> {
        images::Store::open(&self.disk.state_dir.join(Owner::ImageStore.parent()), CacheLimits::default())
    }

    /// Waits for a running backup, and postpones the next one until the result is dropped. Take it before a removal of
    /// images, because a running backup has the objects of an earlier time, and has yet to copy their images.
    pub async fn pause_backups(&self) -> Option<MutexGuard<'_, ()>> {
        Some(self.backups.as_ref()?.pause().await)
    }

    /// Whether any cluster is being restored or copied.
    pub async fn is_restoring(&self) -> Result<bool, BoxError> {
        Ok(!self.registry.staged_clusters().await?.is_empty() || !self.registry.in_place_restores().await?.is_empty())
    }

    /// Starts the periodic removal. Only the leader calls this.
    pub fn start_image_cleanup(&self, tasks: &mut TaskSet) {
        let transfers = self.clone();
        server_base::tasks::spawn_until_shutdown(tasks, "unused images", move || {
            let transfers = transfers.clone();
            async move {
                let mut pause = MIN_PAUSE;
                let mut searched = None;
                loop {
                    tokio::time::sleep(pause).await;
                    let started = Instant::now();
                    pause = match Box::pin(transfers.remove_unused_images(&mut searched)).await {
                        Ok(()) => (started.elapsed() * PAUSE_FACTOR).clamp(MIN_PAUSE, MAX_PAUSE),
                        Err(error) => {
                            tracing::warn!(error = runtime::error_chain(&*error), "cannot remove unused images");
                            (pause * 2).min(MAX_PAUSE)
                        }
                    };
                }
            }
        });
    }

    async fn remove_unused_images(&self, searched: &mut Option<Snapshot>) -> Result<(), BoxError> {
        let this = self.clone();
        let candidates = runtime::spawn_blocking(move || this.image_store()?.unpinned_temporary()).await??;
        let store = self.registry.store();
        let snapshot = Snapshot { revision: store.revision(), candidates };
        if snapshot.candidates.is_empty() || searched.as_ref() == Some(&snapshot) {
            return Ok(());
        }
        let _pause = self.pause_backups().await;
        // A restore returns its images before the objects that name them.
        if self.is_restoring().await? {
            return Ok(());
        }
        let listed: Vec<Listed> = snapshot.candidates.iter().map(|candidate| candidate.listed.clone()).collect();
        let users = needed_images::find_imported(&**store, &self.disk.state_dir, &listed).await?;
        let mut unused = snapshot.candidates.clone();
        unused.retain(|candidate| candidate.listed.lookup_keys().iter().all(|key| !users.contains_key(key)));
        if !unused.is_empty() {
            let this = self.clone();
            for name in runtime::spawn_blocking(move || this.image_store()?.remove_unpinned(&unused)).await?? {
                tracing::info!(name, "removed an unused image");
            }
        }
        *searched = Some(snapshot);
        Ok(())
    }

    /// Serves `GET needed-images`.
    pub(crate) async fn needed_imported_images(&self) -> Result<BTreeMap<String, String>, BoxError> {
        let this = self.clone();
        let mut imported = runtime::spawn_blocking(move || this.image_store()?.list()).await??;
        imported.retain(|image| image.source == Source::Imported);
        needed_images::find_imported(&**self.registry.store(), &self.disk.state_dir, &imported).await
    }
}
