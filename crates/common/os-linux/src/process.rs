//! Detached processes that outlive their parent.
//!
//! Each runs in its own session and is identified by PID and start time. Signals and waits use a pidfd, so they are
//! safe against PID reuse.

#[cfg(test)]
mod tests;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, openat, openat2};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions};
use std::fs;
use std::io;
use std::ops::RangeInclusive;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// Identifies a process within one boot. A PID can be reused, but not with the same start time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ProcessId {
    /// Process id.
    pub pid: u32,
    /// The start time, in clock ticks since the system booted.
    pub start_ticks: u64,
}

/// Limits of a detached process.
#[derive(Clone, Copy, Debug)]
pub struct DetachedOptions {
    /// The file size limit (`RLIMIT_FSIZE`). Writes beyond it fail.
    pub max_file_bytes: u64,
}

/// The exit status of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ended {
    /// It exited with this code.
    Exited(i32),
    /// It was killed by this signal.
    Signalled(i32),
}

impl std::fmt::Display for Ended {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Exited(code) => write!(f, "exited with code {code}"),
            Self::Signalled(signal) => write!(f, "was ended by signal {signal}"),
        }
    }
}

/// A handle to a process, backed by a pidfd.
#[derive(Debug)]
pub struct Process {
    id: ProcessId,
    pidfd: OwnedFd,
}

impl Process {
    /// Opens a running process. Returns `None` if it has exited or its PID has been reused.
    pub fn open(id: ProcessId) -> io::Result<Option<Self>> {
        let Some(pid) = i32::try_from(id.pid).ok().and_then(Pid::from_raw) else {
            return Ok(None);
        };
        let pidfd = match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
            Ok(pidfd) => pidfd,
            Err(Errno::SRCH) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        // Check the start time after opening the pidfd, which rules out PID reuse.
        if read_stat(id.pid)?.is_none_or(|stat| stat.start_ticks != id.start_ticks) {
            return Ok(None);
        }
        // A zombie in /proc may still have running threads, so poll the pidfd instead.
        let process = Self { id, pidfd };
        Ok(if process.wait_ended(Duration::ZERO)? { None } else { Some(process) })
    }

    /// Returns the PID and start time.
    pub fn id(&self) -> ProcessId {
        self.id
    }

    /// Sends SIGTERM. Succeeds if the process has already exited.
    ///
    /// # Errors
    /// When the signal is not allowed.
    pub fn terminate(&self) -> io::Result<()> {
        self.signal(Signal::TERM)
    }

    /// Sends SIGHUP, which makes servers reload their configuration. Succeeds if the process has already exited.
    ///
    /// # Errors
    /// When the signal is not allowed.
    pub fn hang_up(&self) -> io::Result<()> {
        self.signal(Signal::HUP)
    }

    /// Sends SIGKILL. Succeeds if the process has already exited.
    ///
    /// # Errors
    /// When the signal is not allowed.
    pub fn kill(&self) -> io::Result<()> {
        self.signal(Signal::KILL)
    }

    /// Sends a signal. Succeeds if the process has already exited.
    ///
    /// # Errors
    /// When the signal is not allowed.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        match rustix::process::pidfd_send_signal(&self.pidfd, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Waits up to `timeout` for the process to exit, and returns whether it has.
    pub fn wait_ended(&self, timeout: Duration) -> io::Result<bool> {
        let timeout = Timespec::try_from(timeout).map_err(io::Error::other)?;
        let mut fds = [PollFd::new(&self.pidfd, PollFlags::IN)];
        match rustix::event::poll(&mut fds, Some(&timeout)) {
            Ok(ready) => Ok(ready > 0),
            Err(Errno::INTR) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Connects to the Unix socket at `path` within the process's root directory.
    ///
    /// # Errors
    /// When the process has exited, access is denied, or the socket has no listener.
    pub fn connect(&self, path: &Path) -> io::Result<UnixStream> {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root = openat(CWD, format!("/proc/{}/root", self.id.pid), flags | OFlags::DIRECTORY, Mode::empty())?;
        // If the process is still alive, its PID was not reused and this is its root.
        if self.wait_ended(Duration::ZERO)? {
            return Err(io::ErrorKind::NotConnected.into());
        }
        // Symlinks must not escape that root.
        let resolve_in_root = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
        let socket = openat2(&root, path, flags | OFlags::NOFOLLOW, Mode::empty(), resolve_in_root)?;
        UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd()))
    }

    /// Reaps the process and returns its status, if it is a child that has exited.
    pub fn reap(&self) -> Option<Ended> {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG;
        let status = rustix::process::waitid(WaitId::PidFd(self.pidfd.as_fd()), options).ok()??;
        status.exit_status().map(Ended::Exited).or_else(|| status.terminating_signal().map(Ended::Signalled))
    }
}

/// Readable once the process has ended.
impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.pidfd.as_fd()
    }
}

/// Starts `command` in a new session, so that it survives a terminal hangup and this process's exit. It inherits only
/// the standard streams, which the caller must set to files rather than pipes.
pub fn spawn_detached(command: &mut Command, options: DetachedOptions) -> io::Result<Process> {
    detach(command, options);
    spawn(command)
}

/// Configures `command` as [`spawn_detached`] describes.
pub(crate) fn detach(command: &mut Command, options: DetachedOptions) {
    let limit = options.max_file_bytes;
    let prepare = move || {
        rustix::process::setsid()?;
        crate::sched::reset_policy()?;
        let limit = rustix::process::Rlimit { current: Some(limit), maximum: Some(limit) };
        rustix::process::setrlimit(rustix::process::Resource::Fsize, limit)?;
        ignore_signal(libc::SIGXFSZ)?;
        close_others_on_exec()
    };
    // SAFETY: the closure runs between fork and exec. It makes only system calls (setsid,
    // sched_setscheduler, prlimit, sigaction, close_range), allocates nothing and takes no lock.
    #[allow(unsafe_code)]
    unsafe {
        command.pre_exec(prepare);
    }
}

pub(crate) fn spawn(command: &mut Command) -> io::Result<Process> {
    let child = command.spawn()?;
    let pid = child.id();
    // The child has not been reaped, so its /proc entry exists even if it has exited.
    let start_ticks = read_stat(pid)?
        .map(|stat| stat.start_ticks)
        .ok_or_else(|| io::Error::other(format!("process {pid} vanished while it was being started")))?;
    let child_pid = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or(io::ErrorKind::InvalidData)?;
    let pidfd = rustix::process::pidfd_open(child_pid, PidfdFlags::empty())?;
    Ok(Process { id: ProcessId { pid, start_ticks }, pidfd })
}

fn ignore_signal(signal: i32) -> io::Result<()> {
    // SAFETY: SIG_IGN is a valid disposition and no handler of this process is replaced: the caller
    // is a forked child about to exec.
    #[allow(unsafe_code)]
    let previous = unsafe { libc::signal(signal, libc::SIG_IGN) };
    if previous == libc::SIG_ERR { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Marks all descriptors except the standard streams close-on-exec, so that the next program does not keep inherited
/// files or locks open.
///
/// # Errors
/// When `close_range` fails.
pub fn close_others_on_exec() -> io::Result<()> {
    // SAFETY: it only marks descriptors of the calling process, a forked child about to exec.
    #[allow(unsafe_code)]
    let result = unsafe { libc::syscall(libc::SYS_close_range, 3u32, u32::MAX, libc::CLOSE_RANGE_CLOEXEC) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Returns the start time of a process, or `None` if it does not exist or is a zombie.
///
/// # Errors
/// When `/proc` cannot be read.
pub fn start_ticks(pid: u32) -> io::Result<Option<u64>> {
    Ok(read_stat(pid)?.filter(|stat| !matches!(stat.state, b'Z' | b'X' | b'x')).map(|stat| stat.start_ticks))
}

/// Identifies this boot of the system.
///
/// # Errors
/// When `/proc` cannot be read.
pub fn boot_id() -> io::Result<String> {
    Ok(fs::read_to_string("/proc/sys/kernel/random/boot_id")?.trim().to_owned())
}

/// Every running process one of whose arguments is exactly `argument`.
pub fn find_by_argument(argument: &str) -> io::Result<Vec<ProcessId>> {
    let mut process_ids = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let Some(pid) = entry?.file_name().to_str().and_then(|name| name.parse::<u32>().ok()) else {
            continue;
        };
        // Skip processes that have exited or are inaccessible.
        let Ok(arguments) = fs::read(format!("/proc/{pid}/cmdline")) else { continue };
        if !arguments.split(|byte| *byte == 0).any(|candidate| candidate == argument.as_bytes()) {
            continue;
        }
        if let Some(start_ticks) = start_ticks(pid)? {
            process_ids.push(ProcessId { pid, start_ticks });
        }
    }
    Ok(process_ids)
}

struct Stat {
    state: u8,
    start_ticks: u64,
}

fn read_stat(pid: u32) -> io::Result<Option<Stat>> {
    match fs::read_to_string(format!("/proc/{pid}/stat")) {
        Ok(text) => parse_stat(&text).map(Some).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, format!("/proc/{pid}/stat has an unexpected format"))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound || is_no_such_process(&error) => Ok(None),
        Err(error) => Err(error),
    }
}

fn is_no_such_process(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::ESRCH)
}

/// Parses `/proc/<pid>/stat`. The second field is the program's name in parentheses and may contain any character, so
/// fields are counted from the last closing parenthesis.
fn parse_stat(text: &str) -> Option<Stat> {
    let (_, rest) = text.rsplit_once(')')?;
    let mut fields = rest.split_ascii_whitespace();
    let state = *fields.next()?.as_bytes().first()?;
    // Field 22 of the whole line; `state` was field 3.
    let start_ticks = fields.nth(18)?.parse().ok()?;
    Some(Stat { state, start_ticks })
}

/// `SIGRTMIN..=SIGRTMAX` as glibc defines them. musl starts one higher, but most receiving programs use glibc.
pub const REAL_TIME_SIGNALS: RangeInclusive<i32> = 34..=64;

/// Converts a number in [`REAL_TIME_SIGNALS`] to a signal. Use it only for sending, not for installing a handler.
pub fn real_time_signal(number: i32) -> Option<Signal> {
    // SAFETY: the kernel has this signal, and no handler is set for it here.
    #[allow(unsafe_code)]
    REAL_TIME_SIGNALS.contains(&number).then(|| unsafe { Signal::from_raw_unchecked(number) })
}
