//! Finds the nodes that have a cluster's volumes attached, on this host or on rented ones, for a snapshot or the
//! continuous backup.

use api::NodeClaim;
use api::account::workspace_of;
use apimachinery::definition::GroupResource;
use apiserver::registry::{Registry, decode_stored};
use apiserver::streams::TunnelHub;
use async_trait::async_trait;
use backup::volumes::Attachments;
use compute_api::MachineId;
use compute_api::changes::{ChangeRequest, Changes};
use futures_util::future::join_all;
use remote_disks::RemoteDisks;
use server_base::providers::NodeHost;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use store::{KeyRange, RangeOptions};

/// How long nodes may take to write their cached data before a snapshot.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(20);

/// The components through which nodes write to volumes.
pub struct NodeDisks {
    /// Reads the NodeClaims.
    pub registry: Registry,
    /// The nodes of this host.
    pub local: Arc<dyn NodeHost>,
    /// The disks of rented nodes.
    pub rented: RemoteDisks,
    /// Asks nodes to flush their volumes.
    pub tunnels: Arc<TunnelHub>,
}

impl NodeDisks {
    /// Whether a node of the cluster is a VM of this replica.
    pub(super) async fn has_local_node(&self, cluster: &str) -> io::Result<bool> {
        let machines = self.local.list().await.map_err(io::Error::other)?;
        Ok(self.nodes(cluster).await?.iter().any(|(_, machine)| machines.contains(machine)))
    }

    pub(super) async fn has_rented_node(&self, cluster: &str) -> io::Result<bool> {
        Ok(self.claims(cluster).await?.iter().any(NodeClaim::is_remote))
    }

    /// Lists the name and the machine of each node. Tenants cannot write NodeClaims, and a claim's UID is its machine.
    async fn nodes(&self, cluster: &str) -> io::Result<Vec<(String, MachineId)>> {
        let node = |claim: NodeClaim| (claim.spec.node_name, MachineId(claim.metadata.uid.unwrap_or_default()));
        Ok(self.claims(cluster).await?.into_iter().map(node).collect())
    }

    async fn claims(&self, cluster: &str) -> io::Result<Vec<NodeClaim>> {
        let resource = GroupResource { group: api::GROUP.to_owned(), resource: "nodeclaims".to_owned() };
        let claims = self.registry.list(workspace_of(cluster), &resource, None).await.map_err(io::Error::other)?;
        let claims = claims.into_iter().filter(|claim| claim["spec"]["logicalCluster"] == cluster);
        claims.map(|claim| Ok(serde_json::from_value(claim)?)).collect()
    }
}

#[async_trait]
impl Attachments for NodeDisks {
    async fn track_writes(&self, cluster: &str, images: &[PathBuf]) -> io::Result<()> {
        let nodes = self.nodes(cluster).await?;
        // The snapshot is consistent without the flush. It then lacks only data that Pods have not fsynced.
        let flushes = join_all(nodes.iter().map(|(node, _)| self.tunnels.flush_volumes(cluster, node)));
        let _ = tokio::time::timeout(FLUSH_TIMEOUT, flushes).await;
        for (_, machine) in &nodes {
            self.local.track_writes(machine, images.to_vec()).await.map_err(io::Error::other)?;
        }
        self.rented.track_writes(images.to_vec()).await
    }

    async fn copy_writes(&self, cluster: &str, copies: &[(PathBuf, Arc<File>)]) -> io::Result<Vec<PathBuf>> {
        let mut completed = self.rented.copy_writes(copies.to_vec()).await?;
        for (_, machine) in self.nodes(cluster).await? {
            completed.extend(self.local.copy_writes(&machine, copies.to_vec()).await.map_err(io::Error::other)?);
        }
        Ok(completed)
    }

    async fn clusters_with_nodes(&self) -> io::Result<Vec<String>> {
        let claims = KeyRange::prefix(format!("r/{}/nodeclaims/", api::GROUP));
        let claims = self.registry.store().range(&claims, RangeOptions::default()).await.map_err(io::Error::other)?;
        let claims = claims.entries.iter().filter_map(|entry| decode_stored(&entry.value).ok()?);
        Ok(claims.filter_map(|claim| Some(claim["spec"]["logicalCluster"].as_str()?.to_owned())).collect())
    }

    async fn take_changes(
        &self,
        cluster: &str,
        requests: &[ChangeRequest],
        max_bytes: u64,
    ) -> io::Result<Vec<(PathBuf, Changes)>> {
        let mut answers = self.rented.take_changes(requests.to_vec(), max_bytes).await?;
        for (_, machine) in self.nodes(cluster).await? {
            let mut open = requests.to_vec();
            open.retain(|request| answers.iter().all(|(file, _)| *file != request.file));
            if open.is_empty() {
                break;
            }
            // The volumes of a node that fails have no answer. Those of the other nodes keep theirs.
            let remaining_bytes =
                max_bytes.saturating_sub(answers.iter().map(|(_, changes)| copied_bytes(changes)).sum());
            match self.local.take_changes(&machine, open, remaining_bytes).await {
                Ok(taken) => answers.extend(taken),
                Err(error) => tracing::warn!(cluster, %machine, %error, "cannot read the changed blocks of a node"),
            }
        }
        Ok(answers)
    }
}

fn copied_bytes(changes: &Changes) -> u64 {
    match changes {
        Changes::Copied(ranges) => ranges.iter().map(|range| range.end - range.start).sum(),
        _ => 0,
    }
}
