//! Restores one cluster from a backup or a moment into the running server, as a new cluster or [`in_place`].
//!
//! The cluster's entries are loaded into a temporary store. From there on, a restore is a fork: the objects are staged
//! and charged to the account, the secrets, images and volumes follow, and one transaction publishes the cluster.
//!
//! An owner finds a cluster by the ID of their account. An account that is deleted and created again has another ID,
//! so only the operator can restore the clusters of its predecessor.

mod access;
mod catalog;
mod deleted;
mod images;
mod in_place;
mod moments;
mod saved_cluster;
mod settle;

pub(super) use catalog::Selection;

use super::{Destination, Protections, Transfers, api_error, secrets, settings, workspace_of};
use api::Cluster;
use apimachinery::status::ApiError;
use apiserver::registry::{ClusterContent, NewCluster};
use backup::archive::{Record, RecordSource};
use backup::repository::{BackupInfo, BackupReader, Repository};
use backup::volumes::Limits;
use catalog::{Catalog, Source};
use gateway::{CliHint as _, ClusterBackup, CopyOptions, RestoreRequest, SpecFilter};
use images::SavedImages;
use parking_lot::Mutex;
use runtime::{KeyedRef, KeyedRefs, Rate, RateLimiter, Shutdown};
use saved_cluster::{BoundVolume, SavedCluster};
use serde_json::Map;
use server_base::vault_errors::redacted_api_error;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::runtime::Handle;

/// The number of restores that all accounts together may run. The operator may run as many.
const MAX_CONCURRENT_RESTORES: usize = 2;
/// An account may start this many restores at once, and then one per interval, because the operator pays for downloads.
const RESTORE_BURST: u32 = 10;
const RESTORE_INTERVAL: Duration = Duration::from_secs(30 * 60);
/// The base UID of a dry run, which takes place before the backup is read.
const NIL_UID: &str = "00000000-0000-0000-0000-000000000000";

/// The origin of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Requester {
    Owner,
    Operator,
}

impl Requester {
    /// Converts an error of the repository. Its message can name the bucket, so an owner does not get it.
    fn repository_error(self, error: &backup::Error) -> ApiError {
        if matches!(error, backup::Error::NoSuchBackup(_)) {
            return ApiError::new(404, "NotFound", "the backup has expired; choose another one");
        }
        tracing::warn!(%error, "cannot read the scheduled backups");
        ApiError::unavailable(match self {
            Self::Owner => "the server cannot read its backups; try again later, or contact the operator".to_owned(),
            Self::Operator => format!("cannot read the backups: {error}"),
        })
    }
}

/// The restore of one cluster.
pub(super) struct Restore {
    pub(super) requester: Requester,
    /// The workspace that had the cluster at the time of the backup.
    pub(super) source_workspace: String,
    /// The workspace that gets the new cluster.
    pub(super) workspace: String,
    pub(super) request: RestoreRequest,
    pub(super) filter: SpecFilter,
}

impl Restore {
    fn destination(&self) -> Destination {
        let request = &self.request;
        let options = CopyOptions {
            stopped: request.stopped,
            access: request.access,
            outbound: request.outbound,
            suspend_cron_jobs: request.suspend_cron_jobs,
            ..CopyOptions::default()
        };
        let name = request.name.clone().unwrap_or_else(|| request.source.clone());
        Destination { workspace: self.workspace.clone(), name, options }
    }

    /// Whether the new cluster can run beside its source, because it has another name or workspace.
    fn creates_copy(&self) -> bool {
        let is_renamed = self.request.name.as_ref().is_some_and(|name| *name != self.request.source);
        is_renamed || self.workspace != self.source_workspace
    }
}

/// The state that all restores share.
pub(super) struct Restores {
    catalog: Catalog,
    lookups: moments::Lookups,
    running: KeyedRefs<Requester>,
    /// By account ID.
    rates: RateLimiter<String>,
    pub(super) registry_hosts: Mutex<Vec<String>>,
    shutdown: Shutdown,
}

impl Restores {
    pub(super) fn new(shutdown: Shutdown) -> Arc<Self> {
        let rates = RateLimiter::new(Rate::new(RESTORE_INTERVAL, RESTORE_BURST), usize::MAX);
        Arc::new(Self {
            catalog: Catalog::default(),
            lookups: moments::Lookups::default(),
            running: KeyedRefs::default(),
            rates,
            registry_hosts: Mutex::default(),
            shutdown,
        })
    }

    fn admit(&self, requester: Requester, workspace: &str) -> Result<KeyedRef<Requester>, ApiError> {
        let slot = self.running.try_acquire(requester, |counts| counts.of_key < MAX_CONCURRENT_RESTORES);
        let slot = slot
            .ok_or_else(|| ApiError::too_many_requests("the server is busy with other restores; try again later", 1))?;
        if requester == Requester::Owner && !self.rates.try_take(workspace.to_owned(), 1, Instant::now()) {
            return Err(too_many_restores(RESTORE_INTERVAL));
        }
        Ok(slot)
    }
}

fn backups_disabled(cause: &str) -> ApiError {
    let message = format!("{cause}; its operator can enable them");
    ApiError::new(403, "Forbidden", message).with_cli_hint(" with `serve --backup-to`")
}

fn too_many_restores(interval: Duration) -> ApiError {
    let minutes = interval.as_secs() / 60;
    let message =
        format!("the account has started too many restores; try again in {minutes} minutes, or ask the operator");
    ApiError::too_many_requests(message, 60)
}

impl Transfers {
    fn require_repository(&self) -> Result<&Repository, ApiError> {
        self.repository.as_ref().ok_or_else(|| backups_disabled("this server has no scheduled backups"))
    }

    /// The ID of this server in its repository.
    async fn server_id(&self) -> Result<String, ApiError> {
        let backups = self.backups.as_ref().ok_or_else(|| ApiError::internal("the server has no repository"))?;
        backups.server_id().await.map_err(ApiError::internal)
    }

    /// Lists the backups of the selected cluster, newest first. Without a name, lists the newest one of each cluster.
    async fn scheduled_backups(
        &self,
        requester: Requester,
        selection: Selection<'_>,
    ) -> Result<Vec<ClusterBackup>, ApiError> {
        let backups = self.list_backups(requester).await?;
        let moments = self.last_moments(selection).await?;
        self.list_with_health(&backups, moments, selection).await
    }

    async fn list_backups(&self, requester: Requester) -> Result<Arc<[BackupInfo]>, ApiError> {
        let listed = self.restores.catalog.backups(self.require_repository()?, &self.server_id().await?).await;
        let listed = listed.map_err(|error| requester.repository_error(&error))?;
        if listed.is_empty()
            && let Some(backups) = &self.backups
        {
            backups.require_used_repository().await.map_err(|error| requester.repository_error(&error))?;
        }
        Ok(listed)
    }

    pub(super) async fn restore(&self, restore: Restore) -> Result<Cluster, ApiError> {
        let Restore { requester, source_workspace, workspace, request, .. } = &restore;
        if let Some(kept) = self.find_deleted(*requester, source_workspace, request).await? {
            return self.restore_deleted(kept, restore, false).await;
        }
        let repository = self.require_repository()?.clone();
        let source = self.find_source(*requester, source_workspace, request).await?;
        let destination = restore.destination();
        self.check_destination(&destination).await?;
        let permits = (self.admission.admit_copy(workspace)?, self.restores.admit(*requester, workspace)?);
        let this = self.clone();
        // The thread completes or discards the copy even if the client disconnects.
        let thread = runtime::spawn_blocking(move || {
            let _permits = permits;
            let _running = Handle::current().block_on(this.operations.begin("restore", &destination));
            let cluster = this.copy_from(&repository, &source, &destination, restore)?;
            let target = cluster.status.logical_cluster.as_deref();
            tracing::info!(backup = source.backup, source = source.logical_cluster, target, "restored a cluster");
            Ok(cluster)
        });
        thread.await.map_err(ApiError::internal)?
    }

    /// Rejects a name that is taken or invalid, and an account that is full, before anything is downloaded.
    async fn check_destination(&self, destination: &Destination) -> Result<(), ApiError> {
        match self.new_cluster(destination, Map::new(), NIL_UID).await {
            Err(error) if error.code == 409 => {
                let message = format!("{}; choose a new name, or restore in place", error.message);
                Err(ApiError::new(409, "AlreadyExists", message))
            }
            result => result.map(drop),
        }
    }

    /// Downloads the cluster, and publishes it or discards it. This function blocks.
    fn copy_from(
        &self,
        repository: &Repository,
        source: &Source,
        destination: &Destination,
        restore: Restore,
    ) -> Result<Cluster, ApiError> {
        let runtime = Handle::current();
        let is_copy = restore.creates_copy();
        let last_state = if is_copy {
            access::LastState::with(Protections::COPY)
        } else {
            self.last_state(repository, source, &restore)
        };
        let (object, content, data) = self.download(repository, source, &restore)?;
        let spec = (restore.filter)(settings(&object)?).map_err(ApiError::bad_request)?;
        let mut cluster = runtime.block_on(self.new_cluster(destination, spec, content.base_uid()))?;
        destination.configure(&mut cluster, last_state.protections_for(&object, &content));
        cluster.set_content(content);
        if !is_copy {
            keep_deploy_annotations(&mut cluster, &object);
        }
        let _staging = self.staging.begin(cluster.logical_cluster());
        runtime.block_on(secrets::require_available(&self.vaults, cluster.logical_cluster()))?;
        self.fill_and_publish(cluster, data)
    }

    /// Reads the Cluster and its objects from a backup. This function blocks.
    fn download(
        &self,
        repository: &Repository,
        source: &Source,
        restore: &Restore,
    ) -> Result<(Cluster, ClusterContent, SavedData<'_>), ApiError> {
        let runtime = Handle::current();
        let requester = restore.requester;
        let prefix = catalog::volumes_directory(&source.logical_cluster) + "/";
        let reader = runtime.block_on(repository.read(&source.backup, move |path| path.starts_with(&prefix)));
        let reader = reader.map_err(|error| requester.repository_error(&error))?;
        let mut records = Records { reader, requester, shutdown: &self.restores.shutdown };

        let mut saved = SavedCluster::new(&restore.source_workspace, &restore.request.source, &source.logical_cluster);
        let mut record = records.next()?;
        while let Some(Record::Entry(entry)) = &record {
            runtime.block_on(saved.add(entry))?;
            record = records.next()?;
        }
        let object = runtime.block_on(saved.object())?;
        let content = runtime.block_on(saved.content(&self.registry))?;
        let required_volumes =
            if restore.request.allow_missing_volumes { Vec::new() } else { saved_cluster::bound_volumes(&content)? };
        let registry_hosts = self.restores.registry_hosts.lock().clone();
        let images = SavedImages {
            backup: source.backup.clone(),
            source: source.logical_cluster.clone(),
            names: images::names(&content)?,
            registry_hosts,
            requester,
            is_optional: restore.request.allow_missing_volumes,
        };
        let data = SavedData { backup: source.backup.clone(), saved, images, record, records, required_volumes };
        Ok((object, content, data))
    }

    /// Stages the cluster, and publishes it or discards it. This function blocks.
    fn fill_and_publish(&self, cluster: NewCluster, data: SavedData<'_>) -> Result<Cluster, ApiError> {
        let runtime = Handle::current();
        let target = cluster.logical_cluster().to_owned();
        let copy = || {
            let cluster = runtime.block_on(cluster.stage())?;
            let limits = runtime.block_on(self.volume_limits(workspace_of(&target)))?;
            self.write_data(&target, data, limits)?;
            runtime.block_on(self.publish(cluster))
        };
        let result = copy();
        runtime.block_on(self.discard_on_error(&target, result))
    }

    /// Writes the secrets, the images and the volumes of a staged cluster. This function blocks.
    fn write_data(&self, target: &str, data: SavedData<'_>, limits: Limits) -> Result<(), ApiError> {
        let SavedData { backup, saved, images, record, records, required_volumes } = data;
        let runtime = Handle::current();
        for (path, history) in runtime.block_on(saved.secrets())? {
            runtime.block_on(self.vaults.import(target, &path, history.expose())).map_err(redacted_api_error)?;
        }
        self.restore_images(target, &images)?;
        let handles = self.restore_volumes(target, record, records, limits)?;
        match required_volumes.iter().find(|volume| !handles.contains(&volume.handle)) {
            Some(volume) => Err(catalog::missing_volume(&backup, &format!("the volume of the claim {}", volume.claim))),
            None => Ok(()),
        }
    }

    /// Writes the volumes that start at `record`, and returns their handles. This function blocks.
    fn restore_volumes(
        &self,
        target: &str,
        mut record: Option<Record>,
        mut records: Records<'_>,
        limits: Limits,
    ) -> Result<BTreeSet<String>, ApiError> {
        let (mut importer, mut handles) = (self.volumes.importer(target, limits), BTreeSet::new());
        while let Some(current) = record {
            let written = match current {
                Record::File { path, size } => {
                    let name = path.rsplit('/').next().unwrap_or_default();
                    handles.extend(name.split('.').next().map(str::to_owned));
                    importer.start_file(name.to_owned(), size)
                }
                Record::Data { offset, bytes } => importer.write(offset, &bytes),
                _ => Err(backup::Error::Damaged("a record is out of place")),
            };
            written.map_err(api_error)?;
            record = records.next()?;
        }
        importer.finish().map_err(api_error)?;
        Ok(handles)
    }
}

/// Lets `deploy` recognize a cluster that returns under its own name, and so refuse the runs of other projects.
fn keep_deploy_annotations(cluster: &mut NewCluster, saved: &Cluster) {
    let mut annotations = saved.metadata.annotations.clone().unwrap_or_default();
    annotations.retain(|key, _| deploy::CLUSTER_ANNOTATIONS.contains(&key.as_str()));
    cluster.add_metadata(BTreeMap::new(), annotations);
}

/// The secrets of a cluster in a backup, and its images and volumes, which are not downloaded yet.
struct SavedData<'a> {
    backup: String,
    saved: SavedCluster,
    images: SavedImages,
    /// The first record of the volumes.
    record: Option<Record>,
    records: Records<'a>,
    required_volumes: Vec<BoundVolume>,
}

/// The entries and files of a backup.
struct Records<'a> {
    reader: BackupReader,
    requester: Requester,
    shutdown: &'a Shutdown,
}

impl Records<'_> {
    /// Returns the next record that is not an omission. This function blocks.
    fn next(&mut self) -> Result<Option<Record>, ApiError> {
        loop {
            if self.shutdown.is_triggered() {
                return Err(ApiError::unavailable("the server is stopping; restore the cluster again"));
            }
            match self.reader.next_record().map_err(|error| self.requester.repository_error(&error))? {
                Some(Record::Manifest(_)) => {}
                record => return Ok(record),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accounts_share_their_slots_and_cannot_block_the_operator() {
        let restores = Restores::new(Shutdown::new());
        let mut running = vec![restores.admit(Requester::Owner, "a"), restores.admit(Requester::Owner, "b")];
        assert!(running.iter().all(Result::is_ok));
        assert!(restores.admit(Requester::Owner, "c").unwrap_err().message.contains("busy with other restores"));
        restores.admit(Requester::Operator, "c").unwrap();
        running.pop();
        restores.admit(Requester::Owner, "c").unwrap();
    }

    #[test]
    fn only_the_owner_has_a_rate_limit() {
        let restores = Restores::new(Shutdown::new());
        for _ in 0..RESTORE_BURST {
            restores.admit(Requester::Owner, "a").unwrap();
        }
        assert!(restores.admit(Requester::Owner, "a").unwrap_err().message.contains("too many restores"));
        restores.admit(Requester::Owner, "b").unwrap();
        restores.admit(Requester::Operator, "a").unwrap();
    }
}
