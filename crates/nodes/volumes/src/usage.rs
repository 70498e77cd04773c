//! Collects the nodes' reports of how full their volumes are, expands the claims that grow, and writes `status.volumes`.
//!
//! A report is in memory only until the status of its `Cluster` has it. That status remains while the cluster has no node.

use crate::accounts::queue_key;
use crate::controller::Provisioner;
use crate::objects::quantity;
use crate::patches;
use crate::plan::growth::{self, Observed, Report, Reports};
use crate::plan::{Inventory, RESIZE_FAILED, Step};
use api::Cluster;
use api::account::workspace_of;
use api::volumes::VolumeStatus;
use controller_runtime::{BoxError, Change, Client, ObjectKey, Patch, Queue};
use parking_lot::Mutex;
use runtime::{Rate, RateLimiter};
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use stored_files::ClustersDirectory;

/// The nodes of a cluster may send this many reports at once, and then one per interval. They repeat a dropped one.
const REPORT_BURST: u32 = 256;
const REPORT_INTERVAL: Duration = Duration::from_millis(100);
const REFUSED: &str = "the cluster refuses a larger claim; the Events of the claim have the cause";

/// The reports that the provisioner has not handled.
pub(crate) struct PendingReports {
    /// By logical cluster.
    reports: Mutex<BTreeMap<String, Reports>>,
    rates: RateLimiter<String>,
    provisioner_queue: Queue<ObjectKey>,
}

impl PendingReports {
    pub(crate) fn new(provisioner_queue: Queue<ObjectKey>) -> Self {
        let rates = RateLimiter::new(Rate::new(REPORT_INTERVAL, REPORT_BURST), usize::MAX);
        Self { reports: Mutex::default(), rates, provisioner_queue }
    }

    /// Whether the rate limit allows another report of this cluster.
    pub(crate) fn admit(&self, cluster: &str) -> bool {
        self.rates.try_take(cluster.to_owned(), 1, Instant::now())
    }

    pub(crate) fn add(&self, cluster: &str, handle: &str, report: Report) {
        self.reports.lock().entry(cluster.to_owned()).or_default().insert(handle.to_owned(), report);
        self.provisioner_queue.add(queue_key(cluster));
    }

    /// Drops the reports of a `Cluster` that is gone.
    pub(crate) fn forget_deleted(&self, change: &Change<Cluster>) {
        if change.after.is_none()
            && let Some(cluster) = &change.object().status.logical_cluster
        {
            self.reports.lock().remove(cluster);
        }
    }

    fn get(&self, cluster: &str) -> Reports {
        self.reports.lock().get(cluster).cloned().unwrap_or_default()
    }

    fn remove(&self, cluster: &str, handled: &Reports) {
        let mut all = self.reports.lock();
        let Some(reports) = all.get_mut(cluster) else { return };
        reports.retain(|handle, report| handled.get(handle) != Some(report));
        if reports.is_empty() {
            all.remove(cluster);
        }
    }
}

impl Provisioner {
    /// Grows the claims and updates the status of a cluster. Returns whether a volume still waits for space.
    pub(crate) async fn track_usage(
        &self,
        client: &Client,
        inventory: &Inventory,
        steps: &[Step<'_>],
    ) -> Result<bool, BoxError> {
        let logical_cluster = client.cluster_name();
        let cluster = self.accounts.cluster(logical_cluster);
        let Some(cluster) = cluster.filter(|cluster| cluster.metadata.deletion_timestamp.is_none()) else {
            return Ok(false);
        };
        let reports = self.reports.get(logical_cluster);
        let mut volumes = growth::observe(inventory, &cluster.status.volumes, &reports);
        let mut disk_bytes = 0;
        if volumes.iter().any(Observed::needs_space) {
            let directory = ClustersDirectory::new(&self.options.state_dir);
            let free_bytes = runtime::spawn_blocking(move || directory.free_bytes()).await??;
            disk_bytes = free_bytes.saturating_sub(self.options.min_free_bytes);
        }
        growth::decide(inventory, steps, disk_bytes, &mut volumes);

        let mut is_waiting = false;
        // A larger request would wake the cluster, and make its saved memory unusable.
        if !self.suspended_clusters.contains(logical_cluster) {
            for volume in volumes.iter_mut().filter(|volume| volume.needs_space()) {
                is_waiting |= !self.grow(client, volume).await;
            }
        }
        self.write_status(logical_cluster, &cluster, &volumes).await?;
        self.reports.remove(logical_cluster, &reports);
        Ok(is_waiting)
    }

    /// Returns whether it has raised the request of the claim.
    async fn grow(&self, client: &Client, volume: &mut Observed<'_>) -> bool {
        let Some(bytes) = volume.grow_to else { return false };
        let size = quantity(bytes);
        let patch = json!({"spec": {"resources": {"requests": {"storage": size}}}});
        match patches::merge(client, volume.claim, patch).await {
            Ok(false) => false,
            Ok(true) => {
                let message = format!("Growing the volume to {size} before it is full");
                self.events.normal(client.cluster_name(), volume.claim, "VolumeGrowing", message);
                true
            }
            Err(error) => {
                self.events.warning(client.cluster_name(), volume.claim, RESIZE_FAILED, runtime::error_chain(&*error));
                volume.set_obstacle(REFUSED);
                false
            }
        }
    }

    async fn write_status(
        &self,
        logical_cluster: &Arc<str>,
        cluster: &Cluster,
        volumes: &[Observed<'_>],
    ) -> Result<(), BoxError> {
        let previous = &cluster.status.volumes;
        let statuses: Vec<&VolumeStatus> = volumes.iter().map(|volume| &volume.status).collect();
        if previous.iter().eq(statuses.iter().copied()) {
            return Ok(());
        }
        let workspace = self.client.cluster(workspace_of(logical_cluster));
        let listed = Some(statuses).filter(|statuses| !statuses.is_empty());
        let patch = Patch::Merge(json!({"metadata": {"uid": cluster.metadata.uid}, "status": {"volumes": listed}}));
        let name = cluster.metadata.name.as_deref().unwrap_or_default();
        let updated: Cluster = workspace.patch_status("", name, &patch).await?;
        self.accounts.observe(workspace.cluster_name(), &updated);

        for Observed { claim, status, .. } in volumes {
            let was_full = previous.iter().any(|earlier| earlier.volume == status.volume && earlier.full.is_some());
            if status.full.is_some() && !was_full {
                self.events.warning(logical_cluster, *claim, "VolumeFull", status.describe_use());
            }
        }
        Ok(())
    }
}
