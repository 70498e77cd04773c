//! Deletes a cluster's vault and files together with its objects. The files are its volumes, its retained logs, and the
//! records of which cached images it may use. The files of an account are its registry and its deleted
//! clusters.
//!
//! The objects are stored in an isolated partition of the API server, called a *logical cluster*. During a deletion,
//! the controller calls `purge` to erase that partition.

use async_trait::async_trait;
use controller_runtime::{ClientCredential, LogicalClusterError, LogicalClusters};
use durable_files::ignore_not_found;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use stored_files::{ClustersDirectory, Inventory};
use transfers::KeptClusters;
use vault::clusters::ClusterVaults;

/// A [`LogicalClusters`] wrapper whose `purge` also deletes `clusters/<logical cluster>` in the state directory, and
/// the cluster's vault. The `Cluster` keeps its finalizer until the purge succeeds, so a crash leaves nothing behind.
pub(super) struct ClusterFileCleanup {
    pub inner: Arc<dyn LogicalClusters>,
    pub state_dir: PathBuf,
    pub inventory: Inventory,
    pub vaults: ClusterVaults,
    pub kept: KeptClusters,
}

#[async_trait]
impl LogicalClusters for ClusterFileCleanup {
    async fn purge(&self, cluster: &str) -> Result<(), LogicalClusterError> {
        let cannot_delete_files = |error: io::Error| LogicalClusterError::Failed {
            cluster: cluster.to_owned(),
            reason: format!("cannot delete its files: {error}"),
        };
        self.inventory.require_mounted().await.map_err(cannot_delete_files)?;
        self.inner.purge(cluster).await?;
        // Such a name could refer to a directory other than the cluster's own.
        if cluster.is_empty() || cluster.starts_with('.') || cluster.contains('/') {
            return Ok(());
        }
        if api::account::is_account_id(cluster) {
            self.kept.purge_account(cluster).await.map_err(io::Error::other).map_err(cannot_delete_files)?;
        }
        self.inventory.forget_owner(cluster).await.map_err(cannot_delete_files)?;
        let cluster_dir = ClustersDirectory::new(&self.state_dir).path().join(cluster);
        let result = runtime::spawn_blocking(move || remove_durably(&cluster_dir)).await;
        result.map_err(io::Error::other).flatten().map_err(cannot_delete_files)?;
        self.vaults.delete_all(cluster).await.map_err(|error| LogicalClusterError::Failed {
            cluster: cluster.to_owned(),
            reason: format!("cannot delete its secrets: {error}"),
        })
    }

    async fn ready(&self, cluster: &str) -> Result<bool, LogicalClusterError> {
        self.inner.ready(cluster).await
    }

    async fn issue_credential(
        &self,
        cluster: &str,
        user: &str,
        groups: &[String],
        lifetime: Duration,
    ) -> Result<ClientCredential, LogicalClusterError> {
        self.inner.issue_credential(cluster, user, groups, lifetime).await
    }

    async fn issue_join_token(
        &self,
        cluster: &str,
        node: &str,
        lifetime: Duration,
    ) -> Result<String, LogicalClusterError> {
        self.inner.issue_join_token(cluster, node, lifetime).await
    }

    fn certificate_authority(&self) -> String {
        self.inner.certificate_authority()
    }
}

/// Without the fsync, a power failure could bring the files back after the finalizer is gone. It is also needed for a
/// missing directory, which an interrupted attempt may have removed.
fn remove_durably(directory: &Path) -> io::Result<()> {
    ignore_not_found(std::fs::remove_dir_all(directory))?;
    ignore_not_found(durable_files::sync_parent(directory)).map(drop)
}
