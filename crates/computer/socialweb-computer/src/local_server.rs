//! Finds the server of this host, and waits until it responds.

use crate::commands::root;
use crate::commands::state_holder::StateHolder;
use crate::commands::status::state_hint;
use crate::kubeconfig;
use crate::output::Progress;
use crate::paths::Paths;
use crate::remote::gateway_nsid;
use anyhow::{Context, Result, bail, ensure};
use async_trait::async_trait;
use atproto::http::{self, ErrorKind};
use atproto::xrpc::Call;
use atproto::{HttpClient, HttpOptions};
use controller_runtime::ClientError;
use gateway_protocol::files::GATEWAY_SOCKET;
use socialweb::program::LocalServer;
use std::fs::File;
use std::os::fd::AsRawFd;
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How long to wait for a server to lock its state directory.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a response from a server that has done so.
const START_TIMEOUT: Duration = Duration::from_secs(60);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct ThisHost;

#[async_trait]
impl LocalServer for ThisHost {
    async fn wait_for_socket(&self, paths: &Paths) -> Result<PathBuf> {
        let socket = paths.state()?.join(GATEWAY_SOCKET);
        let probe = || async {
            if let Ok(path) = probe_socket(&socket).await {
                return Ok(Some(path));
            }
            // The API server's error names a problem such as an unavailable store.
            root::probe(paths).await?;
            // A server opens its socket before its API.
            match probe_socket(&socket).await {
                Err(error) if is_closed(&error) => Ok(None),
                result => result.map(Some),
            }
        };
        wait_for_response(paths, probe).await?.with_context(|| {
            format!(
                "the running server does not listen on {}. If it is of an older release, restart it with this \
                 program, or run `socialweb-computer service upgrade`; otherwise see its log",
                socket.display()
            )
        })
    }

    fn state_holder(&self, state_dir: &Path) -> Option<String> {
        let holder = StateHolder::find(state_dir)?;
        Some(format!("{}; {}", holder.describe(), holder.fix()))
    }
}

/// Repeats `probe` while a server starts, or holds the state directory.
pub(crate) async fn wait_for_response<T, F: Future<Output = Result<T>>>(
    paths: &Paths,
    probe: impl Fn() -> F,
) -> Result<T> {
    let started = Instant::now();
    let mut progress = Progress::new();
    loop {
        kubeconfig::check_permission(&paths.admin_kubeconfig()?)?;
        let cause = match probe().await {
            Ok(output) => return Ok(output),
            Err(cause) => cause,
        };
        if started.elapsed() >= LAUNCH_TIMEOUT {
            let Some(holder) = ThisHost.state_holder(&paths.state()?) else {
                let hint = state_hint(paths);
                bail!(
                    "the control plane is not responding ({cause:#}). Start it with `socialweb-computer serve`{hint}"
                );
            };
            ensure!(started.elapsed() < START_TIMEOUT, "the control plane is not responding ({cause:#}): {holder}");
        }
        match cause.downcast_ref::<ClientError>().and_then(ClientError::api) {
            Some(error) if error.code == 503 => progress.update(&format!("waiting for the control plane: {error}")),
            _ => progress.update("waiting for the control plane"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the path with which the gateway has responded.
async fn probe_socket(socket: &Path) -> Result<PathBuf> {
    let mut path = socket.to_owned();
    let mut directory = None;
    // The address of a socket has about 100 bytes.
    if SocketAddr::from_pathname(socket).is_err() {
        let opened = directory.insert(File::open(durable_files::parent_directory(socket))?);
        path = format!("/proc/self/fd/{}/{GATEWAY_SOCKET}", opened.as_raw_fd()).into();
    }
    let options = HttpOptions { unix_socket: Some(path.clone()), timeout: PROBE_TIMEOUT, ..HttpOptions::default() };
    // Unlike `/healthz`, this query needs the store and the replica that serves the account.
    let query = Call::query(&gateway_nsid("getCluster")).param("name", "probe");
    let response = HttpClient::new(options).send(query.to_request(&"http://localhost".parse()?)).await?;
    ensure!(!response.status.is_server_error(), "the gateway has responded with {}", response.status);
    // The path must stay valid until the command ends.
    std::mem::forget(directory);
    Ok(path)
}

fn is_closed(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(http::Error { kind: ErrorKind::Connect(_), .. }))
}
