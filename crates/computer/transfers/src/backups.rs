//! Backs up the server to a repository, on a schedule, continuously and at the operator's request.
//!
//! Every replica can read the repository, and the leader runs the schedule. The results are in the store, so the
//! schedule continues after a restart or a failover.

mod clock;
mod continuous;
mod current_state;
pub(crate) mod disabled;
mod findings;
pub(crate) mod health;
mod recovery;
mod schedule;
mod status;
mod succession;
mod window;

pub use continuous::LastMomentSaver;
pub(crate) use continuous::{DeletionSaver, Report};
pub use findings::of_stopped_server as check_offline;
pub use recovery::{RecoverySecret, record_recovery_secret};
pub use status::{is_drill, mark_as_drill};
pub use succession::{ReplacementGuard, record_predecessor};

use crate::Settings;
use crate::replicas::OtherReplicas;
use anyhow::{Context, Result, ensure};
use apimachinery::status::ApiError;
use apiserver::request::RequestInfo;
use backup::Disk;
use backup::repository::{BackupInfo, ClusterInfo, Location, Repository, Retention, Source, Verification, server_of};
use clock::BootTime;
use continuous::Continuous;
use health::{Observer, Reader};
use jiff::Timestamp;
use metrics::Metrics;
use recovery::{KeyCopies, Step};
use runtime::{Shutdown, TaskSet};
use serde_json::{Value, json};
use server_base::encryption;
use server_base::findings::Checks;
use server_base::peers::Peers;
use status::{Operation, Status};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::{Entry, KeyRange, RangeOptions, Store};
use succession::Succession;
use tokio::sync::{Mutex, MutexGuard, Notify};

/// The limit of the damaged files and of the omissions that a response names for one backup.
const MAX_LISTED_FILES: usize = 200;
const ABSENCE_FIX: &str = "mount its disk, or move it back. If it is lost for good, run `socialweb-computer admin backup \
                           create --new-repository`";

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
    /// A second handle, for the continuous backup.
    continuous_repository: Repository,
    config: BackupConfig,
    /// Whether the store was restored with `--drill`. The repository is then read-only.
    is_drill: bool,
    state_dir: PathBuf,
    key_file: PathBuf,
    active_key_id: String,
    key_copies: KeyCopies,
}

/// Opens the configured repository, without a request to it.
pub(crate) async fn open(config: &Settings<'_>, store: &dyn Store, shutdown: Shutdown) -> Result<Option<Target>> {
    let Some(backups) = config.backups.cloned() else { return Ok(None) };
    let state_dir = config.state_dir.to_owned();
    let key_file = encryption::settings(&state_dir, config.key_file).key_file;
    let keys = encryption::read_keys(&key_file).context("cannot read the key that encrypts the backups")?;
    let active_key_id = keys.last().map(vault::Key::id).unwrap_or_default();
    let key_copies = KeyCopies::read(&key_file).context("cannot read the key that encrypts the backups")?;
    let scratch = Disk { state_dir: state_dir.clone(), min_free_bytes: config.volumes.min_free_bytes, shutdown };
    let continuous_repository = Repository::open(&backups.location, keys.clone(), scratch.clone())?;
    let continuous_repository = continuous_repository.with_cluster_decoder(describe_cluster);
    let repository = Repository::open(&backups.location, keys, scratch)?.with_cluster_decoder(describe_cluster);
    let repository = repository.with_caches_of(&continuous_repository);
    let is_drill = status::is_drill(store).await?;
    let repository = if is_drill { repository.read_only() } else { repository };
    Ok(Some(Target {
        repository,
        continuous_repository,
        config: backups,
        is_drill,
        state_dir,
        key_file,
        active_key_id,
        key_copies,
    }))
}

/// Takes, verifies and prunes the backups of this server.
pub(crate) struct Backups {
    target: Target,
    source: Source,
    store: Arc<dyn Store>,
    metrics: Arc<Metrics>,
    succession: Arc<Succession>,
    observer: Observer,
    /// Present if the server has replicas.
    other_replicas: Option<OtherReplicas>,
    /// Present with `--backup-continuous`, unless the server is a drill copy.
    continuous: Option<Continuous>,
    /// Serializes the operations of this process, and their updates of the status.
    operation_lock: Mutex<()>,
    /// Wakes the schedule after a request has changed the status.
    status_changed: Notify,
}

impl Backups {
    pub(crate) fn new(target: Target, source: Source, store: Arc<dyn Store>, peers: &Peers) -> Arc<Self> {
        let window = if target.is_drill { None } else { target.config.retention.window };
        let source = source.with_upload_limit(target.config.retention.account_daily_bytes);
        Arc::new(Self {
            continuous: window.map(|window| Continuous::new(window, target.continuous_repository.clone())),
            succession: Succession::new(target.continuous_repository.clone(), store.clone()),
            observer: Observer::default(),
            target,
            source: source.with_cluster_decoder(describe_cluster),
            store,
            metrics: peers.server.metrics(),
            other_replicas: peers.ownership.replica().map(|_| OtherReplicas(peers.clone())),
            operation_lock: Mutex::new(()),
            status_changed: Notify::new(),
        })
    }

    /// Adds the checks `backups` and `recovery-key` to `doctor`.
    pub(crate) fn register_check(self: &Arc<Self>, checks: &Checks) {
        let backups = self.clone();
        checks.register(findings::CHECK, move || {
            let backups = backups.clone();
            async move { findings::of_running_server(&backups).await }
        });
        checks.register_with(recovery::CHECK, self.clone(), |backups| async move {
            Box::pin(backups.check_recovery_secret()).await
        });
    }

    /// Starts the schedule. Only the leader calls this.
    pub(crate) fn start_schedule(self: &Arc<Self>, tasks: &mut TaskSet) {
        if self.target.is_drill {
            tracing::warn!("this server is a drill copy, so it takes no backups and only reads the repository");
            return;
        }
        let succession = self.succession.clone();
        server_base::tasks::spawn_until_shutdown(tasks, "backup lineage", move || succession.clone().poll());
        if self.continuous.is_some() {
            let backups = self.clone();
            server_base::tasks::spawn_until_shutdown(tasks, "continuous backup", move || {
                continuous::run(backups.clone())
            });
        }
        let backups = self.clone();
        server_base::tasks::spawn_until_shutdown(tasks, "backup metrics", move || {
            health::export_metrics(backups.clone())
        });
        let backups = self.clone();
        server_base::tasks::spawn_until_shutdown(tasks, "backups", move || schedule::run(backups.clone()));
    }

    pub(crate) async fn pause(&self) -> MutexGuard<'_, ()> {
        self.operation_lock.lock().await
    }

    pub(crate) fn replacement_guard(&self) -> ReplacementGuard {
        ReplacementGuard(Some(self.succession.clone()))
    }

    /// The ID of this server in the repository.
    pub(crate) async fn server_id(&self) -> Result<String> {
        Ok(self.status().await?.server)
    }

    async fn status(&self) -> Result<Status> {
        let mut status = Status::load(&*self.store, &self.target.repository.to_string()).await?;
        status.active_key_id.clone_from(&self.target.active_key_id);
        if let Some(boot_time) = &status.boot_time {
            status.backward_step = boot_time.backward_step();
        }
        Ok(status)
    }

    /// Fails if the server has taken a backup to the location, and the repository is no longer there. A write would
    /// start a new one, for example in an empty mount point.
    pub(crate) async fn require_used_repository(&self) -> backup::Result<()> {
        let status = self.status().await.map_err(repository_error)?;
        let repository = &self.target.repository;
        match status.last_backup.map(|last| last.id).or(status.first_checkpoint) {
            Some(id) if !repository.exists().await? => Err(backup::Error::Repository(format!(
                "{}; {ABSENCE_FIX}",
                describe_absence(&repository.to_string(), &id)
            ))),
            _ => Ok(()),
        }
    }

    /// Lists the clusters of a workspace or of all, each with a time at which it existed, just after its creation.
    pub(crate) async fn clusters(&self, workspace: Option<&str>) -> Result<Vec<(ClusterInfo, Timestamp)>> {
        Self::clusters_in(&*self.store, workspace).await
    }

    async fn clusters_in(store: &dyn Store, workspace: Option<&str>) -> Result<Vec<(ClusterInfo, Timestamp)>> {
        let workspace = workspace.map(|name| format!("{name}/")).unwrap_or_default();
        let range = KeyRange::prefix(format!("r/{}/clusters/{workspace}", api::GROUP));
        let describe = |entry: &Entry| {
            let object = apiserver::registry::decode_stored(&entry.value).ok()??;
            let created_at: Timestamp = object["metadata"]["creationTimestamp"].as_str()?.parse().ok()?;
            // The timestamp has whole seconds.
            Some((describe_cluster(entry)?, created_at.checked_add(Duration::from_secs(1)).ok()?))
        };
        Ok(store.range(&range, RangeOptions::default()).await?.entries.iter().filter_map(describe).collect())
    }

    /// Forgets the backups of a repository that no longer exists. The caller holds the lock.
    async fn forget_absent_repository(&self) -> Result<()> {
        if self.target.repository.exists().await? {
            return Ok(());
        }
        self.status().await?.without_backups().save(&*self.store).await
    }

    /// Like [`Self::write`], and records the error and the uploads. The caller holds the lock, and saves the status.
    async fn observe<T>(
        &self,
        operation: Operation,
        status: &mut Status,
        work: impl Future<Output = backup::Result<T>>,
    ) -> backup::Result<T> {
        let (repository, metrics) = (&self.target.repository, &self.metrics.backups);
        let uploaded_before = repository.uploaded_bytes();
        let result = self.write(work).await;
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

    /// Runs `work` unless the repository is absent, or shows that another server has replaced this one.
    async fn write<T>(&self, work: impl Future<Output = backup::Result<T>>) -> backup::Result<T> {
        self.require_used_repository().await?;
        self.succession.refresh().await.map_err(repository_error)?;
        self.succession.require_current().await.map_err(repository_error)?;
        Box::pin(self.store_key_copies()).await;
        work.await
    }

    /// Like [`Self::write`], for `work` that frees space. A restored server cannot record its predecessor in a full
    /// repository.
    async fn free<T>(&self, work: impl Future<Output = backup::Result<T>>) -> backup::Result<T> {
        self.require_used_repository().await?;
        if let Err(error) = self.succession.refresh().await {
            tracing::warn!(error = format!("{error:#}"), "cannot check the lineage before freeing space");
        }
        self.succession.require_current().await.map_err(repository_error)?;
        work.await
    }

    /// Takes a backup, and then prunes. Also returns the bytes that the backup uploaded. The caller holds the lock.
    async fn back_up(&self) -> Result<(BackupInfo, u64)> {
        let Target { repository, config, is_drill, .. } = &self.target;
        ensure!(!is_drill, "this server is a drill copy, which never writes to a repository");
        let mut status = self.status().await?;
        let (server, uploaded_before) = (status.server.clone(), repository.uploaded_bytes());
        let boot_time = BootTime::read();
        self.target.key_copies.doubt();
        let mut earlier_backups = Vec::new();
        let create = async {
            // The status has no record of temporary backups. A manifest that cannot be read must not prevent this one.
            if let Ok(listing) = repository.list().await {
                earlier_backups = listing.backups;
            }
            repository.create(self.source.clone(), &server).await
        };
        let result = self.observe(Operation::Backup, &mut status, Box::pin(create)).await;
        let uploaded_bytes = repository.uploaded_bytes() - uploaded_before;
        if let Ok(info) = &result {
            tracing::info!(id = info.id, uploaded_bytes, omissions = info.omissions.len(), "took a backup");
            for earlier in &earlier_backups {
                status.record_backup_id(&earlier.id);
            }
            status.record_backup(info, boot_time);
        }
        status.save(&*self.store).await?;

        // A full repository fails every backup until it is pruned. After a failed backup, an error of the pruning is not
        // recorded, because it usually has the same cause.
        let prune = repository.prune(&server, status.retention(config.retention), status.damaged.clone());
        let pruned = if result.is_ok() {
            self.observe(Operation::Prune, &mut status, prune).await
        } else {
            self.write(prune).await
        };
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
    async fn delete(&self, id: &str, is_forced: bool) -> Result<()> {
        let current = self.report(None).await.and_then(|report| report.moment);
        let mut status = self.status().await?;
        let is_current = current.as_deref().is_some_and(|moment| server_of(moment) == server_of(id));
        if is_forced {
            self.free(self.target.repository.force_expire(id)).await?;
        } else {
            ensure!(!is_current, "the continuous backup is writing to this timeline; pass --force to start another");
            self.free(self.target.repository.expire(id)).await?;
        }
        if let Some(continuous) = &self.continuous {
            continuous.maintenance_requested.notify_one();
        }
        let is_timeline = server_of(id) != status.server;
        status.damaged.retain(|damaged| damaged != id && !(is_timeline && id == server_of(damaged)));
        status.save(&*self.store).await
    }

    /// Prunes without a grace period, and returns the IDs of the backups whose objects it has deleted. The caller holds
    /// the lock.
    async fn prune_now(&self) -> Result<Vec<String>> {
        ensure!(!self.target.is_drill, "this server is a drill copy, which never writes to a repository");
        let mut status = self.status().await?;
        let retention = status.retention(self.target.config.retention);
        let prune = self.target.repository.prune_now(&status.server, retention, status.damaged.clone());
        let pruned = self.free(prune).await?;
        if let Some(continuous) = &self.continuous {
            continuous.maintenance_requested.notify_one();
        }
        ensure!(!pruned.is_postponed, "another process is using the repository; try again");
        let deleted = pruned.deleted.clone();
        status.errors.remove(&Operation::Prune);
        status.record_pruning(pruned);
        status.save(&*self.store).await?;
        ensure!(
            status.blocking.is_empty(),
            "space remains in use, because the list of chunks of {} is damaged; delete that backup, and prune again",
            status.blocking.join(", ")
        );
        Ok(deleted)
    }

    /// Returns the server that this one replaces. The caller holds the lock.
    async fn promote(&self) -> Result<Option<String>> {
        ensure!(!self.target.is_drill, "this server is a drill copy, which cannot replace the original");
        let replaced = self.succession.promote().await?;
        let mut status = self.status().await?;
        status.errors.clear();
        status.save(&*self.store).await?;
        if let Some(continuous) = &self.continuous {
            continuous.maintenance_requested.notify_one();
        }
        Ok(replaced)
    }

    async fn respond(&self, request: Request) -> Result<Value> {
        let needs_lock = !matches!(request, Request::List { .. } | Request::Secret { .. });
        let _lock = if needs_lock { Some(self.operation_lock.lock().await) } else { None };
        let repository = self.target.repository.to_string();
        Ok(match request {
            Request::List { lists_moments } => {
                self.require_used_repository().await?;
                let mut listing = self.target.repository.list().await?;
                listing.backups.iter_mut().for_each(abbreviate);
                let timelines = self.target.repository.timelines().await?;
                let moments = if lists_moments { Some(self.target.repository.moments().await?) } else { None };
                let health = self.health(Reader::Operator).await?;
                json!({
                    "repository": repository, "server": self.status().await?.server, "listing": listing,
                    "timelines": timelines, "moments": moments, "completeUntil": health.continuous_until(),
                    "restore": health.summary(),
                    "replacedServers": self.target.repository.replaced_servers().await?,
                })
            }
            Request::Create { allows_new_repository } => {
                if allows_new_repository {
                    self.forget_absent_repository().await?;
                }
                let (mut info, uploaded_bytes) = self.back_up().await?;
                if allows_new_repository && let Some(continuous) = &self.continuous {
                    continuous.maintenance_requested.notify_one();
                }
                abbreviate(&mut info);
                json!({"repository": repository, "backup": info, "uploadedBytes": uploaded_bytes})
            }
            Request::Verify => {
                let mut verification = self.verify().await?;
                verification.damaged.iter_mut().for_each(|backup| backup.files.truncate(MAX_LISTED_FILES));
                json!({"repository": repository, "verification": verification})
            }
            Request::Promote => {
                let replaced = self.promote().await?;
                json!({"repository": repository, "server": self.server_id().await?, "replaced": replaced})
            }
            Request::Prune => {
                let deleted = self.prune_now().await?;
                json!({"repository": repository, "deleted": deleted})
            }
            Request::Secret { step, recipient } => {
                Box::pin(self.change_recovery_secret(step, &recipient)).await?;
                json!({"repository": repository})
            }
            Request::Delete { id, is_forced } => {
                self.delete(&id, is_forced).await.map(|()| json!({"repository": repository}))?
            }
        })
    }
}

enum Request {
    List { lists_moments: bool },
    Create { allows_new_repository: bool },
    Verify,
    Promote,
    Prune,
    Secret { step: Step, recipient: String },
    Delete { id: String, is_forced: bool },
}

/// Serves the operator's requests below `/transfers/backups`.
///
/// | Request | Response |
/// | --- | --- |
/// | `GET backups[?moments=true]` | `repository`, `server`, `listing`, `timelines`, `moments`, `completeUntil`, `restore` and `replacedServers` |
/// | `POST backups[?newRepository=true]` | `repository`, `backup` and `uploadedBytes` |
/// | `POST backups/verify` | `repository` and `verification` |
/// | `POST backups/promote` | `repository`, `server` and `replaced` |
/// | `POST backups/prune` | `repository` and `deleted` |
/// | `POST backups/secret/create?recipient=KEY`, `POST backups/secret/confirm?recipient=KEY` | `repository` |
/// | `POST backups/delete?id=ID[&force=true]` | `repository` |
/// | `POST backups/disable` | Nothing. Only a server without a repository accepts it |
pub(crate) async fn serve(
    backups: Option<Arc<Backups>>,
    store: &dyn Store,
    info: &RequestInfo,
) -> Result<Value, ApiError> {
    let secret = |step| Request::Secret { step, recipient: info.query("recipient").unwrap_or_default().to_owned() };
    let request = match (info.verb.as_str(), info.path.as_str()) {
        ("get", "/transfers/backups") => Request::List { lists_moments: info.query("moments") == Some("true") },
        ("post", "/transfers/backups") => {
            Request::Create { allows_new_repository: info.query("newRepository") == Some("true") }
        }
        ("post", "/transfers/backups/verify") => Request::Verify,
        ("post", "/transfers/backups/promote") => Request::Promote,
        ("post", "/transfers/backups/prune") => Request::Prune,
        ("post", "/transfers/backups/secret/create") => secret(Step::Create),
        ("post", "/transfers/backups/secret/confirm") => secret(Step::Confirm),
        ("post", "/transfers/backups/delete") => Request::Delete {
            id: info.query("id").unwrap_or_default().to_owned(),
            is_forced: info.query("force") == Some("true"),
        },
        ("post", "/transfers/backups/disable") => {
            if backups.is_some() {
                return Err(ApiError::bad_request(
                    "the server has a backup repository; restart it without --backup-to first",
                ));
            }
            disabled::disable(store).await.map_err(|error| ApiError::unavailable(format!("{error:#}")))?;
            return Ok(json!({}));
        }
        _ => return Err(ApiError::no_such_path()),
    };
    let unconfigured = || ApiError::bad_request("the server has no backup repository; start it with --backup-to");
    let backups = backups.ok_or_else(unconfigured)?;
    // A separate task completes the operation even if the client disconnects.
    let task = runtime::spawn(async move {
        let may_delete_timeline = matches!(request, Request::Prune | Request::Delete { .. });
        let response = backups.respond(request).await;
        if may_delete_timeline {
            backups.request_timeline_check().await;
        }
        backups.status_changed.notify_one();
        response
    });
    task.await.map_err(ApiError::internal)?.map_err(|error| ApiError::unavailable(format!("{error:#}")))
}

fn repository_error(error: anyhow::Error) -> backup::Error {
    backup::Error::Repository(format!("{error:#}"))
}

fn describe_absence(repository: &str, last_backup: &str) -> String {
    format!("there is no repository at {repository}, although this server took the backup {last_backup} into it")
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
