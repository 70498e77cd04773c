//! The supervisor: a service manager for one server, on hosts without systemd.
//!
//! It restarts the server, writes its output to a bounded log, and implements the part of systemd's notification
//! protocol that the server uses: `READY`, `FDSTORE` and `FDSTOREREMOVE`. It starts the next server as soon as the
//! last one has [handed over](socket_handover::successor). It keeps running across upgrades, so its requests and
//! responses may only gain optional fields.

pub(crate) mod launcher;
mod service;

use crate::error::{Error, Result};
use crate::manager::ServiceSpec;
use crate::vm_resources;
use os_linux::isolation::{Fork, fork};
use runtime::IoContext;
use rustix::process::{Resource, Rlimit};
use serde::{Deserialize, Serialize};
use service::Service;
use std::fs::{self, File};
use std::io::{self, PipeWriter, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::net::{UnixDatagram, UnixListener};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;
use supervision::helper;
use supervision::output::Output;
use tokio::io::{AsyncReadExt, AsyncWriteExt, Interest};
use tokio::signal::unix::{SignalKind, signal};

/// The hidden subcommand of `socialweb-computer` that calls [`run`].
pub const SUBCOMMAND: &str = "supervise";
/// The argument that starts a supervisor.
pub(crate) const START: &str = "start";
/// The argument with which systemd grants a service its [`vm_resources`]. The service and the account follow.
pub(crate) const GRANT: &str = "grant-vm-resources";

const MAX_LOG_BYTES: u64 = 64 << 20;
const MAX_OPEN_FILES: u64 = 65_536;
const MAX_REQUEST_BYTES: u64 = 64 << 10;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The number of notifications that are read before other events are handled.
const NOTIFICATION_BATCH: usize = 1024;

/// The supervisor's settings, which it reads from stdin.
#[derive(Serialize, Deserialize)]
pub(crate) struct StartRequest {
    pub(crate) spec: ServiceSpec,
    pub(crate) runtime_dir: PathBuf,
    pub(crate) log_file: PathBuf,
}

/// A request on the control socket, in JSON. The response is the server's status.
#[derive(Serialize, Deserialize)]
pub(crate) enum Request {
    Status,
    Restart(ServiceSpec),
}

/// Returns the path of the control socket in an open directory. Its real path may be too long for a socket address.
pub(crate) fn control_socket(runtime_dir: &File) -> String {
    format!("/proc/self/fd/{}/control", runtime_dir.as_raw_fd())
}

/// Runs the supervisor or its launcher, with the arguments that follow [`SUBCOMMAND`]. The process must be
/// single-threaded.
pub fn run(arguments: &[String]) -> ExitCode {
    let result = match arguments {
        [mode] if mode == START => start(),
        [mode, spec] if mode == launcher::LAUNCH => launcher::run(spec),
        [mode, id, user] if mode == GRANT => id.parse().and_then(|id| vm_resources::grant(&id, user)),
        _ => Err(Error::Refused("this command is internal; use `service install` or `service restart`".to_owned())),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // The parent reads errors from stdout, and may have exited.
            let _ = writeln!(io::stdout(), "{}", runtime::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn start() -> Result<()> {
    let request = helper::read_request().context("read the start request")?;
    let StartRequest { spec, runtime_dir, log_file } =
        serde_json::from_slice(&request).context("parse the start request")?;
    let lock = File::open(&runtime_dir).path_context("open", &runtime_dir)?;
    lock.try_lock().path_context("lock", &runtime_dir)?;
    // A killed supervisor leaves its socket behind.
    let _ = fs::remove_file(control_socket(&lock));
    let control = UnixListener::bind(control_socket(&lock)).path_context("create a socket in", &runtime_dir)?;
    let log = Output::open(&log_file, MAX_LOG_BYTES).path_context("open", &log_file)?;
    helper::detach().context("leave the caller's session")?;
    if let Fork::Parent(_) = fork().context("fork the supervisor")? {
        return Ok(());
    }
    let supervise = || -> io::Result<()> {
        rustix::process::set_child_subreaper(Some(rustix::process::getpid()))?;
        let limit = rustix::process::getrlimit(Resource::Nofile);
        let current = Some(limit.maximum.map_or(MAX_OPEN_FILES, |maximum| maximum.min(MAX_OPEN_FILES)));
        rustix::process::setrlimit(Resource::Nofile, Rlimit { current, ..limit })?;
        let (log_reader, log_writer) = io::pipe()?;
        std::thread::spawn(move || log.copy(log_reader));
        tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(serve(spec, control, log_writer))
    };
    Ok(supervise().context("supervise the server")?)
}

/// Handles events until SIGTERM has stopped the server.
async fn serve(spec: ServiceSpec, control: UnixListener, log: PipeWriter) -> io::Result<()> {
    control.set_nonblocking(true)?;
    let control = tokio::net::UnixListener::from_std(control)?;
    let (notifications, notify_address) = bind_notify_socket()?;
    let (mut terminate, mut child_exit) = (signal(SignalKind::terminate())?, signal(SignalKind::child())?);
    let mut service = Service::new(spec, notify_address, log);
    helper::close_stdio()?;
    while !service.has_stopped() {
        let deadline = service.deadline();
        tokio::select! {
            _ = terminate.recv() => service.stop(),
            _ = child_exit.recv() => {
                // The server may have stored a socket just before it exited.
                let _ = read_notifications(&notifications, &mut service);
                service.reap_children();
            }
            readable = notifications.readable() => {
                readable?;
                let _ = notifications.try_io(Interest::READABLE, || read_notifications(&notifications, &mut service));
            }
            Ok((stream, _)) = control.accept() => {
                // The client reports a failed exchange.
                let _ = tokio::time::timeout(REQUEST_TIMEOUT, respond(stream, &mut service)).await;
            }
            () = async { tokio::time::sleep_until(deadline.expect("the branch is enabled").into()).await },
                if deadline.is_some() => service.handle_deadline(),
        }
    }
    Ok(())
}

/// Binds an abstract socket, which the server can reach under any account. Returns it with its `NOTIFY_SOCKET`.
fn bind_notify_socket() -> io::Result<(tokio::net::UnixDatagram, String)> {
    let name = format!("socialweb-computer/{}", fs::read_to_string("/proc/sys/kernel/random/uuid")?.trim());
    let socket = UnixDatagram::unbound()?;
    rustix::net::sockopt::set_socket_passcred(&socket, true)?;
    rustix::net::bind(&socket, &rustix::net::SocketAddrUnix::new_abstract_name(name.as_bytes())?)?;
    socket.set_nonblocking(true)?;
    Ok((tokio::net::UnixDatagram::from_std(socket)?, format!("@{name}")))
}

/// Fails with `WouldBlock` once the socket is empty.
fn read_notifications(socket: &tokio::net::UnixDatagram, service: &mut Service) -> io::Result<()> {
    for _ in 0..NOTIFICATION_BATCH {
        service.handle_notification(socket_handover::message::receive(socket.as_fd())?);
    }
    Ok(())
}

async fn respond(mut stream: tokio::net::UnixStream, service: &mut Service) -> io::Result<()> {
    let mut request = Vec::new();
    (&mut stream).take(MAX_REQUEST_BYTES).read_to_end(&mut request).await?;
    if let Request::Restart(spec) = serde_json::from_slice(&request)? {
        service.restart(spec);
    }
    stream.write_all(&serde_json::to_vec(&service.status())?).await
}
