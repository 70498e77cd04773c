//! Gets the container images of Pods, and garbage-collects unused images.
//!
//! Normally the host of this node's VM pulls an image and provides it as a read-only disk: an *attached* image. If the
//! host declines or has no image service, the node pulls *directly* from the registry and extracts the layers to its
//! own disk: an *unpacked* image.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use node_api::BootConfig;
use oci::protocol::{DirectPull, KeptRequest, Pull, PullStatus, Request, SERVICE};
use oci::registry::Warn;
use runtime::{BoxError, error_chain};
use tokio::sync::Mutex;

use super::attached::{AttachedImages, REVALIDATE_TIMEOUT};
use super::volumes::ImageVolumes;
use super::{DEFAULT_REGISTRY, Images, PreparedImage, PullError, PullPolicy, Reference, RegistryAuth, direct};
use crate::container::Runtime;
use crate::control_plane::{ControlPlane, retry_lost_requests};

const GC_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum idle time before an image is removed. It protects an image between its pull and the start of its container.
const GC_MIN_AGE: Duration = Duration::from_secs(120);
/// Unused unpacked images are removed while disk usage exceeds this percentage.
const GC_THRESHOLD_PERCENT: u64 = 80;

/// The image that a Pod's predecessor ran before the cluster slept.
pub(crate) enum KeptImage {
    Present(Box<PreparedImage>),
    /// The node has to pull this `name@digest`.
    InRegistry(String),
}

/// All images of a node.
pub(crate) struct ImageManager {
    config: BootConfig,
    control_plane: ControlPlane,
    directory: PathBuf,
    unpacked: Images,
    /// The lock serializes attach and detach operations.
    attached: Arc<Mutex<AttachedImages>>,
    pub(crate) volumes: ImageVolumes,
}

impl ImageManager {
    /// `directory` is on the disk that holds the layers of `unpacked`.
    pub(crate) fn new(config: BootConfig, control_plane: ControlPlane, directory: &Path, unpacked: Images) -> Self {
        let attached = Arc::new(Mutex::new(AttachedImages::new(control_plane.clone(), "/run/images".into())));
        Self {
            config,
            control_plane,
            directory: directory.to_owned(),
            unpacked,
            attached,
            volumes: ImageVolumes::default(),
        }
    }

    /// Returns the image if it is available without contacting a registry.
    pub(crate) async fn find(&self, name: &str) -> Result<Option<PreparedImage>, BoxError> {
        match self.unpacked.find(name) {
            Some(image) => Ok(Some(image)),
            None if can_mount_images().await => self.attach(name.to_owned(), name).await,
            None => Ok(None),
        }
    }

    /// Returns the image that the host has kept under `name` for the Pods of a revision, if the cluster is waking.
    pub(crate) async fn find_kept(
        &self,
        revision: String,
        name: &str,
        policy: PullPolicy,
    ) -> Result<Option<KeptImage>, BoxError> {
        let request = KeptRequest { kept_image: name.to_owned(), revision };
        let call = || self.control_plane.call::<Option<String>>(SERVICE, &request);
        let is_present = self.unpacked.find(name).is_some() || self.attached.lock().await.contains(name);
        let reference = if is_present && policy != PullPolicy::Always {
            // Such a container starts while the control plane is down.
            tokio::time::timeout(REVALIDATE_TIMEOUT, call()).await.ok().and_then(Result::ok).flatten()
        } else {
            match retry_lost_requests(call).await {
                Ok(reference) => reference,
                // The host has no image service.
                Err(error) if error.is_not_found() => None,
                Err(error) => return Err(error.into()),
            }
        };
        let Some(reference) = reference else { return Ok(None) };
        let image = match self.unpacked.find(&reference) {
            Some(image) => Some(image),
            None if can_mount_images().await => self.attach(reference.clone(), name).await?,
            None => None,
        };
        let can_pull = policy != PullPolicy::Never && reference.contains('@');
        Ok(match image {
            Some(image) => Some(KeptImage::Present(Box::new(image))),
            None if can_pull => Some(KeptImage::InRegistry(reference)),
            // A registry may have another image of this name. The failure makes the cluster replace this node.
            None if !can_mount_images().await => {
                return Err(
                    "the kernel of this node lacks NBD or EROFS to mount the image from before the sleep".into()
                );
            }
            None => None,
        })
    }

    /// Resolves the name at its registry and returns the image.
    pub(crate) async fn pull(
        &self,
        name: &str,
        credentials: Vec<RegistryAuth>,
        warn: Warn<'_>,
    ) -> Result<PreparedImage, BoxError> {
        let reference = Reference::parse(name, DEFAULT_REGISTRY)?;
        // `in_cluster` tells the host to leave the pull to the node. A node that cannot mount the host's images sets it
        // too.
        let in_cluster = direct::is_in_cluster(&self.config, &reference.registry) || !can_mount_images().await;
        let pull = Pull { reference: reference.to_string(), credentials, in_cluster };
        let (mut request, mut last_warning) = (Request::Pull(pull.clone()), None);
        let settings = loop {
            let status = retry_lost_requests(|| self.control_plane.call::<PullStatus>(SERVICE, &request)).await;
            match status {
                Ok(PullStatus::Pending(warning)) => {
                    if warning != last_warning {
                        warning.iter().cloned().for_each(warn);
                    }
                    (request, last_warning) = (Request::Poll(pull.clone()), warning);
                }
                Ok(PullStatus::Pulled(digest_reference)) => {
                    self.unpacked.untag(&reference);
                    return Ok(self
                        .attach(digest_reference, name)
                        .await?
                        .ok_or("the host evicted the image after the pull")?);
                }
                Ok(PullStatus::Failed(message)) => return Err(PullError::from_host(&message).into()),
                Ok(PullStatus::Direct(settings)) => break settings,
                Err(error) if error.is_not_found() => break DirectPull::default(),
                Err(error) => return Err(error.into()),
            }
        };
        let reason = settings.reason.as_ref().map(|reason| format!(" (the node pulled directly because {reason})"));
        let store = self.unpacked.clone().with_registry_options(direct::pull_options(
            &self.config,
            &reference.registry,
            settings,
        ))?;
        store.pull(&reference, &pull.credentials, warn).await.map_err(|error| {
            let hint = if error.is_disk_full() {
                "; the node's disk is full, raise the cluster's disk size (CLI: `--disk`)"
            } else {
                ""
            };
            let cause = format!("{}{hint}{}", error_chain(&error), reason.unwrap_or_default());
            let error =
                if error.is_registry_unavailable() { PullError::Temporary(cause) } else { PullError::Other(cause) };
            error.into()
        })
    }

    /// Attaches an image in a separate task, so that deleting the Pod cannot leave a disk attached but unrecorded.
    async fn attach(&self, reference: String, name: &str) -> Result<Option<PreparedImage>, BoxError> {
        let (mut attached, name) = (self.attached.clone().lock_owned().await, name.to_owned());
        runtime::spawn(async move { attached.attach(reference, name).await }).await?
    }

    /// Collects unused images for as long as the node runs.
    pub(crate) async fn collect_garbage(self: Arc<Self>, runtime: Runtime) {
        let layers_in_use = || runtime.layers_in_use().into_iter().chain(self.volumes.layers_in_use()).collect();
        loop {
            tokio::time::sleep(GC_INTERVAL).await;
            let detached = self.attached.lock().await.detach_unused(&layers_in_use(), GC_MIN_AGE).await;
            let collected =
                self.unpacked.collect_garbage(&layers_in_use(), GC_MIN_AGE, || self.has_disk_pressure()).await;
            if let Err(error) = detached.and(collected.map_err(BoxError::from)) {
                tracing::warn!(error = error_chain(&*error), "cannot collect unused images");
            }
        }
    }

    fn has_disk_pressure(&self) -> bool {
        let is_low = |free: u64, total: u64| free * 100 < total * (100 - GC_THRESHOLD_PERCENT);
        let disk = rustix::fs::statvfs(&self.directory);
        disk.is_ok_and(|disk| is_low(disk.f_bavail, disk.f_blocks) || is_low(disk.f_favail, disk.f_files))
    }
}

async fn can_mount_images() -> bool {
    runtime::spawn_blocking(crate::block::can_mount_images).await.unwrap_or(false)
}
