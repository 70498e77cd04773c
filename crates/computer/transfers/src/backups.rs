//! Backs up the server to a repository, on a schedule and at the operator's request.
//!
//! Every replica can read the repository, and the leader runs the schedule. The results are in the store, so the
//! schedule continues after a restart or a failover.

mod findings;
mod schedule;
mod status;

pub use status::{is_drill, mark_as_drill};

use crate::Settings;
use anyhow::{Context, Result, ensure};
use apimachinery::status::ApiError;
use apiserver::request::RequestInfo;
use backup::Disk;
use backup::repository::{BackupInfo, ClusterInfo, Location, Repository, Retention, Source, Verification};
use jiff::Timestamp;
use metrics::Metrics;
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use server_base::encryption;
use server_base::findings::Checks;
use status::{Operation, Status};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::{Entry, Store};
use tokio::sync::{Mutex, Notify};

/// The limit of the damaged files and of the omissions that a response names for one backup.
const MAX_LISTED_FILES: usize = 200;

/// The configuration of the backups to a repository.
#[derive(Clone, Debug)]
pub struct BackupConfig {
    /// The repository.
    pub location: Location,
    /// The time between the starts of two backups. With zero, only the operator starts one.
    pub interval: Duration,
    /// The time between two verifications of the whole repository. With zero, only the operator starts one.
    pub verify_interval: Duration,
    /// The backups to keep.
    pub retention: Retention,
}

impl BackupConfig {
    /// Fails if the repository would be lost with `state_dir`.
    pub fn validate(&self, state_dir: &Path) -> Result<()> {
        let Some(directory) = self.location.directory() else { return Ok(()) };
        ensure!(
            !directory.starts_with(state_dir),
            "--backup-to names a directory in the state directory, which would be lost with it; choose another disk"
        );
        ensure!(!directory.is_file(), "--backup-to names the file {}; it needs a directory", directory.display());
        Ok(())
    }
}

/// The repository of a server that has one.
pub(crate) struct Target {
    pub(crate) repository: Repository,
    config: BackupConfig,
    /// Whether the store was restored with `--drill`. The repository is then read-only.
    is_drill: bool,
    state_dir: PathBuf,
    key_file: PathBuf,
    active_key_id: String,
}

impl Target {
    /// Whether the repository is a directory on the file system of the state directory.
    fn shares_file_system(&self) -> bool {
        let device = |path: &Path| path.metadata().ok().map(|metadata| metadata.dev());
        self.config.location.directory().and_then(device).is_some_and(|own| Some(own) == device(&self.state_dir))
    }
}

/// Opens the configured repository, without a request to it.
pub(crate) async fn open(config: &Settings<'_>, store: &dyn Store, shutdown: Shutdown) -> Result<Option<Target>> {
    let Some(backups) = config.backups.cloned() else { return Ok(None) };
    let state_dir = config.state_dir.to_owned();
    let key_file = encryption::settings(&state_dir, config.key_file).key_file;
    let keys = encryption::read_keys(&key_file).context("cannot read the key that encrypts the backups")?;
    let active_key_id = keys.last().map(vault::Key::id).unwrap_or_default();
    let scratch = Disk { state_dir: state_dir.clone(), min_free_bytes: config.volumes.min_free_bytes, shutdown };
    let (repository, is_drill) = (Repository::open(&backups.location, keys, scratch)?, status::is_drill(store).await?);
    let repository = if is_drill { repository.read_only() } else { repository };
    Ok(Some(Target { repository, config: backups, is_drill, state_dir, key_file, active_key_id }))
}

/// Takes, verifies and prunes the backups of this server.
pub(crate) struct Backups {
    target: Target,
    source: Source,
    store: Arc<dyn Store>,
    metrics: Arc<Metrics>,
    /// Serializes the operations of this process, and their updates of the status.
    operation_lock: Mutex<()>,
    /// Wakes the schedule after a request has changed the status.
    status_changed: Notify,
}

impl Backups {
    pub(crate) fn new(target: Target, source: Source, store: Arc<dyn Store>, metrics: Arc<Metrics>) -> Arc<Self> {
        let source = source.with_cluster_decoder(describe_cluster);
        Arc::new(Self { target, source, store, metrics, operation_lock: Mutex::new(()), status_changed: Notify::new() })
    }

    /// Adds the check `backups` to `doctor`.
    pub(crate) fn register_check(self: &Arc<Self>, checks: &Checks) {
        let backups = self.clone();
        checks.register(findings::CHECK, move || {
            let backups = backups.clone();
            async move { findings::of_target(&backups.target, backups.status().await) }
        });
    }

    /// Starts the schedule. Only the leader calls this.
    pub(crate) fn start_schedule(self: &Arc<Self>, tasks: &mut TaskSet) {
        if self.target.is_drill {
            tracing::warn!("this server is a drill copy, so it takes no backups and only reads the repository");
            return;
        }
        let backups = self.clone();
        server_base::tasks::spawn_until_shutdown(tasks, "backups", move || schedule::run(backups.clone()));
    }

    async fn status(&self) -> Result<Status> {
        let mut status = Status::load(&*self.store, &self.target.repository.to_string()).await?;
        status.active_key_id.clone_from(&self.target.active_key_id);
        Ok(status)
    }

    /// Runs `work`, and records its error and its uploads. The caller holds the lock, and saves the status.
    async fn observe<T>(
        &self,
        operation: Operation,
        status: &mut Status,
        work: impl Future<Output = backup::Result<T>>,
    ) -> backup::Result<T> {
        let (repository, metrics) = (&self.target.repository, &self.metrics.backups);
        let uploaded_before = repository.uploaded_bytes();
        let result = work.await;
        metrics.uploaded_bytes.inc_by(repository.uploaded_bytes() - uploaded_before);
        match &result {
            Ok(_) => drop(status.errors.remove(&operation)),
            Err(error) => {
                tracing::warn!(operation = operation.name(), %error, "an operation on the backups failed");
                metrics.failures.increment(operation.name());
                status.errors.insert(operation, error.to_string());
            }
        }
        result
    }

    /// Takes a backup, and then prunes. Also returns the bytes that the backup uploaded. The caller holds the lock.
    async fn back_up(&self) -> Result<(BackupInfo, u64)> {
        let Target { repository, config, is_drill, .. } = &self.target;
        ensure!(!is_drill, "this server is a drill copy, which never writes to a repository");
        let mut status = self.status().await?;
        let (server, uploaded_before) = (status.server.clone(), repository.uploaded_bytes());
        let result =
            self.observe(Operation::Backup, &mut status, repository.create(self.source.clone(), &server)).await;
        let uploaded_bytes = repository.uploaded_bytes() - uploaded_before;
        if let Ok(info) = &result {
            tracing::info!(id = info.id, uploaded_bytes, omissions = info.omissions.len(), "took a backup");
            status.record_backup(info);
        }
        status.save(&*self.store).await?;

        // A full repository fails every backup until it is pruned. After a failed backup, an error of the pruning is not
        // recorded, because it usually has the same cause.
        let prune = repository.prune(&server, config.retention, status.damaged.clone());
        let pruned =
            if result.is_ok() { self.observe(Operation::Prune, &mut status, prune).await } else { prune.await };
        // The backup's result does not depend on the pruning.
        if let Ok(pruned) = pruned {
            status.record_pruning(pruned);
        }
        status.save(&*self.store).await?;
        Ok((result?, uploaded_bytes))
    }

    /// The caller holds the lock.
    async fn verify(&self) -> Result<Verification> {
        let mut status = self.status().await?;
        let result = self.observe(Operation::Verify, &mut status, self.target.repository.verify()).await;
        if let Ok(verification) = &result {
            for backup in &verification.damaged {
                let (reason, files) = (backup.reason.as_deref(), backup.files.len());
                tracing::error!(id = backup.id, reason, files, "a backup is damaged; run `admin backup verify`");
            }
            status.record_verification(verification.damaged.iter().map(|backup| backup.id.clone()), Timestamp::now());
        }
        status.save(&*self.store).await?;
        Ok(result?)
    }

    /// The caller holds the lock.
    async fn delete(&self, id: &str) -> Result<()> {
        self.target.repository.expire(id).await?;
        let mut status = self.status().await?;
        status.damaged.remove(id);
        status.save(&*self.store).await
    }

    async fn respond(&self, request: Request) -> Result<Value> {
        let _lock = if matches!(request, Request::List) { None } else { Some(self.operation_lock.lock().await) };
        let repository = self.target.repository.to_string();
        Ok(match request {
            Request::List => {
                let mut listing = self.target.repository.list().await?;
                listing.backups.iter_mut().for_each(abbreviate);
                json!({"repository": repository, "server": self.status().await?.server, "listing": listing})
            }
            Request::Create => {
                let (mut info, uploaded_bytes) = self.back_up().await?;
                abbreviate(&mut info);
                json!({"repository": repository, "backup": info, "uploadedBytes": uploaded_bytes})
            }
            Request::Verify => {
                let mut verification = self.verify().await?;
                verification.damaged.iter_mut().for_each(|backup| backup.files.truncate(MAX_LISTED_FILES));
                json!({"repository": repository, "verification": verification})
            }
            Request::Delete(id) => self.delete(&id).await.map(|()| json!({"repository": repository}))?,
        })
    }
}

enum Request {
    List,
    Create,
    Verify,
    Delete(String),
}

/// Serves the operator's requests below `/transfers/backups`.
///
/// | Request | Response |
/// | --- | --- |
/// | `GET backups` | `repository`, `server` and `listing` |
/// | `POST backups` | `repository`, `backup` and `uploadedBytes` |
/// | `POST backups/verify` | `repository` and `verification` |
/// | `POST backups/delete?id=ID` | `repository` |
pub(crate) async fn serve(backups: Option<Arc<Backups>>, info: &RequestInfo) -> Result<Value, ApiError> {
    let request = match (info.verb.as_str(), info.path.as_str()) {
        ("get", "/transfers/backups") => Request::List,
        ("post", "/transfers/backups") => Request::Create,
        ("post", "/transfers/backups/verify") => Request::Verify,
        ("post", "/transfers/backups/delete") => Request::Delete(info.query("id").unwrap_or_default().to_owned()),
        _ => return Err(ApiError::no_such_path()),
    };
    let unconfigured = || ApiError::bad_request("the server has no backup repository; start it with --backup-to");
    let backups = backups.ok_or_else(unconfigured)?;
    // A separate task completes the operation even if the client disconnects.
    let task = runtime::spawn(async move {
        let response = backups.respond(request).await;
        backups.status_changed.notify_one();
        response
    });
    task.await.map_err(ApiError::internal)?.map_err(|error| ApiError::unavailable(format!("{error:#}")))
}

/// Removes the lists whose length depends on the tenants.
fn abbreviate(info: &mut BackupInfo) {
    info.clusters.clear();
    info.omissions.truncate(MAX_LISTED_FILES);
}

/// Decodes the entry `r/GROUP/clusters/WORKSPACE/_/NAME`. Returns `None` for a cluster that is being deleted.
fn describe_cluster(entry: &Entry) -> Option<ClusterInfo> {
    let workspace = str::from_utf8(&entry.key).ok()?.split('/').nth(3)?;
    let cluster = apiserver::registry::decode_stored(&entry.value).ok()??;
    let text = |pointer| Some(cluster.pointer(pointer)?.as_str()?.to_owned());
    let (name, logical_cluster) = (text("/metadata/name")?, text("/status/logicalCluster")?);
    let is_deleted = text("/metadata/deletionTimestamp").is_some();
    (!is_deleted).then(|| ClusterInfo { workspace: workspace.to_owned(), name, logical_cluster })
}
