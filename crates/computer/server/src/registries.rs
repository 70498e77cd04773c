//! Gives the gateway the container registry of each account, and deletes the files of abandoned pushes.

use crate::components::Core;
use async_trait::async_trait;
use gateway::{Account, ErrorKind, Registries};
use image_registry::Registry;
use replicas::Shard;
use runtime::TaskSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const CLEANUP_INTERVAL: Duration = Duration::from_secs(900);

struct AccountRegistries {
    accounts: apiserver::Accounts,
    clusters_dir: PathBuf,
}

#[async_trait]
impl Registries for AccountRegistries {
    async fn open(&self, account: &Account) -> gateway::Result<Registry> {
        let id = self.accounts.get(account.did.as_str()).await?.and_then(|workspace| workspace.spec.cluster);
        let id = id.ok_or_else(|| ErrorKind::Forbidden.with("this account was deleted"))?;
        Ok(Registry::of_account(&self.clusters_dir, &id))
    }
}

/// Starts the periodic cleanup, and returns the registries.
pub(crate) fn start(core: &Core, tasks: &mut TaskSet) -> Arc<dyn Registries> {
    let (clusters_dir, ownership) = (core.config.state_dir.join("clusters"), core.ownership.clone());
    let registries = AccountRegistries { accounts: core.api.server.accounts(), clusters_dir: clusters_dir.clone() };
    // Replicas without volumes need not share the directory, so each of them cleans its own.
    let is_shared = core.config.volumes.max_cluster_bytes > 0;
    server_base::tasks::spawn_until_shutdown(tasks, "registry cleanup", move || {
        let (clusters_dir, ownership) = (clusters_dir.clone(), ownership.clone());
        async move {
            loop {
                tokio::time::sleep(CLEANUP_INTERVAL).await;
                if is_shared && !ownership.owns(Shard::ROOT) {
                    continue;
                }
                let clusters_dir = clusters_dir.clone();
                runtime::spawn_blocking(move || clean_all(&clusters_dir)).await??;
            }
        }
    });
    Arc::new(registries)
}

fn clean_all(clusters_dir: &Path) -> io::Result<()> {
    for registry in Registry::all(clusters_dir)? {
        if registry.clean(jiff::Timestamp::now()).is_err() {
            // The registry has logged the cause.
            tracing::warn!(?registry, "cannot delete the files of abandoned pushes");
        }
    }
    Ok(())
}
