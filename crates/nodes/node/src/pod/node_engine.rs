//! Implements [`Engine`] with the node's image manager and container runtime.

use super::engine::Engine;
use crate::container::memory::NodeOomKills;
use crate::container::{
    ContainerSpec, ExecSpec, ExitStatus, PodSettings, Resources, Runtime, Started, pause_container,
};
use crate::image::{ImageManager, KeptImage, PreparedImage, PullError, PullPolicy, RegistryAuth};
use async_trait::async_trait;
use oci::registry::Warn;
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::sync::watch;

/// Maximum output captured from each stream of a command.
const MAX_OUTPUT_BYTES: u64 = 8 * 1024;

/// The production [`Engine`].
#[derive(Clone)]
pub(crate) struct NodeEngine {
    pub(crate) runtime: Runtime,
    pub(crate) images: Arc<ImageManager>,
    /// Becomes true when the preloaded images have been imported.
    pub(crate) images_imported: watch::Receiver<bool>,
}

#[async_trait]
impl Engine for NodeEngine {
    async fn find_image(&self, name: &str) -> Result<Option<PreparedImage>, PullError> {
        // The image may be in an archive that is still being imported.
        let _ = self.images_imported.clone().wait_for(|imported| *imported).await;
        self.images.find(name).await.map_err(PullError::from_manager)
    }

    async fn find_kept_image(
        &self,
        revision: String,
        name: &str,
        policy: PullPolicy,
    ) -> Result<Option<KeptImage>, PullError> {
        let _ = self.images_imported.clone().wait_for(|imported| *imported).await;
        self.images.find_kept(revision, name, policy).await.map_err(PullError::from_manager)
    }

    async fn pull_image(
        &self,
        name: &str,
        credentials: Vec<RegistryAuth>,
        warn: Warn<'_>,
    ) -> Result<PreparedImage, PullError> {
        self.images.pull(name, credentials, warn).await.map_err(PullError::from_manager)
    }

    fn is_image_mounted(&self, target: &Path) -> bool {
        self.images.volumes.is_mounted(target)
    }

    async fn mount_image(&self, image: PreparedImage, target: PathBuf) -> Result<(), String> {
        let images = self.images.clone();
        let mounted = runtime::spawn_blocking(move || images.volumes.mount(image.layers, target)).await;
        mounted.unwrap_or_else(|panic| Err(panic.into())).map_err(|error| error.to_string())
    }

    async fn start(&self, spec: &ContainerSpec, pod: &PodSettings) -> Result<Started, String> {
        self.runtime.start_in_pod(spec, pod).await.map_err(|error| runtime::error_chain(&error))
    }

    fn resize(&self, id: &str, resources: &Resources, pod_resources: &Resources) -> Result<(), String> {
        self.runtime.resize(id, resources, pod_resources).map_err(|error| runtime::error_chain(&error))
    }

    async fn start_pause_container(
        &self,
        pod_uid: String,
        network_namespace: Option<PathBuf>,
        log_path: PathBuf,
    ) -> Result<String, String> {
        let spec = pause_container(self.runtime.options(), pod_uid, network_namespace, log_path);
        Ok(self.start(&spec, &PodSettings::default()).await?.id)
    }

    fn namespace_path(&self, id: &str, kind: &str) -> Result<PathBuf, String> {
        self.runtime.namespace(id, kind).map_err(|error| runtime::error_chain(&error).to_string())
    }

    fn writable_layer(&self, id: &str) -> Option<PathBuf> {
        Some(self.runtime.writable_layer(id))
    }

    fn node_oom_kills(&self, id: &str) -> Option<NodeOomKills> {
        self.runtime.node_oom_kills(id)
    }

    async fn wait(&self, id: &str) -> Option<ExitStatus> {
        self.runtime.wait(id).await.ok()
    }

    fn stop(&self, id: &str) {
        if let Err(error) = self.runtime.stop(id) {
            tracing::debug!(error = runtime::error_chain(&error), "cannot stop a container");
        }
    }

    fn kill(&self, id: &str) {
        if let Err(error) = self.runtime.kill_all(id) {
            tracing::debug!(error = runtime::error_chain(&error), "cannot kill a container");
        }
    }

    async fn remove(&self, id: &str) {
        if let Err(error) = self.runtime.remove(id).await {
            tracing::warn!(error = runtime::error_chain(&error), "cannot remove a container");
        }
    }

    async fn exec(&self, id: &str, command: Vec<String>, timeout: Duration) -> Result<(i32, String), String> {
        let spec = ExecSpec { command, tty: false, stdin: false };
        let mut session =
            self.runtime.exec(id, &spec).await.map_err(|error| runtime::error_chain(&error).to_string())?;
        let control = session.control();
        let (stdout, stderr) = (session.stdout.take(), session.stderr.take());
        let read_output = |stream: Option<crate::container::Reader>| async {
            let mut text = Vec::new();
            if let Some(mut stream) = stream {
                let _ = (&mut stream).take(MAX_OUTPUT_BYTES).read_to_end(&mut text).await;
                // Discard the rest, so that the process does not block on a full pipe.
                let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
            }
            text
        };
        let completion = async { tokio::join!(read_output(stdout), read_output(stderr), control.wait()) };
        match tokio::time::timeout(timeout, completion).await {
            Ok((mut output, stderr_output, Some(status))) => {
                output.extend_from_slice(&stderr_output);
                Ok((status.code, String::from_utf8_lossy(&output).into_owned()))
            }
            Ok(_) => Err("the command's exit status is unavailable".to_owned()),
            Err(_) => {
                let _ = control.signal(Signal::KILL);
                Err(format!("command timed out after {timeout:?}"))
            }
        }
    }
}
