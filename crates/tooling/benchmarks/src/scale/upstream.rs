//! Starts upstream's control plane: etcd, kube-apiserver, kube-controller-manager and kube-scheduler.
//!
//! The client rate limits of the last two are lifted. All other settings of theirs are the defaults.

use super::fleet::{Fleet, NODE_SIZE};
use super::report::Sampler;
use crate::api::kube_apiserver;
use crate::process::LoggedProcess;
use anyhow::{Context, Result};
use controller_runtime::{Client, HttpOptions, HttpTransport};
use serde_json::{Value, json};
use simulated_node::NodeOptions;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

const UNLIMITED_REQUESTS_PER_SECOND: u32 = 1_000_000;

pub(super) struct Plane {
    /// An administrator's client.
    pub(super) client: Client,
    node_names: Vec<String>,
    controller_manager: LoggedProcess,
    scheduler: LoggedProcess,
    api_server: kube_apiserver::Process,
}

impl Plane {
    /// Starts the programs in `directory`, with credentials for `nodes` nodes.
    pub(super) async fn start(kube_apiserver: &Path, etcd: &Path, directory: &Path, nodes: usize) -> Result<Self> {
        let node_names: Vec<String> = (0..nodes).map(|index| format!("node-{index}")).collect();
        let api_server = kube_apiserver::Process::start(kube_apiserver, etcd, directory, &node_names).await?;
        let client = connect(api_server.admin.clone())?;
        allow_network_watches(&client).await?;

        let (admin, credentials) = (&api_server.admin, &api_server.credentials);
        let kubeconfig = directory.join("kubeconfig");
        let content = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "admin",
            "clusters": [{"name": "admin", "cluster": {"server": admin.server, "certificate-authority": credentials.ca_file}}],
            "users": [{"name": "admin", "user": {"token": admin.token}}],
            "contexts": [{"name": "admin", "context": {"cluster": "admin", "user": "admin"}}],
        });
        fs::write(&kubeconfig, content.to_string())?;

        let rate = UNLIMITED_REQUESTS_PER_SECOND;
        let mut command = Command::new(kube_apiserver.with_file_name("kube-controller-manager"));
        command.arg("--kubeconfig").arg(&kubeconfig).arg("--root-ca-file").arg(&credentials.ca_file);
        command.arg("--service-account-private-key-file").arg(&credentials.key_file);
        // It would otherwise create a directory below /usr.
        command.arg("--flex-volume-plugin-dir").arg(directory.join("volume-plugins"));
        command.args([format!("--kube-api-qps={rate}"), format!("--kube-api-burst={rate}")]);
        command.args(["--leader-elect=false", "--secure-port=0"]);
        let controller_manager = LoggedProcess::spawn(&mut command, &directory.join("controller-manager.log"))?;

        let config_file = directory.join("scheduler.json");
        let config = json!({
            "apiVersion": "kubescheduler.config.k8s.io/v1", "kind": "KubeSchedulerConfiguration",
            "clientConnection": {"kubeconfig": kubeconfig, "qps": rate, "burst": rate},
            "leaderElection": {"leaderElect": false},
        });
        fs::write(&config_file, config.to_string())?;
        let mut command = Command::new(kube_apiserver.with_file_name("kube-scheduler"));
        command.arg("--config").arg(&config_file).arg("--secure-port=0");
        let scheduler = LoggedProcess::spawn(&mut command, &directory.join("scheduler.log"))?;
        Ok(Self { client, node_names, controller_manager, scheduler, api_server })
    }

    /// Starts the nodes.
    pub(super) fn fleet(&self) -> Result<Fleet> {
        let mut fleet = Fleet::new();
        for (index, name) in self.node_names.iter().enumerate() {
            let options = NodeOptions::new(name.clone(), format!("10.244.{index}.0/24"), NODE_SIZE);
            fleet.add_node(connect(self.api_server.node_options(name))?, options);
        }
        Ok(fleet)
    }

    pub(super) fn sampler(&self) -> Sampler {
        let processes = vec![
            ("etcd", self.api_server.etcd.id()),
            ("kube-apiserver", self.api_server.id()),
            ("kube-controller-manager", self.controller_manager.id()),
            ("kube-scheduler", self.scheduler.id()),
        ];
        Sampler { processes, metrics: None }
    }

    pub(super) fn check_running(&mut self) -> Result<()> {
        self.controller_manager.check_running().context("kube-controller-manager has failed")?;
        self.scheduler.check_running().context("kube-scheduler has failed")
    }
}

fn connect(options: HttpOptions) -> Result<Client> {
    Ok(Client::of_credential(Arc::new(HttpTransport::new(options)?)))
}

/// Lets the nodes watch what kube-proxy and a network plugin would, because the node agent does their work too.
async fn allow_network_watches(admin: &Client) -> Result<()> {
    const RBAC: &str = "rbac.authorization.k8s.io";
    let metadata = json!({"name": "node-network"});
    let rule = json!({
        "apiGroups": ["", "discovery.k8s.io", "networking.k8s.io"], "verbs": ["list", "watch"],
        "resources": ["nodes", "services", "endpointslices", "networkpolicies"],
    });
    let binding = json!({
        "metadata": metadata,
        "roleRef": {"apiGroup": RBAC, "kind": "ClusterRole", "name": metadata["name"]},
        "subjects": [{"apiGroup": RBAC, "kind": "Group", "name": "system:nodes"}],
    });
    let role = json!({"metadata": metadata, "rules": [rule]});
    for (resource, object) in [("clusterroles", role), ("clusterrolebindings", binding)] {
        admin.post_json::<Value>(&format!("/apis/{RBAC}/v1/{resource}"), &object).await?;
    }
    Ok(())
}
