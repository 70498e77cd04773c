//! Starts the server under test and reads its resource usage.

use anyhow::{Context, Result, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use controller_runtime::{Client, HttpOptions, HttpTransport};
use serde_json::Value;
use std::fmt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

const START_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The server's resource usage.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// Resident memory in KiB.
    pub(crate) rss_kib: u64,
    pub(crate) threads: u64,
    /// The number of live tokio tasks.
    pub(crate) tasks: u64,
    pub(crate) sockets: usize,
}

impl fmt::Display for Usage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rss_kib, threads, tasks, sockets } = self;
        write!(f, "{rss_kib} KiB resident, {threads} threads, {tasks} tasks, {sockets} sockets")
    }
}

/// A `socialweb-computer serve` process that is killed on drop.
pub(crate) struct Server {
    process: Child,
    kubeconfig: PathBuf,
    pub(crate) client: Client,
    /// Time from spawning the process until `/readyz` succeeded.
    pub(crate) ready_after: Duration,
}

impl Server {
    /// Starts the program on a state directory and waits until it is ready.
    pub(crate) async fn start(program: &Path, state: &Path) -> Result<Self> {
        Self::start_with_flags(program, state, &[]).await
    }

    /// Like [`Self::start`], with additional flags for `serve`.
    pub(crate) async fn start_with_flags(program: &Path, state: &Path, flags: &[&str]) -> Result<Self> {
        let kubeconfig = state.join("admin.kubeconfig");
        let address = state.join("address");
        let _ = std::fs::remove_file(&kubeconfig);
        let started = Instant::now();
        let mut process = Command::new(program)
            // `--no-prepare` skips preparing the kernel and VM image for nodes, which no benchmark starts.
            .args(["serve", "--no-prepare", "--log", "warn", "--state"])
            .arg(state)
            .args(flags)
            .stdout(Stdio::null())
            .spawn()
            .with_context(|| format!("{} cannot be started", program.display()))?;
        while !(kubeconfig.exists() && address.exists()) {
            if let Some(status) = process.try_wait()? {
                bail!("the server exited: {status}");
            }
            if started.elapsed() > START_TIMEOUT {
                bail!("the server is not up after {START_TIMEOUT:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let client = client(&std::fs::read_to_string(&kubeconfig)?)?;
        client.get_text("/readyz").await.context("/readyz")?;
        Ok(Self { process, kubeconfig, client, ready_after: started.elapsed() })
    }

    /// Creates a client with a separate connection.
    pub(crate) fn connect(&self) -> Result<Client> {
        client(&std::fs::read_to_string(&self.kubeconfig)?)
    }

    /// The administrator's connection options. Paths without a prefix address the operator's cluster.
    pub(crate) fn admin_options(&self) -> Result<HttpOptions> {
        Ok(parse_kubeconfig(&std::fs::read_to_string(&self.kubeconfig)?)?.0)
    }

    pub(crate) fn id(&self) -> u32 {
        self.process.id()
    }

    pub(crate) async fn usage(&self) -> Result<Usage> {
        let metrics = self.client.get_text("/metrics").await.context("/metrics")?;
        let read_metric = |name: &str| {
            let line = metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
            line.and_then(|value| value.parse::<u64>().ok()).with_context(|| format!("/metrics has no {name}"))
        };
        Ok(Usage {
            rss_kib: read_metric("process_resident_memory_bytes")? / 1024,
            threads: read_metric("process_threads")?,
            tasks: read_metric("tokio_alive_tasks")?,
            sockets: crate::process::socket_count(self.id())?,
        })
    }

    /// Kills the server with SIGKILL.
    pub(crate) fn kill(mut self) -> Result<()> {
        self.process.kill()?;
        self.process.wait()?;
        Ok(())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Returns the peak resident memory of a process, in KiB.
pub(crate) fn peak_rss_kib(pid: u32) -> Option<u64> {
    crate::process::memory_kib(pid, "VmHWM").ok()
}

/// Creates a client from the text of a kubeconfig.
pub(crate) fn client(kubeconfig: &str) -> Result<Client> {
    let (options, cluster) = parse_kubeconfig(kubeconfig)?;
    let client = Client::of_credential(Arc::new(HttpTransport::new(options)?));
    Ok(cluster.map_or_else(|| client.clone(), |cluster| client.cluster(cluster)))
}

/// Returns the connection options and the workspace if the URL names one.
fn parse_kubeconfig(kubeconfig: &str) -> Result<(HttpOptions, Option<String>)> {
    let config: Value = yaml_serde::from_str(kubeconfig)?;
    let decode = |value: &Value| -> Result<String> {
        Ok(String::from_utf8(STANDARD.decode(value.as_str().context("invalid kubeconfig")?)?)?)
    };
    let cluster = &config["clusters"][0]["cluster"];
    let user = &config["users"][0]["user"];
    let url = cluster["server"].as_str().context("invalid kubeconfig")?;
    let (server, workspace) = url.split_once("/clusters/").map_or((url, None), |(url, path)| (url, Some(path)));
    let mut options = HttpOptions::new(server, decode(&cluster["certificate-authority-data"])?);
    options.client_certificate = Some((decode(&user["client-certificate-data"])?, decode(&user["client-key-data"])?));
    Ok((options, workspace.map(str::to_owned)))
}
