//! What the containers of a Pod share beside its network and its volumes: messages and memory between processes, and the
//! processes themselves if the Pod says so.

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

/// Files in the Pod's directory: its IPC namespace, and what it has at [`SHM`].
const IPC_FILE: &str = "ipc";
const SHM_DIRECTORY: &str = "shm";

/// Where processes find memory to share.
pub(super) const SHM: &str = "/dev/shm";

/// Namespaces that a container joins; without one it has its own.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Joined {
    pub(super) ipc: Option<PathBuf>,
    pub(super) pid: Option<PathBuf>,
}

fn says(pod: &Pod, field: impl Fn(&PodSpec) -> Option<bool>) -> bool {
    pod.spec.as_ref().and_then(field) == Some(true)
}

/// The container whose PID namespace all others of a Pod join, if they do. It is started when it is needed: first, and again
/// after somebody ended it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Pause(Arc<Mutex<Option<String>>>);

impl Pause {
    async fn namespace(&self, context: &Context, pod: &Pod, network: Option<PathBuf>) -> Result<PathBuf, String> {
        let mut own = self.0.lock().await;
        if let Some(id) = &*own {
            if let Ok(namespace) = context.engine.namespace(id, "pid") {
                return Ok(namespace);
            }
            context.engine.remove(id).await;
        }
        let uid = pod.metadata.uid.clone().unwrap_or_default();
        let id = own.insert(context.engine.pause(uid, network, directory(context, pod).join("pause.log")).await?);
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
pub(super) async fn joined(context: &Context, pod: &Pod, name: &str, sandbox: &PodSandbox) -> Result<Joined, String> {
    let node = |kind| Some(Path::new(NODE_NAMESPACES).join(kind));
    let ipc = match &context.networks {
        _ if says(pod, |spec| spec.host_ipc) => node("ipc"),
        Some(_) => Some(directory(context, pod).join(IPC_FILE)),
        None => None,
    };
    let pid = if says(pod, |spec| spec.host_pid) {
        node("pid")
    } else if let Some(target) = target(context, pod, name)? {
        Some(context.engine.namespace(&target, "pid")?)
    } else if says(pod, |spec| spec.share_process_namespace) {
        let network = sandbox.network.as_ref().map(|network| network.namespace.clone());
        Some(sandbox.pause.namespace(context, pod, network).await?)
    } else {
        None
    };
    Ok(Joined { ipc, pid })
}

/// The running container that an ephemeral one was added to look into.
fn target(context: &Context, pod: &Pod, name: &str) -> Result<Option<String>, String> {
    let own = ephemeral(pod).find(|container| container.name == name);
    let target = own.and_then(|own| own.target_container_name.as_deref()).filter(|target| !target.is_empty());
    let Some(target) = target else { return Ok(None) };
    let metadata = &pod.metadata;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let view = context.views.get(&text(&metadata.namespace), &text(&metadata.name), &text(&metadata.uid));
    let running = view.and_then(|view| view.containers.get(target)?.id.clone());
    running.map(Some).ok_or_else(|| format!("unable to find target container {target}"))
}

/// The directory of the node that a Pod's containers have at [`SHM`]; `None` gives each its own.
pub(super) fn shared_memory(context: &Context, pod: &Pod) -> Option<PathBuf> {
    let own = || context.networks.as_ref().map(|_| directory(context, pod).join(SHM_DIRECTORY));
    if says(pod, |spec| spec.host_ipc) { Some(SHM.into()) } else { own() }
}

fn directory(context: &Context, pod: &Pod) -> PathBuf {
    context.pod_dir(pod.metadata.uid.as_deref().unwrap_or_default())
}

/// Makes the namespace and the memory that the containers of a Pod share, in the Pod's directory. Blocking.
pub(super) fn make(directory: &Path) -> io::Result<()> {
    remove(directory);
    let (memory, namespace) = (directory.join(SHM_DIRECTORY), directory.join(IPC_FILE));
    fs::create_dir_all(&memory)?;
    // The pages count against the memory limit of the container that writes them.
    mount("shm", &memory, "tmpfs", MountFlags::NOSUID | MountFlags::NODEV, c"mode=1777,size=80%")?;
    File::create(&namespace)?;
    within_new(Namespace::Ipc, || Ok(mount_bind("/proc/thread-self/ns/ipc", &namespace)?))
}

/// Undoes [`make`]; what is gone already is no error. Blocking.
pub(super) fn remove(directory: &Path) {
    let _ = unmount(directory.join(SHM_DIRECTORY), UnmountFlags::DETACH);
    let _ = os_linux::tree::remove(&directory.join(SHM_DIRECTORY));
    let _ = unmount(directory.join(IPC_FILE), UnmountFlags::DETACH);
}
