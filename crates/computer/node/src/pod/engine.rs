//! What a worker needs of images and containers, so that it can be tested without either.

use crate::container::{ContainerSpec, ExitStatus, Started};
use crate::image::{PreparedImage, RegistryAuth};
use async_trait::async_trait;
use oci::registry::Warn;
use std::path::PathBuf;
use std::time::Duration;

/// Images and containers.
#[async_trait]
pub(crate) trait Engine: Send + Sync + 'static {
    /// Returns an image that is available without contacting a registry.
    async fn find_image(&self, name: &str) -> Result<Option<PreparedImage>, String>;
    /// Pulls an image, trying the credentials in order.
    async fn pull_image(
        &self,
        name: &str,
        credentials: Vec<RegistryAuth>,
        warn: Warn<'_>,
    ) -> Result<PreparedImage, String>;
    /// Starts a container.
    async fn start(&self, spec: &ContainerSpec) -> Result<Started, String>;
    /// Starts the container that holds the processes of all others of a Pod; its ID.
    async fn pause(&self, pod_uid: String, network: Option<PathBuf>, log: PathBuf) -> Result<String, String>;
    /// The file of a running container's namespace of this kind, such as `pid`.
    fn namespace(&self, id: &str, kind: &str) -> Result<PathBuf, String>;
    /// The directory with what a running container has written outside its volumes.
    fn written(&self, id: &str) -> Option<PathBuf>;
    /// Waits for a container's end; `None` when it is unknown.
    async fn wait(&self, id: &str) -> Option<ExitStatus>;
    /// Asks a container to end, if it runs.
    fn stop(&self, id: &str);
    /// Kills everything in a container.
    fn kill(&self, id: &str);
    /// Removes a container that has ended.
    async fn remove(&self, id: &str);
    /// Runs a command in a container: its exit code and what it said.
    async fn run(&self, id: &str, command: Vec<String>, limit: Duration) -> Result<(i32, String), String>;
}
