//! The Cluster lifecycle controller: moves a cluster through Initializing, Ready and Draining, and stops it.
//!
//! A stopped cluster loses its nodes but keeps its data. The same happens if its owner's account is denied (blocked) or
//! has no node-hours left, or if the operator takes it offline. A Draining cluster is being deleted, and loses both.
//!
//! The controller uses two partitions of the API server. `workspace` holds the Cluster object and its NodeClaims (one
//! per machine). `logical_cluster` names the partition with the Pods, Nodes and other user data.

mod saving;

pub use saving::{ClusterSaver, SaveProgress};

use crate::accounts::Accounts;
use crate::defaults::Defaults;
use crate::observe::{CLUSTER_LABEL, observe};
use crate::options::Options;
use crate::shutdown::{self, Step};
use crate::teardown::{check_teardown, earliest_expiry};
use crate::update::update_object;
use crate::{bills, conditions};
use api::account::MonthlyResource;
use api::cloud::COST_CONDITION;
use api::{CLUSTER_FINALIZER, Cluster, ClusterPhase, NodeClaim};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, DeleteOptions, Informer, ListOptions, LogicalClusters, ObjectKey, Reconciler, Store,
};
use saving::Kept;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// Maximum time that a stop waits for the cluster's Pods to exit.
const POD_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(60);
/// How often a deletion checks whether a backup has saved the cluster, until it releases the nodes.
const SAVE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Keeps the content of deleted clusters for a restore.
#[async_trait]
pub trait DeletedClusterKeeper: Send + Sync {
    /// Keeps a cluster that has no nodes and is about to be purged, unless it needs no way back. It can be repeated.
    async fn keep(&self, workspace: &str, cluster: &Cluster) -> Result<(), BoxError>;
}

pub(crate) struct LifecycleReconciler {
    pub(crate) client: Client,
    pub(crate) clusters: Informer<Cluster>,
    pub(crate) claims: Store<NodeClaim>,
    pub(crate) accounts: Accounts,
    pub(crate) logical_clusters: Arc<dyn LogicalClusters>,
    pub(crate) saver: Option<Arc<dyn ClusterSaver>>,
    pub(crate) deleted_keeper: Option<Arc<dyn DeletedClusterKeeper>>,
    pub(crate) options: Arc<Options>,
    pub(crate) defaults: watch::Receiver<Defaults>,
}

#[async_trait]
impl Reconciler for LifecycleReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(cached) = self.clusters.store().get(key) else { return Ok(Action::Done) };
        let Some(logical_cluster) = cached.status.logical_cluster.clone() else { return Ok(Action::Done) };
        let workspace = self.client.cluster(key.cluster.clone());
        if cached.metadata.deletion_timestamp.is_some() {
            return self.drain(&workspace, key, &cached, &logical_cluster).await;
        }
        if cached.status.phase == ClusterPhase::Initializing && !self.logical_clusters.ready(&logical_cluster).await? {
            return Ok(Action::Done);
        }
        let (uid, stop_reason) = (cached.metadata.uid.as_deref(), self.stop_reason(key, &cached));
        if let Some((reason, _)) = stop_reason
            && let Some(action) = self.release_nodes(&workspace, key, uid, ClusterPhase::Ready, reason).await?
        {
            return Ok(action);
        }
        let mut desired = Cluster::clone(&cached);
        let cost = bills::describe(&bills::of_cluster(&self.claims, key));
        self.set_status(&mut desired, &logical_cluster, stop_reason);
        set_cost(&mut desired, cost.as_deref());
        if desired.status != cached.status {
            update_object(&workspace, &key.name, uid, |cluster| {
                self.set_status(cluster, &logical_cluster, stop_reason);
                set_cost(cluster, cost.as_deref());
            })
            .await?;
        }
        Ok(Action::Done)
    }
}

fn set_cost(cluster: &mut Cluster, message: Option<&str>) {
    match message {
        Some(message) => conditions::set(&mut cluster.status.conditions, COST_CONDITION, true, "Billed", message),
        None => cluster.status.conditions.retain(|condition| condition.type_ != COST_CONDITION),
    }
}

impl LifecycleReconciler {
    /// The reason and message of the `Ready` condition, if the cluster must have no nodes.
    fn stop_reason(&self, key: &ObjectKey, cluster: &Cluster) -> Option<(&'static str, &'static str)> {
        if !cluster.is_running() {
            return Some((api::STOPPED, "the cluster is stopped; its objects and volumes are kept"));
        }
        if self.accounts.is_denied(&key.cluster) {
            return Some((api::SUSPENDED, "the cluster's account is denied"));
        }
        if cluster.is_offline() {
            return Some((api::OFFLINE, "the cluster gets no nodes; its objects and volumes are kept"));
        }
        if self.accounts.is_out_of_node_hours(&key.cluster) {
            return Some((api::SUSPENDED, MonthlyResource::NodeSeconds.exhausted_message()));
        }
        None
    }

    /// Sets the status of an initialized cluster. It depends on the server's settings, which can change.
    fn set_status(&self, cluster: &mut Cluster, logical_cluster: &str, stop_reason: Option<(&str, &str)>) {
        let status = &mut cluster.status;
        status.phase = ClusterPhase::Ready;
        if let Some((reason, message)) = stop_reason {
            conditions::set(&mut status.conditions, "Ready", false, reason, message);
            status.conditions.retain(|condition| condition.type_ != "Scaling");
            status.nodes = Some(0);
        } else {
            conditions::set(&mut status.conditions, "Ready", true, "Answering", "the API is available");
        }
        status.url = Some(format!("{}/clusters/{logical_cluster}", self.options.url));
        status.ingress_url = self.options.ingress_url.as_ref().map(|url| url.replace('*', logical_cluster));
        let max_disk_mib = self.defaults.borrow().scaling.max_node_disk_mib;
        if let Some(requested_mib) =
            cluster.spec.nodes.disk_mi_b.filter(|requested_mib| requested_mib.unsigned_abs() > max_disk_mib)
        {
            let message = format!(
                "nodes get a disk of {max_disk_mib} MiB instead of {requested_mib} MiB; the operator can raise the maximum \
                 (CLI: `serve --max-node-disk`)"
            );
            conditions::set(&mut status.conditions, "DiskLimited", true, "ServerLimit", &message);
        } else {
            status.conditions.retain(|condition| condition.type_ != "DiskLimited");
        }
    }

    /// Deletes a cluster's NodeClaims and reports the progress in its status. Returns `None` once all are gone.
    async fn release_nodes(
        &self,
        workspace: &Client,
        key: &ObjectKey,
        uid: Option<&str>,
        phase: ClusterPhase,
        reason: &str,
    ) -> Result<Option<Action>, BoxError> {
        let claims: Vec<NodeClaim> =
            workspace.list("", &ListOptions::labels(format!("{CLUSTER_LABEL}={}", key.name))).await?;
        if claims.is_empty() {
            return Ok(None);
        }
        let to_delete: Vec<_> = claims.iter().filter(|claim| claim.metadata.deletion_timestamp.is_none()).collect();
        let observed: Vec<_> = to_delete.iter().map(|claim| crate::observe::summarize_claim(claim)).collect();
        // A provider may lend a machine for a limited time. The release is refused if that time is unknown, or could
        // pass while the node flushes its volumes.
        let expiry = earliest_expiry(&observed);
        let ends_at = |flushes: u32| (jiff::Timestamp::now() + self.options.flush_timeout * flushes).as_second();
        let expiry_check = check_teardown(expiry, ends_at(1));
        let (reason, message) = match &expiry_check {
            Ok(()) => (reason, "releasing nodes"),
            Err(message) => ("TeardownRefused", message.as_str()),
        };
        update_object(workspace, &key.name, uid, |cluster: &mut Cluster| {
            cluster.status.phase = phase;
            conditions::set(&mut cluster.status.conditions, "Ready", false, reason, message);
        })
        .await?;
        if expiry_check.is_err() {
            let retry_interval = self.options.gate_interval;
            return Ok(Some(Action::After(retry_interval)));
        }
        // The nodes of a denied account have lost their API access, so they cannot stop their Pods.
        // Waiting for the Pods must not use up the time for the flush.
        let has_time = check_teardown(expiry, ends_at(2)).is_ok();
        let stops_pods = matches!(reason, api::STOPPED | api::SUSPENDED | api::OFFLINE);
        if stops_pods && has_time && !self.accounts.is_denied(&key.cluster) {
            match self.stop_pods(workspace, &key.name).await {
                Ok(Step::Done) => {}
                Ok(_) => return Ok(Some(Action::After(self.options.observe_interval))),
                // A failing webhook must not prevent the stop.
                Err(error) => tracing::warn!(cluster = %key, %error, "cannot stop the Pods gracefully"),
            }
        }
        for claim in to_delete {
            let name = claim.metadata.name.as_deref().unwrap_or_default();
            match workspace.delete::<NodeClaim>("", name, &DeleteOptions::default()).await {
                Err(error) if !error.is_not_found() => return Err(error.into()),
                _ => {}
            }
        }
        Ok(Some(Action::After(self.options.observe_interval)))
    }

    /// Takes and returns the next step of a graceful shutdown of the Pods.
    async fn stop_pods(&self, workspace: &Client, name: &str) -> Result<Step, BoxError> {
        let cluster = workspace.get::<Cluster>("", name).await?.unwrap_or_default();
        // Frozen Pods cannot exit, and have flushed their volumes.
        if cluster.has_frozen_pods() {
            return Ok(Step::Done);
        }
        let status = cluster.status;
        // The Ready condition became false when the stop began.
        let ready = status.conditions.iter().find(|condition| condition.type_ == "Ready");
        let (Some(ready), Some(logical_cluster)) = (ready, status.logical_cluster) else { return Ok(Step::Done) };
        let (tenant, now) = (self.client.cluster(logical_cluster), jiff::Timestamp::now());
        let elapsed = now.duration_since(ready.last_transition_time.0).unsigned_abs();
        let Some(time_left) = POD_SHUTDOWN_TIMEOUT.checked_sub(elapsed) else { return Ok(Step::Done) };
        let step = shutdown::next_step(&observe(&tenant, workspace, name, &self.options).await?, now.as_second());
        tokio::time::timeout(time_left, shutdown::execute(&tenant, &step, now.as_second())).await??;
        Ok(step)
    }

    /// Lets a backup save the cluster, releases all machines, keeps its content for a restore, purges the logical
    /// cluster, and then removes the finalizer.
    async fn drain(
        &self,
        workspace: &Client,
        key: &ObjectKey,
        cached: &Cluster,
        logical_cluster: &str,
    ) -> Result<Action, BoxError> {
        let uid = cached.metadata.uid.as_deref();
        // The cache can lag behind the end of the deletion, after which a restore may use the same logical cluster.
        let current = workspace.get::<Cluster>("", &key.name).await?;
        let is_current =
            |current: &Cluster| current.metadata.deletion_timestamp.is_some() && current.metadata.uid.as_deref() == uid;
        let Some(current) = current.filter(is_current) else { return Ok(Action::Done) };
        let kept = match &self.saver {
            Some(saver) => saving::save(saver.as_ref(), workspace, key, &current).await?,
            None => Kept::Nothing,
        };
        if kept == Kept::NodesAndData {
            return Ok(Action::After(SAVE_POLL_INTERVAL));
        }
        if let Some(action) = self.release_nodes(workspace, key, uid, ClusterPhase::Draining, "Draining").await? {
            return Ok(action);
        }
        if kept == Kept::Data {
            return Ok(Action::After(self.options.observe_interval));
        }
        if let Some(keeper) = &self.deleted_keeper {
            keeper.keep(&key.cluster, &current).await?;
        }
        self.logical_clusters.purge(logical_cluster).await?;
        update_object(workspace, &key.name, uid, |cluster: &mut Cluster| {
            if let Some(finalizers) = &mut cluster.metadata.finalizers {
                finalizers.retain(|finalizer| finalizer != CLUSTER_FINALIZER);
            }
        })
        .await?;
        tracing::info!(cluster = %key, "removed");
        Ok(Action::Done)
    }
}

#[cfg(test)]
mod tests;
