//! Looks up the limit on total volume capacity that all clusters of an account share, for the volume provisioner.
//!
//! An account is a tenant. A *logical cluster* is a separate set of API objects in the shared API server, identified by
//! an ID. The operator's logical cluster, `root`, has a `Workspace` object with the limits of each account. The
//! Workspace's `spec.cluster` is the account's ID, and names the logical cluster that holds the account's `Cluster`
//! objects. Each `Cluster` in turn has a logical cluster for its own claims and volumes.

use crate::Options;
use crate::files::ImageFiles;
use api::account::{ROOT, Resources, account_of};
use api::{Cluster, Workspace};
use controller_runtime::{Informers, ObjectKey, Store};
use std::io;
use std::path::Path;

const ACCOUNT_INDEX: &str = "account";

/// An account's limit, and the capacity that its other clusters use, in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Budget {
    pub limit: u64,
    pub used_elsewhere: u64,
}

/// Looks up accounts in the informer caches.
pub(crate) struct Accounts {
    workspaces: Store<Workspace>,
    clusters: Store<Cluster>,
    default_limits: Resources,
}

impl Accounts {
    pub(crate) fn new(informers: &Informers, default_limits: Resources) -> Self {
        let workspaces = informers.of::<Workspace>().store().clone();
        workspaces.add_index(ACCOUNT_INDEX, |workspace| workspace.spec.cluster.iter().cloned().collect());
        Self { workspaces, clusters: informers.of().store().clone(), default_limits }
    }

    /// Returns the account's limit in bytes, or `None` if its Workspace is not cached yet.
    pub(crate) fn limit(&self, account: &str) -> Option<u64> {
        let (_, workspace) = self.workspaces.indexed(ACCOUNT_INDEX, &ROOT.into(), account).pop()?;
        Some(workspace.limits(self.default_limits).volume_bytes)
    }

    pub(crate) fn logical_clusters(&self, account: &str) -> Vec<String> {
        self.clusters.in_cluster(account).iter().filter_map(|cluster| cluster.status.logical_cluster.clone()).collect()
    }
}

/// Returns the work queue key for a logical cluster. All clusters of an account share one key, so they are reconciled
/// one at a time and concurrent claims cannot exceed the account's limit. A cluster without an account has its own key.
pub(crate) fn queue_key(logical_cluster: &str) -> ObjectKey {
    ObjectKey::new(account_of(logical_cluster).unwrap_or(logical_cluster), "", "")
}

/// The total capacity of the volumes of some logical clusters.
///
/// # Errors
/// If a volume directory cannot be read.
pub async fn used_bytes(state_dir: &Path, clusters: &[String]) -> io::Result<u64> {
    let options = Options::new(state_dir.to_owned());
    let mut total_bytes = 0;
    for cluster in clusters {
        let files = ImageFiles::new(&options, cluster);
        let images = runtime::spawn_blocking(move || files.list()).await.map_err(io::Error::other)??;
        total_bytes += images.values().map(|image| image.bytes).sum::<u64>();
    }
    Ok(total_bytes)
}
