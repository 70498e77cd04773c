//! The keeper process, which starts one service, captures its output and records its exit status.
//!
//! It reads the launch, including secrets, from stdin and forks into the background. It reports a start error on
//! stdout. Closing stdout without output means that the service is running.

use super::output::Output;
use super::records::{Directory, ProcessRecord};
use super::sandbox;
use crate::system::cgroup::Group;
use crate::system::helper;
use crate::workload::{Ending, Error, IoContext, Launch};
use os_linux::isolation::{Fork, fork};
use os_linux::process::{ProcessId, boot_id, start_ticks};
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
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::Duration;

/// The subcommand of `idunn-keeper` that runs [`keep`].
pub const KEEPER: &str = "keep-instance";

/// An argument, in place of a directory, that only tests whether a sandbox can be created.
pub(super) const CHECK: &str = "check";

/// The exit code when `exec` fails, as in shells.
const NOT_STARTED: i32 = 127;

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
    pub(super) most_output_bytes: u64,
    pub(super) most_temporary_bytes: u64,
}

/// Runs the keeper with the arguments that follow [`KEEPER`]. The process must be single-threaded.
#[must_use]
pub fn keep(arguments: &[String]) -> ExitCode {
    let result = match arguments {
        [check] if check == CHECK => sandbox::check(),
        [directory] => start(&Directory::at(Path::new(directory))),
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

fn start(directory: &Directory) -> Result<(), Error> {
    let request = helper::request().context(|| "read the start request".to_owned())?;
    let request: Request = serde_json::from_slice(&request).context(|| "parse the start request".to_owned())?;
    let Some(lock) = lock(directory).context(|| format!("lock {}", directory.path().display()))? else {
        return Ok(()); // Another keeper owns this instance.
    };
    if directory.record().context(|| "read the instance's process record".to_owned())?.is_some() {
        return Ok(());
    }
    helper::detach().context(|| "leave the daemon's session".to_owned())?;
    sandbox::unshare_pid_namespace()?;
    match fork().context(|| "fork the keeper".to_owned())? {
        Fork::Parent(_) => Ok(()),
        Fork::Child => {
            let result = serve(directory, &request);
            drop(lock);
            result
        }
    }
}

fn lock(directory: &Directory) -> io::Result<Option<File>> {
    for _ in 0..LOCK_ATTEMPTS {
        if let Some(lock) = directory.lock()? {
            return Ok(Some(lock));
        }
        std::thread::sleep(LOCK_RETRY_INTERVAL);
    }
    Ok(None)
}

/// Runs as PID 1 of the new namespace. When it exits, the kernel kills all other processes there.
fn serve(directory: &Directory, request: &Request) -> Result<(), Error> {
    let failed = || "fork the service".to_owned();
    let keeper = own_id().context(failed)?;
    let (output, child_output) = pipe_with(PipeFlags::CLOEXEC).context(failed)?;
    let (mut gate, child_gate) = UnixStream::pair().context(failed)?;
    let service = match fork().context(failed)? {
        Fork::Parent(pid) => pid,
        Fork::Child => {
            drop((gate, output));
            exec_service(request, child_gate, &child_output)
        }
    };
    drop((child_gate, child_output));
    let output_file =
        Output::open(&directory.output(), request.most_output_bytes).context(|| "open its log".to_owned())?;
    // The service blocks on `gate` until its PID is recorded, so that no untracked service can run.
    let id = receive_id(&mut gate).context(failed)?;
    let boot_id = boot_id().context(|| "read the id of this boot".to_owned())?;
    let mut record = ProcessRecord { boot_id, keeper: keeper.into(), service: id.into(), begun: false };
    let write_failed = || format!("write into {}", directory.path().display());
    directory.set_record(&record).context(write_failed)?;
    gate.write_all(&[1]).context(failed)?;
    // The service's end of `gate` closes on `exec` or exit.
    gate.read_to_end(&mut Vec::new()).context(failed)?;
    record.begun = true;
    directory.set_record(&record).context(write_failed)?;
    // Close stdout, on which the daemon is waiting. The service's copy closes on `exec`.
    helper::close_stdio().context(failed)?;
    // Prevent a service with the same UID from tracing its keeper.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable).context(failed)?;
    let copier = std::thread::spawn(move || output_file.copy(File::from(output)));
    let ending = wait(service).context(|| "wait for the service".to_owned())?;
    kill_remaining().context(|| "kill the service's remaining processes".to_owned())?;
    let _ = copier.join();
    directory.set_exit_status(ending).context(write_failed)
}

/// Waits for the service to exit. Also reaps orphans, as PID 1 must.
fn wait(service: Pid) -> io::Result<Ending> {
    loop {
        match rustix::process::wait(WaitOptions::empty()) {
            Ok(Some((pid, status))) if pid == service => {
                let code = status.exit_status().map(Ending::Code);
                return Ok(code.or_else(|| status.terminating_signal().map(Ending::Signal)).unwrap_or(Ending::Unseen));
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
fn exec_service(request: &Request, mut gate: UnixStream, output: &OwnedFd) -> ! {
    let status = rustix::io::fcntl_dupfd_cloexec(io::stdout(), 3);
    let mut attempt = || -> Result<Infallible, Error> {
        let failed = || "prepare the service's process".to_owned();
        helper::close_stdio().context(failed)?;
        rustix::stdio::dup2_stdout(output).context(failed)?;
        rustix::stdio::dup2_stderr(output).context(failed)?;
        let id = own_id().context(failed)?;
        gate.write_all(&id.pid.to_be_bytes()).context(failed)?;
        gate.read_exact(&mut [0]).context(failed)?;
        sandbox::enter(request)?;
        let launch = &request.launch;
        rustix::process::chdir(&launch.working_directory)
            .context(|| format!("enter the working directory {}", launch.working_directory.display()))?;
        let mut command = Command::new(&launch.executable);
        Err(command.args(&launch.arguments).env_clear().envs(&request.variables).exec())
            .context(|| format!("run {}", launch.executable.display()))
    };
    let Err(error) = attempt();
    let message = runtime::error_chain(&error);
    // If these writes fail, the exit code still reports the failure.
    let _ = writeln!(io::stderr(), "idunn: {message}");
    let _ = status.map(|status| File::from(status).write_all(message.as_bytes()));
    std::process::exit(NOT_STARTED)
}

/// Returns this process's ID on the host. `/proc` is still the host's mount, despite the new PID namespace.
fn own_id() -> io::Result<ProcessId> {
    let link = std::fs::read_link("/proc/self")?;
    let pid = link.to_str().and_then(|pid| pid.parse().ok()).ok_or(io::ErrorKind::InvalidData)?;
    identify(pid)
}

fn receive_id(gate: &mut UnixStream) -> io::Result<ProcessId> {
    let mut pid = [0; 4];
    gate.read_exact(&mut pid)?;
    identify(u32::from_be_bytes(pid))
}

fn identify(pid: u32) -> io::Result<ProcessId> {
    let start_ticks = start_ticks(pid)?.ok_or_else(|| io::Error::other(format!("process {pid} has ended")))?;
    Ok(ProcessId { pid, start_ticks })
}
