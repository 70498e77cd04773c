//! Attaches and mounts the persistent volumes of this node's Pods.
//!
//! A volume is mounted once, however many Pods use it. After the last one has stopped, the node unmounts and detaches the
//! volume, so that another node can have it.

mod file_system;

use crate::control_plane::ControlPlane;
use crate::events::Recorder;
use file_system::FileSystem;
use k8s_openapi::api::core::v1::Pod;
use node_api::volume::{Attachment, Request, SERVICE};
use runtime::{BoxError, error_chain};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// Outside the directories of Pods, which are removed recursively.
const MOUNT_ROOT: &str = "/run/volumes";
/// How often mounted volumes are checked for expansion, and failed detachments are retried.
const SYNC_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) struct PersistentVolumes {
    control_plane: ControlPlane,
    recorder: Recorder,
    /// By volume handle.
    volumes: Mutex<BTreeMap<String, Volume>>,
}

#[derive(Default)]
struct Volume {
    /// By Pod uid.
    users: BTreeMap<String, Pod>,
    /// Locked during every operation on the volume.
    state: Arc<tokio::sync::Mutex<State>>,
}

#[derive(Default)]
struct State {
    /// Set before the request, which may take effect although its response is lost.
    attached: bool,
    mounted: Option<FileSystem>,
    /// The size to which the file system has been grown since it was mounted.
    bytes: u64,
}

impl PersistentVolumes {
    /// Also starts the task that expands and detaches volumes.
    pub(crate) fn start(control_plane: ControlPlane, recorder: Recorder) -> Arc<Self> {
        let volumes = Arc::new(Self { control_plane, recorder, volumes: Mutex::default() });
        let synced = volumes.clone();
        runtime::spawn(async move {
            loop {
                tokio::time::sleep(SYNC_INTERVAL).await;
                for handle in synced.handles(|_| true) {
                    synced.sync(&handle).await;
                }
            }
        });
        volumes
    }

    /// Mounts a volume for a Pod and returns its directory. The caller calls [`release`](Self::release) even on failure.
    pub(crate) async fn acquire(&self, pod: &Pod, handle: &str, options: Vec<String>) -> Result<PathBuf, BoxError> {
        let state = {
            let mut volumes = self.volumes();
            let volume = volumes.entry(handle.to_owned()).or_default();
            let user = Pod { metadata: pod.metadata.clone(), ..Pod::default() };
            volume.users.insert(pod.metadata.uid.clone().unwrap_or_default(), user);
            volume.state.clone()
        };
        let mut state = state.lock_owned().await;
        if let Some(mounted) = state.mounted.clone() {
            return blocking(move || mounted.data_directory()).await;
        }
        state.attached = true;
        // The control plane accepts only handles that are plain file names.
        let Attachment { address, bytes } = self.attach(handle).await?;
        let mount_point = Path::new(MOUNT_ROOT).join(handle);
        // The closure owns the lock, so the state stays correct if the caller is cancelled.
        blocking(move || {
            let mounted = FileSystem::mount(address, mount_point, &options)?;
            // The next sync retries and reports a failure.
            state.bytes = mounted.grow(bytes).map_or(0, |()| bytes);
            state.mounted.insert(mounted).data_directory()
        })
        .await
    }

    /// Writes the cached data of a Pod's volumes to the host's disk.
    pub(crate) async fn flush(&self, pod_uid: &str) {
        for handle in self.handles(|volume| volume.users.contains_key(pod_uid)) {
            let mount_point = Path::new(MOUNT_ROOT).join(&handle);
            if let Err(error) = blocking(move || file_system::flush(&mount_point)).await {
                self.warn(&handle, "VolumeFlushFailed", &error);
            }
        }
    }

    /// Detaches the volumes of a stopped Pod that no other Pod uses.
    pub(crate) async fn release(&self, pod_uid: &str) {
        for handle in self.handles(|volume| volume.users.remove(pod_uid).is_some() && volume.users.is_empty()) {
            self.sync(&handle).await;
        }
    }

    async fn sync(&self, handle: &str) {
        let Some(shared) = self.volumes().get(handle).map(|volume| volume.state.clone()) else { return };
        let mut state = shared.lock().await;
        let is_unused = |volume: &Volume| Arc::ptr_eq(&volume.state, &shared) && volume.users.is_empty();
        if !self.volumes().get(handle).is_some_and(is_unused) {
            if let Err(error) = self.expand(handle, &mut state).await {
                self.warn(handle, "FileSystemResizeFailed", &error);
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

    async fn detach(&self, handle: &str, state: &mut State) -> Result<(), BoxError> {
        if let Some(mounted) = state.mounted.clone() {
            // A short-lived Pod may have completed an expansion between two syncs.
            self.report_size(handle, state.bytes).await;
            blocking(move || mounted.unmount()).await?;
            state.mounted = None;
        }
        if state.attached {
            match self.control_plane.call(SERVICE, &Request::Detach { handle: handle.to_owned() }).await {
                // An invalid handle was never attached.
                Err(error) if error.api().is_some_and(|error| error.code == 400) => {}
                result => result?,
            }
            state.attached = false;
        }
        Ok(())
    }

    async fn expand(&self, handle: &str, state: &mut State) -> Result<(), BoxError> {
        let Some(mounted) = state.mounted.clone() else { return Ok(()) };
        if self.report_size(handle, state.bytes).await > Some(state.bytes) {
            let bytes = self.attach(handle).await?.bytes;
            blocking(move || mounted.rescan().and_then(|()| mounted.grow(bytes))).await?;
            state.bytes = bytes;
            self.report_size(handle, bytes).await;
        }
        Ok(())
    }

    /// Returns the size of the volume, or `None` if the control plane is unavailable.
    async fn report_size(&self, handle: &str, bytes: u64) -> Option<u64> {
        self.control_plane.call(SERVICE, &Request::ReportSize { handle: handle.to_owned(), bytes }).await.ok()
    }

    fn warn(&self, handle: &str, reason: &'static str, error: &BoxError) {
        for pod in self.volumes().get(handle).into_iter().flat_map(|volume| volume.users.values()) {
            self.recorder.pod(pod, None, true, reason, format!("volume {handle}: {}", error_chain(&**error)));
        }
    }

    fn handles(&self, select: impl Fn(&mut Volume) -> bool) -> Vec<String> {
        self.volumes().iter_mut().filter_map(|(handle, volume)| select(volume).then(|| handle.clone())).collect()
    }

    fn volumes(&self) -> MutexGuard<'_, BTreeMap<String, Volume>> {
        self.volumes.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Flushes every mounted volume, and returns the first error afterwards.
pub(crate) async fn flush_all() -> Result<(), BoxError> {
    blocking(|| {
        let mut result = Ok(());
        for mount_point in std::fs::read_dir(MOUNT_ROOT).into_iter().flatten().flatten() {
            result = result.and(file_system::flush(&mount_point.path()));
        }
        result
    })
    .await
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> io::Result<T> + Send + 'static) -> Result<T, BoxError> {
    Ok(runtime::spawn_blocking(work).await??)
}
