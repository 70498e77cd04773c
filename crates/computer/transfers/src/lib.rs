//! Forks, exports, imports and restores clusters, and backs up the server, for the operator and the gateway's accounts.
//!
//! The API server copies a cluster's objects, the `vault` crate its secrets, and the `backup` crate its volumes. A new
//! cluster is *staged* (stored, but invisible) until all are complete, and is then *published* in one transaction. A
//! staged cluster is discarded after a failure, and after a crash at the next start or by the leader of the replicas.
//! A restore in place stages content in the same way, and then moves it into the existing cluster.
//!
//! A *workspace* holds Cluster objects: `root` for the operator, or an account's ID. `logical_cluster` is a cluster's
//! unique name in the store and in the state directory.
//!
//! This crate is internal. The crate `server` re-exports the items that other programs may rely on.

mod accounts;
mod admission;
mod archives;
mod attachments;
pub mod backups;
mod deleted;
mod destination;
mod interruptions;
mod missing_files;
pub mod needed_images;
mod omissions;
mod operator;
mod private_routes;
mod replicas;
mod restore;
mod secrets;
mod staging;
mod unused_images;
mod volume_copier;

pub use attachments::NodeDisks;
pub use deleted::{EarlyPurge, KeptClusters};

use crate::backups::{BackupConfig, Backups, DeletionSaver, LastMomentSaver, ReplacementGuard};
use api::Cluster;
use api::account::{ROOT, account_of};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use apiserver::registry::{NewCluster, Registry};
use backup::repository::{Repository, Source};
use backup::stream::ByteStream;
use backup::volumes::{Limits, Volumes};
use backup::{Disk, Error};
use destination::{Destination, Protections};
use gateway::CopyOptions;
use runtime::TaskSet;
use serde_json::{Map, Value};
use server_base::findings::Checks;
use server_base::peers::Peers;
use server_base::stores::Storage;
use server_base::vault_errors::redacted_api_error;
use std::io::ErrorKind;
use std::path::Path;
use std::sync::Arc;
use store::Revision;
use stored_files::Inventory;
use vault::clusters::ClusterVaults;

/// Copies clusters. Clones share the same state.
#[derive(Clone)]
pub struct Transfers {
    registry: Registry,
    accounts: apiserver::Accounts,
    vaults: ClusterVaults,
    disk: Disk,
    volumes: Arc<Volumes>,
    inventory: Inventory,
    volume_options: Arc<volumes::Options>,
    /// The primary key at startup, which encrypts backups, or the reason why there is none.
    backup_key: Result<vault::Key, String>,
    external_vault: Option<backup::server::ExternalVault>,
    backup_omissions: omissions::RecentOmissions,
    /// The backup repository, if the server has one, and the operations that write to it.
    repository: Option<Repository>,
    backups: Option<Arc<Backups>>,
    restores: Arc<restore::Restores>,
    kept: KeptClusters,
    staging: staging::Staging,
    admission: admission::Admission,
    operations: interruptions::Operations,
}

/// The part of the server's configuration that concerns copies.
pub struct Settings<'a> {
    /// The state directory.
    pub state_dir: &'a Path,
    /// The file with the keys that encrypt the store and the backups, if it is not the default one.
    pub key_file: Option<&'a Path>,
    /// The limits of volumes.
    pub volumes: &'a volumes::Options,
    /// The backup repository and its schedule.
    pub backups: Option<&'a BackupConfig>,
}

/// The components that hold the data of clusters.
pub struct Sources<'a> {
    /// The store and the vault.
    pub storage: &'a Storage,
    /// The secrets of each cluster.
    pub vaults: ClusterVaults,
    /// The nodes that write to volumes.
    pub node_disks: NodeDisks,
    /// The API server and the other replicas.
    pub peers: &'a Peers,
    /// The records of the files that must exist.
    pub inventory: Inventory,
    /// Gets the checks of the files and the backups.
    pub checks: &'a Checks,
}

/// Discards the copies that a crash has interrupted, and starts to serve the operator's requests.
pub async fn start(config: &Settings<'_>, sources: Sources<'_>, tasks: &mut TaskSet) -> anyhow::Result<Transfers> {
    let Sources { storage, vaults, node_disks, peers, inventory, checks } = sources;
    let server = &peers.server;
    let shutdown = tasks.shutdown().clone();
    let node_disks = Arc::new(node_disks);
    let backup_target = backups::open(config, &*storage.store, shutdown.clone()).await?;
    let has_replicas = peers.ownership.replica().is_some();
    let restores = restore::Restores::new(shutdown.clone());
    let client = server_base::api_profile::root_client(server);
    let operations = interruptions::Operations::new(config.state_dir, client, shutdown.clone());
    let disk = Disk { state_dir: config.state_dir.to_owned(), min_free_bytes: config.volumes.min_free_bytes, shutdown };
    let mut volumes = Volumes::new(disk.clone(), node_disks.clone()).with_inventory(inventory.clone());
    if has_replicas {
        volumes = volumes.with_holders(Arc::new(replicas::OtherReplicas(peers.clone())));
    }
    let volumes = Arc::new(volumes);
    let source = Source::new(server.registry().store().clone(), storage.vaults.for_backup(), volumes.clone());
    let transfers = Transfers {
        registry: server.registry(),
        accounts: server.accounts(),
        vaults,
        disk,
        volumes,
        inventory,
        volume_options: Arc::new(config.volumes.clone()),
        backup_key: primary_key(config.state_dir, config.key_file),
        external_vault: storage.vaults.for_backup(),
        backup_omissions: Default::default(),
        repository: backup_target.as_ref().map(|target| target.repository.clone()),
        backups: backup_target.map(|target| Backups::new(target, source, storage.store.clone(), peers)),
        restores,
        kept: KeptClusters::new(config.state_dir, storage.vault.clone()),
        staging: Default::default(),
        admission: Default::default(),
        operations,
    };
    if has_replicas {
        replicas::serve(&transfers, node_disks, peers, tasks);
    } else {
        transfers.discard_abandoned(peers).await;
    }
    Box::pin(transfers.find_interruptions()).await;
    transfers.operations.register_check(checks);
    server.serve_transfers(Arc::new(transfers.clone()));
    missing_files::register_check(&transfers.inventory, checks);
    match &transfers.backups {
        Some(backups) => backups.register_check(checks),
        None => backups::disabled::register_check(storage.store.clone(), checks),
    }
    Ok(transfers)
}

fn primary_key(state_dir: &Path, key_file: Option<&Path>) -> Result<vault::Key, String> {
    let keys = server_base::encryption::read_keys(&server_base::encryption::settings(state_dir, key_file).key_file);
    keys.map_err(|error| error.to_string())?.pop().ok_or_else(|| "the key file is empty".to_owned())
}

impl Transfers {
    /// Starts the schedule of the backups, if the server has a repository. Only the leader calls this.
    pub fn start_backup_schedule(&self, tasks: &mut TaskSet) {
        if let Some(backups) = &self.backups {
            backups.start_schedule(tasks);
        }
    }

    /// Returns the guard of the actions that a replaced server must not take.
    pub fn replacement_guard(&self) -> ReplacementGuard {
        self.backups.as_ref().map(|backups| backups.replacement_guard()).unwrap_or_default()
    }

    /// Returns the handle with which a server that is stopping completes its continuous backup.
    pub fn last_moment_saver(&self) -> LastMomentSaver {
        LastMomentSaver(self.backups.as_ref().map(Arc::downgrade).unwrap_or_default())
    }

    /// Returns the saver of deleted clusters, if the backup is continuous.
    pub fn cluster_saver(&self) -> Option<Arc<dyn clusters::ClusterSaver>> {
        let backups = self.backups.clone().filter(|backups| backups.window().is_some())?;
        Some(Arc::new(DeletionSaver::new(backups, self.registry.clone())))
    }

    /// Sets the hosts at which the gateway serves the registries. A restore returns only the images that are named with
    /// one of them, or with the internal host.
    pub fn set_registry_hosts(&self, mut hosts: Vec<String>) {
        hosts.push(gateway::OWN_REGISTRY_HOST.to_owned());
        *self.restores.registry_hosts.lock() = hosts;
    }

    async fn fork(&self, source: &Cluster, name: &str, options: CopyOptions) -> Result<Cluster, ApiError> {
        let (source, spec) = (logical_cluster(source)?.to_owned(), settings(source)?);
        let destination = Destination { workspace: workspace_of(&source).to_owned(), name: name.to_owned(), options };
        let permits = self.admission.admit_copy(&destination.workspace)?;
        let this = self.clone();
        // A separate task completes or discards the copy even if the client disconnects.
        let task = runtime::spawn(async move {
            let _permits = permits;
            let _running = this.operations.begin("fork", &destination).await;
            let revision = this.content_revision(&source).await?;
            let content = this.registry.read_cluster(&source).await?;
            let mut cluster = this.new_cluster(&destination, spec, content.base_uid()).await?;
            cluster.set_content(content);
            destination.configure(&mut cluster, Protections::COPY);
            let target = cluster.logical_cluster().to_owned();
            let _staging = this.staging.begin(&target);
            secrets::require_available(&this.vaults, &target).await?;
            let copy = async {
                let cluster = cluster.stage().await?;
                this.vaults.copy_all(&source, &target).await.map_err(redacted_api_error)?;
                let limits = this.volume_limits(&destination.workspace).await?;
                this.volumes.fork(&source, &target, limits).await.map_err(api_error)?;
                // A deletion removes the record before the volumes and secrets, so none was missing if it still exists.
                this.require_unchanged(&source, revision).await?;
                this.publish(cluster).await
            };
            this.discard_on_error(&target, copy.await).await
        });
        task.await.map_err(ApiError::internal)?
    }

    /// A client that passes no `id` would not learn of omitted files, so its backup fails instead of omitting one.
    async fn backup(&self, id: Option<&str>) -> Result<ByteStream, ApiError> {
        let key = self.backup_key.clone().map_err(|reason| {
            ApiError::unavailable(format!("the server could not read its key at startup ({reason}); restart it"))
        })?;
        let (store, vault) = (self.registry.store().clone(), self.external_vault.clone());
        let volumes = self.volumes.clone();
        let archive = match id.map(|id| self.backup_omissions.start(id)) {
            Some(record) => backup::server::backup(store, vault, volumes, key, Some(Box::new(record))).await,
            None => backup::server::backup(store, vault, volumes, key, None).await,
        };
        archive.map_err(api_error)
    }

    async fn new_cluster(
        &self,
        destination: &Destination,
        spec: Map<String, Value>,
        base_uid: &str,
    ) -> Result<NewCluster, ApiError> {
        self.inventory.require_mounted().await.map_err(|error| api_error(error.into()))?;
        self.registry.new_cluster(&destination.workspace, &destination.name, destination.spec(spec), base_uid).await
    }

    async fn find_cluster(&self, workspace: &str, name: &str) -> Result<Option<Cluster>, ApiError> {
        let clusters = GroupResource { group: api::GROUP.to_owned(), resource: "clusters".to_owned() };
        let cluster = self.registry.get(workspace, &clusters, None, name).await?;
        cluster.map(serde_json::from_value).transpose().map_err(ApiError::internal)
    }

    async fn content_revision(&self, source: &str) -> Result<Revision, ApiError> {
        self.registry.content_revision(source).await?.ok_or_else(being_deleted)
    }

    /// Fails if the source of a copy was deleted or restored in place since it had this [`Self::content_revision`].
    async fn require_unchanged(&self, source: &str, revision: Revision) -> Result<(), ApiError> {
        if self.content_revision(source).await? == revision {
            return Ok(());
        }
        Err(ApiError::new(409, "Conflict", "the cluster was restored in place during the copy; try again"))
    }

    async fn volume_limits(&self, workspace: &str) -> Result<Limits, ApiError> {
        self.volume_limits_without(workspace, None).await
    }

    /// The limits that apply once the files of the cluster `replaced` are gone.
    async fn volume_limits_without(&self, workspace: &str, replaced: Option<&str>) -> Result<Limits, ApiError> {
        self.volume_limits_after(workspace, replaced, 0).await
    }

    /// Like [`Self::volume_limits_without`], once `freed_bytes` of the account's other files are gone too.
    async fn volume_limits_after(
        &self,
        workspace: &str,
        replaced: Option<&str>,
        freed_bytes: u64,
    ) -> Result<Limits, ApiError> {
        let mut account_bytes = None;
        if workspace != ROOT {
            let limit = self.registry.account_usage(workspace).await?.limits.volume_bytes;
            let mut clusters = self.registry.account_clusters(workspace).await?;
            clusters.retain(|cluster| Some(cluster.as_str()) != replaced);
            let used = volumes::account_bytes(&self.volume_options.state_dir, workspace, &clusters).await;
            let used = used.map_err(ApiError::internal)?;
            account_bytes = Some(limit.saturating_sub(used.saturating_sub(freed_bytes)));
        }
        let options = &self.volume_options;
        Ok(Limits { volumes: options.max_cluster_volumes, cluster_bytes: options.max_cluster_bytes, account_bytes })
    }

    async fn volume_bytes(&self, clusters: &[String]) -> Result<u64, ApiError> {
        volumes::charged_bytes(&self.volume_options.state_dir, clusters).await.map_err(ApiError::internal)
    }

    async fn publish(&self, cluster: NewCluster) -> Result<Cluster, ApiError> {
        // The account may have provisioned other volumes while these were copied.
        let name = cluster.logical_cluster().to_owned();
        let bytes = self.volume_bytes(std::slice::from_ref(&name)).await?;
        self.volume_limits(workspace_of(&name)).await?.check(0, bytes).map_err(api_error)?;
        self.publish_unchecked(cluster).await
    }

    /// Like [`Self::publish`], whatever the limits on volumes are.
    async fn publish_unchecked(&self, cluster: NewCluster) -> Result<Cluster, ApiError> {
        let name = cluster.logical_cluster().to_owned();
        self.inventory.record_staged(&name).await.map_err(|error| api_error(error.into()))?;
        let published = serde_json::from_value(cluster.publish().await?).map_err(ApiError::internal)?;
        tracing::info!(cluster = name, "created a cluster from a copy");
        Ok(published)
    }

    async fn discard_on_error(&self, cluster: &str, result: Result<Cluster, ApiError>) -> Result<Cluster, ApiError> {
        if result.is_err() {
            self.discard(cluster).await;
        }
        result
    }

    async fn discard(&self, cluster: &str) {
        if let Err(error) = self.try_discard(cluster).await {
            tracing::warn!(cluster, %error, "cannot discard an unfinished copy; the next start tries again");
        }
    }

    async fn try_discard(&self, cluster: &str) -> Result<(), ApiError> {
        let delete_secrets = || async { self.vaults.delete_all(cluster).await.map_err(redacted_api_error) };
        let delete_data = async {
            self.inventory.forget_owner(cluster).await.map_err(|error| api_error(error.into()))?;
            self.volumes.delete(cluster).await.map_err(api_error)?;
            delete_secrets().await
        };
        self.registry.discard_staged(cluster, delete_data).await?;
        // A committed restore in place has no staging marker, and still needs its secrets.
        if self.registry.in_place_restore(cluster).await?.is_some() {
            return Ok(());
        }
        // If another replica has discarded the copy, this one may have written secrets afterwards.
        if self.registry.has_logical_cluster(cluster).await? { Ok(()) } else { delete_secrets().await }
    }
}

fn workspace_of(logical_cluster: &str) -> &str {
    account_of(logical_cluster).unwrap_or(ROOT)
}

fn logical_cluster(cluster: &Cluster) -> Result<&str, ApiError> {
    let name = cluster.status.logical_cluster.as_deref();
    name.filter(|_| cluster.metadata.deletion_timestamp.is_none()).ok_or_else(being_deleted)
}

fn being_deleted() -> ApiError {
    ApiError::new(409, "Conflict", "the cluster to copy is being deleted")
}

/// The settings that a copy inherits.
fn settings(cluster: &Cluster) -> Result<Map<String, Value>, ApiError> {
    let mut spec: Map<String, Value> =
        serde_json::from_value(serde_json::json!(cluster.spec)).map_err(ApiError::internal)?;
    spec.remove("running");
    Ok(spec)
}

fn api_error(error: Error) -> ApiError {
    let message = error.to_string();
    match error {
        Error::Limit(_) => ApiError::new(403, "Forbidden", message),
        Error::Io(error) if error.kind() == ErrorKind::StorageFull => {
            ApiError::new(507, "InsufficientStorage", message)
        }
        Error::Io(_) | Error::VolumeBusy(_) | Error::Compacted => ApiError::unavailable(message),
        Error::MissingImage(_) | Error::TruncatedImage(_) => ApiError::new(409, "Conflict", message),
        Error::Store(_) => ApiError::internal(message),
        _ => ApiError::bad_request(message),
    }
}
