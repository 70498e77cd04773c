//! Routes each call about a machine to the cloud, or else to this host or the market.

use async_trait::async_trait;
use cloud::CloudNodes;
use compute_api::pricing::{Bill, Offering};
use compute_api::{
    Accepted, Architecture, DiskAccess, DiskAttacher, DiskError, MachineId, MachineState, NodeProvider, NodeRequest,
    ProvisionError, ProvisionOptions,
};
use node_api::disk::DiskAddress;
use remote_disks::RemoteDisks;
use std::path::Path;
use std::sync::Arc;
use store::Store;

const CLOUD_DISABLED: &str = "this server has no cloud account. Choose another node provider \
    (CLI: `cluster update --node-provider`), or ask the operator to add an account (CLI: `serve` with --cloud)";

/// A machine is a cloud VM if the cloud's provider has a record of it.
pub(crate) struct CloudRouter<Others> {
    pub(crate) cloud: Option<Arc<CloudNodes>>,
    pub(crate) others: Arc<Others>,
    pub(crate) remote_disks: RemoteDisks,
    pub(crate) store: Arc<dyn Store>,
}

impl<Others: NodeProvider> CloudRouter<Others> {
    fn cloud_of(&self, id: &MachineId) -> Option<&CloudNodes> {
        self.cloud.as_deref().filter(|cloud| cloud.is_rented(id))
    }

    fn provider_of(&self, id: &MachineId) -> &dyn NodeProvider {
        match self.cloud_of(id) {
            Some(cloud) => cloud,
            None => &*self.others,
        }
    }
}

#[async_trait]
impl<Others: NodeProvider> NodeProvider for CloudRouter<Others> {
    async fn provision(&self, request: &NodeRequest, options: &ProvisionOptions) -> Result<Accepted, ProvisionError> {
        if !options.is_for_cloud {
            return self.others.provision(request, options).await;
        }
        let cloud = self.cloud.as_ref().ok_or_else(|| ProvisionError::Declined(CLOUD_DISABLED.to_owned()))?;
        cloud.provision(request, options).await
    }

    /// The cloud's offerings name their own architectures.
    fn architectures(&self) -> Vec<Architecture> {
        self.others.architectures()
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        self.provider_of(id).observe(id).await
    }

    fn is_rented(&self, id: &MachineId) -> bool {
        self.provider_of(id).is_rented(id)
    }

    async fn cloud_offerings(&self) -> Option<Vec<Offering>> {
        self.cloud.as_ref()?.cloud_offerings().await
    }

    fn bill(&self, id: &MachineId) -> Option<Bill> {
        self.cloud.as_ref()?.bill(id)
    }

    async fn joined(&self, id: &MachineId) {
        self.provider_of(id).joined(id).await;
    }

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        self.provider_of(id).release(id).await?;
        // The other providers report success for a machine that they do not know, even if the cloud still bills it.
        if self.cloud.is_none() {
            let is_cloud_vm = cloud::has_record(&*self.store, id).await.map_err(|error| error.to_string())?;
            if is_cloud_vm {
                return Err("cannot delete a cloud VM, because the server has no cloud account (CLI: `serve --cloud`)"
                    .to_owned());
            }
        }
        Ok(())
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        let mut ids = self.others.list().await?;
        if let Some(cloud) = &self.cloud {
            ids.extend(cloud.list().await?);
        }
        Ok(ids)
    }
}

#[async_trait]
impl<Others: NodeProvider + DiskAttacher> DiskAttacher for CloudRouter<Others> {
    async fn attach(&self, machine: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        let Some(cloud) = self.cloud_of(machine) else { return self.others.attach(machine, file, access).await };
        match cloud.active_cluster_of(machine) {
            Some(cluster) => self.remote_disks.attach_in_cluster(&cluster, machine, file, access).await,
            None => Err(DiskError::Failed("the cloud VM is being deleted".to_owned())),
        }
    }

    async fn detach(&self, machine: &MachineId, file: &Path) -> Result<(), DiskError> {
        match self.cloud_of(machine) {
            Some(_) => self.remote_disks.detach(machine, file).await,
            None => self.others.detach(machine, file).await,
        }
    }
}
