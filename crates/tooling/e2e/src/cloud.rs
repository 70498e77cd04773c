//! A simulated cloud account for a server's `--cloud`.

use anyhow::{Result, ensure};
use compute_api::MachineId;
use simulated_cloud::{Hypervisor, REGION, SimulatedCloud, TOKEN, Vm};
use simulated_node::Simulator;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use tempfile::TempDir;

/// The account, with the files that its flags name.
pub struct TestCloud {
    /// The cloud's API.
    pub api: SimulatedCloud,
    /// The simulator of the nodes, unless they are real VMs.
    pub nodes: Option<Arc<Simulator>>,
    command: PathBuf,
    directory: TempDir,
}

impl TestCloud {
    /// Starts a cloud whose VMs are simulated nodes.
    pub fn simulated() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let nodes = Arc::new(Simulator::start(&directory.path().join("machines"))?);
        Self::start(Arc::new(SimulatedNodes(nodes.clone())), Some(nodes), directory)
    }

    /// Starts a cloud whose VMs run on `hypervisor`.
    pub fn with_hypervisor(hypervisor: Arc<dyn Hypervisor>) -> Result<Self> {
        Self::start(hypervisor, None, tempfile::tempdir()?)
    }

    fn start(hypervisor: Arc<dyn Hypervisor>, nodes: Option<Arc<Simulator>>, directory: TempDir) -> Result<Self> {
        let api = SimulatedCloud::start(Some(hypervisor))?;
        std::fs::write(directory.path().join("token"), format!("{TOKEN}\n"))?;
        Ok(Self { command: api.write_command(directory.path())?, api, nodes, directory })
    }

    /// The flags with which `serve` and the `cloud` commands reach this account through `driver`.
    pub fn access_flags(&self, driver: &str) -> Vec<String> {
        let location = match driver {
            "command" => format!("--cloud-command={}", self.command.display()),
            _ => format!("--cloud-endpoint={}", self.api.url()),
        };
        let token = format!("--cloud-token-file={}", self.directory.path().join("token").display());
        vec![format!("--cloud={driver}"), format!("--cloud-region={REGION}"), location, token]
    }

    /// Like [`Self::access_flags`], with a cap and short periods for `serve`.
    pub fn serve_flags(&self, driver: &str, max_nodes: u32) -> Vec<String> {
        let mut flags = self.access_flags(driver);
        flags.extend([format!("--cloud-max-nodes={max_nodes}"), "--test-cloud-poll-interval=1s".to_owned()]);
        flags
    }

    /// Fails if a claim has had two VMs.
    pub fn check_no_duplicates(&self) -> Result<()> {
        let mut names = BTreeSet::new();
        for vm in self.api.history() {
            ensure!(names.insert(vm.name.clone()), "the cloud has created {} twice", vm.name);
        }
        Ok(())
    }
}

struct SimulatedNodes(Arc<Simulator>);

fn machine_id(vm: u64) -> MachineId {
    MachineId(format!("cloud-vm-{vm}"))
}

impl Hypervisor for SimulatedNodes {
    fn boot(&self, vm: &Vm) {
        self.0.boot_cloud_node(&machine_id(vm.id), &vm.user_data).expect("the simulator's directory is writable");
    }

    fn is_running(&self, id: u64) -> bool {
        self.0.machines().iter().any(|machine| machine.id == machine_id(id) && machine.is_running)
    }

    fn destroy(&self, id: u64) {
        self.0.release(&machine_id(id)).expect("the simulator's directory is writable");
    }
}
