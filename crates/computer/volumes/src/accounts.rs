//! The volume limit that all clusters of an account share.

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

    /// Returns `None` if the account's Workspace is not cached yet.
    pub(crate) fn limit(&self, account: &str) -> Option<u64> {
        let (_, workspace) = self.workspaces.indexed(ACCOUNT_INDEX, &ROOT.into(), account).pop()?;
        Some(workspace.limits(self.default_limits).volume_bytes)
    }

    pub(crate) fn logical_clusters(&self, account: &str) -> Vec<String> {
        self.clusters.in_cluster(account).iter().filter_map(|cluster| cluster.status.logical_cluster.clone()).collect()
    }
}

/// Returns the work queue key for a logical cluster. All clusters of an account share one key, and a cluster in `root`
/// has its own. This serializes provisioning, so that concurrent claims cannot exceed a limit.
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
