//! Reports the forks, imports and restores that the end of the server's process has interrupted.
//!
//! Each has a file in `operations/` of the state directory while it runs. At startup, the store shows whether the
//! operation of a remaining file took effect. If not, `doctor` reports it, and so does a cluster that was to be restored.

use crate::{Destination, Transfers};
use api::Cluster;
use apimachinery::status::ApiError;
use controller_runtime::{Client, ClientError, Patch};
use durable_files::{AtomicFile, remove_if_exists};
use gateway::{INTERRUPTED_RESTORE_ANNOTATION, INTERRUPTION_LIFETIME};
use jiff::Timestamp;
use parking_lot::Mutex;
use runtime::Shutdown;
use serde::{Deserialize, Serialize};
use serde_json::json;
use server_base::findings::{Checks, Finding};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const CHECK: &str = "operations";
const DIRECTORY: &str = "operations";
const MAX_FINDINGS: usize = 10;
const ANNOTATION_ATTEMPTS: u32 = 30;
const ANNOTATION_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Record {
    /// A noun, such as `fork`.
    operation: String,
    workspace: String,
    cluster: String,
    started_at: Timestamp,
    /// The content revision of the existing cluster, for a restore in place.
    replaced_revision: Option<String>,
}

impl Record {
    fn is_recent(&self) -> bool {
        Timestamp::now().duration_since(self.started_at) < INTERRUPTION_LIFETIME
    }

    fn finding(&self) -> Finding {
        let Self { operation, workspace, cluster, started_at, .. } = self;
        let result = if self.replaced_revision.is_some() { "has its earlier content" } else { "was not created" };
        let message = format!(
            "the {operation} of {started_at:.0} was interrupted, so the cluster {cluster} in {workspace} {result}"
        );
        Finding::warning(CHECK, message, "repeat the command, or tell the cluster's owner to")
    }
}

/// The operations of this host. Clones share the same state.
#[derive(Clone)]
pub(crate) struct Operations {
    directory: PathBuf,
    client: Client,
    shutdown: Shutdown,
    /// By the path of their file.
    interrupted: Arc<Mutex<BTreeMap<PathBuf, Record>>>,
}

/// Deletes the file of an operation on drop, unless the server is stopping.
pub(crate) struct Running {
    path: PathBuf,
    shutdown: Shutdown,
}

impl Drop for Running {
    fn drop(&mut self) {
        if !self.shutdown.is_triggered() {
            // The next start examines a file that remains.
            let _ = remove_if_exists(&self.path);
        }
    }
}

impl Operations {
    pub(crate) fn new(state_dir: &Path, client: Client, shutdown: Shutdown) -> Self {
        Self { directory: state_dir.join(DIRECTORY), client, shutdown, interrupted: Arc::default() }
    }

    /// Records an operation that creates a cluster. It replaces the record of an earlier one with that destination.
    pub(crate) async fn begin(&self, operation: &str, destination: &Destination) -> Running {
        self.write(operation, destination, None).await
    }

    /// A full disk must not prevent the operation, so a failure is only logged.
    async fn write(&self, operation: &str, destination: &Destination, replaced_revision: Option<String>) -> Running {
        let record = Record {
            operation: operation.to_owned(),
            workspace: destination.workspace.clone(),
            cluster: destination.name.clone(),
            started_at: Timestamp::now(),
            replaced_revision,
        };
        // The name is not validated yet.
        let path = self.directory.join(atproto::sha256_base64url(format!("{}/{}", record.workspace, record.cluster)));
        self.interrupted.lock().remove(&path);
        let running = Running { path: path.clone(), shutdown: self.shutdown.clone() };
        let write = move || {
            DirBuilder::new().recursive(true).mode(0o700).create(durable_files::parent_directory(&path))?;
            AtomicFile::new(path).write(serde_json::to_vec(&record)?)
        };
        if let Ok(Err(error)) = runtime::spawn_blocking(write).await {
            tracing::warn!(%error, "cannot record the start of a {operation}");
        }
        running
    }

    pub(crate) fn register_check(&self, checks: &Checks) {
        checks.register_with(CHECK, self.interrupted.clone(), |interrupted| {
            let interrupted = interrupted.lock();
            let recent = interrupted.values().filter(|record| record.is_recent());
            std::future::ready(recent.take(MAX_FINDINGS).map(Record::finding).collect())
        });
    }

    /// Removes the note of an interrupted restore from a cluster that has now been restored.
    pub(crate) async fn clear_annotation(&self, destination: &Destination, cluster: &Cluster) {
        if !cluster.metadata.annotations.iter().any(|all| all.contains_key(INTERRUPTED_RESTORE_ANNOTATION)) {
            return;
        }
        if let Err(error) = self.annotate(&destination.workspace, &destination.name, None).await {
            tracing::warn!(cluster = destination.name, %error, "cannot remove the note of an interrupted restore");
        }
    }

    async fn annotate(&self, workspace: &str, cluster: &str, started_at: Option<Timestamp>) -> Result<(), ClientError> {
        let patch = Patch::Merge(json!({"metadata": {"annotations": {INTERRUPTED_RESTORE_ANNOTATION: started_at}}}));
        self.client.cluster(workspace).patch::<Cluster>("", cluster, &patch).await.map(drop)
    }

    /// The replica that owns the workspace may not be ready yet.
    async fn annotate_with_retries(self, path: PathBuf) {
        for _ in 0..ANNOTATION_ATTEMPTS {
            let Some(record) = self.interrupted.lock().get(&path).cloned() else { return };
            match self.annotate(&record.workspace, &record.cluster, Some(record.started_at)).await {
                Err(error) if !error.is_not_found() => tokio::time::sleep(ANNOTATION_INTERVAL).await,
                _ => return,
            }
        }
    }
}

impl Transfers {
    /// Records the restore in place of an existing cluster.
    pub(crate) async fn begin_replacement(
        &self,
        destination: &Destination,
        logical_cluster: &str,
    ) -> Result<Running, ApiError> {
        let revision = self.content_revision(logical_cluster).await?;
        Ok(self.operations.write("restore", destination, Some(revision.0.to_string())).await)
    }

    /// Examines the files that an earlier process has left. Call this before the first operation.
    pub(crate) async fn find_interruptions(&self) {
        let operations = &self.operations;
        let files = fs::read_dir(&operations.directory).into_iter().flatten().flatten();
        for path in Vec::from_iter(files.map(|file| file.path())) {
            let record = fs::read(&path).ok().and_then(|json| serde_json::from_slice(&json).ok());
            let Some(record) = record.filter(Record::is_recent) else {
                let _ = remove_if_exists(&path);
                continue;
            };
            match self.has_had_no_effect(&record).await {
                Ok(true) => {
                    tracing::warn!("{}", record.finding().message);
                    let is_in_place = record.replaced_revision.is_some();
                    operations.interrupted.lock().insert(path.clone(), record);
                    if is_in_place {
                        let annotate = operations.clone().annotate_with_retries(path);
                        let shutdown = operations.shutdown.clone();
                        runtime::spawn(async move { shutdown.unless_triggered(annotate).await });
                    }
                }
                Ok(false) => drop(remove_if_exists(&path)),
                Err(error) => tracing::warn!(%error, "cannot examine an unfinished {}", record.operation),
            }
        }
    }

    async fn has_had_no_effect(&self, record: &Record) -> Result<bool, ApiError> {
        let cluster = self.find_cluster(&record.workspace, &record.cluster).await?;
        let Some(replaced_revision) = &record.replaced_revision else { return Ok(cluster.is_none()) };
        let Some(logical_cluster) = cluster.and_then(|cluster| cluster.status.logical_cluster) else {
            return Ok(false);
        };
        match self.registry.content_revision(&logical_cluster).await {
            Ok(revision) => Ok(revision.is_some_and(|revision| revision.0.to_string() == *replaced_revision)),
            // The restore is committed, so the server finishes it.
            Err(error) if error.code == 409 => Ok(false),
            Err(error) => Err(error),
        }
    }
}
