//! Starts this project's API server in the test's process, and kube-apiserver on etcd.

use anyhow::{Context, Result, anyhow, ensure};
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::builtin::{self, base};
use apiserver::registry::LogicalClusterKind;
use apiserver::{Server, ServerBuilder};
use controller_runtime::{HttpOptions, HttpTransport, Transport};
use e2e::Tools;
use http_body_util::BodyExt as _;
use serde_json::Value;
use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use test_support::stores::{Certificates, Etcd};

pub(crate) const JSON: &str = "application/json";
pub(super) const JSON_PATCH: &str = "application/json-patch+json";
pub(super) const MERGE_PATCH: &str = "application/merge-patch+json";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
const LOG_TAIL_LINES: usize = 10;
/// kube-apiserver is older than the version that this server implements. These gates add fields and rules of that one.
const FEATURE_GATES: [&str; 9] = [
    "ContainerRestartRules",
    "DRAConsumableCapacity",
    "DRADeviceBindingConditions",
    "DRADeviceTaints",
    "DRAExtendedResource",
    "DeploymentReplicaSetTerminatingReplicas",
    "MutableCSINodeAllocatableCount",
    "ResourceHealthStatus",
    "StrictIPCIDRValidation",
];

/// An administrator's connection to one cluster.
pub(crate) struct Api {
    transport: Box<dyn Transport>,
    path_prefix: &'static str,
}

#[derive(Debug)]
pub(crate) struct Response {
    pub(super) code: u16,
    /// The message of an error.
    pub(super) message: String,
}

impl Response {
    pub(super) fn is_success(&self) -> bool {
        self.code < 300
    }

    pub(crate) fn require_success(&self, path: &str) -> Result<()> {
        ensure!(self.is_success(), "{path}: {self:?}");
        Ok(())
    }
}

impl Api {
    pub(crate) async fn send(&self, method: &str, path: &str, media_type: &str, body: &Value) -> Result<Response> {
        let (code, status) = self.exchange(method, path, media_type, body).await?;
        Ok(Response { code, message: status["message"].as_str().unwrap_or_default().to_owned() })
    }

    /// Returns the response's body, which is a Status or null after an error.
    pub(crate) async fn get(&self, path: &str) -> Result<Value> {
        Ok(self.exchange("GET", path, JSON, &Value::Null).await?.1)
    }

    async fn exchange(&self, method: &str, path: &str, media_type: &str, body: &Value) -> Result<(u16, Value)> {
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let request = http::Request::builder().method(method).uri(format!("{}{path}", self.path_prefix));
        let request = request.header("content-type", media_type).body(body.into())?;
        let exchange = async {
            let (head, body) = self.transport.send(request).await.map_err(|error| anyhow!(error))?.into_parts();
            let bytes = body.collect().await.map_err(|error| anyhow!(error))?.to_bytes();
            Ok((head.status.as_u16(), serde_json::from_slice(&bytes).unwrap_or_default()))
        };
        tokio::time::timeout(REQUEST_TIMEOUT, exchange).await.with_context(|| format!("{path} did not answer"))?
    }
}

pub(crate) async fn start_own() -> Result<(Server, Api)> {
    let base_objects = |root_ca_pem: &str| {
        base::objects(&base::BaseParams {
            root_ca_pem: root_ca_pem.to_owned(),
            kubernetes_ip: Ipv4Addr::new(10, 96, 0, 1),
            dns_ip: Ipv4Addr::new(10, 96, 0, 10),
            api_server: (Ipv4Addr::LOCALHOST, 6443).into(),
            service_network: (Ipv4Addr::new(10, 96, 0, 0), 16),
        })
    };
    let (store, options) = (Arc::new(store::Memory::default()), apiserver::Options::default());
    let builder = ServerBuilder::open(store, builtin::definitions(), base_objects, options, Default::default());
    let server = builder.await?.build();
    let authority = apiserver::pki::new_client_authority("a")?;
    server.registry().create_logical_cluster("a", LogicalClusterKind::Cluster, authority).await?;
    let admin = UserInfo { name: "admin".to_owned(), groups: vec![GROUP_MASTERS.to_owned()], ..UserInfo::default() };
    let api = Api { transport: Box::new(server.local(admin)), path_prefix: "/clusters/a" };
    Ok((server, api))
}

/// A kube-apiserver process and its etcd, which are killed on drop.
pub(crate) struct KubeApiserver {
    pub(crate) api: Api,
    child: Child,
    _etcd: Etcd,
    directory: TempDir,
}

impl KubeApiserver {
    pub(crate) async fn start() -> Result<Self> {
        let tools = std::env::var_os(Tools::variable()).context("run this test with `cargo xtask e2e`")?;
        let program = Path::new(&tools).join("bin/kube-apiserver");
        let (etcd, directory) = (Etcd::start(1)?, tempfile::tempdir()?);
        let etcd_address = etcd.addresses()[0];
        // etcd has a loopback address of its own, so no other test takes this port.
        let address = TcpListener::bind((etcd_address.ip(), 0))?.local_addr()?;
        let Certificates { ca, certificate, key, .. } = Certificates::generate(directory.path(), &[address.ip()])?;
        let mut options = HttpOptions::new(format!("https://{address}"), fs::read_to_string(ca)?);
        let token = data_encoding::HEXLOWER.encode(&rcgen::KeyPair::generate()?.serialize_der());
        let token_file = directory.path().join("tokens.csv");
        fs::write(&token_file, format!("{token},admin,admin,{GROUP_MASTERS}\n"))?;
        options.token = Some(token);
        let api = Api { transport: Box::new(HttpTransport::new(options)?), path_prefix: "" };
        let mut command = Command::new(&program);
        for (flag, file) in [
            ("--tls-cert-file", &certificate),
            ("--tls-private-key-file", &key),
            ("--service-account-key-file", &certificate),
            ("--service-account-signing-key-file", &key),
            ("--token-auth-file", &token_file),
        ] {
            command.arg(flag).arg(file);
        }
        let child = command
            // Proxy variables would divert its connection to etcd.
            .env_clear()
            .arg(format!("--etcd-servers=http://{etcd_address}"))
            .args([format!("--bind-address={}", address.ip()), format!("--secure-port={}", address.port())])
            // The endpoint reconciler rejects a loopback address.
            .args([&format!("--advertise-address={}", address.ip()), "--endpoint-reconciler-type=none"])
            .args(["--service-cluster-ip-range=10.96.0.0/16", "--service-account-issuer=https://issuer.invalid"])
            .arg("--anonymous-auth=false")
            // No controller creates the default ServiceAccount.
            .arg("--disable-admission-plugins=ServiceAccount")
            .args(FEATURE_GATES.map(|gate| format!("--feature-gates={gate}=true")))
            .stdout(Stdio::null())
            .stderr(File::create(directory.path().join("log"))?)
            .spawn()
            .with_context(|| format!("cannot start {}", program.display()))?;
        let mut server = Self { api, child, _etcd: etcd, directory };
        server.wait_until_ready().await.with_context(|| server.log_tail())?;
        Ok(server)
    }

    async fn wait_until_ready(&mut self) -> Result<()> {
        let wait = test_support::Wait::new("kube-apiserver");
        for path in ["/readyz", "/api/v1/namespaces/default"] {
            while !self.api.send("GET", path, JSON, &Value::Null).await.is_ok_and(|response| response.is_success()) {
                ensure!(self.child.try_wait()?.is_none(), "kube-apiserver exited");
                let interval = wait.next_interval(&path)?;
                tokio::time::sleep(interval).await;
            }
        }
        Ok(())
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.directory.path().join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n")
    }
}

impl Drop for KubeApiserver {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
