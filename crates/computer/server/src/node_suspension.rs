//! Suspends and resumes the nodes on this host for the sleep controller. It combines the node agents, which freeze the
//! Pods, with the VM provider and the account's storage limit.

use crate::node_hosts::NodeHosts;
use api::account::account_of;
use api::sleep::OperatorWork;
use apimachinery::status::ApiError;
use apiserver::registry::Registry;
use apiserver::streams::{SuspendedClusters, TunnelHub};
use async_trait::async_trait;
use clusters::{ClaimedNode, DiscardedNode, NodeSuspender, SavedNodes, Traffic, WorkLog};
use compute_api::{MachineId, MachineState};
use futures_util::future::{join_all, try_join_all};
use http::StatusCode;
use microvm::SuspensionError;
use runtime::BoxError;
use server_base::providers::NodeHost;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};
use volumes::suspended_nodes;

/// How long a node has to open its tunnel for a suspension. After a restart of the server it waits up to ten seconds.
const FREEZE_TIMEOUT: Duration = Duration::from_secs(20);
/// A resumed node that has not responded for this long is replaced.
const THAW_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a node on the host of another replica has to connect to this one, and to show that it still runs.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct LocalSuspender {
    pub(crate) host: Arc<dyn NodeHost>,
    pub(crate) hosts: NodeHosts,
    pub(crate) tunnels: Arc<TunnelHub>,
    pub(crate) registry: Registry,
    pub(crate) state_dir: PathBuf,
}

#[async_trait]
impl NodeSuspender for LocalSuspender {
    async fn obstacle(&self, machine: &MachineId) -> Option<String> {
        self.host.suspension_obstacle(machine).await
    }

    fn is_suspended(&self, machine: &MachineId) -> bool {
        self.host.is_suspended(machine)
    }

    async fn suspend(&self, cluster: &str, nodes: &[ClaimedNode]) -> Result<SavedNodes, String> {
        for node in nodes {
            if self.runs_elsewhere(node).await? {
                return Err(format!("node {} runs on another host since a failover", node.name));
            }
        }
        // All Pods stop before any VM does, so that none sees another one disappear.
        let free_bytes = try_join_all(nodes.iter().map(|node| self.freeze(cluster, node))).await?;
        let saves = nodes.iter().zip(free_bytes).map(|(node, free_bytes)| self.host.suspend(&node.machine, free_bytes));
        let sizes = try_join_all(saves).await.map_err(|error| error.to_string())?;
        let mut saved = SavedNodes::default();
        for (node, size) in nodes.iter().zip(sizes) {
            let machine = node.machine.clone();
            self.update_charges(cluster, move |dir, cluster| {
                suspended_nodes::charge(dir, cluster, &machine, size.total_bytes)
            })
            .await
            .map_err(|error| host_error(&error))?;
            saved.memory_bytes += size.memory_bytes;
            saved.total_bytes += size.total_bytes;
        }
        match self.excess_bytes(cluster).await.map_err(|error| host_error(&error))? {
            0 => Ok(saved),
            excess_bytes => Err(format!(
                "their files exceed the account's storage limit by {} MiB; delete a volume, purge a deleted cluster \
                 (CLI: `cluster purge`), or use the sleep mode stop (CLI: `--sleep-mode stop`)",
                excess_bytes.div_ceil(1 << 20)
            )),
        }
    }

    async fn resume(&self, cluster: &str, nodes: &[ClaimedNode]) -> Result<Vec<DiscardedNode>, String> {
        // A failover may have interrupted the save or the resume of these nodes.
        let mut elsewhere = Vec::new();
        for node in nodes.iter().filter(|node| !node.is_saved) {
            if self.runs_elsewhere(node).await? {
                elsewhere.push(node);
            }
        }
        let mut machines: Vec<_> = nodes.iter().map(|node| node.machine.clone()).collect();
        machines.retain(|machine| !elsewhere.iter().any(|node| node.machine == *machine));
        // The memory of the nodes belongs together, so all saved states are used or none.
        let check = if nodes.len() > 1 { retry_while_busy(|| self.host.check_resume(&machines)).await } else { Ok(()) };
        let unusable = match check {
            Ok(()) => None,
            Err(error @ SuspensionError::Unusable(_)) => Some(error),
            Err(error) => return Err(error.to_string()),
        };
        let results = join_all(nodes.iter().map(async |node| match &unusable {
            _ if elsewhere.contains(&node) => self.thaw_elsewhere(cluster, node).await,
            Some(error) if self.host.is_suspended(&node.machine) => Err(error.clone()),
            _ => self.resume_node(cluster, node).await,
        }));
        let mut resumed = Vec::new();
        let mut discarded = Vec::new();
        for (node, result) in nodes.iter().zip(results.await) {
            match result {
                Ok(()) => resumed.push(node.machine.clone()),
                Err(SuspensionError::Unusable(reason)) => discarded.push(DiscardedNode::new(node, &reason)),
                Err(error) => return Err(error.to_string()),
            }
        }
        let release = move |dir: &Path, cluster: &str| suspended_nodes::release_except(dir, cluster, &resumed);
        self.update_charges(cluster, release).await.map_err(|error| host_error(&error))?;
        Ok(discarded)
    }

    async fn forget(&self, cluster: &str, machine: &MachineId) -> Result<(), BoxError> {
        let machine = machine.clone();
        Ok(self.update_charges(cluster, move |dir, cluster| suspended_nodes::release(dir, cluster, &machine)).await?)
    }
}

impl LocalSuspender {
    async fn runs_elsewhere(&self, node: &ClaimedNode) -> Result<bool, String> {
        let host = self.hosts.other_host(&node.machine).await.map_err(|error| host_error(&*error))?;
        Ok(host.is_some())
    }

    /// Lets the Pods of a VM on another host continue, if that VM still runs.
    async fn thaw_elsewhere(&self, cluster: &str, node: &ClaimedNode) -> Result<(), SuspensionError> {
        let thaw = async {
            while self.tunnels.thaw(cluster, &node.name).await.is_err() {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        };
        let reason = "its VM is on another host and does not respond, as after a failover";
        tokio::time::timeout(RECONNECT_TIMEOUT, thaw).await.map_err(|_| SuspensionError::Unusable(reason.to_owned()))
    }

    /// Returns the memory that the node need not save.
    async fn freeze(&self, cluster: &str, node: &ClaimedNode) -> Result<u64, String> {
        let started_at = Instant::now();
        while !self.host.is_suspended(&node.machine) {
            match self.tunnels.freeze(cluster, &node.name).await {
                Ok(frozen) => return Ok(frozen.free_bytes),
                Err(error) if is_disconnected(&error) && started_at.elapsed() < FREEZE_TIMEOUT => {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Err(error) => {
                    // The node has written the message.
                    tracing::info!(cluster, node = node.name, error = format!("{error:.200}"), "cannot freeze a node");
                    return Err(format!("node {} did not freeze its Pods", node.name));
                }
            }
        }
        Ok(0)
    }

    async fn resume_node(&self, cluster: &str, node: &ClaimedNode) -> Result<(), SuspensionError> {
        let retained_bytes = self.host.retained_bytes(&node.machine).await;
        retry_while_busy(|| self.host.resume(&node.machine)).await?;
        if let Some(bytes) = retained_bytes {
            self.lower_charge(cluster, &node.machine, bytes).await;
        }
        let thawed = tokio::time::timeout(THAW_TIMEOUT, self.thaw(cluster, node)).await;
        thawed.unwrap_or_else(|_| Err(SuspensionError::Unusable("a resumed node does not respond".to_owned())))
    }

    async fn thaw(&self, cluster: &str, node: &ClaimedNode) -> Result<(), SuspensionError> {
        // The agent of an earlier release, which a rollback may have started, has no such path and is never frozen.
        while self.tunnels.thaw(cluster, &node.name).await.is_err_and(|error| error.code != StatusCode::NOT_FOUND) {
            if let MachineState::Lost { .. } = self.host.observe(&node.machine).await {
                return Err(SuspensionError::Unusable("its VM has exited".to_owned()));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
        Ok(())
    }

    /// Charges only the files that a resumed node keeps. After a failure, the higher charge of the suspended node stays
    /// until its next suspension or its release.
    async fn lower_charge(&self, cluster: &str, machine: &MachineId, bytes: u64) {
        let machine = machine.clone();
        let update = move |dir: &Path, cluster: &str| match bytes {
            0 => suspended_nodes::release(dir, cluster, &machine),
            _ => suspended_nodes::charge(dir, cluster, &machine, bytes),
        };
        if let Err(error) = self.update_charges(cluster, update).await {
            tracing::warn!(cluster, %error, "cannot lower the storage charge of a resumed node");
        }
    }

    /// Runs a function of [`suspended_nodes`].
    async fn update_charges(
        &self,
        cluster: &str,
        update: impl FnOnce(&Path, &str) -> io::Result<()> + Send + 'static,
    ) -> io::Result<()> {
        let (state_dir, cluster) = (self.state_dir.clone(), cluster.to_owned());
        runtime::spawn_blocking(move || update(&state_dir, &cluster)).await?
    }

    /// By how much the cluster's account exceeds its storage limit.
    async fn excess_bytes(&self, cluster: &str) -> Result<u64, ApiError> {
        let Some(account) = account_of(cluster) else { return Ok(0) };
        let limit = self.registry.account_usage(account).await?.limits.volume_bytes;
        let clusters = self.registry.account_clusters(account).await?;
        let used = volumes::account_bytes(&self.state_dir, account, &clusters).await.map_err(ApiError::internal)?;
        Ok(used.saturating_sub(limit))
    }
}

/// Repeats an operation while a backup or a fork is copying a volume, for example. The wake's timeout limits the wait of
/// requests.
async fn retry_while_busy<F: Future<Output = Result<(), SuspensionError>>>(
    operation: impl Fn() -> F,
) -> Result<(), SuspensionError> {
    loop {
        match operation().await {
            Err(SuspensionError::Busy(_)) => tokio::time::sleep(RETRY_INTERVAL).await,
            result => return result,
        }
    }
}

fn is_disconnected(error: &ApiError) -> bool {
    error.code == StatusCode::SERVICE_UNAVAILABLE
}

/// Logs an error, and returns a message that tenants may see.
fn host_error(error: &dyn std::error::Error) -> String {
    tracing::warn!(%error, "cannot suspend or resume a node");
    "an error occurred on the host; the server's log has the cause".to_owned()
}

/// Lets the API server wake the clusters whose nodes it needs.
pub(crate) struct TrafficWaker {
    pub(crate) traffic: Traffic,
    pub(crate) timeout: Duration,
}

#[async_trait]
impl SuspendedClusters for TrafficWaker {
    fn is_suspended(&self, cluster: &str) -> bool {
        self.traffic.cluster(cluster).is_some_and(|cluster| cluster.has_frozen_pods())
    }

    async fn wake(&self, cluster: &str) -> Box<dyn Send + Sync> {
        Box::new(self.traffic.resume(cluster, self.timeout).await)
    }

    fn is_asleep(&self, cluster: &str) -> bool {
        self.traffic.cluster(cluster).is_some_and(|cluster| cluster.is_asleep())
    }

    async fn wake_for_write(&self, cluster: &str) -> Option<Box<dyn Send + Sync>> {
        let timeout = self.traffic.cluster(cluster)?.wake_timeout(self.timeout);
        Some(Box::new(self.traffic.wake_for_write(cluster, timeout).await?))
    }
}

/// Gives the sleep controller the API server's records of the work of operators.
pub(crate) struct RecordedWork(pub(crate) Registry);

#[async_trait]
impl WorkLog for RecordedWork {
    async fn latest(&self, cluster: &str) -> Result<Option<OperatorWork>, BoxError> {
        Ok(self.0.operator_work(cluster).await?)
    }

    async fn follow(&self, on_change: &(dyn for<'a> Fn(Option<&'a str>) + Send + Sync)) {
        self.0.follow_operator_work(on_change).await;
    }
}
