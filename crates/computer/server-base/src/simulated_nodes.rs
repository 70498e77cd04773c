//! A provider that leaves its machines to the crate `simulated-node`, in a test or a benchmark. It starts no VM.
//!
//! The two share a directory:
//!
//! | File | Content |
//! | --- | --- |
//! | `requests/<ID>` | A JSON array of the node's `BootConfig` or `GuestBoot`, and its `JoinSecret`. The simulator deletes it after reading |
//! | `machines/<ID>` | Empty while the machine runs. The simulator may write the reason why it has ended |
//! | `suspended/<ID>` | Empty. The simulator creates it for a suspended machine |
//! | `control.sock` | The simulator's socket, for disks and suspension. A simulator without it must poll the files |
//! | `vms/<ID>` | The user data of a running plain VM. A bidder offers plain VMs only if `vms` exists at its start |

mod plain_vms;
pub mod protocol;

use crate::providers::{NodeHost, Providers};
use async_trait::async_trait;
use compute_api::changes::{ChangeRequest, Changes};
use compute_api::{
    Accepted, DiskAccess, DiskAttacher, DiskError, MachineId, MachineState, NodeExpiry, NodeProvider, NodeRequest,
    ProvisionError, VmProvider,
};
use durable_files::{AtomicFile, Durability, ignore_not_found, remove_if_exists};
use microvm::{SavedSize, SuspensionError};
use node_api::disk::DiskAddress;
use parking_lot::Mutex;
use plain_vms::SimulatedVms;
use protocol::{Directory, Failure, Operation, Request, Writes};
use serde::de::DeserializeOwned;
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Returns the providers of the machines that another program simulates through `directory`.
pub fn providers(directory: &Path) -> Providers {
    Providers {
        nodes: Some(Arc::new(SimulatedNodes::new(directory))),
        vms: SimulatedVms::open(directory).map(|vms| Arc::new(vms) as Arc<dyn VmProvider>),
    }
}

/// Its files are small and never fsynced, so it accesses them without a blocking task.
pub struct SimulatedNodes {
    directory: Directory,
    /// Keeps concurrent requests for one machine from starting it twice.
    provisioning: Mutex<()>,
}

impl SimulatedNodes {
    /// Returns the provider that uses `directory`.
    pub fn new(directory: &Path) -> Self {
        Self { directory: Directory::new(directory), provisioning: Mutex::default() }
    }

    fn create(&self, request: &NodeRequest) -> io::Result<()> {
        let _guard = self.provisioning.lock();
        let machine_file = self.directory.machine_file(&request.id);
        if machine_file.exists() {
            return Ok(());
        }
        self.directory.create()?;
        // The temporary file is outside `requests`, where the simulator would read it.
        let temporary_path = self.directory.path().join("request.tmp");
        let file = AtomicFile::new(self.directory.request_file(&request.id)).temporary_path(temporary_path);
        let content = format!("[{},{}]", request.boot_config, request.join_secret.expose());
        file.mode(0o600).durability(Durability::None).write(content)?;
        fs::write(machine_file, "")
    }

    async fn call<T: DeserializeOwned>(&self, id: &MachineId, operation: Operation) -> Result<T, Failure> {
        let request = Request { machine: id.clone(), operation };
        let response = tokio::time::timeout(REQUEST_TIMEOUT, self.exchange(&request)).await.map_err(io::Error::from)?;
        match response {
            Ok(response) => serde_json::from_slice::<Result<T, Failure>>(&response).map_err(io::Error::from)?,
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::ConnectionRefused) => {
                Err(Failure::NotRunning)
            }
            Err(error) => Err(error.into()),
        }
    }

    /// Like [`Self::call`], for an operation that has nothing to do if the machine is not running.
    async fn call_if_running<T: DeserializeOwned + Default>(
        &self,
        id: &MachineId,
        operation: Operation,
    ) -> Result<T, Failure> {
        match self.call(id, operation).await {
            Err(Failure::NotRunning) => Ok(T::default()),
            result => result,
        }
    }

    async fn exchange(&self, request: &Request) -> io::Result<Vec<u8>> {
        let socket = self.directory.socket()?;
        let mut stream = UnixStream::connect(socket.path()).await?;
        stream.write_all(&serde_json::to_vec(request)?).await?;
        stream.shutdown().await?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response).await?;
        Ok(response)
    }
}

#[async_trait]
impl NodeProvider for SimulatedNodes {
    async fn provision(
        &self,
        request: &NodeRequest,
        options: &compute_api::ProvisionOptions,
    ) -> Result<Accepted, ProvisionError> {
        options.select_architecture(&self.architectures())?;
        if request.cpus == 0 {
            return Err(ProvisionError::Declined("a node needs at least one CPU".into()));
        }
        let directory = self.directory.path().display();
        self.create(request)
            .map_err(|error| ProvisionError::Failed(format!("cannot write to {directory}: {error}")))?;
        // After a failure, the simulator finds the request when it polls.
        let _ = self.call::<()>(&request.id, Operation::Reconcile).await;
        Ok(Accepted { expiry: Some(NodeExpiry::Unlimited) })
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        match ignore_not_found(fs::read_to_string(self.directory.machine_file(id))) {
            Ok(Some(reason)) if !reason.is_empty() => MachineState::Lost { reason },
            Ok(Some(_)) if self.is_suspended(id) => MachineState::Unknown { reason: "it is suspended".into() },
            Ok(Some(_)) => MachineState::Running,
            Ok(None) => MachineState::Lost { reason: "there is no such simulated machine".into() },
            Err(error) => MachineState::Unknown { reason: error.to_string() },
        }
    }

    async fn joined(&self, _: &MachineId) {}

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        let files = [self.directory.request_file(id), self.directory.machine_file(id)];
        files.iter().try_for_each(|file| remove_if_exists(file)).map_err(|error| error.to_string())?;
        // The response means that the machine has closed its disks.
        self.call_if_running(id, Operation::Reconcile).await.map_err(|error| error.to_string())
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        self.directory.machine_ids().map_err(|error| error.to_string())
    }

    fn architectures(&self) -> Vec<compute_api::Architecture> {
        vec![compute_api::Architecture::NATIVE]
    }

    fn is_rented(&self, _: &MachineId) -> bool {
        false
    }

    async fn cloud_offerings(&self) -> Option<Vec<compute_api::pricing::Offering>> {
        None
    }

    fn bill(&self, _: &MachineId) -> Option<compute_api::pricing::Bill> {
        None
    }
}

#[async_trait]
impl DiskAttacher for SimulatedNodes {
    async fn attach(&self, id: &MachineId, file: &Path, access: DiskAccess) -> Result<DiskAddress, DiskError> {
        let operation = Operation::Attach { file: absolute(file), is_writable: access == DiskAccess::ReadWrite };
        self.call(id, operation).await.map_err(disk_error)
    }

    async fn detach(&self, id: &MachineId, file: &Path) -> Result<(), DiskError> {
        self.call_if_running(id, Operation::Detach { file: absolute(file) }).await.map_err(disk_error)
    }
}

#[async_trait]
impl NodeHost for SimulatedNodes {
    async fn track_writes(&self, id: &MachineId, files: Vec<PathBuf>) -> Result<(), DiskError> {
        let files = files.iter().map(|file| absolute(file)).collect();
        self.call_if_running(id, Operation::TrackWrites { files }).await.map_err(disk_error)
    }

    async fn copy_writes(&self, id: &MachineId, copies: Vec<(PathBuf, Arc<File>)>) -> Result<Vec<PathBuf>, DiskError> {
        let files = copies.iter().map(|(file, _)| absolute(file)).collect();
        let tracked: Vec<Writes> =
            self.call_if_running(id, Operation::TakeWrites { files }).await.map_err(disk_error)?;
        let mut copied = Vec::new();
        for (file, copy) in copies {
            if let Some(writes) = tracked.iter().find(|writes| writes.file == absolute(&file)) {
                apply_writes(writes, &copy).map_err(|error| DiskError::Failed(error.to_string()))?;
                copied.push(file);
            }
        }
        Ok(copied)
    }

    async fn take_changes(
        &self,
        id: &MachineId,
        requests: Vec<ChangeRequest>,
        max_bytes: u64,
    ) -> Result<Vec<(PathBuf, Changes)>, DiskError> {
        let marks = |request: &ChangeRequest| protocol::Marks {
            file: absolute(&request.file),
            since: request.since.clone(),
            next: request.next.clone(),
        };
        let operation = Operation::TakeChanges { disks: requests.iter().map(marks).collect(), max_bytes };
        let taken: Vec<(Writes, Changes)> = self.call_if_running(id, operation).await.map_err(disk_error)?;
        let mut answers = Vec::new();
        for request in requests {
            if let Some((writes, changes)) = taken.iter().find(|(writes, _)| writes.file == absolute(&request.file)) {
                apply_writes(writes, &request.copy).map_err(|error| DiskError::Failed(error.to_string()))?;
                answers.push((request.file, changes.clone()));
            }
        }
        Ok(answers)
    }

    async fn suspension_obstacle(&self, id: &MachineId) -> Option<String> {
        if self.directory.machine_file(id).exists() { None } else { Some("it runs on another host".to_owned()) }
    }

    fn is_suspended(&self, id: &MachineId) -> bool {
        self.directory.suspension_file(id).exists()
    }

    /// A simulated machine stays in the simulator's memory, so it takes no disk space.
    async fn suspend(&self, id: &MachineId, _: u64) -> Result<SavedSize, SuspensionError> {
        self.call::<()>(id, Operation::Suspend).await.map_err(suspension_error)?;
        Ok(SavedSize::default())
    }

    async fn retained_bytes(&self, _: &MachineId) -> Option<u64> {
        Some(0)
    }

    async fn check_resume(&self, ids: &[MachineId]) -> Result<(), SuspensionError> {
        for id in ids {
            self.call::<()>(id, Operation::CheckResume).await.map_err(suspension_error)?;
        }
        Ok(())
    }

    async fn resume(&self, id: &MachineId) -> Result<(), SuspensionError> {
        self.call(id, Operation::Resume).await.map_err(suspension_error)
    }

    fn try_close(&self) -> bool {
        true
    }
}

/// The simulator may have another working directory.
fn absolute(file: &Path) -> PathBuf {
    std::path::absolute(file).unwrap_or_else(|_| file.to_owned())
}

fn apply_writes(writes: &Writes, copy: &File) -> io::Result<()> {
    copy.set_len(writes.length)?;
    writes.blocks.iter().try_for_each(|(offset, data)| copy.write_all_at(data, *offset))
}

fn disk_error(failure: Failure) -> DiskError {
    match failure {
        Failure::InUse => DiskError::InUse,
        failure => DiskError::Failed(failure.to_string()),
    }
}

fn suspension_error(failure: Failure) -> SuspensionError {
    let message = failure.to_string();
    match failure {
        Failure::NotRunning | Failure::Unusable(_) => SuspensionError::Unusable(message),
        Failure::InUse => SuspensionError::Busy(message),
        Failure::Failed(_) => SuspensionError::Failed(message),
    }
}
