//! The keeper process, which starts one service, captures its output and records its exit status.
//!
//! It reads the service's command, sandbox settings and secrets from stdin and forks into the background. It reports a
//! start error on stdout. Closing stdout without output means that the service is running.

use super::records::{InstanceDir, ProcessRecord};
use super::sandbox;
use crate::system::cgroup::Group;
use crate::system::helper;
use crate::workload::{Error, Launch, ProcessExit, descriptors};
use os_linux::isolation::{Fork, fork};
use os_linux::process::{ProcessId, boot_id, start_ticks};
use runtime::IoContext;
use rustix::io::Errno;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{DumpableBehavior, Pid, Signal, WaitOptions};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;
use supervision::output::Output;

/// The subcommand of `idunn-keeper` that runs [`run_keeper`].
pub const KEEPER_SUBCOMMAND: &str = "keep-instance";

/// An argument, in place of a directory, that only tests whether a sandbox can be created.
pub(super) const SELF_CHECK_ARGUMENT: &str = "check";

/// The exit code when `exec` fails, as in shells.
const EXIT_EXEC_FAILED: i32 = 127;

/// The lock is retried, because observers hold it briefly.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// The start request, read from stdin.
#[derive(Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) launch: Launch,
    pub(super) credentials: BTreeMap<String, Vec<u8>>,
    pub(super) variables: BTreeMap<String, String>,
    pub(super) uid: u32,
    pub(super) gid: u32,
    pub(super) cgroup: Option<Group>,
    pub(super) open_files: Option<u64>,
    #[serde(default)]
    pub(super) scratch: Vec<PathBuf>,
    #[serde(rename = "most_output_bytes")]
    pub(super) max_output_bytes: u64,
    #[serde(rename = "most_temporary_bytes")]
    pub(super) max_tmpfs_bytes: u64,
}

/// Runs the keeper with the arguments that follow [`KEEPER_SUBCOMMAND`]. The process must be single-threaded.
pub fn run_keeper(arguments: &[String]) -> ExitCode {
    let result = match arguments {
        [check] if check == SELF_CHECK_ARGUMENT => sandbox::check(),
        [directory] => start(&InstanceDir::at(Path::new(directory))),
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

fn start(directory: &InstanceDir) -> Result<(), Error> {
    let request = helper::read_request().context("read the start request")?;
    let request: Request = serde_json::from_slice(&request).context("parse the start request")?;
    let Some(lock) = lock_with_retries(directory).with_context(|| format!("lock {}", directory.path().display()))?
    else {
        return Ok(()); // Another keeper owns this instance.
    };
    if directory.record().context("read the instance's process record")?.is_some() {
        return Ok(());
    }
    helper::detach().context("leave the daemon's session")?;
    sandbox::unshare_pid_namespace()?;
    match fork().context("fork the keeper")? {
        Fork::Parent(_) => Ok(()),
        Fork::Child => {
            let result = run_as_init(directory, &request);
            drop(lock);
            result
        }
    }
}

fn lock_with_retries(directory: &InstanceDir) -> io::Result<Option<File>> {
    for _ in 0..LOCK_ATTEMPTS {
        if let Some(lock) = directory.lock()? {
            return Ok(Some(lock));
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    Ok(None)
}

/// Runs as PID 1 of the new namespace. When it exits, the kernel kills all other processes there.
fn run_as_init(directory: &InstanceDir, request: &Request) -> Result<(), Error> {
    let action = || "fork the service".to_owned();
    let keeper = own_id().with_context(action)?;
    let (output, child_output) = pipe_with(PipeFlags::CLOEXEC).with_context(action)?;
    let (mut sync_socket, child_sync_socket) = UnixStream::pair().with_context(action)?;
    let service = match fork().with_context(action)? {
        Fork::Parent(pid) => pid,
        Fork::Child => {
            drop((sync_socket, output));
            exec_service(request, child_sync_socket, &child_output)
        }
    };
    drop((child_sync_socket, child_output));
    let output_file = Output::open(&directory.output(), request.max_output_bytes).context("open its log")?;
    // The service blocks on `sync_socket` until its PID is recorded, so that no untracked service can run.
    let id = receive_id(&mut sync_socket).with_context(action)?;
    let boot_id = boot_id().context("read the id of this boot")?;
    let mut record = ProcessRecord { boot_id, keeper: keeper.into(), service: id.into(), exec_finished: false };
    let write_action = || format!("write into {}", directory.path().display());
    directory.set_record(&record).with_context(write_action)?;
    sync_socket.write_all(&[1]).with_context(action)?;
    // The service's end of `sync_socket` closes on `exec` or exit.
    sync_socket.read_to_end(&mut Vec::new()).with_context(action)?;
    record.exec_finished = true;
    directory.set_record(&record).with_context(write_action)?;
    // Close stdout, on which the daemon is waiting. The service's copy closes on `exec`.
    helper::close_stdio().with_context(action)?;
    // Prevent a service with the same UID from tracing its keeper.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable).with_context(action)?;
    let copier = std::thread::spawn(move || output_file.copy(File::from(output)));
    let exit_status = wait_for_service(service).context("wait for the service")?;
    kill_remaining().context("kill the service's remaining processes")?;
    let _ = copier.join();
    Ok(directory.set_exit_status(exit_status).with_context(write_action)?)
}

/// Waits for the service to exit. Also reaps orphans, as PID 1 must.
fn wait_for_service(service: Pid) -> io::Result<ProcessExit> {
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == service => {
                let code = status.exit_status().map(ProcessExit::Code);
                return Ok(code
                    .or_else(|| status.terminating_signal().map(ProcessExit::Signal))
                    .unwrap_or(ProcessExit::Unknown));
            }
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn kill_remaining() -> io::Result<()> {
    // This is `kill(-1)`, which signals every other process in the PID namespace. It is safe only in a private one.
    if !rustix::process::getpid().is_init() {
        return Err(io::Error::other("refusing to kill all processes: the keeper is not in its own PID namespace"));
    }
    match rustix::process::kill_process_group(Pid::INIT, Signal::KILL) {
        Ok(()) | Err(Errno::SRCH) => {}
        Err(error) => return Err(error.into()),
    }
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(Errno::CHILD) => return Ok(()),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Enters the sandbox and executes the service. Reports a failure to the daemon and in the service's log.
fn exec_service(request: &Request, mut sync_socket: UnixStream, output: &OwnedFd) -> ! {
    let daemon_pipe = rustix::io::fcntl_dupfd_cloexec(io::stdout(), 3);
    let mut attempt = || -> Result<Infallible, Error> {
        let action = || "prepare the service's process".to_owned();
        helper::close_stdio().with_context(action)?;
        rustix::stdio::dup2_stdout(output).with_context(action)?;
        rustix::stdio::dup2_stderr(output).with_context(action)?;
        let id = own_id().with_context(action)?;
        sync_socket.write_all(&id.pid.to_be_bytes()).with_context(action)?;
        sync_socket.read_exact(&mut [0]).with_context(action)?;
        let keys = sandbox::enter(request)?;
        let launch = &request.launch;
        rustix::process::chdir(&launch.working_directory)
            .with_context(|| format!("enter the working directory {}", launch.working_directory.display()))?;
        Err(service_command(launch, keys).env_clear().envs(&request.variables).exec())
            .with_context(|| format!("run {}", launch.executable.display()))
            .map_err(Error::from)
    };
    let Err(error) = attempt();
    let message = runtime::error_chain(&error);
    // If these writes fail, the exit code still reports the failure.
    let _ = writeln!(io::stderr(), "idunn: {message}");
    let _ = daemon_pipe.map(|daemon_pipe| File::from(daemon_pipe).write_all(message.as_bytes()));
    std::process::exit(EXIT_EXEC_FAILED)
}

fn service_command(launch: &Launch, keys: Option<descriptors::KeyFiles>) -> Command {
    let Some(keys) = keys else {
        let mut command = Command::new(&launch.executable);
        command.args(&launch.arguments);
        return command;
    };
    let command_line = descriptors::command_line(launch);
    let mut command = Command::new(&command_line[0]);
    command.args(&command_line[1..]).stdin(keys.stdin).stderr(keys.stderr);
    command
}

/// Returns this process's ID on the host. `/proc` is still the host's mount, despite the new PID namespace.
fn own_id() -> io::Result<ProcessId> {
    let link = std::fs::read_link("/proc/self")?;
    let pid = link.to_str().and_then(|pid| pid.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    identify(pid)
}

fn receive_id(sync_socket: &mut UnixStream) -> io::Result<ProcessId> {
    let mut pid = [0; 4];
    sync_socket.read_exact(&mut pid)?;
    identify(u32::from_be_bytes(pid))
}

fn identify(pid: u32) -> io::Result<ProcessId> {
    let start_ticks = start_ticks(pid)?.ok_or_else(|| io::Error::other(format!("process {pid} has ended")))?;
    Ok(ProcessId { pid, start_ticks })
}
