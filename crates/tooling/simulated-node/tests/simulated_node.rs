//! The provider and the simulator together, without a control plane. The end-to-end tests cover the simulated agent.
#![allow(clippy::unwrap_used, reason = "clippy does not recognise the helpers of tests as test code")]

use async_trait::async_trait;
use compute_api::conformance::{self, Harness as _};
use compute_api::{DiskAccess, DiskAttacher, MachineId, MachineState, NodeProvider, NodeRequest, Secret};
use serde_json::json;
use server_base::simulated_nodes::SimulatedNodes;
use simulated_node::Simulator;
use std::fs::File;
use std::io::Read;
use std::net::TcpListener;
use std::path::PathBuf;
use std::time::Duration;
use tempfile::TempDir;
use test_support::WAIT_TIMEOUT;

struct Harness {
    simulator: Option<Simulator>,
    /// Never responds, so the machines keep trying to join.
    server: TcpListener,
    certificate_authority: String,
    directory: TempDir,
}

impl Harness {
    fn new() -> Self {
        let mut harness = Self {
            simulator: None,
            server: TcpListener::bind("127.0.0.1:0").unwrap(),
            certificate_authority: rcgen::generate_simple_self_signed(["localhost".into()]).unwrap().cert.pem(),
            directory: tempfile::tempdir().unwrap(),
        };
        harness.simulator = Some(Simulator::start(&harness.shared_directory()).unwrap());
        harness
    }

    /// The path is too long for a Unix socket.
    fn shared_directory(&self) -> PathBuf {
        self.directory.path().join("d".repeat(120))
    }

    fn simulator(&self) -> &Simulator {
        self.simulator.as_ref().unwrap()
    }
}

#[async_trait]
impl conformance::Harness for Harness {
    type Provider = SimulatedNodes;

    async fn open(&self) -> SimulatedNodes {
        SimulatedNodes::new(&self.shared_directory())
    }

    fn request(&self, id: &MachineId) -> NodeRequest {
        let boot_config = json!({
            "server": format!("https://10.0.2.2:{}", self.server.local_addr().unwrap().port()),
            "cluster": "cluster", "nodeName": "node", "certificateAuthority": self.certificate_authority,
            "podCidr": "10.244.0.0/24", "clusterCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/16",
            "clusterDns": "10.96.0.10", "clusterDomain": "cluster.local",
        });
        NodeRequest {
            id: id.clone(),
            cluster: "cluster".into(),
            node_name: "node".into(),
            cpus: 1,
            memory_mib: 512,
            boot_config: boot_config.to_string(),
            join_secret: Secret::new(r#"{"token": "token"}"#),
        }
    }

    fn bad_request(&self, id: &MachineId) -> NodeRequest {
        NodeRequest { cpus: 0, ..self.request(id) }
    }

    async fn destroy(&self, id: &MachineId) {
        self.simulator().destroy(id).unwrap();
    }

    async fn traces(&self, id: &MachineId) -> Vec<String> {
        let files = ["requests", "machines", "suspended"].map(|name| self.shared_directory().join(name).join(&id.0));
        let files = files.iter().filter(|file| file.exists()).map(|file| file.display().to_string());
        let machines = self.simulator().machines().into_iter().filter(|machine| machine.id == *id);
        files.chain(machines.map(|machine| format!("{machine:?}"))).collect()
    }

    fn state_timeout(&self) -> Duration {
        WAIT_TIMEOUT
    }
}

#[tokio::test]
async fn it_passes_the_conformance_suite_for_nodes() {
    conformance::run(&Harness::new()).await;
}

#[tokio::test]
async fn it_passes_the_conformance_suite_for_disks() {
    let harness = Harness::new();
    compute_api::disk_conformance::run(&harness, harness.directory.path()).await;
}

#[tokio::test]
async fn dropping_the_simulator_closes_the_connections_and_disks_of_its_machines() {
    let mut harness = Harness::new();
    let provider = harness.open().await;
    let id = MachineId("machine".into());
    provider.provision(&harness.request(&id), &Default::default()).await.unwrap();
    let volume = harness.directory.path().join("volume");
    let file = File::create(&volume).unwrap();
    provider.attach(&id, &volume, DiskAccess::ReadWrite).await.unwrap();
    let (mut connection, _) = harness.server.accept().unwrap();
    connection.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();

    harness.simulator = None;
    connection.read_to_end(&mut Vec::new()).unwrap();
    file.try_lock().unwrap();
    assert_eq!(provider.observe(&id).await, MachineState::Lost { reason: "the simulator has stopped".into() });
    provider.release(&id).await.unwrap();
    assert_eq!(provider.list().await, Ok(Vec::new()));
}

#[tokio::test]
async fn a_machine_with_an_invalid_request_is_lost() {
    let harness = Harness::new();
    let provider = harness.open().await;
    let id = MachineId("machine".into());
    provider
        .provision(&NodeRequest { boot_config: "{}".into(), ..harness.request(&id) }, &Default::default())
        .await
        .unwrap();
    let state = provider.observe(&id).await;
    assert!(matches!(&state, MachineState::Lost { reason } if reason.contains("missing field")), "{state:?}");
}
