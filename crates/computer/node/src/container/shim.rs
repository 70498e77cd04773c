//! The process between the node agent and a container's process. The agent has threads and cannot
//! fork; so it runs its own program again as this shim, which has one thread, makes the container or
//! joins it, waits for its process, and tells the agent over a socket.
//!
//! What to do is read from files in a private directory: arguments may hold secrets, and everybody
//! on the node can read a process' argument list.

use std::convert::Infallible;
use std::ffi::CString;
use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use os_linux::isolation::{Fork, fork, unshare};
use runtime::{BoxError, error_chain};
use rustix::fs::Mode;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{DumpableBehavior, Pid, PidfdFlags, WaitOptions};
use rustix::thread::{LinkNameSpaceType, ThreadNameSpaceType, UnshareFlags};
use serde::{Deserialize, Serialize};

use super::pause::{PAUSE, pause};
use super::plan::{Plan, Process};
use super::process::become_program;
use super::user::{self, ResolvedUser, UserRequest};
use super::{cgroup, file_systems};
use crate::rootdir::RootDir;

/// First argument of the program when it is to be the shim.
pub const SHIM_COMMAND: &str = "container-shim";

/// File in the container's directory that says how its first process runs, and as whom, for those that join it.
const MEMBER: &str = "member.json";

/// Where in the container's directory its layers are mounted.
pub(super) const ROOT: &str = "root";

/// Bytes of a message on the socket.
pub(super) const MAX_MESSAGE: u64 = 64 << 10;

/// Characters of an error's text; fits a message however they are escaped.
const MAX_TEXT: usize = 4096;

/// Asks for a new container; the file is `run.json` in the container's directory.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RunRequest {
    /// Directory that holds all layers.
    pub(super) layers_root: PathBuf,
    /// Names of the layers' directories, the lowest first.
    pub(super) layers: Vec<String>,
    pub(super) plan: Plan,
    pub(super) user: UserRequest,
}

/// Asks for a process in the container; the file is `<number>.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExecRequest {
    pub(super) command: Vec<String>,
    pub(super) tty: bool,
    /// The container's first process.
    pub(super) first: i32,
    pub(super) cgroup: PathBuf,
}

/// What the shim tells, one JSON document per line.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Message {
    /// The process runs; the shim goes on after one byte from the agent, so that until then the
    /// process' number cannot be given to another.
    Started { pid: i32 },
    /// The process ended.
    Exited { code: i32, signal: Option<i32> },
    /// There will be no process.
    Failed { message: String },
}

/// Files of one run of the shim, in the container's directory.
pub(super) struct Files {
    pub(super) request: PathBuf,
    pub(super) control: PathBuf,
    pub(super) console: PathBuf,
}

impl Files {
    pub(super) fn new(directory: &Path, job: &str) -> Self {
        let file = |extension: &str| directory.join(format!("{job}.{extension}"));
        Self { request: file("json"), control: file("sock"), console: file("tty") }
    }
}

/// The shim's whole life; `arguments` are those after [`SHIM_COMMAND`]. To be called before the
/// process has a second thread. Returns the exit code of the process.
pub fn shim_main(arguments: &[String]) -> i32 {
    let [directory, job] = match arguments {
        [command] if command == PAUSE => pause(),
        [directory, job] => [directory, job],
        _ => return 2,
    };
    let directory = Path::new(directory);
    let files = Files::new(directory, job);
    let Ok(mut control) = UnixStream::connect(&files.control) else { return 3 };
    match work(directory, job, &files, &mut control) {
        Ok(()) => 0,
        Err(error) => {
            let message = error_chain(&*error).chars().take(MAX_TEXT).collect();
            let _ = tell(&mut control, &Message::Failed { message });
            1
        }
    }
}

fn work(directory: &Path, job: &str, files: &Files, control: &mut UnixStream) -> Result<(), BoxError> {
    let request = fs::read(&files.request)?;
    // Where the shim may be when it needs it, this is somebody else's.
    let null = fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    let pid = if job == "run" {
        run(directory, files, serde_json::from_slice(&request)?)?
    } else {
        exec(directory, files, serde_json::from_slice(&request)?)?
    };
    // The streams are the process' alone now, so that their end is seen.
    rustix::stdio::dup2_stdin(&null)?;
    rustix::stdio::dup2_stdout(&null)?;
    rustix::stdio::dup2_stderr(&null)?;
    drop(null);
    tell(control, &Message::Started { pid: pid.as_raw_nonzero().get() })?;
    control.read_exact(&mut [0])?;
    let status = loop {
        match rustix::process::waitpid(Some(pid), WaitOptions::empty()) {
            Ok(Some((_, status))) => break status,
            Ok(None) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
    };
    let signal = status.terminating_signal();
    let code = status.exit_status().unwrap_or_else(|| signal.map_or(255, |signal| 128 + signal));
    Ok(tell(control, &Message::Exited { code, signal })?)
}

fn tell(control: &mut UnixStream, message: &Message) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    control.write_all(&line)
}

/// Reads a message; `None` at the end.
pub(super) fn parse(line: &[u8]) -> Option<Message> {
    serde_json::from_slice(line).ok()
}

fn run(directory: &Path, files: &Files, request: RunRequest) -> Result<Pid, BoxError> {
    let root = directory.join(ROOT);
    mount_root(directory, &root, &request)?;
    let mut plan = request.plan;
    let user = user::resolve_in(&RootDir::open(&root)?, &request.user)?;
    // A program in a container has no name service to look it up.
    if plan.process.environment.get("HOME").is_none_or(String::is_empty) {
        plan.process.environment.insert("HOME".to_owned(), user.home.clone());
    }
    write_private(&directory.join(MEMBER), &serde_json::to_vec(&(&plan.process, &user))?)?;
    let terminal = terminal(files, plan.process.terminal)?;
    begin(&plan.process)?;
    let mut cgroup = enter(&plan.cgroup)?;
    let mut new = UnshareFlags::NEWNS | UnshareFlags::NEWUTS;
    // Of this one only the children are.
    match &plan.pid {
        Some(path) => join(path, LinkNameSpaceType::ProcessID)?,
        None => new |= UnshareFlags::NEWPID,
    }
    match &plan.ipc {
        Some(path) => join(path, LinkNameSpaceType::InterProcessCommunication)?,
        None => new |= UnshareFlags::NEWIPC,
    }
    if let Some(path) = &plan.network {
        join(path, LinkNameSpaceType::Network)?;
    }
    unshare(new)?;
    rustix::system::sethostname(plan.hostname.as_bytes())?;
    // Before there is a process that others in the container see: it must see nothing of the node.
    let entered = file_systems::enter(&root, &plan)?;
    start(|| {
        cgroup.write_all(b"0")?;
        unshare(UnshareFlags::NEWCGROUP)?;
        entered.complete(&plan)?;
        become_program(&plan.process, &user, terminal.as_ref())
    })
}

fn exec(directory: &Path, files: &Files, request: ExecRequest) -> Result<Pid, BoxError> {
    let (mut process, user): (Process, ResolvedUser) = serde_json::from_slice(&fs::read(directory.join(MEMBER))?)?;
    process.arguments = request.command;
    if request.tty {
        process.environment.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
    }
    let first = Pid::from_raw(request.first).ok_or("the container has no process")?;
    let first = rustix::process::pidfd_open(first, PidfdFlags::empty())?;
    // Its number may have been another's when it was taken hold of.
    let cgroup = cgroup::place(&request.cgroup, request.first).ok_or("the container has ended")?;
    let (terminal, mut cgroup) = (terminal(files, request.tty)?, enter(&cgroup)?);
    begin(&process)?;
    let all = ThreadNameSpaceType::PROCESS_ID
        | ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
        | ThreadNameSpaceType::NETWORK
        | ThreadNameSpaceType::CONTROL_GROUP;
    rustix::thread::move_into_thread_name_spaces(first.as_fd(), all)?;
    start(|| {
        cgroup.write_all(b"0")?;
        become_program(&process, &user, terminal.as_ref())
    })
}

/// Makes a process that becomes a program, and waits until it has or has said why not.
fn start(become_program: impl FnOnce() -> Result<Infallible, BoxError>) -> Result<Pid, BoxError> {
    let (read, write) = pipe_with(PipeFlags::CLOEXEC)?;
    match fork()? {
        Fork::Child => {
            drop(read);
            let Err(error) = become_program();
            // Nobody else can be told.
            let _ = fs::File::from(write).write_all(error_chain(&*error).as_bytes());
            std::process::exit(1)
        }
        Fork::Parent(pid) => {
            drop(write);
            let mut why = String::new();
            fs::File::from(read).read_to_string(&mut why)?;
            // One that was killed meanwhile has said nothing; how it ended is told like any end.
            if why.is_empty() { Ok(pid) } else { Err(why.into()) }
        }
    }
}

/// Prepares this process, and those that it makes, for a container.
fn begin(process: &Process) -> Result<(), BoxError> {
    // Others in the container must not look into it before it is a program of theirs.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    rustix::process::umask(Mode::empty());
    fs::write("/proc/self/oom_score_adj", process.oom_score_adj.to_string())
        .map_err(|error| format!("set the out-of-memory score: {error}"))?;
    Ok(())
}

fn enter(cgroup: &Path) -> Result<fs::File, BoxError> {
    Ok(cgroup::entrance(cgroup).map_err(|error| format!("enter the cgroup {}: {error}", cgroup.display()))?)
}

fn join(path: &Path, kind: LinkNameSpaceType) -> Result<(), BoxError> {
    let joined = fs::File::open(path)
        .and_then(|namespace| Ok(rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(kind))?));
    Ok(joined.map_err(|error| format!("join the namespace {}: {error}", path.display()))?)
}

/// The connection that takes a terminal to the agent, if there is to be one.
fn terminal(files: &Files, wanted: bool) -> io::Result<Option<UnixStream>> {
    wanted.then(|| UnixStream::connect(&files.console)).transpose()
}

/// Mounts the layers and a writable one above them. The layers are named relative to the current
/// directory, because the kernel takes no more than a page of options.
fn mount_root(directory: &Path, root: &Path, request: &RunRequest) -> Result<(), BoxError> {
    let (upper, work) = (directory.join("upper"), directory.join("work"));
    let empty = directory.join("empty");
    let lower = if request.layers.is_empty() {
        fs::create_dir_all(&empty)?;
        empty.to_str().ok_or("the path of the container is not UTF-8")?.to_owned()
    } else {
        std::env::set_current_dir(&request.layers_root)?;
        request.layers.iter().rev().map(String::as_str).collect::<Vec<_>>().join(":")
    };
    let (upper, work) = (upper.to_str().ok_or("path is not UTF-8")?, work.to_str().ok_or("path is not UTF-8")?);
    let options = CString::new(format!("lowerdir={lower},upperdir={upper},workdir={work}"))?;
    rustix::mount::mount("overlay", root, "overlay", rustix::mount::MountFlags::empty(), options.as_c_str())
        .map_err(cannot_mount)?;
    std::env::set_current_dir("/")?;
    Ok(())
}

/// Why the root file system could not be mounted, and what to do about it.
fn cannot_mount(error: rustix::io::Errno) -> String {
    let advice = match error {
        // As mount(2) says of a file system that is not configured in the kernel.
        rustix::io::Errno::NODEV => {
            ": the kernel has no overlay file system; load the module \"overlay\" (modprobe overlay), or use a kernel \
             with CONFIG_OVERLAY_FS"
        }
        _ => "",
    };
    format!("mount the root file system: {error}{advice}")
}

fn write_private(path: &Path, content: &[u8]) -> io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt;
    fs::OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)?.write_all(content)
}

#[cfg(test)]
mod tests {
    //! What a failure says.

    use super::*;

    #[test]
    fn a_kernel_without_overlay_is_told_what_to_do() {
        let said = cannot_mount(rustix::io::Errno::NODEV);
        assert!(said.contains("modprobe overlay") && said.contains("CONFIG_OVERLAY_FS"), "{said}");
        assert!(!cannot_mount(rustix::io::Errno::INVAL).contains("overlay"));
    }
}
