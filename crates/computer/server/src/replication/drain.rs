//! Moves a replica's shards and clients to the other replicas, before an upgrade or an exit.

use super::Replication;
use replicas::Phase;
use runtime::BoxError;
use server_base::files;
use std::path::{Path, PathBuf};
use std::time::Duration;
use transport::drain::Drain;

const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the handover of the shards may delay an exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the other replicas may take to see a handover. They read the table every second.
const HANDOVER_DELAY: Duration = Duration::from_secs(2);

impl Replication {
    /// Hands over the shards while this replica still forwards their requests.
    pub(crate) async fn drain_before_exit(&self) {
        let own_shards = || self.replica.table().members.get(&self.replica.options().name).map(|member| member.shards);
        let shards_before = own_shards();
        if !matches!(tokio::time::timeout(EXIT_TIMEOUT, self.replica.drain()).await, Ok(Ok(()))) {
            tracing::warn!("cannot hand over this replica's shards before it closes its ports");
        }
        // Until then the others forward requests to this replica, and cannot repeat a write that races with the close.
        if own_shards() != shards_before {
            tokio::time::sleep(HANDOVER_DELAY).await;
        }
    }

    /// Drains the replica whenever `admin drain` has created [`files::DRAIN_REQUEST`], and then removes the file.
    /// The drain ends if no other replica can own the shards.
    pub(super) async fn serve_drain_requests(self, state_dir: PathBuf, drain: Drain) -> Result<(), BoxError> {
        let request = state_dir.join(files::DRAIN_REQUEST);
        let mut is_drained = false;
        loop {
            if tokio::fs::try_exists(&request).await? {
                tracing::info!("draining this replica until its next restart");
                if !std::mem::replace(&mut is_drained, true) {
                    drain.withdraw();
                }
                self.replica.drain().await?;
                discard_request(&state_dir)?;
            }
            let is_last = || self.replica.table().members.values().all(|member| member.phase == Phase::Leaving);
            if is_drained && is_last() {
                tracing::warn!("ending this replica's drain, because no other replica is ready");
                is_drained = false;
                self.replica.resume();
                drain.restore();
            }
            tokio::time::sleep(REQUEST_POLL_INTERVAL).await;
        }
    }
}

pub(super) fn discard_request(state_dir: &Path) -> std::io::Result<()> {
    durable_files::remove_if_exists(&state_dir.join(files::DRAIN_REQUEST)).map(drop)
}
