//! Starts kube-apiserver on its own etcd.

use super::etcd;
use super::tls::Credentials;
use anyhow::{Context, Result, bail};
use controller_runtime::{HttpOptions, HttpTransport, Transport};
use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const LOG_TAIL_LINES: usize = 10;

/// A kube-apiserver process and its etcd, which are killed on drop.
pub(super) struct Process {
    child: Child,
    /// The connection options of an administrator.
    pub(super) admin: HttpOptions,
    _etcd: etcd::Process,
}

impl Process {
    /// Starts both programs in `directory`. Apart from RBAC, kube-apiserver has its default features.
    pub(super) async fn start(program: &Path, etcd_program: &Path, directory: &Path) -> Result<Self> {
        let etcd = etcd::Process::start(etcd_program, &directory.join("etcd")).await?;
        let own = Credentials::create(&directory.join("credentials"))?;
        let admin_token = random_token()?;
        let (token_file, log_file) = (directory.join("tokens.csv"), directory.join("log"));
        fs::write(&token_file, format!("{admin_token},admin,admin,system:masters\n"))?;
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
        let child = command
            .arg(format!("--etcd-servers=https://{}", etcd.address))
            .args([format!("--bind-address={}", address.ip()), format!("--secure-port={}", address.port())])
            // The endpoint reconciler rejects a loopback address.
            .args([&format!("--advertise-address={}", address.ip()), "--endpoint-reconciler-type=none"])
            .args(["--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16"])
            .arg("--service-account-issuer=https://kubernetes.default.svc.cluster.local")
            .stdout(Stdio::null())
            .stderr(File::create(&log_file)?)
            .spawn()
            .with_context(|| format!("{} cannot be started", program.display()))?;
        let mut admin = HttpOptions::new(format!("https://{address}"), fs::read_to_string(&own.ca_file)?);
        admin.token = Some(admin_token);
        let mut process = Self { child, admin, _etcd: etcd };
        process.wait_until_ready().await.with_context(|| {
            let log = fs::read_to_string(&log_file).unwrap_or_default();
            let lines: Vec<&str> = log.lines().collect();
            format!("kube-apiserver did not start:\n{}", lines[lines.len().saturating_sub(LOG_TAIL_LINES)..].join("\n"))
        })?;
        Ok(process)
    }

    async fn wait_until_ready(&mut self) -> Result<()> {
        let (transport, started) = (HttpTransport::new(self.admin.clone())?, Instant::now());
        loop {
            let response = transport.send(http::Request::get("/readyz").body(Default::default())?).await;
            if response.is_ok_and(|response| response.status().is_success()) {
                return Ok(());
            }
            if let Some(status) = self.child.try_wait()? {
                bail!("it exited: {status}");
            }
            if started.elapsed() > START_TIMEOUT {
                bail!("it is not ready after {START_TIMEOUT:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn random_token() -> Result<String> {
    let mut bytes = [0; 16];
    let random = transport::tls::provider().secure_random;
    random.fill(&mut bytes).ok().context("the system has no random numbers")?;
    Ok(format!("{:032x}", u128::from_be_bytes(bytes)))
}
