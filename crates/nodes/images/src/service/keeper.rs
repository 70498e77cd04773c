//! Keeps the images of sleeping clusters, and tells the nodes of a wake which ones to start.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use api_values::status::ApiError;
use async_trait::async_trait;
use compute_api::CallingNode;
use compute_api::image_keeper::{ImageKeeper, KeepError, RunningImage};
use oci::Digest;
use oci::protocol::KeptRequest;
use tokio::time::timeout;

use super::ImageService;
use crate::store::full_name;

/// How long a sleep waits for copies to another file system. They continue afterwards, for its next attempt.
const COPY_TIMEOUT: Duration = Duration::from_secs(20);

impl ImageService {
    /// Returns the `name@digest` or the ID of the image that the Pod's predecessor ran before a sleep.
    pub(super) async fn find_kept(&self, node: &CallingNode, request: KeptRequest) -> Result<Option<String>, ApiError> {
        let Ok(name) = full_name(&request.kept_image) else { return Ok(None) };
        let kept = self.kept(&node.cluster);
        let mut entries = unblock(move || kept.entries()).await.map_err(ApiError::internal)?;
        let revision = Digest::of(request.revision.as_bytes());
        entries.retain(|entry| entry.revision == revision && entry.name == name);
        if entries.is_empty() {
            return Ok(None);
        }
        self.authorize(node, &name).await?;
        let architecture = self.architecture(node).await?;
        Ok(entries.into_iter().find(|entry| entry.architecture == architecture).map(|entry| entry.id))
    }

    async fn check_storage_limit(&self, cluster: &str, added_bytes: u64) -> Result<(), KeepError> {
        let (Some(overflow), Some(account)) = (&self.overflow, (self.puller.shared.account_of)(cluster)) else {
            return Ok(());
        };
        let available_bytes = overflow.available_bytes(account).await.map_err(host_error)?;
        match added_bytes.saturating_sub(available_bytes) {
            0 => Ok(()),
            excess_bytes => Err(KeepError::StorageLimit { excess_mib: excess_bytes.div_ceil(1 << 20) }),
        }
    }
}

#[async_trait]
impl ImageKeeper for ImageService {
    async fn keep(&self, cluster: &str, images: Vec<RunningImage>) -> Result<(), KeepError> {
        let Ok(staging_lock) = timeout(COPY_TIMEOUT, self.staging_locks.lock(cluster.to_owned())).await else {
            return Err(KeepError::Copying);
        };
        let kept = self.kept(cluster);
        let planned = kept.clone();
        let plan = Arc::new(unblock(move || Ok(planned.plan(images))).await.map_err(host_error)??);
        if plan.entries.is_empty() {
            return Ok(());
        }
        if plan.added_bytes > 0 {
            self.check_storage_limit(cluster, plan.added_bytes).await?;
        }
        let (staged, staged_plan) = (kept.clone(), plan.clone());
        let staging = unblock(move || {
            let _lock = staging_lock;
            staged.stage(&staged_plan)
        });
        timeout(COPY_TIMEOUT, staging).await.map_err(|_| KeepError::Copying)?.map_err(host_error)?;
        unblock(move || kept.commit(&plan)).await.map_err(host_error)
    }

    async fn release(&self, cluster: &str, needed: BTreeSet<String>) -> io::Result<bool> {
        let kept = self.kept(cluster);
        unblock(move || kept.release(&needed)).await
    }
}

async fn unblock<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    runtime::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn host_error(error: io::Error) -> KeepError {
    KeepError::Host(error.to_string())
}
