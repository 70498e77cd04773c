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
mod operations;
mod recovery;
mod requests;
mod schedule;
mod status;
mod succession;
mod window;

pub use continuous::LastMomentSaver;
pub(crate) use continuous::{DeletionSaver, Report};
pub use findings::of_stopped_server as check_offline;
pub use recovery::{RecoverySecret, record_recovery_secret};
pub(crate) use requests::serve;
pub use status::{is_drill, mark_as_drill};
pub use succession::{ReplacementGuard, record_predecessor};

use crate::Settings;
use crate::replicas::OtherReplicas;
use anyhow::{Context, Result, ensure};
use backup::Disk;
use backup::repository::{ClusterInfo, Location, Repository, Retention, Source};
use continuous::Continuous;
use health::Observer;
use jiff::Timestamp;
use metrics::Metrics;
use recovery::KeyCopies;
use runtime::{Shutdown, TaskSet};
use server_base::encryption;
use server_base::findings::Checks;
use server_base::peers::Peers;
use status::Status;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use store::{Entry, KeyRange, RangeOptions, Store};
use succession::Succession;
use tokio::sync::{Mutex, MutexGuard, Notify};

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
}

fn repository_error(error: anyhow::Error) -> backup::Error {
    backup::Error::Repository(format!("{error:#}"))
}

fn describe_absence(repository: &str, last_backup: &str) -> String {
    format!("there is no repository at {repository}, although this server took the backup {last_backup} into it")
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
