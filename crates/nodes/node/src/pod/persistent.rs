//! Attaches and mounts the persistent volumes of this node's Pods.
//!
//! A volume is a disk image on the host. At the node's request, the control plane attaches it to the node's VM as a
//! disk. The node mounts its ext4 file system, or in block mode passes the device to containers.
//!
//! A volume is mounted once, however many Pods use it. After the last one has stopped, the node unmounts and detaches
//! the volume, so that another node can have it.

mod file_system;
mod raw_device;

use crate::block::{self, VOLUME_DEVICE_ROOT};
use crate::control_plane::ControlPlane;
use crate::events::Recorder;
use file_system::FileSystem;
use k8s_openapi::api::core::v1::Pod;
use node_api::disk::DiskAddress;
use node_api::volume::{Attachment, Request, SERVICE, Usage};
use parking_lot::{Mutex, MutexGuard};
use raw_device::RawDevice;
use runtime::{BoxError, error_chain};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The parent of all volume mount points. It is outside the Pod directories, because those are removed recursively.
const MOUNT_ROOT: &str = "/run/volumes";
/// How often requested size checks run, and failed detachments are retried.
const SYNC_INTERVAL: Duration = Duration::from_secs(3);
/// The same while a volume is mounted, and while one fills. The host must learn of its use in time to expand it.
const MOUNTED_SYNC_INTERVAL: Duration = Duration::from_secs(1);
const FILLING_SYNC_INTERVAL: Duration = Duration::from_millis(250);
/// A volume counts as filling for this long after its use has changed.
const FILLING_PERIOD: Duration = Duration::from_secs(3);
/// Sizes are also checked without a request, because a request is lost while the tunnel is down.
const SIZE_CHECK_INTERVAL: Duration = Duration::from_secs(60);

static IS_SIZE_CHECK_REQUESTED: AtomicBool = AtomicBool::new(false);

/// Makes the next sync check all mounted volumes for expansion.
pub(crate) fn request_size_check() {
    IS_SIZE_CHECK_REQUESTED.store(true, Ordering::Relaxed);
}

/// The persistent volumes that this node uses.
pub(crate) struct PersistentVolumes {
    control_plane: ControlPlane,
    recorder: Recorder,
    /// The volumes, keyed by CSI volume handle.
    volumes: Mutex<BTreeMap<String, Volume>>,
}

#[derive(Default)]
struct Volume {
    /// The Pods that use the volume, keyed by UID.
    pods: BTreeMap<String, Pod>,
    /// Locked during every operation on the volume.
    state: Arc<tokio::sync::Mutex<VolumeState>>,
}

impl Volume {
    fn has_new_usage(&self) -> bool {
        let Ok(state) = self.state.try_lock() else { return false };
        state.usage().is_some_and(|usage| usage.is_news(state.reported_usage))
    }
}

#[derive(Default)]
struct VolumeState {
    /// Set before the attach request is sent, because the request may take effect even if its response is lost.
    may_be_attached: bool,
    disk: Option<OpenDisk>,
    /// The size that Pods see, to which a file system has been grown since it was mounted.
    size_bytes: u64,
    /// The use in the last report.
    reported_usage: Option<Usage>,
}

impl VolumeState {
    fn usage(&self) -> Option<Usage> {
        match self.disk.as_ref()? {
            OpenDisk::FileSystem(file_system) => file_system.usage().ok(),
            OpenDisk::Block(_) => None,
        }
    }
}

/// The `volumeMode` of a PersistentVolume.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum VolumeMode {
    FileSystem { mount_options: Vec<String> },
    Block,
}

/// An attached disk that Pods can use. Every method blocks.
#[derive(Clone)]
enum OpenDisk {
    FileSystem(FileSystem),
    Block(RawDevice),
}

impl OpenDisk {
    fn open(address: DiskAddress, handle: &str, mode: &VolumeMode) -> io::Result<Self> {
        match mode {
            VolumeMode::FileSystem { mount_options } => {
                FileSystem::mount(address, Path::new(MOUNT_ROOT).join(handle), mount_options).map(Self::FileSystem)
            }
            VolumeMode::Block => RawDevice::open(address, handle).map(Self::Block),
        }
    }

    /// The directory or the device file for Pods.
    fn path(&self, mode: &VolumeMode) -> io::Result<PathBuf> {
        match (self, mode) {
            (Self::FileSystem(file_system), VolumeMode::FileSystem { .. }) => file_system.data_directory(),
            (Self::Block(device), VolumeMode::Block) => Ok(device.path.clone()),
            _ => Err(io::Error::other("another PersistentVolume uses this volumeHandle with a different volumeMode")),
        }
    }

    fn rescan(&self) -> io::Result<()> {
        match self {
            Self::FileSystem(file_system) => file_system.rescan(),
            Self::Block(device) => block::rescan(&device.address),
        }
    }

    fn grow(&self, bytes: u64) -> io::Result<()> {
        match self {
            Self::FileSystem(file_system) => file_system.grow(bytes),
            Self::Block(_) => Ok(()),
        }
    }

    fn close(&self) -> io::Result<()> {
        match self {
            Self::FileSystem(file_system) => file_system.unmount(),
            Self::Block(device) => device.close(),
        }
    }
}

impl PersistentVolumes {
    /// Creates an empty set of volumes, and starts the task that expands and detaches them.
    pub(crate) fn start(control_plane: ControlPlane, recorder: Recorder) -> Arc<Self> {
        let volumes = Arc::new(Self { control_plane, recorder, volumes: Mutex::default() });
        runtime::spawn(volumes.clone().sync_periodically());
        volumes
    }

    async fn sync_periodically(self: Arc<Self>) {
        let mut checked_at = Instant::now();
        let mut filled_at: Option<Instant> = None;
        loop {
            let is_mounted = !self.matching_handles(|volume| !volume.pods.is_empty()).is_empty();
            let interval = if filled_at.is_some_and(|time| time.elapsed() < FILLING_PERIOD) {
                FILLING_SYNC_INTERVAL
            } else if is_mounted {
                MOUNTED_SYNC_INTERVAL
            } else {
                SYNC_INTERVAL
            };
            tokio::time::sleep(interval).await;
            let is_requested = IS_SIZE_CHECK_REQUESTED.swap(false, Ordering::Relaxed);
            let checks_sizes = is_requested || checked_at.elapsed() >= SIZE_CHECK_INTERVAL;
            if checks_sizes {
                checked_at = Instant::now();
            }
            let changed = self.matching_handles(|volume| volume.has_new_usage());
            if !changed.is_empty() {
                filled_at = Some(Instant::now());
            }
            let others = self.matching_handles(|volume| checks_sizes || volume.pods.is_empty());
            for handle in BTreeSet::from_iter(changed.into_iter().chain(others)) {
                self.sync(&handle).await;
            }
        }
    }

    /// Opens a volume for a Pod and returns its directory or device file. The caller calls [`release`](Self::release)
    /// even on failure.
    pub(crate) async fn acquire(&self, pod: &Pod, handle: &str, mode: VolumeMode) -> Result<PathBuf, BoxError> {
        let state = {
            let mut volumes = self.volumes();
            let volume = volumes.entry(handle.to_owned()).or_default();
            let pod_reference = Pod { metadata: pod.metadata.clone(), ..Pod::default() };
            volume.pods.insert(pod.metadata.uid.clone().unwrap_or_default(), pod_reference);
            volume.state.clone()
        };
        let mut state = state.lock_owned().await;
        if let Some(disk) = state.disk.clone() {
            return blocking(move || disk.path(&mode)).await;
        }
        state.may_be_attached = true;
        // The attach fails unless the handle is a plain file name, so the handle is safe in a path.
        let Attachment { address, bytes } = self.attach(handle).await?;
        let handle = handle.to_owned();
        // The closure owns the lock, so the state stays correct if the caller is cancelled.
        blocking(move || {
            let disk = OpenDisk::open(address, &handle, &mode)?;
            // If growing fails, record size 0, so that the next sync tries again and reports the error.
            state.size_bytes = disk.grow(bytes).map_or(0, |()| bytes);
            request_size_check();
            state.disk.insert(disk).path(&mode)
        })
        .await
    }

    /// Writes the cached data of a Pod's volumes to the host's disk.
    pub(crate) async fn flush(&self, pod_uid: &str) {
        for handle in self.matching_handles(|volume| volume.pods.contains_key(pod_uid)) {
            let [device, mount_point] = [VOLUME_DEVICE_ROOT, MOUNT_ROOT].map(|root| Path::new(root).join(&handle));
            let flush =
                move || if device.exists() { raw_device::flush(&device) } else { file_system::flush(&mount_point) };
            if let Err(error) = blocking(flush).await {
                self.record_warning(&handle, "VolumeFlushFailed", &error);
            }
        }
    }

    /// Detaches the volumes of a stopped Pod that no other Pod uses.
    pub(crate) async fn release(&self, pod_uid: &str) {
        for handle in self.matching_handles(|volume| volume.pods.remove(pod_uid).is_some() && volume.pods.is_empty()) {
            self.sync(&handle).await;
        }
    }

    /// Detaches a volume if it is unused, and otherwise expands it if necessary.
    async fn sync(&self, handle: &str) {
        let Some(state_lock) = self.volumes().get(handle).map(|volume| volume.state.clone()) else { return };
        let mut state = state_lock.lock().await;
        let is_unused = |volume: &Volume| Arc::ptr_eq(&volume.state, &state_lock) && volume.pods.is_empty();
        if !self.volumes().get(handle).is_some_and(is_unused) {
            if let Err(error) = self.expand(handle, &mut state).await {
                self.record_warning(handle, "FileSystemResizeFailed", &error);
                request_size_check();
            }
            return;
        }
        match self.detach(handle, &mut state).await {
            Ok(()) => self.volumes().retain(|_, volume| !is_unused(volume)),
            Err(error) => tracing::warn!(handle, error = error_chain(&*error), "cannot detach a volume yet"),
        }
    }

    async fn attach(&self, handle: &str) -> Result<Attachment, BoxError> {
        Ok(self.control_plane.call(SERVICE, &Request::Attach { handle: handle.to_owned() }).await?)
    }

    async fn detach(&self, handle: &str, state: &mut VolumeState) -> Result<(), BoxError> {
        if let Some(disk) = state.disk.clone() {
            // The file system may have been grown at mount time for a Pod that ended before the next sync. Report the
            // size now, so that the claim's resize completes.
            self.report_size(handle, state).await;
            blocking(move || disk.close()).await?;
            state.disk = None;
        }
        if state.may_be_attached {
            match self.control_plane.call(SERVICE, &Request::Detach { handle: handle.to_owned() }).await {
                // An invalid handle was never attached.
                Err(error) if error.api().is_some_and(|error| error.code == 400) => {}
                result => result?,
            }
            state.may_be_attached = false;
        }
        Ok(())
    }

    /// Grows the disk and its file system if the host has enlarged the volume. Attaching again makes the new size
    /// visible to the VM.
    async fn expand(&self, handle: &str, state: &mut VolumeState) -> Result<(), BoxError> {
        let Some(disk) = state.disk.clone() else { return Ok(()) };
        if self.report_size(handle, state).await > Some(state.size_bytes) {
            let bytes = self.attach(handle).await?.bytes;
            blocking(move || disk.rescan().and_then(|()| disk.grow(bytes))).await?;
            state.size_bytes = bytes;
            self.report_size(handle, state).await;
        }
        Ok(())
    }

    /// Reports the file system's size and use. Returns the size of the underlying volume, or `None` if the control plane is
    /// unavailable.
    async fn report_size(&self, handle: &str, state: &mut VolumeState) -> Option<u64> {
        state.reported_usage = state.usage();
        let request =
            Request::ReportSize { handle: handle.to_owned(), bytes: state.size_bytes, usage: state.reported_usage };
        let size = self.control_plane.call(SERVICE, &request).await;
        if size.is_err() {
            request_size_check();
        }
        size.ok()
    }

    fn record_warning(&self, handle: &str, reason: &'static str, error: &BoxError) {
        for pod in self.volumes().get(handle).into_iter().flat_map(|volume| volume.pods.values()) {
            self.recorder.warning(pod, None, reason, format!("volume {handle}: {}", error_chain(&**error)));
        }
    }

    fn matching_handles(&self, predicate: impl Fn(&mut Volume) -> bool) -> Vec<String> {
        self.volumes().iter_mut().filter_map(|(handle, volume)| predicate(volume).then(|| handle.clone())).collect()
    }

    fn volumes(&self) -> MutexGuard<'_, BTreeMap<String, Volume>> {
        self.volumes.lock()
    }
}

/// Flushes every open volume, even if some fail. Returns the first error.
pub(crate) async fn flush_all() -> Result<(), BoxError> {
    blocking(|| {
        let mut result = Ok(());
        for mount_point in std::fs::read_dir(MOUNT_ROOT).into_iter().flatten().flatten() {
            result = result.and(file_system::flush(&mount_point.path()));
        }
        for device in std::fs::read_dir(VOLUME_DEVICE_ROOT).into_iter().flatten().flatten() {
            result = result.and(raw_device::flush(&device.path()));
        }
        result
    })
    .await
}

fn remove_device(address: &DiskAddress) {
    if let Err(error) = block::close(address) {
        tracing::warn!(%error, "cannot remove the device of a volume");
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, BoxError> {
    Ok(runtime::spawn_blocking(work).await??)
}
