//! The IPC namespace, shared memory and optional PID namespace that a Pod's containers share.

use super::context::Context;
use super::ephemeral::ephemeral;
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

/// Mount points in the Pod's directory for its IPC namespace and its [`SHM`].
const IPC_FILE: &str = "ipc";
const SHM_DIRECTORY: &str = "shm";

/// The mount point of POSIX shared memory.
pub(super) const SHM: &str = "/dev/shm";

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
pub(crate) struct Pause(Arc<Mutex<Option<String>>>);

impl Pause {
    async fn namespace(&self, context: &Context, pod: &Pod, network: Option<PathBuf>) -> Result<PathBuf, String> {
        let mut pause_id = self.0.lock().await;
        if let Some(id) = &*pause_id {
            if let Ok(namespace) = context.engine.namespace(id, "pid") {
                return Ok(namespace);
            }
            context.engine.remove(id).await;
        }
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let id = pause_id.insert(context.engine.pause(uid, network, directory(context, pod).join("pause.log")).await?);
        context.engine.namespace(id, "pid")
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
    name: &str,
    sandbox: &PodSandbox,
) -> Result<SharedNamespaces, String> {
    let node = |kind| Some(Path::new(NODE_NAMESPACES).join(kind));
    let ipc = match &context.networks {
        _ if is_enabled(pod, |spec| spec.host_ipc) => node("ipc"),
        Some(_) => Some(directory(context, pod).join(IPC_FILE)),
        None => None,
    };
    let pid = if is_enabled(pod, |spec| spec.host_pid) {
        node("pid")
    } else if let Some(target) = target(context, pod, name)? {
        Some(context.engine.namespace(&target, "pid")?)
    } else if is_enabled(pod, |spec| spec.share_process_namespace) {
        let network = sandbox.network.as_ref().map(|network| network.namespace.clone());
        Some(sandbox.pause.namespace(context, pod, network).await?)
    } else {
        None
    };
    Ok(SharedNamespaces { ipc, pid })
}

/// Returns the ID of the container named by an ephemeral container's `targetContainerName`.
fn target(context: &Context, pod: &Pod, name: &str) -> Result<Option<String>, String> {
    let spec = ephemeral(pod).find(|container| container.name == name);
    let target = spec.and_then(|spec| spec.target_container_name.as_deref()).filter(|target| !target.is_empty());
    let Some(target) = target else { return Ok(None) };
    let metadata = &pod.metadata;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let view = context.views.get(&text(&metadata.namespace), &text(&metadata.name), &text(&metadata.uid));
    let running = view.and_then(|view| view.containers.get(target)?.id.clone());
    running.map(Some).ok_or_else(|| format!("unable to find target container {target}"))
}

/// Returns the directory to mount at [`SHM`]. With `None`, each container gets a private one.
pub(super) fn shared_memory(context: &Context, pod: &Pod) -> Option<PathBuf> {
    let pod_shm = || context.networks.as_ref().map(|_| directory(context, pod).join(SHM_DIRECTORY));
    if is_enabled(pod, |spec| spec.host_ipc) { Some(SHM.into()) } else { pod_shm() }
}

fn directory(context: &Context, pod: &Pod) -> PathBuf {
    context.pod_dir(pod.metadata.uid.as_deref().unwrap_or_default())
}

/// Creates the IPC namespace and shared memory in the Pod's directory. Blocks.
pub(super) fn create(directory: &Path) -> io::Result<()> {
    remove(directory);
    let (memory, namespace) = (directory.join(SHM_DIRECTORY), directory.join(IPC_FILE));
    fs::create_dir_all(&memory)?;
    // The pages count against the memory limit of the container that writes them.
    mount("shm", &memory, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=1777,size=80%")?;
    File::create(&namespace)?;
    within_new(Namespace::Ipc, || Ok(mount_bind("/proc/thread-self/ns/ipc", &namespace)?))
}

/// Undoes [`create`]. Idempotent. Blocks.
pub(super) fn remove(directory: &Path) {
    let _ = unmount(directory.join(SHM_DIRECTORY), UnmountFlags::DETACH);
    let _ = os_linux::tree::remove(&directory.join(SHM_DIRECTORY));
    let _ = unmount(directory.join(IPC_FILE), UnmountFlags::DETACH);
}
