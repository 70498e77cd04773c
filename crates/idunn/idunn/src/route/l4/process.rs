//! The proxy process. It listens on one endpoint and receives backend changes on a control socket.
//!
//! The daemon starts one for each route, and it keeps running when the daemon exits. A `RouteEntry` holds the route's
//! client-facing address and its current backend. `Withdraw` closes the endpoint, drains open connections
//! and ends the process.

use super::tcp::{Backend, forward};
use super::udp::relay;
use super::{Kind, Limits};
use crate::route::{Error, RouteEntry};
use crate::system::helper;
use os_linux::isolation::{Fork, drop_privileges, fork};
use runtime::IoContext;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::pin::Pin;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{Semaphore, watch};
use transport::tcp::Acceptor;

/// The subcommand of the helper executable `idunn-keeper` that runs [`run_proxy`].
pub const PROXY_SUBCOMMAND: &str = "hold-endpoint";

/// The name of the control socket in a proxy's directory.
pub(super) const CONTROL_SOCKET: &str = "control";

const BACKLOG: i32 = 4096;

/// The UID and GID (`nobody`) that the proxy switches to after binding.
const UNPRIVILEGED_ID: u32 = 65534;

/// Limits on a control request. The daemon sends it immediately unless it has crashed.
const MAX_REQUEST_BYTES: u64 = 64 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(1);

/// The delay after `accept` fails, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// The initial configuration, read from stdin.
#[derive(Serialize, Deserialize)]
pub(super) struct StartRequest {
    #[serde(rename = "membership")]
    pub(super) route_entry: RouteEntry,
    pub(super) kind: Kind,
    pub(super) limits: Limits,
    #[serde(default)]
    pub(super) is_http: bool,
}

/// The bound socket of the client-facing address.
pub(super) enum Endpoint {
    Tcp(TcpListener),
    Udp(UdpSocket),
}

impl Endpoint {
    pub(super) fn bind(kind: Kind, listen_address: SocketAddr) -> io::Result<Self> {
        Ok(match kind {
            Kind::Tcp => {
                let listener = TcpListener::bind(listen_address)?;
                rustix::net::listen(&listener, BACKLOG)?;
                Self::Tcp(listener)
            }
            Kind::Udp => Self::Udp(UdpSocket::bind(listen_address)?),
        })
    }
}

/// A request from the daemon, sent as one line of JSON.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum ControlRequest {
    Observe,
    #[serde(rename = "lead")]
    SetBackend(RouteEntry),
    /// Sets a backend whose requests get the client's address.
    SetHttpBackend(RouteEntry),
    Withdraw,
}

/// The proxy's current backend.
#[derive(Serialize, Deserialize)]
pub(super) struct ControlResponse {
    #[serde(rename = "membership")]
    pub(super) route_entry: Option<RouteEntry>,
}

/// Runs the proxy with the arguments that follow [`PROXY_SUBCOMMAND`]. The process must be single-threaded.
pub fn run_proxy(arguments: &[String]) -> ExitCode {
    let result = match arguments {
        [directory] => start(Path::new(directory)),
        _ => Err(Error::Refused("this program is started by idunn only".to_owned())),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The daemon may have exited.
            let _ = writeln!(io::stdout(), "{}", runtime::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn start(directory: &Path) -> Result<(), Error> {
    let request = helper::read_request().context("read the start request")?;
    let StartRequest { route_entry, kind, limits, is_http } =
        serde_json::from_slice(&request).context("parse the start request")?;
    let lock = File::open(directory).with_context(|| format!("open {}", directory.display()))?;
    match flock(&lock, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => return Ok(()), // A proxy is already running.
        result => result.with_context(|| format!("lock {}", directory.display()))?,
    }
    let listen_address = route_entry.listen_address;
    let endpoint = Endpoint::bind(kind, listen_address).with_context(|| format!("listen at {listen_address}"))?;
    let path = directory.join(CONTROL_SOCKET);
    let _ = fs::remove_file(&path); // A killed proxy leaves its socket behind.
    let control = UnixListener::bind(&path).with_context(|| format!("listen at {}", path.display()))?;
    helper::detach().context("leave the daemon's session")?;
    // Each connection takes two descriptors.
    let max_open_files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: max_open_files, maximum: max_open_files })
        .context("raise the open file limit")?;
    match fork().context("fork the proxy")? {
        Fork::Parent(_) => Ok(()),
        Fork::Child => {
            drop_privileges(UNPRIVILEGED_ID, UNPRIVILEGED_ID).context("drop privileges")?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let runtime = runtime.context("create the async runtime")?;
            let proxy = Proxy { endpoint, control, lock, limits };
            Ok(runtime
                .block_on(proxy.serve(route_entry, is_http))
                .with_context(|| format!("serve {listen_address}"))?)
        }
    }
}

struct Proxy {
    endpoint: Endpoint,
    control: UnixListener,
    /// Ensures one proxy per route. Held while the endpoint is bound.
    lock: File,
    limits: Limits,
}

impl Proxy {
    async fn serve(self, route_entry: RouteEntry, is_http: bool) -> io::Result<()> {
        let Self { endpoint, control, lock, limits } = self;
        control.set_nonblocking(true)?;
        let control = tokio::net::UnixListener::from_std(control)?;
        helper::close_stdio()?;

        let (backend_tx, backend_rx) = watch::channel(Backend::to(route_entry.backend).with_http(is_http));
        let mut route_entry = route_entry;
        let max_connections = limits.max_connections;
        let permits = Arc::new(Semaphore::new(max_connections as usize));
        let forwarding: Pin<Box<dyn Future<Output = Infallible>>> = match endpoint {
            Endpoint::Tcp(listener) => {
                listener.set_nonblocking(true)?;
                let listener = tokio::net::TcpListener::from_std(listener)?;
                Box::pin(accept(listener, Arc::clone(&permits), backend_rx, limits))
            }
            Endpoint::Udp(socket) => {
                socket.set_nonblocking(true)?;
                Box::pin(relay(tokio::net::UdpSocket::from_std(socket)?, backend_rx, limits))
            }
        };
        let control_loop = async {
            loop {
                let Ok((mut stream, _)) = control.accept().await else {
                    tokio::time::sleep(ACCEPT_BACKOFF).await;
                    continue;
                };
                // Ignore an incomplete request, because the daemon may have crashed.
                match tokio::time::timeout(REQUEST_TIMEOUT, read_request(&mut stream)).await {
                    Ok(Ok(ControlRequest::Withdraw)) => return stream,
                    Ok(Ok(ControlRequest::SetBackend(next))) if next.listen_address == route_entry.listen_address => {
                        backend_tx.send_replace(Backend::to(next.backend));
                        route_entry = next;
                    }
                    Ok(Ok(ControlRequest::SetHttpBackend(next)))
                        if next.listen_address == route_entry.listen_address =>
                    {
                        backend_tx.send_replace(Backend::to(next.backend).with_http(true));
                        route_entry = next;
                    }
                    Ok(Ok(_)) => {}
                    _ => continue,
                }
                let _ = respond(&mut stream, Some(&route_entry)).await;
            }
        };
        let mut withdraw_stream = tokio::select! {
            never = forwarding => match never {},
            stream = control_loop => stream,
        };
        // Release everything that a new proxy needs before responding. The endpoint was closed by `select!`.
        drop((control, lock));
        let _ = respond(&mut withdraw_stream, None).await;
        backend_tx.send_replace(Backend::none());
        let all_permits = permits.acquire_many(max_connections);
        let _ = tokio::time::timeout(limits.drain, all_permits).await;
        Ok(())
    }
}

/// Accepts connections, up to the concurrency limit.
async fn accept(
    listener: tokio::net::TcpListener,
    permits: Arc<Semaphore>,
    backend_rx: watch::Receiver<Backend>,
    limits: Limits,
) -> Infallible {
    let acceptor = Acceptor::new(&listener, "the route").retry_delay(ACCEPT_BACKOFF);
    loop {
        let (client, peer, permit) = acceptor.accept_within(&permits).await;
        let backend_rx = backend_rx.clone();
        runtime::spawn(async move {
            forward(client, peer.ip(), backend_rx, limits).await;
            drop(permit);
        });
    }
}

async fn read_request(stream: &mut UnixStream) -> io::Result<ControlRequest> {
    let mut line = Vec::new();
    BufReader::new(stream.take(MAX_REQUEST_BYTES)).read_until(b'\n', &mut line).await?;
    Ok(serde_json::from_slice(&line)?)
}

async fn respond(stream: &mut UnixStream, route_entry: Option<&RouteEntry>) -> io::Result<()> {
    let mut line = serde_json::to_vec(&ControlResponse { route_entry: route_entry.cloned() })?;
    line.push(b'\n');
    stream.write_all(&line).await
}
