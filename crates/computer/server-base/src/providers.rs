//! The providers of a server's machines. By default they are the microVMs of this host.

use async_trait::async_trait;
use compute_api::changes::{ChangeRequest, Changes};
use compute_api::{DiskAttacher, DiskError, MachineId, NodeProvider, VmProvider};
use microvm::{HostProvider, SavedSize, SuspensionError};
use std::fs::File;
use std::path::PathBuf;
use std::sync::Arc;

/// Replaces the microVMs of a server or a bidder. The default replaces nothing.
#[derive(Clone, Default)]
pub struct Providers {
    /// Runs the nodes of this host. The server then starts no microVM.
    pub nodes: Option<Arc<dyn NodeHost>>,
    /// Runs a bidder's plain VMs. It applies only together with `nodes`.
    pub vms: Option<Arc<dyn VmProvider>>,
}

/// Runs the nodes of one host, and gives access to their disks and their memory. The methods of [`HostProvider`] with the
/// same names have the details.
#[async_trait]
pub trait NodeHost: NodeProvider + DiskAttacher {
    /// Starts to record the writes of a machine to those of `files` that it has attached.
    async fn track_writes(&self, id: &MachineId, files: Vec<PathBuf>) -> Result<(), DiskError>;

    /// Copies the recorded writes to each file into its copy, at one point in time. Returns the files that it has copied.
    async fn copy_writes(&self, id: &MachineId, copies: Vec<(PathBuf, Arc<File>)>) -> Result<Vec<PathBuf>, DiskError>;

    /// Answers those `requests` whose file a machine has attached for writing, at one point in time.
    async fn take_changes(
        &self,
        id: &MachineId,
        requests: Vec<ChangeRequest>,
        max_bytes: u64,
    ) -> Result<Vec<(PathBuf, Changes)>, DiskError>;

    /// Returns the reason why a machine cannot be suspended.
    async fn suspension_obstacle(&self, id: &MachineId) -> Option<String>;

    /// Whether a machine is suspended.
    fn is_suspended(&self, id: &MachineId) -> bool;

    /// Saves a machine and stops it. `free_bytes` of its memory need not be saved.
    async fn suspend(&self, id: &MachineId, free_bytes: u64) -> Result<SavedSize, SuspensionError>;

    /// Returns the disk space that a suspended machine keeps after its resume, or `None` if that is unknown.
    async fn retained_bytes(&self, id: &MachineId) -> Option<u64>;

    /// Checks that all of these suspended machines can resume.
    async fn check_resume(&self, ids: &[MachineId]) -> Result<(), SuspensionError>;

    /// Starts a suspended machine from its saved state.
    async fn resume(&self, id: &MachineId) -> Result<(), SuspensionError>;

    /// Stops managing the machines, so that another provider can adopt them. Returns `false` and changes nothing while
    /// an operation is in progress.
    fn try_close(&self) -> bool;
}

#[async_trait]
impl NodeHost for HostProvider {
    async fn track_writes(&self, id: &MachineId, files: Vec<PathBuf>) -> Result<(), DiskError> {
        HostProvider::track_writes(self, id, files).await
    }

    async fn copy_writes(&self, id: &MachineId, copies: Vec<(PathBuf, Arc<File>)>) -> Result<Vec<PathBuf>, DiskError> {
        HostProvider::copy_writes(self, id, copies).await
    }

    async fn take_changes(
        &self,
        id: &MachineId,
        requests: Vec<ChangeRequest>,
        max_bytes: u64,
    ) -> Result<Vec<(PathBuf, Changes)>, DiskError> {
        HostProvider::take_changes(self, id, requests, max_bytes).await
    }

    async fn suspension_obstacle(&self, id: &MachineId) -> Option<String> {
        HostProvider::suspension_obstacle(self, id).await
    }

    fn is_suspended(&self, id: &MachineId) -> bool {
        HostProvider::is_suspended(self, id)
    }

    async fn suspend(&self, id: &MachineId, free_bytes: u64) -> Result<SavedSize, SuspensionError> {
        HostProvider::suspend(self, id, free_bytes).await
    }

    async fn retained_bytes(&self, id: &MachineId) -> Option<u64> {
        HostProvider::retained_bytes(self, id).await
    }

    async fn check_resume(&self, ids: &[MachineId]) -> Result<(), SuspensionError> {
        HostProvider::check_resume(self, ids).await
    }

    async fn resume(&self, id: &MachineId) -> Result<(), SuspensionError> {
        HostProvider::resume(self, id).await
    }

    fn try_close(&self) -> bool {
        HostProvider::try_close(self)
    }
}
