//! Runs subprocesses with resource limits, a deadline and cancellation.

#[cfg(test)]
mod tests;

use os_linux::child::{ChildLimits, confine};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use std::fs::{File, TryLockError};
use std::io::{self, PipeReader, Read};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const CANCEL_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How much of the end of stderr is kept.
const MAX_STDERR_BYTES: usize = 4096;

/// A cancellation token. Clones share its state.
#[derive(Clone, Debug, Default)]
pub struct CancelToken {
    flag: Arc<AtomicBool>,
    /// The flag of the parent token.
    parent: Option<Arc<AtomicBool>>,
}

impl CancelToken {
    /// Requests cancellation.
    pub fn cancel(&self) {
        self.flag.store(true, Ordering::Relaxed);
    }

    /// Whether this token or its parent was cancelled.
    pub fn is_cancelled(&self) -> bool {
        self.flag.load(Ordering::Relaxed) || self.parent.as_ref().is_some_and(|parent| parent.load(Ordering::Relaxed))
    }

    /// Returns a child token, which is also cancelled when this one is.
    pub(crate) fn child(&self) -> Self {
        Self { flag: Arc::default(), parent: Some(Arc::clone(&self.flag)) }
    }
}

/// The time limit of an operation, which can also be cancelled earlier.
#[derive(Clone, Debug)]
pub struct Deadline {
    expires_at: Instant,
    cancel: CancelToken,
}

/// The reason that an operation was interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Interruption {
    /// The operation was cancelled.
    #[error("it was cancelled")]
    Cancelled,
    /// The deadline passed.
    #[error("it timed out")]
    TimedOut,
}

impl Deadline {
    /// Sets the deadline to `timeout` from now.
    pub fn new(timeout: Duration, cancel: CancelToken) -> Self {
        Self { expires_at: Instant::now() + timeout, cancel }
    }

    /// Checks whether the operation may continue.
    ///
    /// # Errors
    /// Returns an error that wraps [`Interruption`] after cancellation or the deadline.
    pub fn check(&self) -> io::Result<()> {
        if self.cancel.is_cancelled() {
            return Err(io::Error::other(Interruption::Cancelled));
        }
        if Instant::now() >= self.expires_at { Err(io::Error::other(Interruption::TimedOut)) } else { Ok(()) }
    }
}

/// Opens or creates a file and locks it like [`lock_file`].
pub(crate) fn lock(path: &Path, deadline: &Deadline) -> io::Result<File> {
    lock_file(File::options().create(true).truncate(false).write(true).open(path)?, deadline)
}

/// Waits for an exclusive lock on a file or directory. Dropping the returned file releases the lock.
pub(crate) fn lock_file(file: File, deadline: &Deadline) -> io::Result<File> {
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => deadline.check()?,
            Err(TryLockError::Error(error)) => return Err(error),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Sets the command's user and group, without supplementary groups. Has no effect unless this process is root.
pub(crate) fn run_as(command: &mut Command, (uid, gid): (u32, u32)) {
    if is_root() {
        command.uid(uid).gid(gid);
    }
}

/// A running subprocess. Reads return its stdout. Dropping it kills its process group.
pub(crate) struct Subprocess {
    child: Child,
    output: PipeReader,
    stderr: Option<PipeReader>,
    stderr_tail: Vec<u8>,
    deadline: Deadline,
}

impl Subprocess {
    /// Spawns a command and captures stderr separately.
    pub(crate) fn start(command: &mut Command, limits: ChildLimits, deadline: &Deadline) -> io::Result<Self> {
        let (stderr, stderr_writer) = io::pipe()?;
        let (output, stdout_writer) = io::pipe()?;
        let mut subprocess =
            Self::spawn(command.stderr(stderr_writer).stdout(stdout_writer), output, limits, deadline)?;
        subprocess.stderr = Some(stderr);
        Ok(subprocess)
    }

    /// Spawns a command with stderr redirected to stdout.
    pub(crate) fn start_merged(command: &mut Command, limits: ChildLimits, deadline: &Deadline) -> io::Result<Self> {
        let (output, writer) = io::pipe()?;
        Self::spawn(command.stderr(writer.try_clone()?).stdout(writer), output, limits, deadline)
    }

    fn spawn(command: &mut Command, output: PipeReader, limits: ChildLimits, deadline: &Deadline) -> io::Result<Self> {
        deadline.check()?;
        confine(command.process_group(0), limits);
        let child = command.spawn();
        // Close the write ends that `command` holds, or reads would never reach EOF.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { child: child?, output, stderr: None, stderr_tail: Vec::new(), deadline: deadline.clone() })
    }

    /// Waits for the process to exit, and returns its status and the end of its stderr. Read stdout first.
    pub(crate) fn finish(mut self) -> io::Result<(ExitStatus, String)> {
        while self.stderr.is_some() {
            self.poll_pipes(false)?;
        }
        let status = loop {
            if let Some(status) = self.child.try_wait()? {
                break status;
            }
            self.deadline.check()?;
            std::thread::sleep(Duration::from_millis(2));
        };
        Ok((status, String::from_utf8_lossy(&self.stderr_tail).trim().to_owned()))
    }

    /// Polls the pipes once and consumes any stderr. Returns whether stdout is readable.
    fn poll_pipes(&mut self, wants_stdout: bool) -> io::Result<bool> {
        self.deadline.check()?;
        let timeout = Timespec::try_from(CANCEL_POLL_INTERVAL).expect("the interval fits in a timespec");
        let mut poll_fds = Vec::with_capacity(2);
        poll_fds.extend(wants_stdout.then(|| PollFd::new(&self.output, PollFlags::IN)));
        poll_fds.extend(self.stderr.as_ref().map(|stderr| PollFd::new(stderr, PollFlags::IN)));
        match poll(&mut poll_fds, Some(&timeout)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let mut ready = poll_fds.iter().map(|source| !source.revents().is_empty());
        let stdout_is_ready = wants_stdout && ready.next().unwrap_or_default();
        if ready.next().unwrap_or_default() {
            self.read_stderr()?;
        }
        Ok(stdout_is_ready)
    }

    fn read_stderr(&mut self) -> io::Result<()> {
        let mut buffer = [0; MAX_STDERR_BYTES];
        let Some(stderr) = &mut self.stderr else { return Ok(()) };
        let bytes_read = stderr.read(&mut buffer)?;
        if bytes_read == 0 {
            self.stderr = None;
        }
        self.stderr_tail.extend(&buffer[..bytes_read]);
        self.stderr_tail.drain(..self.stderr_tail.len().saturating_sub(MAX_STDERR_BYTES));
        Ok(())
    }
}

impl Read for Subprocess {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.poll_pipes(true)? {}
        self.output.read(buffer)
    }
}

impl Drop for Subprocess {
    fn drop(&mut self) {
        // The child has not been reaped, so its PID cannot have been reused.
        if let (Ok(None), Some(group)) = (self.child.try_wait(), Pid::from_raw(self.child.id().cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
            let _ = self.child.wait();
        }
    }
}

/// Creates an anonymous in-memory file.
pub(crate) fn memory_file(name: &str) -> io::Result<File> {
    Ok(rustix::fs::memfd_create(name, rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

/// The proxy variables of this process, for Git and curl.
pub(crate) fn proxy_variables() -> impl Iterator<Item = (&'static str, std::ffi::OsString)> {
    const NAMES: [&str; 7] =
        ["http_proxy", "https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY", "no_proxy", "NO_PROXY"];
    NAMES.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)))
}
