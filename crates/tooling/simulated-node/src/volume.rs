//! Attaches, expands and detaches the persistent volumes of a node's Pods, with the requests of [`node_api::volume`].
//!
//! A volume is mounted once, however many Pods use it, and is detached after the last one has stopped.

mod device;
mod format;
mod mount;
mod nbd;

pub(crate) use mount::MountedVolume;

use crate::disks::Disks;
use crate::machine::Guest;
use controller_runtime::{Client, ClientError};
use device::Device;
use node_api::disk::DiskAddress;
use node_api::volume::{Attachment, Request, SERVICE};
use parking_lot::Mutex;
use runtime::{BoxError, error_chain};
use serde::de::DeserializeOwned;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// How often mounted volumes are checked for expansion, and failed detachments are retried.
const SYNC_INTERVAL: Duration = Duration::from_secs(3);
/// As in the agent.
const SYNCS_PER_SIZE_CHECK: u64 = 20;

/// A persistent volume that a machine has open for writing.
///
/// A rented machine that cannot reach its gateway does not learn that it has been fenced, and still lists its volumes.
/// Two machines have therefore both been writers only if the `last_write_started_at` of the one that opened the volume
/// first is after the `opened_at` of the other.
#[derive(Clone, Debug)]
pub struct OpenVolume {
    /// The logical cluster.
    pub cluster: String,
    /// The namespace of the PersistentVolumeClaim.
    pub namespace: String,
    /// The name of the PersistentVolumeClaim.
    pub claim: String,
    /// The `volumeHandle` of the PersistentVolume. Unlike the claim's name, it is never reused in a cluster.
    pub handle: String,
    /// Whether the volume is a network block device.
    pub is_remote: bool,
    /// When the machine had read the volume.
    pub opened_at: Instant,
    /// When the latest write began that the disk has acknowledged as durable.
    pub last_write_started_at: Option<Instant>,
}

/// Returns the paths in a volume with this content.
///
/// # Errors
/// If the volume is corrupt.
pub async fn files_in_image(image: Vec<u8>) -> std::io::Result<Vec<String>> {
    let bytes = image.len() as u64;
    let (_, tree) = format::load(&mut Device::Image(image), bytes).await?;
    Ok(tree.into_keys().collect())
}

/// The open volumes of a machine with the addresses of their disks, by handle.
#[derive(Default)]
pub(crate) struct OpenVolumes(Mutex<BTreeMap<String, (OpenVolume, DiskAddress)>>);

impl OpenVolumes {
    /// Omits the local disks that the provider has taken away.
    pub(crate) fn list(&self, disks: &Disks) -> Vec<OpenVolume> {
        let mut volumes: Vec<_> = self.0.lock().values().cloned().collect();
        volumes.retain(|(_, address)| match address {
            DiskAddress::Scsi { serial, .. } => disks.contains(serial),
            _ => true,
        });
        volumes.into_iter().map(|(volume, _)| volume).collect()
    }
}

/// A PersistentVolumeClaim, and the handle of the volume that it is bound to.
pub(crate) struct Claim {
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) handle: String,
}

/// The volumes that a node uses.
pub(crate) struct Volumes {
    client: Client,
    service_path: String,
    guest: Arc<Guest>,
    /// Serves the disks of a rented node.
    gateway: Option<links::Client>,
    by_handle: Mutex<BTreeMap<String, Volume>>,
    is_size_check_requested: AtomicBool,
}

#[derive(Default)]
struct Volume {
    pod_uids: BTreeSet<String>,
    /// Locked during every operation on the volume.
    mount: Arc<tokio::sync::Mutex<Option<MountedVolume>>>,
}

impl Volumes {
    pub(crate) fn new(client: Client, node_name: &str, guest: Arc<Guest>, gateway: Option<links::Client>) -> Self {
        let service_path = format!("/nodes/{node_name}/{SERVICE}");
        Self {
            client,
            service_path,
            guest,
            gateway,
            by_handle: Mutex::default(),
            is_size_check_requested: AtomicBool::new(false),
        }
    }

    /// Makes the next sync check all mounted volumes for expansion.
    pub(crate) fn request_size_check(&self) {
        self.is_size_check_requested.store(true, Ordering::Relaxed);
    }

    /// Mounts a volume for a Pod. The caller calls [`release`](Self::release) even on failure, because a request may
    /// take effect although its response is lost.
    pub(crate) async fn acquire(&self, pod_uid: &str, claim: Claim) -> Result<MountedVolume, BoxError> {
        let mount = {
            let mut volumes = self.by_handle.lock();
            let volume = volumes.entry(claim.handle.clone()).or_default();
            volume.pod_uids.insert(pod_uid.to_owned());
            volume.mount.clone()
        };
        let mut mount = mount.lock().await;
        if let Some(mounted) = &*mount {
            return Ok(mounted.clone());
        }
        let attachment: Attachment = self.call(&Request::Attach { handle: claim.handle.clone() }).await?;
        let device = Device::open(&attachment.address, &self.guest, self.gateway.as_ref())?;
        let mounted = MountedVolume::open(device, attachment, claim, self.guest.clone()).await?;
        self.request_size_check();
        Ok(mount.insert(mounted).clone())
    }

    /// Detaches the volumes of a stopped Pod that no other Pod uses.
    pub(crate) async fn release(&self, pod_uid: &str) {
        let mut handles = Vec::new();
        for (handle, volume) in self.by_handle.lock().iter_mut() {
            if volume.pod_uids.remove(pod_uid) {
                handles.push(handle.clone());
            }
        }
        for handle in handles {
            self.sync(&handle).await;
        }
    }

    /// Waits for the writes in progress. All others are durable.
    pub(crate) async fn flush(&self) {
        let mounts: Vec<_> = self.by_handle.lock().values().map(|volume| volume.mount.clone()).collect();
        for mount in mounts {
            // A request of a frozen node can hold the lock until the thaw, but a mount in progress has no writes.
            let mounted = mount.try_lock().ok().and_then(|mount| mount.clone());
            if let Some(mounted) = mounted {
                mounted.wait_for_writes().await;
            }
        }
    }

    pub(crate) async fn sync_periodically(&self) -> Infallible {
        let mut round = 0_u64;
        loop {
            tokio::time::sleep(SYNC_INTERVAL).await;
            round += 1;
            let is_requested = self.is_size_check_requested.swap(false, Ordering::Relaxed);
            let checks_sizes = is_requested || round.is_multiple_of(SYNCS_PER_SIZE_CHECK);
            let mut handles = Vec::new();
            for (handle, volume) in self.by_handle.lock().iter() {
                let mount = volume.mount.try_lock().ok().and_then(|mount| mount.clone());
                if checks_sizes || mount.is_some_and(|mounted| mounted.has_new_usage()) {
                    handles.push(handle.clone());
                }
            }
            for handle in handles {
                self.sync(&handle).await;
            }
        }
    }

    /// Detaches a volume if it is unused, and otherwise expands it if necessary.
    async fn sync(&self, handle: &str) {
        let Some(mount_lock) = self.by_handle.lock().get(handle).map(|volume| volume.mount.clone()) else { return };
        let mut mount = mount_lock.lock().await;
        let is_unused = |volume: &Volume| Arc::ptr_eq(&volume.mount, &mount_lock) && volume.pod_uids.is_empty();
        let should_detach = self.by_handle.lock().get(handle).is_some_and(is_unused);
        let result = if should_detach {
            let detached = self.detach(handle, mount.take()).await;
            detached.map(|()| self.by_handle.lock().retain(|_, volume| !is_unused(volume)))
        } else {
            let Some(mounted) = mount.clone() else { return };
            drop(mount);
            self.expand(handle, &mounted, &mount_lock).await
        };
        if let Err(error) = result {
            tracing::debug!(handle, error = error_chain(&error), "a simulated node cannot sync a volume");
            self.request_size_check();
        }
    }

    async fn detach(&self, handle: &str, mounted: Option<MountedVolume>) -> Result<(), ClientError> {
        if let Some(mounted) = mounted {
            // This completes the resize of a claim whose Pod has ended before the next sync.
            let _ = self.report_size(handle, &mounted).await;
            mounted.close().await;
        }
        match self.call(&Request::Detach { handle: handle.to_owned() }).await {
            // An invalid handle was never attached.
            Err(error) if error.api().is_some_and(|error| error.code == 400) => Ok(()),
            result => result,
        }
    }

    async fn expand(
        &self,
        handle: &str,
        mounted: &MountedVolume,
        mount_lock: &tokio::sync::Mutex<Option<MountedVolume>>,
    ) -> Result<(), ClientError> {
        if self.report_size(handle, mounted).await? <= mounted.size_bytes() {
            return Ok(());
        }
        // Attaching must not overtake a detachment.
        let mount = mount_lock.lock().await;
        let Some(mounted) = &*mount else { return Ok(()) };
        let attachment: Attachment = self.call(&Request::Attach { handle: handle.to_owned() }).await?;
        mounted.grow(attachment.bytes);
        self.report_size(handle, mounted).await.map(drop)
    }

    /// Reports the size that the node uses, and returns the size of the volume.
    async fn report_size(&self, handle: &str, mounted: &MountedVolume) -> Result<u64, ClientError> {
        let usage = Some(mounted.usage_to_report());
        self.call(&Request::ReportSize { handle: handle.to_owned(), bytes: mounted.size_bytes(), usage }).await
    }

    async fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T, ClientError> {
        self.client.post_json(&self.service_path, request).await
    }
}
