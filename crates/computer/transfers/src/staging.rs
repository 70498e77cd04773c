//! Discards the staged clusters that no process is working on, such as those of a process that has crashed, and
//! settles their restores in place.

use super::Transfers;
use super::replicas::OtherReplicas;
use parking_lot::Mutex;
use runtime::{BoxError, TaskSet};
use server_base::peers::Peers;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// How often the leader looks for the copies of replicas that have failed.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The clusters that this process is staging. Clones share the same state.
#[derive(Clone, Default)]
pub(super) struct Staging(Arc<Mutex<BTreeSet<String>>>);

/// Protects a staged cluster from being discarded until it is dropped.
pub(super) struct StagingGuard {
    staging: Staging,
    cluster: String,
}

impl Staging {
    /// Call this before the first write of the cluster.
    pub(super) fn begin(&self, cluster: &str) -> StagingGuard {
        self.0.lock().insert(cluster.to_owned());
        StagingGuard { staging: self.clone(), cluster: cluster.to_owned() }
    }

    /// Like [`Self::begin`], for a name that another task may be using.
    pub(super) fn try_begin(&self, cluster: &str) -> Option<StagingGuard> {
        let is_new = self.0.lock().insert(cluster.to_owned());
        is_new.then(|| StagingGuard { staging: self.clone(), cluster: cluster.to_owned() })
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.0.lock().iter().cloned().collect()
    }
}

impl StagingGuard {
    pub(super) fn cluster(&self) -> &str {
        &self.cluster
    }
}

impl Drop for StagingGuard {
    fn drop(&mut self) {
        self.staging.0.lock().remove(&self.cluster);
    }
}

impl Transfers {
    /// Discards nothing while another replica does not respond.
    pub(super) async fn discard_abandoned(&self, peers: &Peers) {
        // The list is read first, so that a copy that starts meanwhile is not in it.
        let find = async {
            let mut staged = self.registry.staged_clusters().await?;
            let restores = self.registry.in_place_restores().await?;
            staged.extend(restores.iter().map(|restore| restore.staged_cluster().to_owned()));
            if !staged.is_empty() {
                let in_progress = [OtherReplicas(peers.clone()).staging().await?, self.staging.names()].concat();
                staged.retain(|cluster| !in_progress.contains(cluster));
            }
            Ok::<_, BoxError>(BTreeSet::from_iter(staged))
        };
        match find.await {
            Ok(abandoned) => {
                for guard in abandoned.iter().filter_map(|cluster| self.staging.try_begin(cluster)) {
                    tracing::info!(
                        cluster = guard.cluster(),
                        "discarding an unfinished fork or import, or ending a restore"
                    );
                    // The error is logged, and a task tries again.
                    let _ = self.settle(guard).await;
                }
            }
            Err(error) => tracing::warn!(%error, "cannot list unfinished forks and imports"),
        }
    }

    /// Starts the periodic check, if the server has replicas. Only the leader calls this.
    pub fn start_cleanup(&self, peers: &Peers, tasks: &mut TaskSet) {
        if peers.ownership.replica().is_none() {
            return;
        }
        let (transfers, peers) = (self.clone(), peers.clone());
        server_base::tasks::spawn_until_shutdown(tasks, "unfinished copies", move || {
            let (transfers, peers) = (transfers.clone(), peers.clone());
            async move {
                loop {
                    Box::pin(transfers.discard_abandoned(&peers)).await;
                    tokio::time::sleep(CHECK_INTERVAL).await;
                }
            }
        });
    }
}
