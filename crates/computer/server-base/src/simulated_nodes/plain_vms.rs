//! A provider whose plain VMs are files with their user data. A test runs the guests.

use async_trait::async_trait;
use compute_api::{MachineId, ProvisionError, VmProvider, VmRequest, VmState};
use durable_files::{AtomicFile, Durability, remove_if_exists};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

pub(crate) struct SimulatedVms {
    directory: PathBuf,
}

impl SimulatedVms {
    /// Returns `None` unless the test has created `vms` in the shared directory.
    pub(crate) fn open(shared: &Path) -> Option<Self> {
        let directory = shared.join("vms");
        directory.is_dir().then_some(Self { directory })
    }

    fn ids(&self) -> io::Result<Vec<MachineId>> {
        fs::read_dir(&self.directory)?.map(|entry| Ok(MachineId(entry?.file_name().to_string_lossy().into()))).collect()
    }
}

#[async_trait]
impl VmProvider for SimulatedVms {
    fn boots_other_images(&self) -> bool {
        false
    }

    async fn start_vm(&self, request: &VmRequest) -> Result<(), ProvisionError> {
        let path = self.directory.join(&request.id.0);
        if path.exists() {
            return Ok(());
        }
        let file = AtomicFile::new(path).temporary_path(self.directory.with_extension(&request.id.0));
        let written = file.durability(Durability::None).write(request.user_data.expose());
        written.map_err(|error| ProvisionError::Failed(error.to_string()))
    }

    async fn observe_vm(&self, id: &MachineId) -> VmState {
        match self.directory.join(&id.0).try_exists() {
            Ok(true) => VmState::Running,
            Ok(false) => VmState::NotFound,
            Err(error) => VmState::Unknown { message: error.to_string() },
        }
    }

    async fn stop_vm(&self, id: &MachineId, _grace_period: Duration) -> Result<(), String> {
        remove_if_exists(&self.directory.join(&id.0)).map_err(|error| error.to_string())
    }

    async fn list_vms(&self) -> Result<Vec<MachineId>, String> {
        self.ids().map_err(|error| error.to_string())
    }
}
