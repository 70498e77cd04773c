//! Runs the test suites that every implementation of `NodeProvider` and `DiskAttacher` must pass, against QEMU VMs on
//! this host.

use crate::host;
use async_trait::async_trait;
use compute_api::conformance::{self, Harness};
use compute_api::{MachineId, NodeRequest};
use microvm::HostProvider;
use std::path::PathBuf;
use std::time::Duration;
use test_support::{WAIT_TIMEOUT, eventually};

struct HostHarness {
    state_dir: PathBuf,
}

impl HostHarness {
    fn machine_dir(&self, id: &MachineId) -> PathBuf {
        self.state_dir.join("machines").join(&id.0)
    }
}

#[async_trait]
impl Harness for HostHarness {
    type Provider = HostProvider;

    async fn open(&self) -> HostProvider {
        HostProvider::open(host::options(&self.state_dir)).await.unwrap()
    }

    fn request(&self, id: &MachineId) -> NodeRequest {
        // In the scenario `ready`, the test guest reports a successful boot and then idles.
        host::request(id, "ready")
    }

    fn bad_request(&self, id: &MachineId) -> NodeRequest {
        NodeRequest { boot_config: "not a boot configuration".to_owned(), ..host::request(id, "ready") }
    }

    async fn destroy(&self, id: &MachineId) {
        let pids = host::vmm_pids(&self.machine_dir(id));
        assert_eq!(pids.len(), 1, "one machine is one process");
        host::kill(pids[0]);
        eventually("the process to end", || async {
            if host::vmm_pids(&self.machine_dir(id)).is_empty() { Ok(()) } else { Err("it runs") }
        })
        .await;
    }

    /// Lists the processes and files of a machine that still exist.
    async fn traces(&self, id: &MachineId) -> Vec<String> {
        let dir = self.machine_dir(id);
        let mut leftovers: Vec<String> = host::vmm_pids(&dir).iter().map(|pid| format!("process {pid}")).collect();
        if dir.exists() {
            leftovers.push(dir.display().to_string());
        }
        leftovers
    }

    /// How long the suite waits for a state change.
    fn state_timeout(&self) -> Duration {
        WAIT_TIMEOUT
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_host_is_a_conforming_provider() {
    let dir = host::StateDir::new();
    conformance::run(&HostHarness { state_dir: dir.path().join("state") }).await;
}

mod long {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn the_host_is_a_conforming_disk_attacher() {
        let dir = host::StateDir::new();
        let state_dir = dir.path().join("state");
        compute_api::disk_conformance::run(&HostHarness { state_dir: state_dir.clone() }, dir.path()).await;
        assert_eq!(std::fs::read_dir(state_dir.join("networks")).unwrap().count(), 0);
        assert!(host::pids_logging_to(dir.path()).is_empty(), "the network process exits with the last machine");
    }
}
