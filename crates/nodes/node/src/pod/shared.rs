//! The IPC namespace, shared memory and optional PID namespace that a Pod's containers share.

use super::context::Context;
use super::ephemeral::ephemeral_containers;
use super::sandbox::PodSandbox;
use crate::container::NODE_NAMESPACES;
use k8s_openapi::api::core::v1::{Pod, PodSpec};
use os_linux::namespace::{Namespace, within_new};
use rustix::mount::{MountFlags, UnmountFlags, mount, mount_bind, unmount};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::Mutex;

/// Mount points in the Pod's directory for its IPC namespace and its [`SHM_PATH`].
const IPC_FILE: &str = "ipc";
const SHM_DIRECTORY: &str = "shm";

/// The mount point of POSIX shared memory.
pub(super) const SHM_PATH: &str = "/dev/shm";

/// The namespaces that a container joins. `None` creates a new one.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct SharedNamespaces {
    pub(super) ipc: Option<PathBuf>,
    pub(super) pid: Option<PathBuf>,
}

fn is_enabled(pod: &Pod, field: impl Fn(&PodSpec) -> Option<bool>) -> bool {
    pod.spec.as_ref().and_then(field) == Some(true)
}

/// The pause container that holds a Pod's shared PID namespace. It is started on demand, and again if it has exited.
#[derive(Clone, Debug, Default)]
pub(crate) struct PauseContainer(Arc<Mutex<Option<String>>>);

impl PauseContainer {
    async fn namespace_path(&self, context: &Context, pod: &Pod, network: Option<PathBuf>) -> Result<PathBuf, String> {
        let mut pause_id = self.0.lock().await;
        if let Some(id) = &*pause_id {
            if let Ok(namespace) = context.engine.namespace_path(id, "pid") {
                return Ok(namespace);
            }
            context.engine.remove(id).await;
        }
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let id = pause_id.insert(
            context.engine.start_pause_container(uid, network, pod_directory(context, pod).join("pause.log")).await?,
        );
        context.engine.namespace_path(id, "pid")
    }

    /// Removes the container, if there is one.
    pub(super) async fn remove(self, context: &Context) {
        if let Some(id) = self.0.lock().await.take() {
            context.engine.remove(&id).await;
        }
    }
}

/// The namespaces that a container joins.
pub(super) async fn shared_namespaces(
    context: &Context,
    pod: &Pod,
    container_name: &str,
    sandbox: &PodSandbox,
) -> Result<SharedNamespaces, String> {
    let node_namespace = |kind| Some(Path::new(NODE_NAMESPACES).join(kind));
    let ipc = match &context.pod_networks {
        _ if is_enabled(pod, |spec| spec.host_ipc) => node_namespace("ipc"),
        Some(_) => Some(pod_directory(context, pod).join(IPC_FILE)),
        None => None,
    };
    let pid = if is_enabled(pod, |spec| spec.host_pid) {
        node_namespace("pid")
    } else if let Some(target) = target_container_id(context, pod, container_name)? {
        Some(context.engine.namespace_path(&target, "pid")?)
    } else if is_enabled(pod, |spec| spec.share_process_namespace) {
        let network = sandbox.network.as_ref().map(|network| network.namespace.clone());
        Some(sandbox.pause.namespace_path(context, pod, network).await?)
    } else {
        None
    };
    Ok(SharedNamespaces { ipc, pid })
}

/// Returns the ID of the container named by an ephemeral container's `targetContainerName`.
fn target_container_id(context: &Context, pod: &Pod, container_name: &str) -> Result<Option<String>, String> {
    let spec = ephemeral_containers(pod).find(|container| container.name == container_name);
    let target = spec.and_then(|spec| spec.target_container_name.as_deref()).filter(|target| !target.is_empty());
    let Some(target) = target else { return Ok(None) };
    let metadata = &pod.metadata;
    let or_empty = |value: &Option<String>| value.clone().unwrap_or_default();
    let view =
        context.pod_views.get(&or_empty(&metadata.namespace), &or_empty(&metadata.name), &or_empty(&metadata.uid));
    let container_id = view.and_then(|view| view.containers.get(target)?.id.clone());
    container_id.map(Some).ok_or_else(|| format!("unable to find target container {target}"))
}

/// Returns the directory to mount at [`SHM_PATH`]. With `None`, each container gets a private one.
pub(super) fn shared_memory_dir(context: &Context, pod: &Pod) -> Option<PathBuf> {
    let pod_shm = || context.pod_networks.as_ref().map(|_| pod_directory(context, pod).join(SHM_DIRECTORY));
    if is_enabled(pod, |spec| spec.host_ipc) { Some(SHM_PATH.into()) } else { pod_shm() }
}

fn pod_directory(context: &Context, pod: &Pod) -> PathBuf {
    context.pod_dir(pod.metadata.uid.as_deref().unwrap_or_default())
}

/// Creates the IPC namespace and shared memory in the Pod's directory. Blocks.
pub(super) fn create(directory: &Path) -> io::Result<()> {
    remove(directory);
    let (shm_dir, namespace) = (directory.join(SHM_DIRECTORY), directory.join(IPC_FILE));
    fs::create_dir_all(&shm_dir)?;
    // The pages count against the memory limit of the container that writes them.
    mount("shm", &shm_dir, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=1777,size=80%")?;
    File::create(&namespace)?;
    within_new(Namespace::Ipc, || Ok(mount_bind("/proc/thread-self/ns/ipc", &namespace)?))
}

/// Undoes [`create`]. Idempotent. Blocks.
pub(super) fn remove(directory: &Path) {
    let _ = unmount(directory.join(SHM_DIRECTORY), UnmountFlags::DETACH);
    let _ = os_linux::tree::remove(&directory.join(SHM_DIRECTORY));
    let _ = unmount(directory.join(IPC_FILE), UnmountFlags::DETACH);
}
