//! Starts kube-apiserver on its own etcd.

use super::etcd;
use super::tls::Credentials;
use crate::process::LoggedProcess;
use anyhow::{Context, Result, bail};
use controller_runtime::{HttpOptions, HttpTransport, Transport};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A kube-apiserver process and its etcd, which are killed on drop.
pub(crate) struct Process {
    child: LoggedProcess,
    /// The connection options of an administrator.
    pub(crate) admin: HttpOptions,
    pub(crate) credentials: Credentials,
    pub(crate) etcd: etcd::Process,
}

impl Process {
    /// Starts both programs in `directory`. Apart from RBAC and the authorization of `nodes`, kube-apiserver has its
    /// default features.
    pub(crate) async fn start(program: &Path, etcd_program: &Path, directory: &Path, nodes: &[String]) -> Result<Self> {
        let etcd = etcd::Process::start(etcd_program, &directory.join("etcd")).await?;
        let own = Credentials::create(&directory.join("credentials"))?;
        let admin_token = random_token()?;
        let (token_file, log_file) = (directory.join("tokens.csv"), directory.join("log"));
        let mut tokens = format!("{admin_token},admin,admin,system:masters\n");
        for node in nodes {
            tokens += &format!("{},system:node:{node},{node},system:nodes\n", node_token(&admin_token, node));
        }
        fs::write(&token_file, tokens)?;
        let address = etcd::free_address()?;
        let files = [
            ("--etcd-cafile", &etcd.credentials.ca_file),
            ("--etcd-certfile", &etcd.credentials.certificate_file),
            ("--etcd-keyfile", &etcd.credentials.key_file),
            ("--tls-cert-file", &own.certificate_file),
            ("--tls-private-key-file", &own.key_file),
            // Like this project's server, it signs tokens with a P-256 key.
            ("--service-account-key-file", &own.certificate_file),
            ("--service-account-signing-key-file", &own.key_file),
            ("--token-auth-file", &token_file),
        ];
        let mut command = Command::new(program);
        for (flag, file) in files {
            command.arg(flag).arg(file);
        }
        command
            .arg(format!("--etcd-servers=https://{}", etcd.address))
            .args([format!("--bind-address={}", address.ip()), format!("--secure-port={}", address.port())])
            // The endpoint reconciler rejects a loopback address.
            .args([&format!("--advertise-address={}", address.ip()), "--endpoint-reconciler-type=none"])
            .arg("--service-cluster-ip-range=10.96.0.0/16")
            .arg("--service-account-issuer=https://kubernetes.default.svc.cluster.local");
        if nodes.is_empty() {
            command.arg("--authorization-mode=RBAC");
        } else {
            command.args(["--authorization-mode=Node,RBAC", "--enable-admission-plugins=NodeRestriction"]);
        }
        let child = LoggedProcess::spawn(&mut command, &log_file)?;
        let mut admin = HttpOptions::new(format!("https://{address}"), fs::read_to_string(&own.ca_file)?);
        admin.token = Some(admin_token);
        let mut process = Self { child, admin, credentials: own, etcd };
        process.wait_until_ready().await.context("kube-apiserver did not start")?;
        Ok(process)
    }

    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the connection options of one of the nodes that were passed to [`Self::start`].
    pub(crate) fn node_options(&self, node: &str) -> HttpOptions {
        let token = self.admin.token.as_ref().map(|admin_token| node_token(admin_token, node));
        HttpOptions { token, ..self.admin.clone() }
    }

    async fn wait_until_ready(&mut self) -> Result<()> {
        let (transport, started) = (HttpTransport::new(self.admin.clone())?, Instant::now());
        loop {
            let response = transport.send(http::Request::get("/readyz").body(Default::default())?).await;
            if response.is_ok_and(|response| response.status().is_success()) {
                return Ok(());
            }
            self.child.check_running()?;
            if started.elapsed() > START_TIMEOUT {
                bail!("it is not ready after {START_TIMEOUT:?}:\n{}", self.child.log_tail());
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

fn node_token(admin_token: &str, node: &str) -> String {
    format!("{admin_token}-{node}")
}

fn random_token() -> Result<String> {
    let mut bytes = [0; 16];
    let random = transport::tls::provider().secure_random;
    random.fill(&mut bytes).ok().context("the system has no random numbers")?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
