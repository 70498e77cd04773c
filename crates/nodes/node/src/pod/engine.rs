//! The interface from Pod workers to the image store and container runtime. Tests use a fake.

use crate::container::memory::NodeOomKills;
use crate::container::{ContainerSpec, ExitStatus, PodSettings, Resources, Started};
use crate::image::{KeptImage, PreparedImage, PullError, PullPolicy, RegistryAuth};
use async_trait::async_trait;
use oci::registry::Warn;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Image and container operations.
#[async_trait]
pub(crate) trait Engine: Send + Sync + 'static {
    /// Returns an image that is available without contacting a registry.
    async fn find_image(&self, name: &str) -> Result<Option<PreparedImage>, PullError>;
    /// Returns the image that the Pods of a revision ran under `name` before the cluster slept.
    async fn find_kept_image(
        &self,
        revision: String,
        name: &str,
        policy: PullPolicy,
    ) -> Result<Option<KeptImage>, PullError>;
    /// Pulls an image, trying the credentials in order.
    async fn pull_image(
        &self,
        name: &str,
        credentials: Vec<RegistryAuth>,
        warn: Warn<'_>,
    ) -> Result<PreparedImage, PullError>;
    /// Whether an image volume is mounted at `target`.
    fn is_image_mounted(&self, target: &Path) -> bool;
    /// Mounts an image read-only. The image is kept until `target` is unmounted and removed.
    async fn mount_image(&self, image: PreparedImage, target: PathBuf) -> Result<(), String>;
    /// Starts a container.
    async fn start(&self, spec: &ContainerSpec, pod: &PodSettings) -> Result<Started, String>;
    /// Changes the limits of a running container and of its Pod.
    fn resize(&self, id: &str, resources: &Resources, pod_resources: &Resources) -> Result<(), String>;
    /// Starts a Pod's pause container and returns its ID.
    async fn start_pause_container(
        &self,
        pod_uid: String,
        network_namespace: Option<PathBuf>,
        log_path: PathBuf,
    ) -> Result<String, String>;
    /// Returns the path of a running container's namespace, such as `pid`.
    fn namespace_path(&self, id: &str, kind: &str) -> Result<PathBuf, String>;
    /// Returns the directory of a container's writable layer.
    fn writable_layer(&self, id: &str) -> Option<PathBuf>;
    /// Returns the container's processes that the kernel has killed because the node was out of memory.
    fn node_oom_kills(&self, id: &str) -> Option<NodeOomKills>;
    /// Waits for a container to exit. Returns `None` if the container is unknown.
    async fn wait(&self, id: &str) -> Option<ExitStatus>;
    /// Sends a container its stop signal.
    fn stop(&self, id: &str);
    /// Kills all processes of a container.
    fn kill(&self, id: &str);
    /// Removes an exited container.
    async fn remove(&self, id: &str);
    /// Runs a command in a container and returns its exit code and output.
    async fn exec(&self, id: &str, command: Vec<String>, timeout: Duration) -> Result<(i32, String), String>;
}
