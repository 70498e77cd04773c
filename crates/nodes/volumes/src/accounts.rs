//! Looks up an account's limit on volume capacity. All Kubernetes clusters of the account share this limit.
//!
//! An account is a tenant. A `Workspace` object holds its limits.
//!
//! The API server stores objects in isolated partitions, which the code calls *logical clusters*. The `ROOT` partition
//! holds the Workspaces of all accounts. Each account has one or more partitions for its `Cluster` objects.

use crate::files::ImageFiles;
use crate::{Options, suspended_nodes, transfer_charge};
use api::account::{ROOT, Resources, WorkspaceIndex, account_of, cluster_name_of, workspace_of};
use api::{Cluster, Workspace};
use controller_runtime::{Informers, ObjectKey, Store};
use image_registry::Registry;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use stored_files::deleted::DeletedClusters;
use stored_files::{Charge, ClustersDirectory, KEPT_IMAGES_DIRECTORY, Kind, Owner};
use tokio::sync::watch;

const ACCOUNT_INDEX: &str = "account";

/// An account's limit, and the capacity that its other clusters use, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    pub limit: u64,
    pub used_elsewhere: u64,
}

/// Looks up accounts in the informer caches.
#[derive(Clone)]
pub(crate) struct Accounts {
    workspaces: Store<Workspace>,
    clusters: Store<Cluster>,
    /// The partitions in which each account has Clusters.
    index: WorkspaceIndex,
    default_limits: watch::Receiver<Resources>,
}

impl Accounts {
    pub(crate) fn new(informers: &Informers, default_limits: watch::Receiver<Resources>) -> Self {
        let workspaces = informers.of::<Workspace>().store().clone();
        // Despite its name, `spec.cluster` is the account ID.
        workspaces.add_index(ACCOUNT_INDEX, |workspace| workspace.spec.cluster.iter().cloned().collect());
        let (clusters, index) = (informers.of::<Cluster>().store().clone(), WorkspaceIndex::default());
        let handler_index = index.clone();
        clusters.on_change(move |change| {
            handler_index.record(&change.key.cluster, change.before.is_some(), change.after.is_some());
        });
        Self { workspaces, clusters, index, default_limits }
    }

    /// Returns the account's limit in bytes, or `None` if its Workspace is not cached yet.
    pub(crate) fn limit(&self, account: &str) -> Option<u64> {
        let (_, workspace) = self.workspaces.indexed(ACCOUNT_INDEX, &ROOT.into(), account).pop()?;
        Some(workspace.limits(*self.default_limits.borrow()).volume_bytes)
    }

    /// Returns the `Cluster` with this ID.
    pub(crate) fn cluster(&self, logical_cluster: &str) -> Option<Arc<Cluster>> {
        let workspace = workspace_of(logical_cluster);
        let candidates = match cluster_name_of(logical_cluster) {
            Some(name) => Vec::from_iter(self.clusters.get(&ObjectKey::new(workspace, "", name))),
            None => self.clusters.in_cluster(workspace),
        };
        candidates.into_iter().find(|cluster| cluster.status.logical_cluster.as_deref() == Some(logical_cluster))
    }

    /// Puts the result of a write into the cache.
    pub(crate) fn observe(&self, workspace: &Arc<str>, cluster: &Cluster) {
        self.clusters.observe(workspace, cluster);
    }

    /// Returns the IDs of the account's clusters.
    pub(crate) fn logical_clusters(&self, account: &str) -> Vec<String> {
        let clusters =
            self.index.workspaces(account).into_iter().flat_map(|workspace| self.clusters.in_cluster(&workspace));
        clusters.filter_map(|cluster| cluster.status.logical_cluster.clone()).collect()
    }
}

/// Returns the work queue key for a cluster: the ID of its account, or its own ID if it has no account.
///
/// The shared key makes an account's clusters reconcile one at a time. Otherwise, concurrent PVCs could exceed the
/// account's limit.
pub(crate) fn queue_key(logical_cluster: &str) -> ObjectKey {
    ObjectKey::new(account_of(logical_cluster).unwrap_or(logical_cluster), "", "")
}

/// Returns the total volume capacity of the clusters with these IDs.
pub(crate) async fn used_bytes(state_dir: &Path, clusters: &[String]) -> io::Result<u64> {
    let options = Options::new(state_dir.to_owned());
    let mut total_bytes = 0;
    for cluster in clusters {
        let files = ImageFiles::new(&options, cluster);
        let images = runtime::spawn_blocking(move || files.list()).await.map_err(io::Error::other)??;
        total_bytes += images.values().map(|image| image.bytes).sum::<u64>();
    }
    Ok(total_bytes)
}

/// Returns the storage that these clusters count toward their account's limit: `used_bytes`, the files of their
/// suspended nodes, the copies of their rented nodes' images, and the images that their sleep has kept.
pub async fn charged_bytes(state_dir: &Path, clusters: &[String]) -> io::Result<u64> {
    let state_dir = state_dir.to_owned();
    let clusters = clusters.to_vec();
    let sum = move || clusters.iter().map(|cluster| owner_bytes(&state_dir, Owner::Cluster, cluster)).sum();
    runtime::spawn_blocking(sum).await.map_err(io::Error::other)?
}

/// Sums the charges of all kinds of files that a cluster or an account owns. This function blocks.
fn owner_bytes(state_dir: &Path, owner: Owner, name: &str) -> io::Result<u64> {
    let mut total_bytes = 0;
    for kind in Kind::ALL.iter().filter(|kind| kind.declaration().owner == owner) {
        total_bytes += match kind.declaration().charge {
            Charge::None => 0,
            Charge::Capacity => {
                let images = ImageFiles::new(&Options::new(state_dir.to_owned()), name).list()?;
                images.values().map(|image| image.bytes).sum()
            }
            Charge::FileLengths => directory_bytes(&kind.path(state_dir, name))?,
            Charge::StatedSizes => suspended_nodes::total_bytes(state_dir, name)?,
            Charge::Blobs => Registry::of_account(ClustersDirectory::new(state_dir).path(), name).used_bytes()?,
        };
    }
    if owner == Owner::Cluster {
        let cluster_dir = ClustersDirectory::new(state_dir).path().join(name);
        total_bytes += directory_bytes(&cluster_dir.join(KEPT_IMAGES_DIRECTORY))?;
    }
    Ok(total_bytes)
}

fn directory_bytes(directory: &Path) -> io::Result<u64> {
    let mut total_bytes = 0;
    for entry in durable_files::ignore_not_found(std::fs::read_dir(directory))?.into_iter().flatten() {
        total_bytes += durable_files::ignore_not_found(entry?.metadata())?.map_or(0, |metadata| metadata.len());
    }
    Ok(total_bytes)
}

/// Returns the directory with a subdirectory for each account, for its images that do not fit in the host's cache.
pub fn image_overflow_directory(state_dir: &Path) -> PathBuf {
    state_dir.join("images/accounts")
}

/// Returns all storage that counts toward an account's limit: the [`charged_bytes`] of its clusters, its registry, its
/// deleted clusters, its images outside the host's cache, and the temporary files of its export or import.
pub async fn account_bytes(state_dir: &Path, account: &str, clusters: &[String]) -> io::Result<u64> {
    let directory = state_dir.to_owned();
    let account = account.to_owned();
    let own_bytes = runtime::spawn_blocking(move || bytes_outside_clusters(&directory, &account));
    Ok(own_bytes.await.map_err(io::Error::other)?? + charged_bytes(state_dir, clusters).await?)
}

fn bytes_outside_clusters(state_dir: &Path, account: &str) -> io::Result<u64> {
    let stored_bytes = owner_bytes(state_dir, Owner::Account, account)?;
    let image_bytes = directory_bytes(&image_overflow_directory(state_dir).join(account))?;
    let deleted_bytes = DeletedClusters::new(state_dir).charged_bytes(account)?;
    Ok(stored_bytes + image_bytes + deleted_bytes + transfer_charge::charged_bytes(state_dir, account)?)
}

/// Whether anything but volumes counts toward an account's limit. No watch reports when that space becomes free.
pub(crate) async fn has_other_charges(state_dir: &Path, account: &str, clusters: &[String]) -> io::Result<bool> {
    Ok(account_bytes(state_dir, account, clusters).await? > used_bytes(state_dir, clusters).await?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_images_of_a_sleeping_cluster_are_charged() -> io::Result<()> {
        let state = tempfile::tempdir()?;
        let directory = state.path().join("clusters/shop/kept-images");
        std::fs::create_dir_all(&directory)?;
        std::fs::write(directory.join("web.erofs"), [0; 100])?;
        assert_eq!(owner_bytes(state.path(), Owner::Cluster, "shop")?, 100);
        Ok(())
    }
}
