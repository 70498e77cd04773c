//! The daemon's thread that runs commands for the users in a binding's `deploy.users`. The kernel identifies each client.

use super::shared::{BoxError, Daemon};
use crate::cli::EXIT_FAILURE;
use crate::config::binding::Binding;
use crate::config::document::Document;
use crate::delegation::{DELEGATED_VARIABLE, MAX_WAIT_SECONDS, Reply, Request};
use crate::system::accounts;
use crate::system::command::{CancelToken, Deadline, Subprocess};
use crate::util::http::ACCEPT_BACKOFF;
use crate::workload::supervisor::control::{receive, reply};
use os_linux::child::ChildLimits;
use std::fs::{self, Permissions};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use transport::blocking::DeadlineStream;

/// The most commands that one user runs at a time, and that all users run.
const MAX_COMMANDS_PER_USER: usize = 8;
const MAX_COMMANDS: usize = 128;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// A client that reads no output for this long is disconnected.
const WRITE_TIMEOUT: Duration = Duration::from_secs(600);
/// A longer line is sent in parts. JSON makes a part at most six times as long, which still fits a message.
const MAX_LINE_BYTES: u64 = 8 << 10;

/// Binds the socket. The caller must hold the daemon's lock.
pub(super) fn listen(daemon: &Daemon) -> io::Result<UnixListener> {
    let path = daemon.options.paths.delegation_socket();
    durable_files::remove_if_exists(&path)?;
    let listener = UnixListener::bind(&path)?;
    fs::set_permissions(path, Permissions::from_mode(0o666))?;
    Ok(listener)
}

/// Runs until the daemon exits.
pub(super) fn run(daemon: &Arc<Daemon>, listener: &UnixListener) {
    let mut sessions = Vec::new();
    for client in listener.incoming() {
        if let Err(error) = client.and_then(|client| start_session(daemon, client, &mut sessions)) {
            tracing::debug!("cannot accept a delegated command: {error}");
            std::thread::sleep(ACCEPT_BACKOFF);
        }
    }
}

/// `sessions` holds the thread of each client, with its UID.
fn start_session(
    daemon: &Arc<Daemon>,
    client: UnixStream,
    sessions: &mut Vec<(u32, JoinHandle<()>)>,
) -> io::Result<()> {
    let uid = rustix::net::sockopt::socket_peercred(&client)?.uid.as_raw();
    client.set_write_timeout(Some(WRITE_TIMEOUT))?;
    let failure = |message: &str| Reply::Exit { code: EXIT_FAILURE, errors: format!("error: {message}") };
    sessions.retain(|(_, thread)| !thread.is_finished());
    if sessions.len() >= MAX_COMMANDS
        || sessions.iter().filter(|(other, _)| *other == uid).count() >= MAX_COMMANDS_PER_USER
    {
        return reply(&client, &failure("too many commands are running; try again when one has ended"));
    }
    let daemon = daemon.clone();
    let thread = std::thread::Builder::new().name("delegation".to_owned()).spawn(move || {
        let exit = serve(&daemon, &client, uid).unwrap_or_else(|error| failure(&runtime::error_chain(&*error)));
        // The client may have exited.
        let _ = reply(&client, &exit);
    })?;
    sessions.push((uid, thread));
    Ok(())
}

/// Runs the client's command, and returns the last reply.
fn serve(daemon: &Daemon, client: &UnixStream, uid: u32) -> Result<Reply, BoxError> {
    let request: Request = receive(DeadlineStream::new(client.try_clone()?, REQUEST_TIMEOUT))?;
    let target = &request.target;
    let user = accounts::login(uid);
    // The reason that a binding is invalid may concern other targets, so only the operator sees it.
    if !daemon.bindings.of(target).is_ok_and(|binding| is_allowed(&binding, uid)) {
        return Err(format!(
            "{user} may not deploy {target}: it needs a valid binding with `deploy.users = [\"{user}\"]`"
        )
        .into());
    }
    let arguments = request.arguments(&user);
    tracing::info!(%target, %user, "running `idunn {}`", arguments.join(" "));
    let root = daemon.options.paths.root().ok_or("the daemon's directories are not below one root")?;
    // This path stays valid after an upgrade has replaced the executable's file.
    let mut command = Command::new("/proc/self/exe");
    command.arg("--root").arg(root).arg("--node").arg(&daemon.options.node).args(arguments);
    command.env(DELEGATED_VARIABLE, "1").stdin(Stdio::null());
    let deadline = Deadline::new(Duration::from_secs(MAX_WAIT_SECONDS) + WRITE_TIMEOUT, CancelToken::default());
    let mut output = BufReader::new(Subprocess::start(&mut command, ChildLimits::default(), &deadline)?);
    let mut line = Vec::new();
    while output.by_ref().take(MAX_LINE_BYTES).read_until(b'\n', &mut line)? > 0 {
        reply(client, &Reply::Output(String::from_utf8_lossy(&line).into_owned()))?;
        line.clear();
    }
    let (status, errors) = output.into_inner().finish()?;
    Ok(Reply::Exit { code: status.code().and_then(|code| code.try_into().ok()).unwrap_or(EXIT_FAILURE), errors })
}

fn is_allowed(binding: &Document<Binding>, uid: u32) -> bool {
    let has_uid = |login: &str| accounts::user(login).is_ok_and(|ids| ids.is_some_and(|(known, _)| known == uid));
    // `idunn up` reads such a name as a profile, which has other targets.
    !binding.target.as_str().starts_with("profile:") && binding.deploy.users.iter().any(|login| has_uid(login.as_str()))
}
