//! Starts a shim and connects to the standard streams of its child process.
//!
//! A shim is a single-threaded helper process that forks one container process and reports its start and exit over a
//! Unix socket. A *job* names one run of the shim: `run` for a new container, or a number for an exec.

use runtime::IoContext;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use rustix::io::Errno;
use rustix::net::SocketFlags;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{Pid, PidfdFlags};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::unix::pipe;
use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;

use super::pty;
use super::session::{Reader, Writer};
use super::shim::{self, JobFiles, MAX_MESSAGE_BYTES, Message, SHIM_COMMAND};
use super::{Error, RuntimeOptions};

/// Whether the process gets a terminal and an open stdin.
#[derive(Debug, Clone, Copy)]
pub(super) struct StdioOptions {
    pub(super) tty: bool,
    pub(super) stdin: bool,
}

/// A process that a shim has started and supervises.
pub(super) struct LaunchedProcess {
    pub(super) pid: i32,
    pub(super) pidfd: Arc<OwnedFd>,
    pub(super) stdin: Option<Writer>,
    pub(super) stdout: Option<Reader>,
    pub(super) stderr: Option<Reader>,
    pub(super) terminal: Option<Arc<OwnedFd>>,
    pub(super) shim: ShimConnection,
}

/// The connection to a shim.
pub(super) struct ShimConnection(BufReader<UnixStream>);

impl ShimConnection {
    /// Reads the next message. Returns `None` if the shim has exited.
    pub(super) async fn next(&mut self) -> Option<Message> {
        let mut line = Vec::new();
        (&mut self.0).take(MAX_MESSAGE_BYTES).read_until(b'\n', &mut line).await.ok()?;
        shim::parse_message(&line)
    }
}

/// Runs a shim with the request in `<directory>/<job>.json`. Removes the request and the sockets before returning.
///
/// Each write of the process to its output wakes `output_runtime`.
pub(super) async fn launch(
    options: &RuntimeOptions,
    directory: &Path,
    job: &str,
    streams: StdioOptions,
    output_runtime: &Handle,
) -> Result<LaunchedProcess, Error> {
    let files = JobFiles::new(directory, job);
    let _cleanup = RemoveOnDrop(vec![files.request.clone(), files.control.clone(), files.console.clone()]);
    let (child_streams, agent_streams) = create_pipes(streams, output_runtime)?;
    let control_listener = UnixListener::bind(&files.control).path_context("listen at", &files.control)?;
    let console_listener = match streams.tty {
        true => Some(UnixListener::bind(&files.console).path_context("listen at", &files.console)?),
        false => None,
    };
    let mut command = tokio::process::Command::new(&options.shim);
    command.args(&options.shim_arguments).arg(SHIM_COMMAND).arg(directory).arg(job).env_clear();
    let ChildStreams { stdin, stdout, stderr } = child_streams;
    command.stdin(stdin).stdout(stdout).stderr(stderr);
    let mut child = command.spawn().path_context("run", &options.shim)?;
    // Close this process's copies of the child's pipe ends.
    drop(command);
    let started = tokio::time::timeout(
        options.start_timeout,
        wait_for_start(&mut child, &control_listener, console_listener.as_ref()),
    )
    .await;
    let (pid, pidfd, connection, terminal) = match started {
        Ok(Ok(started)) => started,
        failed => {
            let _ = child.start_kill();
            let _ = child.wait().await;
            return Err(failed.map_or(Error::Timeout("starting a process"), |result| match result {
                Err(error) => error,
                Ok(_) => Error::Timeout("starting a process"),
            }));
        }
    };
    // Only reap the shim. It reports the exit status over the socket.
    runtime::spawn(async move {
        let _ = child.wait().await;
    });
    let terminal = terminal.map(Arc::new);
    let (stdin, stdout, stderr) = match &terminal {
        Some(terminal) => {
            let _entered = output_runtime.enter();
            let (reader, writer) = pty::async_streams(terminal).path_context("use", "terminal")?;
            (streams.stdin.then(|| Box::new(writer) as Writer), Some(Box::new(reader) as Reader), None)
        }
        None => agent_streams,
    };
    Ok(LaunchedProcess { pid, pidfd, stdin, stdout, stderr, terminal, shim: connection })
}

/// Waits until the shim has started the process. Returns the PID, a pidfd, the shim connection and the terminal.
async fn wait_for_start(
    child: &mut tokio::process::Child,
    control_listener: &UnixListener,
    console_listener: Option<&UnixListener>,
) -> Result<(i32, Arc<OwnedFd>, ShimConnection, Option<OwnedFd>), Error> {
    let stream = tokio::select! {
        accepted = control_listener.accept() => accepted.path_context("accept", "shim")?.0,
        // A shim that failed quickly may have sent its error before exiting.
        _ = child.wait() => match try_accept(control_listener).path_context("accept", "shim")? {
            Some(stream) => stream,
            None => return Err(Error::Start("the container shim exited before connecting".to_owned())),
        },
    };
    let mut connection = ShimConnection(BufReader::new(stream));
    let receive_terminal = async {
        match console_listener {
            Some(console_listener) => pty::receive_terminal(console_listener).await.map(Some),
            None => Ok(None),
        }
    };
    tokio::pin!(receive_terminal);
    let mut received = None;
    let message = loop {
        tokio::select! {
            message = connection.next() => break message,
            // If no terminal arrives, the shim's next message has the cause.
            result = &mut receive_terminal, if received.is_none() => received = Some(result),
        }
    };
    let pid = match message {
        Some(Message::Started { pid }) => pid,
        Some(Message::Failed { message }) => return Err(Error::Start(message)),
        Some(Message::Exited { .. }) | None => {
            return Err(Error::Start("the container shim exited before starting the process".to_owned()));
        }
    };
    let terminal = match received {
        Some(result) => result,
        None => receive_terminal.await,
    };
    let terminal = terminal.path_context("receive", "terminal")?;
    let pidfd = Pid::from_raw(pid)
        .ok_or(rustix::io::Errno::SRCH)
        .and_then(|pid| rustix::process::pidfd_open(pid, PidfdFlags::empty()))
        .path_context("open", format!("process {pid}"))?;
    // Acknowledge the start, which allows the shim to reap the process.
    connection.0.write_all(&[1]).await.path_context("write to", "shim")?;
    Ok((pid, Arc::new(pidfd), connection, terminal))
}

/// Accepts a pending connection without blocking.
pub(super) fn try_accept(control_listener: &UnixListener) -> io::Result<Option<UnixStream>> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    match rustix::net::accept_with(control_listener, flags) {
        Ok(stream) => UnixStream::from_std(stream.into()).map(Some),
        Err(Errno::AGAIN) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

struct ChildStreams {
    stdin: Stdio,
    stdout: Stdio,
    stderr: Stdio,
}

type AgentStreams = (Option<Writer>, Option<Reader>, Option<Reader>);

fn create_pipes(streams: StdioOptions, output_runtime: &Handle) -> Result<(ChildStreams, AgentStreams), Error> {
    if streams.tty {
        // The shim hands over a terminal instead.
        let null = ChildStreams { stdin: Stdio::null(), stdout: Stdio::null(), stderr: Stdio::null() };
        return Ok((null, (None, None, None)));
    }
    let output_pipe = || -> io::Result<(Stdio, Option<Reader>)> {
        let _entered = output_runtime.enter();
        let (read_end, write_end) = pipe_with(PipeFlags::CLOEXEC)?;
        Ok((Stdio::from(write_end), Some(Box::new(pipe::Receiver::from_owned_fd(read_end)?) as Reader)))
    };
    let (stdin, writer) = match streams.stdin {
        true => {
            let (read_end, write_end) = pipe_with(PipeFlags::CLOEXEC).path_context("create", "pipe")?;
            let writer = pipe::Sender::from_owned_fd(write_end).path_context("use", "pipe")?;
            (Stdio::from(read_end), Some(Box::new(writer) as Writer))
        }
        false => (Stdio::null(), None),
    };
    let (stdout, stdout_reader) = output_pipe().path_context("create", "pipe")?;
    let (stderr, stderr_reader) = output_pipe().path_context("create", "pipe")?;
    Ok((ChildStreams { stdin, stdout, stderr }, (writer, stdout_reader, stderr_reader)))
}

struct RemoveOnDrop(Vec<PathBuf>);

impl Drop for RemoveOnDrop {
    fn drop(&mut self) {
        for path in &self.0 {
            let _ = std::fs::remove_file(path);
        }
    }
}
