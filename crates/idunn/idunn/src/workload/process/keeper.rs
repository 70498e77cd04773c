//! The keeper: starts one service, takes its output, sees its end and writes it down.
//!
//! It reads what to start, secrets among it, from its standard input, and says on its standard output why it could not;
//! the end of that without a word means that the service runs. By then the process that was started has ended, and the
//! keeper belongs to the host's first process.

use super::output::Output;
use super::records::{Directory, Kept};
use super::walls;
use crate::cgroup::Group;
use crate::helper;
use crate::workload::{Ending, Error, Launch, Tried};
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

/// First argument of a program that is to be the keeper; the rest is for [`keep`].
pub const KEEPER: &str = "keep-instance";

/// Instead of a directory: only tries whether walls can be made.
pub(super) const CHECK: &str = "check";

/// Exit code of a service that could not become its program, as shells have it.
const NOT_STARTED: i32 = 127;

/// How often the lock is tried: whoever only looks holds it for a moment.
const LOCK_TRIES: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(5);

/// What to start, and as whom.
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

/// The keeper's whole life; `arguments` are those after [`KEEPER`]. The process must have no other thread.
#[must_use]
pub fn keep(arguments: &[String]) -> ExitCode {
    let result = match arguments {
        [check] if check == CHECK => walls::check(),
        [directory] => begin(&Directory::at(Path::new(directory))),
        _ => Err(Error::Refused("this program is started by idunn only".to_owned())),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            // Whoever started this may have gone.
            let _ = writeln!(io::stdout(), "{}", runtime::error_chain(&error));
            ExitCode::FAILURE
        }
    }
}

fn begin(directory: &Directory) -> Result<(), Error> {
    let request = helper::request().tried(|| "read what to start".to_owned())?;
    let request: Request = serde_json::from_slice(&request).tried(|| "understand what to start".to_owned())?;
    let Some(lock) = lock(directory).tried(|| format!("lock {}", directory.path().display()))? else {
        return Ok(()); // Somebody else starts or keeps it.
    };
    if directory.kept().tried(|| "read who keeps the instance".to_owned())?.is_some() {
        return Ok(());
    }
    helper::detach().tried(|| "leave the daemon's session".to_owned())?;
    walls::new_processes()?;
    match fork().tried(|| "make the keeper".to_owned())? {
        Fork::Parent(_) => Ok(()),
        Fork::Child => {
            let result = serve(directory, &request);
            drop(lock);
            result
        }
    }
}

fn lock(directory: &Directory) -> io::Result<Option<File>> {
    for _ in 0..LOCK_TRIES {
        if let Some(lock) = directory.lock()? {
            return Ok(Some(lock));
        }
        std::thread::sleep(LOCK_PAUSE);
    }
    Ok(None)
}

/// From here on this is the first process of its namespace: when it ends, all others there are killed.
fn serve(directory: &Directory, request: &Request) -> Result<(), Error> {
    let failed = || "make the service's process".to_owned();
    let keeper = own_id().tried(failed)?;
    let (output, its_output) = pipe_with(PipeFlags::CLOEXEC).tried(failed)?;
    let (mut gate, its_gate) = UnixStream::pair().tried(failed)?;
    let service = match fork().tried(failed)? {
        Fork::Parent(pid) => pid,
        Fork::Child => {
            drop((gate, output));
            become_service(request, its_gate, &its_output)
        }
    };
    drop((its_gate, its_output));
    let output_file =
        Output::open(&directory.output(), request.most_output_bytes).tried(|| "open its log".to_owned())?;
    // The service waits at the gate until it is written down who it is, so that none runs that nobody knows.
    let id = receive_id(&mut gate).tried(failed)?;
    let boot_id = boot_id().tried(|| "read the id of this boot".to_owned())?;
    let mut kept = Kept { boot_id, keeper: keeper.into(), service: id.into(), begun: false };
    let unwritten = || format!("write into {}", directory.path().display());
    directory.set_kept(&kept).tried(unwritten)?;
    gate.write_all(&[1]).tried(failed)?;
    // Its side of the gate closes when it becomes its program, or ends.
    gate.read_to_end(&mut Vec::new()).tried(failed)?;
    kept.begun = true;
    directory.set_kept(&kept).tried(unwritten)?;
    // The standard output was the daemon's to wait for; only the service's own copy is left, until it is its program.
    helper::silence().tried(failed)?;
    // Where both are the same user, the service must not reach into its keeper.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable).tried(failed)?;
    let copier = std::thread::spawn(move || output_file.copy(File::from(output)));
    let ending = wait(service).tried(|| "wait for the service".to_owned())?;
    end_the_rest().tried(|| "end what the service left".to_owned())?;
    let _ = copier.join();
    directory.set_ended(ending).tried(unwritten)
}

/// Waits for the service, and collects whatever else ends meanwhile, as the first process must.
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

fn end_the_rest() -> io::Result<()> {
    // The group of process 1 is the kernel's word for every process of the namespace but process 1. That must be ours.
    if !rustix::process::getpid().is_init() {
        return Err(io::Error::other("this keeper has no process namespace of its own, and would end everybody's"));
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

/// Becomes the service's program, or says to the daemon and to the service's log why not.
fn become_service(request: &Request, mut gate: UnixStream, output: &OwnedFd) -> ! {
    let status = rustix::io::fcntl_dupfd_cloexec(io::stdout(), 3);
    let mut attempt = || -> Result<Infallible, Error> {
        let failed = || "prepare the service's process".to_owned();
        helper::silence().tried(failed)?;
        rustix::stdio::dup2_stdout(output).tried(failed)?;
        rustix::stdio::dup2_stderr(output).tried(failed)?;
        let id = own_id().tried(failed)?;
        gate.write_all(&id.pid.to_be_bytes()).tried(failed)?;
        gate.read_exact(&mut [0]).tried(failed)?;
        walls::enter(request)?;
        let launch = &request.launch;
        rustix::process::chdir(&launch.working_directory)
            .tried(|| format!("enter the working directory {}", launch.working_directory.display()))?;
        let mut command = Command::new(&launch.executable);
        Err(command.args(&launch.arguments).env_clear().envs(&request.variables).exec())
            .tried(|| format!("run {}", launch.executable.display()))
    };
    let Err(error) = attempt();
    let message = runtime::error_chain(&error);
    // What nobody reads is lost; the exit code says the rest.
    let _ = writeln!(io::stderr(), "idunn: {message}");
    let _ = status.map(|status| File::from(status).write_all(message.as_bytes()));
    std::process::exit(NOT_STARTED)
}

/// This process as the host counts: `/proc` is still the host's, whatever namespace this process is in.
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
