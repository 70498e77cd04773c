//! Serves the local nodes whose VMs run on the host of another replica than their cluster's owner, as after a failover.
//!
//! Only the replica on a VM's host can attach a file to it. The owner authorizes a request for a volume, and asks that
//! replica to attach the file from the shared file system. It passes a request for an image on as a whole, because each
//! host has its own cache. Before a sleep, it asks that replica to copy the running images to the shared file system.

use apimachinery::status::ApiError;
use async_trait::async_trait;
use bytes::Bytes;
use clusters::MachineIndex;
use compute_api::image_keeper::KeepError;
use compute_api::{CallingNode, DiskAccess, DiskAttacher, DiskError, MachineId, NodeService};
use data_encoding::HEXLOWER;
use images::{ImageService, OtherHosts};
use node_api::disk::DiskAddress;
use node_api::mesh::MeshHost;
use oci::Digest;
use replicas::Machines;
use runtime::{BoxError, TaskSet, error_chain};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use server_base::peers::Peers;
use server_base::providers::NodeHost;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

const DISK_SERVICE: &str = "VM disks";
const IMAGE_SERVICE: &str = "VM images";
const STAGING_SERVICE: &str = "kept images";
const HOST_ID_BYTES: usize = 8;

#[derive(Serialize, Deserialize)]
struct DiskCall {
    machine: MachineId,
    /// Relative to the state directory.
    file: PathBuf,
    operation: DiskOperation,
}

#[derive(Serialize, Deserialize)]
enum DiskOperation {
    Attach { read_only: bool },
    Detach,
}

#[derive(Serialize, Deserialize)]
enum DiskOutcome {
    Attached(DiskAddress),
    Detached,
    InUse,
    Failed(String),
}

#[derive(Serialize, Deserialize)]
struct ImageCall {
    cluster: String,
    node: String,
    machine: MachineId,
    body: String,
}

/// The JSON of the response, or the Status of the error.
type ImageOutcome = Result<String, Value>;

#[derive(Serialize, Deserialize)]
struct StagingCall {
    cluster: String,
    file_systems: BTreeSet<Digest>,
    max_bytes: u64,
}

/// The number of bytes that the host has added.
type StagingOutcome = Result<u64, KeepError>;

/// The hosts of all replicas. Clones share the same state.
#[derive(Clone)]
pub(crate) struct NodeHosts {
    pub(crate) machines: Machines<dyn NodeHost>,
    pub(crate) peers: Peers,
    pub(crate) state_dir: PathBuf,
}

impl NodeHosts {
    /// Returns an attacher that reaches the VMs of all hosts, and uses `inner` for the other machines. It also attaches
    /// files for the other replicas, until `tasks` shuts down.
    pub(crate) fn route_disks(&self, inner: Arc<dyn DiskAttacher>, tasks: &TaskSet) -> Arc<dyn DiskAttacher> {
        let hosts = self.clone();
        self.peers.serve_calls(DISK_SERVICE, tasks, move |call| hosts.clone().serve_disk_call(call));
        Arc::new(Routed { hosts: self.clone(), inner })
    }

    /// Like [`Self::route_disks`], for the image service.
    pub(crate) fn route_images(&self, images: Arc<ImageService>, tasks: &TaskSet) -> Arc<dyn NodeService> {
        let inner: Arc<dyn NodeService> = images.clone();
        self.peers.serve_calls(STAGING_SERVICE, tasks, move |call| serve_staging_call(images.clone(), call));
        let images = inner.clone();
        self.peers.serve_calls(IMAGE_SERVICE, tasks, move |call| serve_image_call(images.clone(), call));
        Arc::new(Routed { hosts: self.clone(), inner })
    }

    /// Returns the hosts from which a sleep gets the images that this host lacks.
    pub(crate) fn image_hosts(&self, machine_index: MachineIndex) -> Arc<dyn OtherHosts> {
        Arc::new(ImageHosts { hosts: self.clone(), machine_index })
    }

    /// Returns the service that tells each node its host. `link` has the relays that this server's nodes may reach.
    pub(crate) fn mesh_service(&self, link: Option<links::Options>) -> Arc<dyn NodeService> {
        Arc::new(MeshService { machines: self.machines.clone(), link })
    }

    async fn serve_disk_call(self, call: Vec<u8>) -> Result<Vec<u8>, BoxError> {
        let DiskCall { machine, file, operation } = serde_json::from_slice(&call)?;
        let file = self.state_dir.join(file);
        let result = match operation {
            DiskOperation::Attach { read_only } => {
                let access = if read_only { DiskAccess::ReadOnly } else { DiskAccess::ReadWrite };
                self.machines.attach(&machine, &file, access).await.map(DiskOutcome::Attached)
            }
            DiskOperation::Detach => self.machines.detach(&machine, &file).await.map(|()| DiskOutcome::Detached),
        };
        let outcome = result.unwrap_or_else(|error| match error {
            DiskError::InUse => DiskOutcome::InUse,
            error => DiskOutcome::Failed(error.to_string()),
        });
        Ok(serde_json::to_vec(&outcome)?)
    }

    /// Returns the name of the replica on a VM's host, unless that is this one, or the machine is rented.
    pub(crate) async fn other_host(&self, machine: &MachineId) -> Result<Option<String>, BoxError> {
        let Some(replica) = self.peers.ownership.replica() else { return Ok(None) };
        Ok(self.machines.replica_of(machine).await?.filter(|host| *host != replica.options().name))
    }

    /// Calls the replica on a VM's host. Returns `None` if that is this one, or the machine is rented.
    async fn call_host<T: DeserializeOwned>(
        &self,
        machine: &MachineId,
        service: &str,
        call: &(impl Serialize + Sync),
    ) -> Result<Option<T>, BoxError> {
        let Some(replica) = self.peers.ownership.replica() else { return Ok(None) };
        let Some(host) = self.other_host(machine).await? else { return Ok(None) };
        let address = replica.table().members.get(&host).map(|member| member.address.clone());
        let address = address.ok_or("the replica on the VM's host is not running; start it, or delete the node")?;
        let response = self.peers.call(&address, service, &serde_json::to_vec(call)?).await?;
        Ok(Some(serde_json::from_slice(&response)?))
    }

    async fn call_disks(
        &self,
        machine: &MachineId,
        file: &Path,
        operation: DiskOperation,
    ) -> Result<Option<DiskOutcome>, DiskError> {
        let file = file.strip_prefix(&self.state_dir).unwrap_or(file).to_owned();
        let call = DiskCall { machine: machine.clone(), file, operation };
        match self.call_host(machine, DISK_SERVICE, &call).await {
            Ok(Some(DiskOutcome::InUse)) => Err(DiskError::InUse),
            Ok(Some(DiskOutcome::Failed(reason))) => Err(DiskError::Failed(reason)),
            Ok(outcome) => Ok(outcome),
            Err(error) => Err(DiskError::Failed(error_chain(&*error))),
        }
    }
}

async fn serve_image_call(images: Arc<dyn NodeService>, call: Vec<u8>) -> Result<Vec<u8>, BoxError> {
    let ImageCall { cluster, node, machine, body } = serde_json::from_slice(&call)?;
    let outcome: ImageOutcome = match images.call(&CallingNode { cluster, name: node, machine }, body.into()).await {
        Ok(response) => Ok(String::from_utf8(response.into())?),
        Err(error) => Err(error.to_status()),
    };
    Ok(serde_json::to_vec(&outcome)?)
}

async fn serve_staging_call(images: Arc<ImageService>, call: Vec<u8>) -> Result<Vec<u8>, BoxError> {
    let StagingCall { cluster, file_systems, max_bytes } = serde_json::from_slice(&call)?;
    let outcome: StagingOutcome = images.stage_for_owner(&cluster, file_systems, max_bytes).await;
    Ok(serde_json::to_vec(&outcome)?)
}

struct ImageHosts {
    hosts: NodeHosts,
    machine_index: MachineIndex,
}

#[async_trait]
impl OtherHosts for ImageHosts {
    async fn stage(&self, cluster: &str, file_systems: BTreeSet<Digest>, max_bytes: u64) -> Result<(), KeepError> {
        let mut machine_by_host = BTreeMap::new();
        for machine in self.machine_index.in_cluster(cluster) {
            let host = self.hosts.other_host(&machine).await.map_err(|error| KeepError::Host(error_chain(&*error)))?;
            if let Some(host) = host {
                machine_by_host.insert(host, machine);
            }
        }
        let mut call = StagingCall { cluster: cluster.to_owned(), file_systems, max_bytes };
        for (host, machine) in machine_by_host {
            let response = self.hosts.call_host::<StagingOutcome>(&machine, STAGING_SERVICE, &call).await;
            match response {
                Ok(Some(outcome)) => call.max_bytes = call.max_bytes.saturating_sub(outcome?),
                Ok(None) => {}
                Err(error) => {
                    let error = error_chain(&*error);
                    tracing::warn!(cluster, host, error, "cannot keep the images of another host; the wake pulls them");
                }
            }
        }
        Ok(())
    }
}

struct Routed<T: ?Sized> {
    hosts: NodeHosts,
    inner: Arc<T>,
}

#[async_trait]
impl DiskAttacher for Routed<dyn DiskAttacher> {
    async fn attach(&self, machine: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        let operation = DiskOperation::Attach { read_only: access == DiskAccess::ReadOnly };
        match self.hosts.call_disks(machine, file, operation).await? {
            None => self.inner.attach(machine, file, access).await,
            Some(DiskOutcome::Attached(address)) => Ok(address),
            Some(_) => Err(DiskError::Failed("the replica on the VM's host returned no address".to_owned())),
        }
    }

    async fn detach(&self, machine: &MachineId, file: &Path) -> Result<(), DiskError> {
        match self.hosts.call_disks(machine, file, DiskOperation::Detach).await? {
            None => self.inner.detach(machine, file).await,
            Some(_) => Ok(()),
        }
    }
}

#[async_trait]
impl NodeService for Routed<dyn NodeService> {
    async fn call(&self, node: &CallingNode, body: Bytes) -> Result<Bytes, ApiError> {
        let call = ImageCall {
            cluster: node.cluster.clone(),
            node: node.name.clone(),
            machine: node.machine.clone(),
            body: String::from_utf8_lossy(&body).into_owned(),
        };
        match self.hosts.call_host::<ImageOutcome>(&node.machine, IMAGE_SERVICE, &call).await {
            Ok(None) => self.inner.call(node, body).await,
            Ok(Some(Ok(response))) => Ok(response.into()),
            Ok(Some(Err(status))) => Err(ApiError::from_status(&status).unwrap_or_else(|| ApiError::internal(status))),
            Err(error) => Err(ApiError::unavailable(error_chain(&*error))),
        }
    }
}

struct MeshService {
    machines: Machines<dyn NodeHost>,
    link: Option<links::Options>,
}

#[async_trait]
impl NodeService for MeshService {
    async fn call(&self, node: &CallingNode, _: Bytes) -> Result<Bytes, ApiError> {
        let replica = self.machines.replica_of(&node.machine).await;
        let replica = replica.map_err(|error| ApiError::unavailable(error_chain(&error)))?;
        let host = replica.zip(self.link.as_ref()).map(|(replica, link)| {
            MeshHost {
                // A replica's name contains that of its host, which tenants need not learn.
                id: HEXLOWER.encode(&atproto::sha256(replica)[..HOST_ID_BYTES]),
                relays: link.relays.iter().map(ToString::to_string).collect(),
                relay_ca_pem: link.relay_ca_pem.clone(),
            }
        });
        serde_json::to_vec(&host).map(Bytes::from).map_err(ApiError::internal)
    }
}
