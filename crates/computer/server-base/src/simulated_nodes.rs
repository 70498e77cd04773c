//! A provider that leaves the start of each node to another program, such as the benchmark `scale`. It starts no VM.
//!
//! The two share a directory:
//!
//! | File | Content |
//! | --- | --- |
//! | `requests/<ID>` | A JSON array of the node's `BootConfig` and `JoinSecret`. The simulator deletes it after reading |
//! | `machines/<ID>` | Empty while the machine runs. The simulator may write the reason why it has ended |

use crate::providers::NodeHost;
use async_trait::async_trait;
use compute_api::{
    Accepted, DiskAccess, DiskAttacher, DiskError, MachineId, MachineState, NodeExpiry, NodeProvider, NodeRequest,
    ProvisionError,
};
use durable_files::{AtomicFile, Durability, ignore_not_found, remove_if_exists};
use microvm::{SavedSize, SuspensionError};
use node_api::disk::DiskAddress;
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

/// Its files are small and never fsynced, so it accesses them without a blocking task.
pub struct SimulatedNodes {
    directory: PathBuf,
    /// Keeps concurrent requests for one machine from starting it twice.
    provisioning: Mutex<()>,
}

impl SimulatedNodes {
    /// Returns the provider that uses `directory`.
    pub fn new(directory: &Path) -> Self {
        Self { directory: directory.to_owned(), provisioning: Mutex::default() }
    }

    fn request_file(&self, id: &MachineId) -> PathBuf {
        self.directory.join("requests").join(&id.0)
    }

    fn machine_file(&self, id: &MachineId) -> PathBuf {
        self.directory.join("machines").join(&id.0)
    }

    fn create(&self, request: &NodeRequest) -> io::Result<()> {
        let _guard = self.provisioning.lock();
        if self.machine_file(&request.id).exists() {
            return Ok(());
        }
        for subdirectory in ["requests", "machines"] {
            fs::create_dir_all(self.directory.join(subdirectory))?;
        }
        // The temporary file is outside `requests`, where the simulator would read it.
        let file = AtomicFile::new(self.request_file(&request.id)).temporary_path(self.directory.join("request.tmp"));
        let content = format!("[{},{}]", request.boot_config, request.join_secret.expose());
        file.mode(0o600).durability(Durability::None).write(content)?;
        fs::write(self.machine_file(&request.id), "")
    }

    fn read_ids(&self) -> io::Result<Vec<MachineId>> {
        let entries = ignore_not_found(fs::read_dir(self.directory.join("machines")))?.into_iter().flatten();
        entries.map(|entry| Ok(MachineId(entry?.file_name().to_string_lossy().into_owned()))).collect()
    }
}

#[async_trait]
impl NodeProvider for SimulatedNodes {
    async fn provision(&self, request: &NodeRequest) -> Result<Accepted, ProvisionError> {
        if request.cpus == 0 {
            return Err(ProvisionError::Declined("a node needs at least one CPU".into()));
        }
        let failed = |error| ProvisionError::Failed(format!("cannot write to {}: {error}", self.directory.display()));
        self.create(request).map_err(failed)?;
        Ok(Accepted { expiry: Some(NodeExpiry::Unlimited) })
    }

    async fn observe(&self, id: &MachineId) -> MachineState {
        match ignore_not_found(fs::read_to_string(self.machine_file(id))) {
            Ok(Some(reason)) if reason.is_empty() => MachineState::Running,
            Ok(Some(reason)) => MachineState::Lost { reason },
            Ok(None) => MachineState::Lost { reason: "there is no such simulated machine".into() },
            Err(error) => MachineState::Unknown { reason: error.to_string() },
        }
    }

    async fn joined(&self, _: &MachineId) {}

    async fn release(&self, id: &MachineId) -> Result<(), String> {
        let files = [self.request_file(id), self.machine_file(id)];
        files.iter().try_for_each(|file| remove_if_exists(file)).map_err(|error| error.to_string())
    }

    async fn list(&self) -> Result<Vec<MachineId>, String> {
        self.read_ids().map_err(|error| error.to_string())
    }
}

#[async_trait]
impl DiskAttacher for SimulatedNodes {
    async fn attach(&self, _: &MachineId, _: &Path, _: DiskAccess) -> Result<DiskAddress, DiskError> {
        Err(DiskError::Failed("a simulated machine has no disks".into()))
    }

    async fn detach(&self, _: &MachineId, _: &Path) -> Result<(), DiskError> {
        Ok(())
    }
}

const NO_SUSPENSION: &str = "a simulated machine cannot be suspended";

#[async_trait]
impl NodeHost for SimulatedNodes {
    async fn track_writes(&self, _: &MachineId, _: Vec<PathBuf>) -> Result<(), DiskError> {
        Ok(())
    }

    async fn copy_writes(&self, _: &MachineId, _: Vec<(PathBuf, Arc<fs::File>)>) -> Result<Vec<PathBuf>, DiskError> {
        Ok(Vec::new())
    }

    async fn suspension_obstacle(&self, _: &MachineId) -> Option<String> {
        Some(NO_SUSPENSION.into())
    }

    fn is_suspended(&self, _: &MachineId) -> bool {
        false
    }

    async fn suspend(&self, _: &MachineId, _: u64) -> Result<SavedSize, SuspensionError> {
        Err(SuspensionError::Failed(NO_SUSPENSION.into()))
    }

    async fn check_resume(&self, _: &[MachineId]) -> Result<(), SuspensionError> {
        Ok(())
    }

    async fn resume(&self, _: &MachineId) -> Result<(), SuspensionError> {
        Ok(())
    }

    fn try_close(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use compute_api::{Secret, conformance};
    use std::time::Duration;

    struct Harness(tempfile::TempDir);

    #[async_trait]
    impl conformance::Harness for Harness {
        type Provider = SimulatedNodes;

        async fn open(&self) -> SimulatedNodes {
            SimulatedNodes::new(self.0.path())
        }

        fn request(&self, id: &MachineId) -> NodeRequest {
            NodeRequest {
                id: id.clone(),
                cluster: "cluster".into(),
                node_name: "node".into(),
                cpus: 1,
                memory_mib: 512,
                boot_config: "{}".into(),
                join_secret: Secret::new("{}"),
            }
        }

        fn bad_request(&self, id: &MachineId) -> NodeRequest {
            NodeRequest { cpus: 0, ..self.request(id) }
        }

        async fn destroy(&self, id: &MachineId) {
            fs::write(self.open().await.machine_file(id), "the simulator has ended it").unwrap();
        }

        async fn traces(&self, id: &MachineId) -> Vec<String> {
            let provider = self.open().await;
            let files = [provider.request_file(id), provider.machine_file(id)];
            files.iter().filter(|file| file.exists()).map(|file| file.display().to_string()).collect()
        }

        fn patience(&self) -> Duration {
            Duration::from_secs(5)
        }
    }

    #[tokio::test]
    async fn it_passes_the_conformance_suite() {
        conformance::run(&Harness(tempfile::tempdir().unwrap())).await;
    }
}
