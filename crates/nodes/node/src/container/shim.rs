//! The shim: the parent of each container process.
//!
//! The agent is multithreaded and cannot fork safely, so it re-executes itself as a single-threaded shim. The shim
//! creates or joins a container, waits for the process, and reports to the agent over a socket.
//!
//! Requests are passed as files in a private directory, because they may contain secrets and command lines are
//! world-readable.

use std::convert::Infallible;
use std::ffi::{CString, OsString};
use std::fs;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use durable_files::{AtomicFile, Durability};
use os_linux::isolation::{Fork, fork, unshare};
use runtime::{BoxError, error_chain};
use rustix::fs::Mode;
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::{DumpableBehavior, Pid, PidfdFlags, WaitOptions};
use rustix::thread::{LinkNameSpaceType, ThreadNameSpaceType, UnshareFlags};
use serde::{Deserialize, Serialize};

use super::pause::{PAUSE, run_pause_process};
use super::plan::{Plan, Process};
use super::process::exec_program;
use super::user::{self, ResolvedUser, UserRequest};
use super::{cgroup, file_systems};
use crate::rootdir::RootDir;

/// The first argument that makes this executable run as the shim.
pub const SHIM_COMMAND: &str = "container-shim";

/// The file that stores the init process's configuration and user, which exec processes inherit.
const PROCESS_CONFIG_FILE: &str = "member.json";

/// The mount point of the root file system in the container's directory.
pub(super) const ROOTFS_DIR: &str = "root";

/// The parent of [`UPPER_DIR`] and [`IMAGE_VOLUMES_DIR`]. Its size counts as the container's ephemeral storage.
pub(super) const WRITABLE_DIR: &str = "writable";
/// The upper layer of the root file system.
pub(super) const UPPER_DIR: &str = "writable/upper";
/// The content of the volumes that the image declares.
pub(super) const IMAGE_VOLUMES_DIR: &str = "writable/volumes";

/// Maximum size of a message on the socket.
pub(super) const MAX_MESSAGE_BYTES: u64 = 64 << 10;

/// Errors are truncated to this length, so that they fit in a message after escaping.
const MAX_ERROR_CHARS: usize = 4096;

/// A request to create a container, stored as `run.json` in the container's directory.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct RunRequest {
    /// Directory that holds all layers.
    pub(super) layers_root: PathBuf,
    /// Names of the layers' directories, the lowest first.
    pub(super) layers: Vec<String>,
    pub(super) plan: Plan,
    pub(super) user: UserRequest,
}

/// A request to run a process in an existing container, stored as `<number>.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExecRequest {
    pub(super) command: Vec<String>,
    pub(super) tty: bool,
    /// The PID of the container's init process.
    #[serde(rename = "first")]
    pub(super) init_pid: i32,
    pub(super) cgroup: PathBuf,
}

/// A message from the shim to the agent, sent as one line of JSON.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Message {
    /// The process is running. The shim reaps it only after a one-byte acknowledgement, so that the PID cannot be
    /// reused before the agent has opened a pidfd.
    Started { pid: i32 },
    /// The process has exited.
    Exited { code: i32, signal: Option<i32> },
    /// The process could not be started.
    Failed { message: String },
}

/// The request file and sockets of one shim invocation. The job name is `run` for a new container, or a number for an
/// exec.
pub(super) struct JobFiles {
    pub(super) request: PathBuf,
    pub(super) control: PathBuf,
    pub(super) console: PathBuf,
}

impl JobFiles {
    pub(super) fn new(directory: &Path, job: &str) -> Self {
        let file = |extension: &str| directory.join(format!("{job}.{extension}"));
        Self { request: file("json"), control: file("sock"), console: file("tty") }
    }
}

/// Runs the shim with the arguments after [`SHIM_COMMAND`], and returns its exit code. The process must be
/// single-threaded.
pub fn shim_main(arguments: &[String]) -> i32 {
    let [directory, job] = match arguments {
        [command] if command == PAUSE => run_pause_process(),
        [directory, job] => [directory, job],
        _ => return 2,
    };
    let directory = Path::new(directory);
    let files = JobFiles::new(directory, job);
    let Ok(mut control) = UnixStream::connect(&files.control) else { return 3 };
    match run_job(directory, job, &files, &mut control) {
        Ok(()) => 0,
        Err(error) => {
            let message = error_chain(&*error).chars().take(MAX_ERROR_CHARS).collect();
            let _ = send_message(&mut control, &Message::Failed { message });
            1
        }
    }
}

fn run_job(directory: &Path, job: &str, files: &JobFiles, control: &mut UnixStream) -> Result<(), BoxError> {
    let request = fs::read(&files.request)?;
    // Open this now: later the path resolves inside the container.
    let dev_null = fs::OpenOptions::new().read(true).write(true).open("/dev/null")?;
    let pid = if job == "run" {
        create_container(directory, files, serde_json::from_slice(&request)?)?
    } else {
        exec_in_container(directory, files, serde_json::from_slice(&request)?)?
    };
    // Close the shim's copies of the pipes, so that the agent sees EOF when the process exits.
    rustix::stdio::dup2_stdin(&dev_null)?;
    rustix::stdio::dup2_stdout(&dev_null)?;
    rustix::stdio::dup2_stderr(&dev_null)?;
    drop(dev_null);
    send_message(control, &Message::Started { pid: pid.as_raw_nonzero().get() })?;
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
    Ok(send_message(control, &Message::Exited { code, signal })?)
}

fn send_message(control: &mut UnixStream, message: &Message) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    control.write_all(&line)
}

/// Parses a message. Returns `None` if the line is empty or malformed.
pub(super) fn parse_message(line: &[u8]) -> Option<Message> {
    serde_json::from_slice(line).ok()
}

fn create_container(directory: &Path, files: &JobFiles, request: RunRequest) -> Result<Pid, BoxError> {
    let root = directory.join(ROOTFS_DIR);
    mount_root(directory, &root, &request)?;
    let mut plan = request.plan;
    let user = user::resolve_in(&RootDir::open(&root)?, &request.user)?;
    // A container may have no name service in which to look up the home directory.
    if plan.process.environment.get("HOME").is_none_or(|home| home.is_empty()) {
        plan.process.environment.insert("HOME".to_owned(), OsString::from(&user.home));
    }
    let process_config = serde_json::to_vec(&(&plan.process, &user))?;
    AtomicFile::new(directory.join(PROCESS_CONFIG_FILE)).durability(Durability::None).write(process_config)?;
    let console_socket = connect_console(files, plan.process.terminal)?;
    set_process_attributes(&plan.process)?;
    let mut cgroup_procs = open_cgroup_procs(&plan.cgroup)?;
    let mut new_namespaces = UnshareFlags::NEWNS | UnshareFlags::NEWUTS;
    // A new PID namespace applies only to children.
    match &plan.pid_namespace {
        Some(path) => join_namespace(path, LinkNameSpaceType::ProcessID)?,
        None => new_namespaces |= UnshareFlags::NEWPID,
    }
    match &plan.ipc_namespace {
        Some(path) => join_namespace(path, LinkNameSpaceType::InterProcessCommunication)?,
        None => new_namespaces |= UnshareFlags::NEWIPC,
    }
    if let Some(path) = &plan.network_namespace {
        join_namespace(path, LinkNameSpaceType::Network)?;
    }
    unshare(new_namespaces)?;
    rustix::system::sethostname(plan.hostname.as_bytes())?;
    // Pivot before forking: other processes in the PID namespace must not reach the node's files through the child.
    let mut pending_mounts = file_systems::set_up_and_pivot(&root, &plan)?;
    fork_and_exec(|| {
        pending_mounts.mount_proc(&plan)?;
        exec_program(&plan.process, &user, console_socket.as_ref(), || {
            // Writing 0 moves the calling process into the cgroup.
            cgroup_procs.write_all(b"0")?;
            // As with containerd, a privileged container sees the node's cgroups. A nested runtime needs the real root,
            // because any other cgroup that has processes cannot enable controllers for its children.
            if !plan.privileged {
                unshare(UnshareFlags::NEWCGROUP)?;
            }
            Ok(pending_mounts.complete(&plan)?)
        })
    })
}

fn exec_in_container(directory: &Path, files: &JobFiles, request: ExecRequest) -> Result<Pid, BoxError> {
    let (mut process, user): (Process, ResolvedUser) =
        serde_json::from_slice(&fs::read(directory.join(PROCESS_CONFIG_FILE))?)?;
    let expand = |word: String| {
        let value = node_api::apps::argument_variable(&word).and_then(|name| process.environment.get(name));
        value.cloned().unwrap_or_else(|| OsString::from(word))
    };
    process.arguments = request.command.into_iter().map(expand).collect();
    if request.tty {
        process.environment.entry("TERM".to_owned()).or_insert_with(|| OsString::from("xterm"));
    }
    let init_process = Pid::from_raw(request.init_pid).ok_or("the container has no process")?;
    let init_process = rustix::process::pidfd_open(init_process, PidfdFlags::empty())?;
    // Checking the cgroup also detects whether the PID was reused before the pidfd was opened.
    let cgroup = cgroup::find_process_cgroup(&request.cgroup, request.init_pid).ok_or("the container has exited")?;
    let (console_socket, mut cgroup_procs) = (connect_console(files, request.tty)?, open_cgroup_procs(&cgroup)?);
    set_process_attributes(&process)?;
    let all_namespaces = ThreadNameSpaceType::PROCESS_ID
        | ThreadNameSpaceType::MOUNT
        | ThreadNameSpaceType::HOST_NAME_AND_NIS_DOMAIN_NAME
        | ThreadNameSpaceType::INTER_PROCESS_COMMUNICATION
        | ThreadNameSpaceType::NETWORK
        | ThreadNameSpaceType::CONTROL_GROUP;
    rustix::thread::move_into_thread_name_spaces(init_process.as_fd(), all_namespaces)?;
    fork_and_exec(|| exec_program(&process, &user, console_socket.as_ref(), || Ok(cgroup_procs.write_all(b"0")?)))
}

/// Forks a child that calls `exec_program`, and waits until it has executed its program or reported an error.
fn fork_and_exec(exec_program: impl FnOnce() -> Result<Infallible, BoxError>) -> Result<Pid, BoxError> {
    let (error_reader, error_writer) = pipe_with(PipeFlags::CLOEXEC)?;
    match fork()? {
        Fork::Child => {
            drop(error_reader);
            let Err(error) = exec_program();
            // There is no other channel on which to report a failed write.
            let _ = fs::File::from(error_writer).write_all(error_chain(&*error).as_bytes());
            std::process::exit(1)
        }
        Fork::Parent(pid) => {
            drop(error_writer);
            let mut message = String::new();
            fs::File::from(error_reader).read_to_string(&mut message)?;
            // A child that was killed writes nothing. Its status is reported like any other exit.
            if message.is_empty() { Ok(pid) } else { Err(message.into()) }
        }
    }
}

/// Sets the process attributes that the container's process inherits.
fn set_process_attributes(process: &Process) -> Result<(), BoxError> {
    // Prevent the container's processes from tracing the child before it calls exec.
    rustix::process::set_dumpable_behavior(DumpableBehavior::NotDumpable)?;
    rustix::process::umask(Mode::empty());
    fs::write("/proc/self/oom_score_adj", process.oom_score_adj.to_string())
        .map_err(|error| format!("set the out-of-memory score: {error}"))?;
    Ok(())
}

fn open_cgroup_procs(cgroup: &Path) -> Result<fs::File, BoxError> {
    Ok(cgroup::open_procs(cgroup).map_err(|error| format!("enter the cgroup {}: {error}", cgroup.display()))?)
}

fn join_namespace(path: &Path, kind: LinkNameSpaceType) -> Result<(), BoxError> {
    let joined = fs::File::open(path)
        .and_then(|namespace| Ok(rustix::thread::move_into_link_name_space(namespace.as_fd(), Some(kind))?));
    Ok(joined.map_err(|error| format!("join the namespace {}: {error}", path.display()))?)
}

/// Connects to the socket on which the agent receives the terminal, if one is requested.
fn connect_console(files: &JobFiles, wants_terminal: bool) -> io::Result<Option<UnixStream>> {
    wants_terminal.then(|| UnixStream::connect(&files.console)).transpose()
}

/// Mounts the overlay root. Layer paths are relative to the current directory, because mount options are limited to one
/// page.
fn mount_root(directory: &Path, root: &Path, request: &RunRequest) -> Result<(), BoxError> {
    let (upper, work) = (directory.join(UPPER_DIR), directory.join("work"));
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
        .map_err(describe_mount_error)?;
    std::env::set_current_dir("/")?;
    Ok(())
}

/// Describes a failure to mount the root file system, with a suggested fix.
fn describe_mount_error(error: rustix::io::Errno) -> String {
    let advice = match error {
        // mount(2) returns ENODEV if the kernel lacks the file system type.
        rustix::io::Errno::NODEV => {
            ": the kernel has no overlay file system; load the module \"overlay\" (modprobe overlay), or use a kernel \
             with CONFIG_OVERLAY_FS"
        }
        _ => "",
    };
    format!("mount the root file system: {error}{advice}")
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn missing_overlayfs_error_suggests_a_fix() {
        let message = describe_mount_error(rustix::io::Errno::NODEV);
        assert!(message.contains("modprobe overlay") && message.contains("CONFIG_OVERLAY_FS"), "{message}");
        assert!(!describe_mount_error(rustix::io::Errno::INVAL).contains("overlay"));
    }
}
