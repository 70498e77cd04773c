//! The state of one container, its output and supervisor tasks, and its exec and attach sessions.

mod log_thread;
mod output;

pub(super) use log_thread::log_runtime;
pub(super) use output::OutputChannel;

use parking_lot::Mutex;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use jiff::Timestamp;
use runtime::Shutdown;
use rustix::process::Signal;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::task::JoinHandle;

use self::log_thread::{CpuBudget, thread_cpu_time};
use self::output::Subscription;
use super::cgroup;
use super::launch::{LaunchedProcess, ShimConnection};
use super::logs::{LogWriter, Stream};
use super::memory::{self, NodeOomKills};
use super::session::{Control, Reader, Session, Writer};
use super::shim::Message;
use super::{Error, ExitStatus, RuntimeOptions};

/// Size of a read buffer.
const CHUNK_BYTES: usize = 16 << 10;

/// The exit code that is reported if the shim exits without sending the real one.
const UNKNOWN_EXIT_CODE: i32 = 255;

/// How long an attached client still receives output after the end of its input, so that it sees a prompt reply.
const DETACH_DELAY: Duration = Duration::from_secs(1);

/// A running or exited container.
pub(super) struct Container {
    pub(super) id: String,
    pub(super) directory: PathBuf,
    pub(super) cgroup: PathBuf,
    pub(super) layers: Vec<PathBuf>,
    pub(super) pid: i32,
    pub(super) pidfd: Arc<OwnedFd>,
    pub(super) terminal: Option<Arc<OwnedFd>>,
    pub(super) stdin: Arc<tokio::sync::Mutex<Option<Writer>>>,
    pub(super) stdin_once: bool,
    /// Dropped on exit, so that attached sessions see EOF.
    pub(super) output: Mutex<Option<OutputChannel>>,
    pub(super) exit: watch::Receiver<Option<ExitStatus>>,
    /// Becomes true after the last line has been logged.
    pub(super) log_complete: watch::Receiver<bool>,
    pub(super) session_permits: Arc<Semaphore>,
    pub(super) tty: bool,
    pub(super) stop_signal: Signal,
    /// Set on exit, because the cgroup is removed then.
    pub(super) final_node_oom_kills: OnceLock<Option<NodeOomKills>>,
    /// Counts this container against `max_containers`.
    pub(super) _permit: OwnedSemaphorePermit,
}

impl Container {
    /// Acquires a permit for an exec or attach session.
    pub(super) fn acquire_session_permit(&self, options: &RuntimeOptions) -> Result<OwnedSemaphorePermit, Error> {
        let permit = self.session_permits.clone().try_acquire_owned();
        permit.map_err(|_| Error::Limit { what: "sessions with one container", limit: options.max_sessions })
    }
}

/// The channels that announce a container's exit.
pub(super) struct ExitSenders {
    pub(super) exit: watch::Sender<Option<ExitStatus>>,
    pub(super) log_complete: watch::Sender<bool>,
}

/// Copies output to the log and to attached clients until EOF or `stop`. Output written before `stop` is still copied.
///
/// It blocks on the log, so it must run on [`log_runtime`].
pub(super) async fn pump_output(
    stdout: Option<Reader>,
    stderr: Option<Reader>,
    log: LogWriter,
    output: OutputChannel,
    stop: oneshot::Receiver<()>,
) {
    let mut pump = OutputPump { stdout, stderr, log, output, budget: Some(CpuBudget::new(Instant::now())) };
    let stopped = tokio::select! {
        () = pump.run() => false,
        _ = stop => true,
    };
    if stopped {
        pump.budget = None;
        // Poll once more with a fresh cooperative budget, which is enough to drain a full pipe.
        tokio::task::yield_now().await;
        let _ = pump.run().now_or_never();
    }
    if let Err(error) = pump.log.finish() {
        tracing::warn!(%error, "cannot write a container's log");
    }
}

struct OutputPump {
    stdout: Option<Reader>,
    stderr: Option<Reader>,
    log: LogWriter,
    output: OutputChannel,
    /// `None` while the rest of the output is copied without pauses.
    budget: Option<CpuBudget>,
}

impl OutputPump {
    /// Copies until both streams reach EOF. Cancel safe.
    async fn run(&mut self) {
        let (mut stdout_chunk, mut stderr_chunk) = (vec![0; CHUNK_BYTES], vec![0; CHUNK_BYTES]);
        let mut has_failed = false;
        while self.stdout.is_some() || self.stderr.is_some() {
            self.output.wait_for_room().await;
            let (stream, chunk) = tokio::select! {
                bytes_read = read_chunk(&mut self.stdout, &mut stdout_chunk) => (Stream::Stdout, &stdout_chunk[..bytes_read]),
                bytes_read = read_chunk(&mut self.stderr, &mut stderr_chunk) => (Stream::Stderr, &stderr_chunk[..bytes_read]),
            };
            if chunk.is_empty() {
                continue;
            }
            let cpu_time_before = thread_cpu_time();
            // On a full disk, a warning for each chunk would flood the node's console.
            if let Err(error) = self.log.write(stream, chunk)
                && !has_failed
            {
                tracing::warn!(%error, "cannot write a container's log");
                has_failed = true;
            }
            self.output.send(stream, chunk);
            if let Some(budget) = &mut self.budget {
                let delay = budget.spend(thread_cpu_time().saturating_sub(cpu_time_before), Instant::now());
                self.output.pause(delay).await;
            }
        }
    }
}

/// Reads a chunk. At EOF, sets `reader` to `None`; later calls stay pending.
async fn read_chunk(reader: &mut Option<Reader>, chunk: &mut [u8]) -> usize {
    let Some(open_reader) = reader else { return std::future::pending().await };
    let bytes_read = open_reader.read(chunk).await.unwrap_or(0);
    if bytes_read == 0 {
        *reader = None;
    }
    bytes_read
}

/// Waits for the container's init process to exit, then kills its remaining processes.
pub(super) async fn supervise(
    container: Arc<Container>,
    mut shim: ShimConnection,
    mut output_task: JoinHandle<()>,
    stop: oneshot::Sender<()>,
    options: RuntimeOptions,
    exit_senders: ExitSenders,
) {
    let message = shim.next().await;
    let finished_at = Timestamp::now();
    let (code, signal) = match message {
        Some(Message::Exited { code, signal }) => (code, signal),
        _ => {
            tracing::warn!(container = container.id, "the container shim exited before the container");
            (UNKNOWN_EXIT_CODE, None)
        }
    };
    let oom_killed = code != 0 && cgroup::oom_kill_count(&container.cgroup) > 0;
    container.final_node_oom_kills.get_or_init(|| memory::node_oom_kills(&container.cgroup));
    if let Err(error) = cgroup::kill(&container.cgroup) {
        tracing::warn!(%error, container = container.id, "cannot kill the container's remaining processes");
    }
    if let Some(output) = container.output.lock().as_ref() {
        output.stop_waiting();
    }
    if tokio::time::timeout(options.drain_timeout, &mut output_task).await.is_err() {
        tracing::warn!(container = container.id, "the container's output is still open after its exit");
        // On a stalled node the copy task may just be behind. Let it drain, so that no output is lost.
        let _ = stop.send(());
        let _ = output_task.await;
    }
    container.stdin.lock().await.take();
    container.output.lock().take();
    if let Err(error) = cgroup::remove(&container.cgroup, options.remove_timeout).await {
        tracing::warn!(%error, container = container.id, "cannot remove the container's cgroup");
    }
    exit_senders.log_complete.send_replace(true);
    exit_senders.exit.send_replace(Some(ExitStatus { code, signal, oom_killed, finished_at }));
}

/// Creates the session of an exec process. The permit is held until the process exits.
pub(super) fn exec_session(launched: LaunchedProcess, permit: OwnedSemaphorePermit) -> Session {
    let (sender, exit) = watch::channel(None);
    let mut shim = launched.shim;
    runtime::spawn(async move {
        let _permit = permit;
        let (code, signal) = match shim.next().await {
            Some(Message::Exited { code, signal }) => (code, signal),
            _ => (UNKNOWN_EXIT_CODE, None),
        };
        sender.send_replace(Some(ExitStatus { code, signal, oom_killed: false, finished_at: Timestamp::now() }));
    });
    Session {
        stdin: launched.stdin,
        stdout: launched.stdout,
        stderr: launched.stderr,
        control: Control { terminal: launched.terminal, pidfd: launched.pidfd, exit, detached: Shutdown::new() },
    }
}

/// Attaches to the init process. Returns `None` if its output is closed.
pub(super) fn attach(
    container: &Arc<Container>,
    attach_stdin: bool,
    permit: OwnedSemaphorePermit,
    buffer_bytes: usize,
) -> Option<Session> {
    let output = container.output.lock().as_ref()?.subscribe();
    let (stdout, stdout_writer) = duplex(buffer_bytes);
    let (stderr, stderr_writer) = match container.tty {
        true => (None, None),
        false => {
            let (reader, writer) = duplex(buffer_bytes);
            (Some(Box::new(reader) as Reader), Some(writer))
        }
    };
    let detached = Shutdown::new();
    let permit = Arc::new(permit);
    runtime::spawn(copy_output_to_client(output, stdout_writer, stderr_writer, detached.clone(), permit.clone()));
    let stdin = attach_stdin.then(|| {
        let (writer, reader) = duplex(buffer_bytes);
        runtime::spawn(copy_input_from_client(container.clone(), reader, detached.clone(), permit));
        Box::new(writer) as Writer
    });
    let control = Control {
        terminal: container.terminal.clone(),
        pidfd: container.pidfd.clone(),
        exit: container.exit.clone(),
        detached,
    };
    Some(Session { stdin, stdout: Some(Box::new(stdout)), stderr, control })
}

async fn copy_output_to_client(
    mut output: Subscription,
    mut stdout: DuplexStream,
    mut stderr: Option<DuplexStream>,
    detached: Shutdown,
    _permit: Arc<OwnedSemaphorePermit>,
) {
    // The client never writes to this stream, so a read completes only when it disconnects.
    let mut unused = [0; 1];
    loop {
        let chunk = tokio::select! {
            chunk = output.next(&detached) => chunk,
            _ = stdout.read(&mut unused) => return,
        };
        let written = match chunk {
            Some((Stream::Stdout, bytes)) => stdout.write_all(&bytes).await,
            Some((Stream::Stderr, bytes)) => match &mut stderr {
                Some(stderr) => stderr.write_all(&bytes).await,
                None => Ok(()),
            },
            None => return,
        };
        if written.is_err() {
            return;
        }
    }
}

async fn copy_input_from_client(
    container: Arc<Container>,
    mut input: DuplexStream,
    detached: Shutdown,
    _permit: Arc<OwnedSemaphorePermit>,
) {
    let mut chunk = vec![0; CHUNK_BYTES];
    let mut exit = container.exit.clone();
    loop {
        let bytes_read = tokio::select! {
            bytes_read = input.read(&mut chunk) => bytes_read.unwrap_or(0),
            _ = exit.wait_for(Option::is_some) => return,
        };
        if bytes_read == 0 {
            break;
        }
        let mut stdin = container.stdin.lock().await;
        let Some(writer) = stdin.as_mut() else { return };
        let written = tokio::select! {
            written = writer.write_all(&chunk[..bytes_read]) => written,
            _ = exit.wait_for(Option::is_some) => return,
        };
        if written.is_err() {
            *stdin = None;
            return;
        }
    }
    if container.stdin_once {
        container.stdin.lock().await.take();
    }
    // The process sees no EOF in these cases, so the session ends without it, as with containerd.
    if !container.stdin_once || container.tty {
        tokio::time::sleep(DETACH_DELAY).await;
        detached.trigger();
    }
}
