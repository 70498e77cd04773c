//! Lets the volume controller make clones and snapshots with the mechanism of forks.

use super::Transfers;
use async_trait::async_trait;
use backup::volumes::Volumes;
use runtime::BoxError;
use std::fs::File;
use std::sync::Arc;
use volumes::VolumeCopier;

struct Copier(Arc<Volumes>);

#[async_trait]
impl VolumeCopier for Copier {
    async fn copy(&self, cluster: &str, handle: &str, target: Arc<File>) -> Result<(), BoxError> {
        Ok(self.0.copy_volume(cluster, handle, target).await?)
    }
}

impl Transfers {
    /// Returns a copier that takes turns with the forks and backups of the same cluster.
    pub fn volume_copier(&self) -> Arc<dyn VolumeCopier> {
        Arc::new(Copier(self.volumes.clone()))
    }
}
