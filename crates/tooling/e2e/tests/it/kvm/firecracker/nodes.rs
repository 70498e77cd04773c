//! Runs the conformance suite of node providers against Firecracker.

use super::{program, run_with_firecracker};
use crate::rental::host_vms::resources;
use anyhow::{Result, ensure};
use async_trait::async_trait;
use compute_api::conformance::{self, Harness};
use compute_api::{MachineId, NodeRequest, Secret};
use e2e::gateway::block_on;
use e2e::rental::cache_dir;
use e2e::{WAIT_TIMEOUT, list_machines, until};
use microvm::{Firecracker, HostOptions, HostProvider};
use serde_json::json;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Names the stand-in for the node agent on the KVM host.
const AGENT_VARIABLE: &str = "E2E_IDLE_AGENT";
/// The suite has no cluster that a node could join.
const AGENT_SOURCE: &str = r#"fn main() { println!("socialweb-node: ready"); loop { std::thread::park() } }"#;

struct Host {
    agent: PathBuf,
    dir: tempfile::TempDir,
}

#[async_trait]
impl Harness for Host {
    type Provider = HostProvider;

    async fn open(&self) -> HostProvider {
        let mut options = HostOptions::new(self.dir.path(), cache_dir().unwrap(), &self.agent);
        Firecracker::restrict(&mut options);
        let provider = HostProvider::open(options).await.unwrap();
        provider.use_firecracker(Firecracker::new(program().unwrap()));
        provider
    }

    fn request(&self, id: &MachineId) -> NodeRequest {
        let config = json!({
            "server": "https://10.0.2.2:6443", "cluster": "root", "nodeName": "node-1", "certificateAuthority": "",
            "podCidr": "10.244.0.0/24", "clusterCidr": "10.244.0.0/16", "serviceCidr": "10.96.0.0/12",
            "clusterDns": "10.96.0.10", "clusterDomain": "cluster.local", "labels": {},
        });
        NodeRequest {
            id: id.clone(),
            cluster: "root".into(),
            node_name: "node-1".into(),
            cpus: 1,
            memory_mib: 192,
            boot_config: config.to_string(),
            join_secret: Secret::new(r#"{"token": "unused"}"#),
        }
    }

    fn bad_request(&self, id: &MachineId) -> NodeRequest {
        // QEMU supports this number.
        NodeRequest { cpus: 33, ..self.request(id) }
    }

    async fn destroy(&self, id: &MachineId) {
        let machines = list_machines(self.dir.path()).unwrap();
        let machine = machines.iter().find(|machine| machine.id() == id.0).unwrap();
        let exe = PathBuf::from(format!("/proc/{}/exe", machine.process().unwrap().unwrap().pid));
        assert_eq!(exe.read_link().unwrap(), program().unwrap());
        machine.kill().unwrap();
        until("the end of the process", WAIT_TIMEOUT, || Ok(!exe.exists())).unwrap();
    }

    async fn traces(&self, id: &MachineId) -> Vec<String> {
        resources(&self.dir.path().join("machines").join(&id.0))
    }

    fn state_timeout(&self) -> Duration {
        WAIT_TIMEOUT
    }
}

fn build_agent(dir: &Path) -> Result<PathBuf> {
    std::fs::write(dir.join("agent.rs"), AGENT_SOURCE)?;
    let mut rustc = Command::new("rustc");
    rustc.args(["agent.rs", "-Cstrip=symbols", "-Ctarget-feature=+crt-static"]).current_dir(dir);
    ensure!(rustc.status()?.success(), "the agent's stand-in does not compile");
    Ok(dir.join("agent"))
}

#[test]
fn firecracker_is_a_conforming_node_provider() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let agent = std::env::var_os(AGENT_VARIABLE).map_or_else(|| build_agent(dir.path()), |path| Ok(path.into()))?;
    run_with_firecracker("nodes::firecracker_is_a_conforming_node_provider", &[(AGENT_VARIABLE, &agent)], |_| {
        let host = Host { agent: agent.clone(), dir };
        block_on(conformance::run(&host));
        assert_eq!(std::fs::read_dir(host.dir.path().join("networks"))?.count(), 0);
        Ok(())
    })
}
