//! Gives the gateway the container registry of each account, and periodically deletes the files of
//! abandoned pushes and applies the retention rules.

mod references;

use crate::components::Core;
use async_trait::async_trait;
use gateway::{Account, ErrorKind, Registries};
use image_registry::{Reference, Registry};
use replicas::Shard;
use runtime::{BoxError, TaskSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::Store;
use stored_files::deleted::DeletedClusters;
use stored_files::{ClustersDirectory, Inventory};

const CLEANUP_INTERVAL: Duration = Duration::from_secs(900);

struct AccountRegistries {
    accounts: apiserver::Accounts,
    clusters_dir: PathBuf,
    deleted: DeletedClusters,
    inventory: Inventory,
    objects: apiserver::registry::Registry,
    store: Arc<dyn Store>,
    /// The hosts with which image names refer to an account's registry.
    hosts: Vec<String>,
}

impl AccountRegistries {
    async fn references(&self, registry: &Registry) -> Result<Vec<Reference>, BoxError> {
        let mut found = references::find(&self.objects, &*self.store, registry.account(), &self.hosts).await?;
        // A cluster that is deleted meanwhile has its files before it loses its objects.
        found.extend(references::of_deleted_clusters(&self.deleted, registry.account(), &self.hosts).await?);
        Ok(found)
    }

    async fn clean(&self, registry: &Registry) -> Result<(), BoxError> {
        let clean = |registry: &Registry| registry.clean(jiff::Timestamp::now()).and_then(|()| registry.retention());
        if registry.with_index(clean).await?.is_some() {
            let in_use = self.references(registry).await?;
            let removed = registry.with_index(move |registry| registry.apply_retention(&in_use)).await?.len();
            if removed > 0 {
                tracing::info!(account = registry.account(), removed, "applied the retention rule of a registry");
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Registries for AccountRegistries {
    async fn open(&self, account: &Account) -> gateway::Result<Registry> {
        let id = self.accounts.get(account.did.as_str()).await?.and_then(|workspace| workspace.spec.cluster);
        let id = id.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))?;
        self.inventory
            .require_mounted()
            .await
            .map_err(|error| ErrorKind::ClusterUnavailable.with(error.to_string()))?;
        Ok(Registry::of_account(&self.clusters_dir, &id))
    }

    async fn images_in_use(&self, account: &Account) -> gateway::Result<Vec<Reference>> {
        let references = self.references(&self.open(account).await?).await;
        references
            .map_err(|error| ErrorKind::ClusterUnavailable.with(format!("cannot find the images in use: {error}")))
    }
}

/// Starts the periodic cleanup, and returns the registries.
pub(crate) fn start(core: &Core, hosts: Vec<String>, tasks: &mut TaskSet) -> Arc<dyn Registries> {
    let ownership = core.ownership.clone();
    let registries = Arc::new(AccountRegistries {
        accounts: core.api.server.accounts(),
        clusters_dir: ClustersDirectory::new(&core.config.state_dir).path().to_owned(),
        deleted: DeletedClusters::new(&core.config.state_dir),
        inventory: core.api.inventory.clone(),
        objects: core.api.server.registry(),
        store: core.storage.store.clone(),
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
