//! Gives the gateway the container registry of each account, and periodically deletes the files of
//! abandoned pushes and applies the retention rules.

use crate::components::Core;
use async_trait::async_trait;
use gateway::{Account, ErrorKind, Registries};
use image_registry::workloads::{name_on_any_host, own_image_name, pinned_name};
use image_registry::{Reference, Registry};
use replicas::Shard;
use runtime::{BoxError, TaskSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use stored_files::deleted::DeletedClusters;
use stored_files::{ClustersDirectory, Inventory};
use transfers::Transfers;
use transfers::needed_images::{self, NameFilter, Scope};

const CLEANUP_INTERVAL: Duration = Duration::from_secs(900);

struct AccountRegistries {
    accounts: apiserver::Accounts,
    clusters_dir: PathBuf,
    deleted: DeletedClusters,
    inventory: Inventory,
    objects: apiserver::registry::Registry,
    store: Arc<dyn Store>,
    transfers: Transfers,
    /// The hosts with which image names refer to an account's registry.
    hosts: Vec<String>,
}

impl AccountRegistries {
    /// `without_host` returns the name in the registry that an object's image may refer to.
    async fn references(&self, registry: &Registry, without_host: NameFilter) -> Result<Vec<Reference>, BoxError> {
        let clusters = self.objects.account_clusters(registry.account()).await?;
        let scope = Scope::Account { id: registry.account(), clusters: &clusters };
        let mut users = needed_images::find(&*self.store, &self.deleted, scope, without_host.clone()).await?;
        // A cluster that was restored just before that search was neither listed nor deleted.
        let mut added = self.objects.account_clusters(registry.account()).await?;
        added.retain(|cluster| !clusters.contains(cluster));
        if !added.is_empty() {
            let scope = Scope::Account { id: registry.account(), clusters: &added };
            users.extend(needed_images::find(&*self.store, &self.deleted, scope, without_host).await?);
        }
        Ok(users.into_iter().filter_map(|(image, user)| Reference::parse(&image, user)).collect())
    }

    async fn clean(&self, registry: &Registry) -> Result<(), BoxError> {
        registry.with_index(|registry| registry.clean(jiff::Timestamp::now())).await?;
        if registry.with_index(Registry::has_expiring_images).await? {
            let _pause = self.transfers.pause_backups().await;
            // A restore returns its images before the objects that name them.
            if self.transfers.is_restoring().await? {
                return Ok(());
            }
            // A server that runs without its usual flags does not know the host by which workloads name the images.
            let without_host = Arc::new(|name: &str| Vec::from_iter(name_on_any_host(name)));
            let in_use = self.references(registry, without_host).await?;
            let removed = registry.with_index(move |registry| registry.apply_retention(&in_use)).await?.len();
            if removed > 0 {
                tracing::info!(account = registry.account(), removed, "removed unused images from a registry");
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Registries for AccountRegistries {
    async fn open(&self, account: &Account) -> gateway::Result<Registry> {
        let id = self.accounts.id(account.did.as_str()).await?;
        let id = id.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))?;
        self.inventory
            .require_mounted()
            .await
            .map_err(|error| ErrorKind::ClusterUnavailable.with(error.to_string()))?;
        Ok(Registry::of_account(&self.clusters_dir, &id))
    }

    async fn images_in_use(&self, account: &Account) -> gateway::Result<Vec<Reference>> {
        let hosts = self.hosts.clone();
        let without_host =
            Arc::new(move |name: &str| Vec::from_iter(own_image_name(name, &hosts).or_else(|| pinned_name(name))));
        let references = self.references(&self.open(account).await?, without_host).await;
        references
            .map_err(|error| ErrorKind::ClusterUnavailable.with(format!("cannot find the images in use: {error}")))
    }

    async fn images_of_cluster(&self, logical_cluster: &str) -> gateway::Result<Vec<String>> {
        let hosts = self.hosts.clone();
        let own_names = Arc::new(move |name: &str| {
            let is_own = own_image_name(name, &hosts).is_some() || images::is_deployed_name(name.trim());
            if is_own { vec![name.trim().to_owned()] } else { Vec::new() }
        });
        // With its account's ID, the search would add the images of the account's deleted clusters.
        let scope = Scope::Account { id: logical_cluster, clusters: &[logical_cluster.to_owned()] };
        match needed_images::find(&*self.store, &self.deleted, scope, own_names).await {
            Ok(users) => Ok(users.into_keys().collect()),
            Err(error) => Err(ErrorKind::ClusterUnavailable.with(format!("cannot find the cluster's images: {error}"))),
        }
    }
}

/// Starts the periodic cleanup, and returns the registries. The gateway serves them at `hosts`.
pub(crate) fn start(core: &Core, mut hosts: Vec<String>, tasks: &mut TaskSet) -> Arc<dyn Registries> {
    hosts.push(gateway::OWN_REGISTRY_HOST.to_owned());
    let ownership = core.ownership.clone();
    let registries = Arc::new(AccountRegistries {
        accounts: core.api.server.accounts(),
        clusters_dir: ClustersDirectory::new(&core.config.state_dir).path().to_owned(),
        deleted: DeletedClusters::new(&core.config.state_dir),
        inventory: core.api.inventory.clone(),
        objects: core.api.server.registry(),
        store: core.storage.store.clone(),
        transfers: core.transfers.clone(),
        hosts,
    });
    // Replicas without volumes need not share the directory, so each of them cleans its own.
    let is_shared = core.config.volumes.max_cluster_bytes > 0;
    let cleaned = registries.clone();
    server_base::tasks::spawn_until_shutdown(tasks, "registry cleanup", move || {
        let registries = cleaned.clone();
        let ownership = ownership.clone();
        async move {
            loop {
                tokio::time::sleep(CLEANUP_INTERVAL).await;
                if is_shared && !ownership.owns(Shard::ROOT) {
                    continue;
                }
                let clusters_dir = registries.clusters_dir.clone();
                for registry in runtime::spawn_blocking(move || Registry::all(&clusters_dir)).await?? {
                    if let Err(error) = registries.clean(&registry).await {
                        tracing::warn!(account = registry.account(), %error, "cannot clean a registry");
                    }
                }
            }
        }
    });
    registries
}
