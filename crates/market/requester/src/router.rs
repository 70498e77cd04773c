//! Chooses between the local host and the compute market for each machine, and routes later calls accordingly.
//!
//! The router stores nothing. A machine is rented if it has a contract, and local otherwise.

use crate::Requester;
use api::Cluster;
use api::account::{ROOT, workspace_of};
use api::market::NodeSource;
use async_trait::async_trait;
use compute_api::{
    Accepted, Architecture, DiskAccess, DiskAttacher, DiskError, MachineId, MachineState, NodeProvider, NodeRequest,
    ProvisionError, ProvisionOptions,
};
use controller_runtime::{BoxError, Client};
use node_api::disk::DiskAddress;
use std::path::Path;
use std::sync::Arc;

const MARKET_DISABLED: &str = "this server does not rent nodes. Use local nodes (CLI: `--node-provider local`), or \
                               ask the operator to enable renting (CLI: `serve` with --market-relay or \
                               --market-bidder)";

/// Attaches disks to machines on other hosts, which may keep running after they are released.
#[async_trait]
pub trait RevocableDisks: DiskAttacher {
    /// Like [`attach`](DiskAttacher::attach), for a machine of the logical cluster `cluster`.
    async fn attach_in_cluster(
        &self,
        cluster: &str,
        machine: &MachineId,
        file: &Path,
        access: DiskAccess,
    ) -> Result<DiskAddress, DiskError>;

    /// Detaches all of the machine's disks and refuses new attachments, so that it can no longer write.
    async fn revoke(&self, machine: &MachineId) -> std::io::Result<()>;
}

/// A [`NodeProvider`] and [`DiskAttacher`] that follows each cluster's `spec.nodes.provider`.
pub struct ProviderRouter<Local> {
    /// A client that can read all Clusters.
    pub client: Client,
    /// The provider of VMs on this host.
    pub local: Arc<Local>,
    /// The provider of rented VMs, if renting is enabled.
    pub market: Option<Arc<Requester>>,
    /// The disks of rented VMs.
    pub remote_disks: Arc<dyn RevocableDisks>,
    /// The default for accounts' clusters. The operator's clusters have no account to rent with, and default to local.
    pub default_source: NodeSource,
}

impl<Local: NodeProvider> ProviderRouter<Local> {
    /// Releases the rented machines that no longer have a NodeClaim. This can happen if the server ran with renting
    /// disabled.
    pub async fn release_unclaimed(&self) -> Result<(), BoxError> {
        let Some(market) = &self.market else { return Ok(()) };
        for id in market.unclaimed().await? {
            self.remote_disks.revoke(&id).await?;
            market.begin_release(&id).await?;
        }
        Ok(())
    }

    fn market_of(&self, id: &MachineId) -> Option<&Requester> {
        self.market.as_deref().filter(|market| market.is_rented(id))
    }

    fn provider_of(&self, id: &MachineId) -> &dyn NodeProvider {
        self.market_of(id).map_or(&*self.local as &dyn NodeProvider, |market| market)
    }

    async fn select_source(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<NodeSource, BoxError> {
        // A repeated request keeps its provider, even if the setting has changed.
        if self.is_rented(&request.id) {
            return Ok(NodeSource::Market);
        }
        let workspace = workspace_of(&request.cluster);
        let cluster = match &options.cluster_name {
            Some(name) => self.client.cluster(workspace).get::<Cluster>("", name).await?,
            None => None,
        };
        let replaced = self.market.as_ref().and_then(|market| market.default_source());
        let mut default = if workspace == ROOT { NodeSource::Local } else { replaced.unwrap_or(self.default_source) };
        if default != NodeSource::Local
            && let Some(market) = &self.market
            && market.has_owner_from_issuer(&request.cluster).await
        {
            default = NodeSource::Local;
        }
        match cluster.and_then(|cluster| cluster.spec.nodes.provider).unwrap_or(default) {
            NodeSource::Market if self.local.list().await?.contains(&request.id) => Ok(NodeSource::Local),
            source => Ok(source),
        }
    }

    async fn rent(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        let market = self.market.as_ref().ok_or_else(|| ProvisionError::Declined(MARKET_DISABLED.to_owned()))?;
        market.provision(request, options).await
    }
}

#[async_trait]
impl<Local: NodeProvider> NodeProvider for ProviderRouter<Local> {
    async fn provision(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        use ProvisionError::{Declined, Failed};
        let source = self.select_source(request, options).await.map_err(|error| Failed(error.to_string()))?;
        if source == NodeSource::Market {
            return self.rent(request, options).await;
        }
        match self.local.provision(request, options).await {
            Err(Declined(local_reason) | Failed(local_reason)) if source == NodeSource::LocalFirst => {
                tracing::info!(
                    node = request.node_name,
                    reason = local_reason,
                    "cannot start a local node; renting one"
                );
                let rented = self.rent(request, options).await;
                rented.map_err(|(Declined(reason) | Failed(reason))| Declined(format!("{local_reason}; and {reason}")))
            }
            result => result,
        }
    }

    fn architectures(&self) -> Vec<Architecture> {
        let local = self.local.architectures();
        let mut rented = self.market.as_ref().map(|market| market.architectures()).unwrap_or_default();
        rented.retain(|architecture| !local.contains(architecture));
        [local, rented].concat()
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        self.provider_of(id).observe(id).await
    }

    fn is_rented(&self, id: &MachineId) -> bool {
        self.market_of(id).is_some()
    }

    async fn joined(&self, id: &MachineId) {
        self.provider_of(id).joined(id).await;
    }

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        // This is unconditional, because a machine may have been rented before renting was disabled.
        self.remote_disks.revoke(id).await.map_err(|error| format!("cannot detach the machine's disks: {error}"))?;
        self.provider_of(id).release(id).await
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        let mut ids = self.local.list().await?;
        if let Some(market) = &self.market {
            ids.extend(market.list().await?);
        }
        Ok(ids)
    }

    async fn cloud_offerings(&self) -> Option<Vec<compute_api::pricing::Offering>> {
        self.local.cloud_offerings().await
    }

    fn bill(&self, id: &MachineId) -> Option<compute_api::pricing::Bill> {
        self.local.bill(id)
    }
}

#[async_trait]
impl<Local: NodeProvider + DiskAttacher> DiskAttacher for ProviderRouter<Local> {
    async fn attach(&self, machine: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        let Some(market) = self.market_of(machine) else { return self.local.attach(machine, file, access).await };
        match market.active_cluster_of(machine) {
            Some(cluster) => self.remote_disks.attach_in_cluster(&cluster, machine, file, access).await,
            None => Err(DiskError::Failed("the machine's contract has ended".to_owned())),
        }
    }

    async fn detach(&self, machine: &MachineId, file: &Path) -> Result<(), DiskError> {
        if self.is_rented(machine) {
            self.remote_disks.detach(machine, file).await
        } else {
            self.local.detach(machine, file).await
        }
    }
}
