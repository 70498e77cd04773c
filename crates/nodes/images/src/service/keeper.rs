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
use runtime::KeyedGuard;
use tokio::time::{Instant, timeout_at};

use super::ImageService;
use crate::kept::{KeptImages, Plan};
use crate::store::full_name;

/// How long a sleep waits for copies to another file system. They continue afterwards, for its next attempt. It is
/// shorter than the timeout of a call between replicas.
const COPY_TIMEOUT: Duration = Duration::from_secs(20);

/// The hosts of the other replicas, which share the clusters' directories and have their own caches.
#[async_trait]
pub trait OtherHosts: Send + Sync + 'static {
    /// Calls [`ImageService::stage_for_owner`] on each of them that runs a node of the cluster. Together, they add at most
    /// `max_bytes`.
    ///
    /// # Errors
    /// If the Pods must keep running.
    async fn stage(&self, cluster: &str, file_systems: BTreeSet<Digest>, max_bytes: u64) -> Result<(), KeepError>;
}

impl ImageService {
    /// Lets a sleep keep the images that only the cache of another host has.
    pub fn with_other_hosts(self, other_hosts: Arc<dyn OtherHosts>) -> Self {
        Self { other_hosts: Some(other_hosts), ..self }
    }

    /// Copies those of the file systems that this host has into the cluster's directory, where the replica that owns the
    /// cluster keeps them. Returns the number of bytes that it has added.
    ///
    /// # Errors
    /// If they exceed `max_bytes`, or the copy fails or has not finished.
    pub async fn stage_for_owner(
        &self,
        cluster: &str,
        file_systems: BTreeSet<Digest>,
        max_bytes: u64,
    ) -> Result<u64, KeepError> {
        let deadline = Instant::now() + COPY_TIMEOUT;
        let staging_lock = self.lock_staging(cluster, deadline).await?;
        let kept = self.kept(cluster);
        let planned = kept.clone();
        let plan = unblock(move || planned.plan_staging(file_systems)).await.map_err(host_error)?;
        let added_bytes = plan.added_bytes;
        if added_bytes > 0 {
            check_storage_limit(added_bytes, max_bytes)?;
            stage(kept, Arc::new(plan), staging_lock, deadline).await?;
        }
        Ok(added_bytes)
    }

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

    async fn available_bytes(&self, cluster: &str) -> Result<u64, KeepError> {
        let (Some(overflow), Some(account)) = (&self.overflow, (self.puller.shared.account_of)(cluster)) else {
            return Ok(u64::MAX);
        };
        overflow.available_bytes(account).await.map_err(host_error)
    }

    async fn lock_staging(&self, cluster: &str, deadline: Instant) -> Result<KeyedGuard<String>, KeepError> {
        timeout_at(deadline, self.staging_locks.lock(cluster.to_owned())).await.map_err(|_| KeepError::Copying)
    }

    async fn stage_on_other_hosts(&self, cluster: &str, images: &[RunningImage]) -> Result<(), KeepError> {
        let Some(other_hosts) = &self.other_hosts else { return Ok(()) };
        let kept = self.kept(cluster);
        let images = images.to_vec();
        let lacking = unblock(move || Ok(kept.find_lacking(&images))).await.map_err(host_error)?;
        if lacking.is_empty() {
            return Ok(());
        }
        let max_bytes = self.available_bytes(cluster).await?;
        other_hosts.stage(cluster, lacking, max_bytes).await
    }
}

#[async_trait]
impl ImageKeeper for ImageService {
    async fn keep(&self, cluster: &str, images: Vec<RunningImage>) -> Result<(), KeepError> {
        self.stage_on_other_hosts(cluster, &images).await?;
        let deadline = Instant::now() + COPY_TIMEOUT;
        let staging_lock = self.lock_staging(cluster, deadline).await?;
        let kept = self.kept(cluster);
        let planned = kept.clone();
        let plan = Arc::new(unblock(move || Ok(planned.plan(images))).await.map_err(host_error)??);
        if plan.entries.is_empty() {
            return Ok(());
        }
        if plan.added_bytes > 0 {
            check_storage_limit(plan.added_bytes, self.available_bytes(cluster).await?)?;
        }
        stage(kept.clone(), plan.clone(), staging_lock, deadline).await?;
        unblock(move || kept.commit(&plan)).await.map_err(host_error)
    }

    async fn release(&self, cluster: &str, needed: BTreeSet<String>) -> io::Result<bool> {
        let kept = self.kept(cluster);
        unblock(move || kept.release(&needed)).await
    }

    async fn find_on_host(&self, cluster: &str, revisions: BTreeSet<String>) -> io::Result<BTreeSet<String>> {
        let kept = self.kept(cluster);
        unblock(move || kept.find_on_host(revisions)).await
    }
}

fn check_storage_limit(added_bytes: u64, available_bytes: u64) -> Result<(), KeepError> {
    match added_bytes.saturating_sub(available_bytes) {
        0 => Ok(()),
        excess_bytes => Err(KeepError::StorageLimit { excess_mib: excess_bytes.div_ceil(1 << 20) }),
    }
}

/// Holds `lock` until the copies have finished, which can be after the `deadline`.
async fn stage(
    kept: KeptImages,
    plan: Arc<Plan>,
    lock: KeyedGuard<String>,
    deadline: Instant,
) -> Result<(), KeepError> {
    let staging = unblock(move || {
        let _lock = lock;
        kept.stage(&plan)
    });
    timeout_at(deadline, staging).await.map_err(|_| KeepError::Copying)?.map_err(host_error)
}

async fn unblock<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> io::Result<T> {
    runtime::spawn_blocking(work).await.map_err(io::Error::other)?
}

fn host_error(error: io::Error) -> KeepError {
    KeepError::Host(error.to_string())
}
