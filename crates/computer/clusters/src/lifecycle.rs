//! The Cluster lifecycle controller: moves a cluster through Initializing, Ready and Draining.

use crate::change::change;
use crate::conditions;
use crate::observe::CLUSTER_LABEL;
use crate::options::Options;
use crate::scale::{gate, roll_up};
use api::{CLUSTER_FINALIZER, Cluster, ClusterPhase, NodeClaim};
use async_trait::async_trait;
use controller_runtime::{
    Action, BoxError, Client, DeleteOptions, Informer, ListOptions, LogicalClusters, ObjectKey, Reconciler,
};
use std::sync::Arc;

pub(crate) struct LifecycleReconciler {
    pub(crate) client: Client,
    pub(crate) clusters: Informer<Cluster>,
    pub(crate) logical_clusters: Arc<dyn LogicalClusters>,
    pub(crate) options: Arc<Options>,
}

#[async_trait]
impl Reconciler for LifecycleReconciler {
    async fn reconcile(&self, key: &ObjectKey) -> Result<Action, BoxError> {
        let Some(cached) = self.clusters.store().get(key) else { return Ok(Action::Done) };
        let Some(logical) = cached.status.logical_cluster.clone() else { return Ok(Action::Done) };
        let workspace = self.client.cluster(key.cluster.clone());
        if cached.metadata.deletion_timestamp.is_some() {
            return self.drain(&workspace, key, &cached, &logical).await;
        }
        if cached.status.phase == ClusterPhase::Initializing && !self.logical_clusters.ready(&logical).await? {
            return Ok(Action::Done);
        }
        let mut desired = Cluster::clone(&cached);
        self.set_ready(&mut desired, &logical);
        if desired.status != cached.status {
            change(&workspace, &key.name, cached.metadata.uid.as_deref(), |cluster| self.set_ready(cluster, &logical))
                .await?;
        }
        Ok(Action::Done)
    }
}

impl LifecycleReconciler {
    /// Sets the status of a Ready cluster. It depends on the server's options, which a restart can change.
    fn set_ready(&self, cluster: &mut Cluster, logical: &str) {
        let status = &mut cluster.status;
        if status.phase == ClusterPhase::Initializing {
            status.phase = ClusterPhase::Ready;
            conditions::set(&mut status.conditions, "Ready", true, "Answering", "the API is available");
        }
        status.url = Some(format!("{}/clusters/{logical}", self.options.url));
        let limit = self.options.max_node_disk_mib;
        if let Some(mib) = cluster.spec.nodes.disk_mi_b.filter(|mib| mib.unsigned_abs() > limit) {
            let message =
                format!("nodes get a disk of {limit} MiB instead of {mib} MiB; raise `serve --max-node-disk`");
            conditions::set(&mut status.conditions, "DiskLimited", true, "ServerLimit", &message);
        } else {
            status.conditions.retain(|condition| condition.type_ != "DiskLimited");
        }
    }

    /// Releases all machines, purges the logical cluster, and then removes the finalizer.
    async fn drain(
        &self,
        workspace: &Client,
        key: &ObjectKey,
        cached: &Cluster,
        logical: &str,
    ) -> Result<Action, BoxError> {
        let uid = cached.metadata.uid.as_deref();
        let claims: Vec<NodeClaim> =
            workspace.list("", &ListOptions::labels(format!("{CLUSTER_LABEL}={}", key.name))).await?;
        if !claims.is_empty() {
            let to_delete: Vec<_> = claims.iter().filter(|claim| claim.metadata.deletion_timestamp.is_none()).collect();
            let observed: Vec<_> = to_delete.iter().map(|claim| crate::observe::claim(claim)).collect();
            let expiry_check = gate(roll_up(&observed), jiff::Timestamp::now().as_second());
            let (reason, message) = match &expiry_check {
                Ok(()) => ("Draining", "releasing nodes".to_owned()),
                Err(message) => ("TeardownRefused", message.clone()),
            };
            change(workspace, &key.name, uid, |cluster: &mut Cluster| {
                cluster.status.phase = ClusterPhase::Draining;
                conditions::set(&mut cluster.status.conditions, "Ready", false, reason, &message);
            })
            .await?;
            if expiry_check.is_err() {
                return Ok(Action::After(self.options.gate_interval));
            }
            for claim in to_delete {
                let name = claim.metadata.name.as_deref().unwrap_or_default();
                match workspace.delete::<NodeClaim>("", name, &DeleteOptions::default()).await {
                    Err(error) if !error.is_not_found() => return Err(error.into()),
                    _ => {}
                }
            }
            return Ok(Action::After(self.options.observe_interval));
        }
        self.logical_clusters.purge(logical).await?;
        change(workspace, &key.name, uid, |cluster: &mut Cluster| {
            if let Some(finalizers) = &mut cluster.metadata.finalizers {
                finalizers.retain(|finalizer| finalizer != CLUSTER_FINALIZER);
            }
        })
        .await?;
        tracing::info!(cluster = %key, "removed");
        Ok(Action::Done)
    }
}
