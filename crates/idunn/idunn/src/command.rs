//! Programs that are run to their end: as an unprivileged user, within limits and a time, and killed whole.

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

/// How soon a cancelled program ends, at the latest.
const ATTENTION: Duration = Duration::from_millis(100);
/// How much is kept of what a program complains about.
const COMPLAINT_BYTES: usize = 4096;

/// Ends work that was begun elsewhere. Clones end the same work.
#[derive(Clone, Debug, Default)]
pub struct Cancel {
    own: Arc<AtomicBool>,
    /// Of the work that this is a part of.
    whole: Option<Arc<AtomicBool>>,
}

impl Cancel {
    /// Ends the work.
    pub fn cancel(&self) {
        self.own.store(true, Ordering::Relaxed);
    }

    /// Whether the work shall end.
    #[must_use]
    pub fn is_cancelled(&self) -> bool {
        self.own.load(Ordering::Relaxed) || self.whole.as_ref().is_some_and(|whole| whole.load(Ordering::Relaxed))
    }

    /// Ends a part of the work, which ends with the whole.
    pub(crate) fn part(&self) -> Self {
        Self { own: Arc::default(), whole: Some(Arc::clone(&self.own)) }
    }
}

/// Until when work may go on.
#[derive(Clone, Debug)]
pub struct Bounds {
    deadline: Instant,
    cancel: Cancel,
}

/// The work was ended before it was done.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Ended {
    /// Somebody cancelled it.
    #[error("it was cancelled")]
    Cancelled,
    /// Its time is over.
    #[error("its time is over")]
    TimedOut,
}

impl Bounds {
    /// For work that may take `limit` from now on.
    #[must_use]
    pub fn new(limit: Duration, cancel: Cancel) -> Self {
        Self { deadline: Instant::now() + limit, cancel }
    }

    /// Whether work may go on.
    ///
    /// # Errors
    /// When it may not, as an [`Ended`] inside.
    pub fn check(&self) -> io::Result<()> {
        if self.cancel.is_cancelled() {
            return Err(io::Error::other(Ended::Cancelled));
        }
        if Instant::now() >= self.deadline { Err(io::Error::other(Ended::TimedOut)) } else { Ok(()) }
    }
}

/// Opens a file that need not be there, when nobody else has it; the answer holds it.
pub(crate) fn lock(path: &Path, bounds: &Bounds) -> io::Result<File> {
    hold(File::options().create(true).truncate(false).write(true).open(path)?, bounds)
}

/// Locks an open file or directory when nobody else has it; the answer holds it.
pub(crate) fn hold(file: File, bounds: &Bounds) -> io::Result<File> {
    loop {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(TryLockError::WouldBlock) => bounds.check()?,
            Err(TryLockError::Error(error)) => return Err(error),
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Who is running this, and so may start programs as somebody else.
pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

/// Has the program run as this user and group and no others. Only root can do that; for anybody else it runs as they do.
pub(crate) fn run_as(command: &mut Command, (user, group): (u32, u32)) {
    if is_root() {
        command.uid(user).gid(group);
    }
}

/// A program that runs. Reading gives what it says; dropped, it is killed with everything in its process group.
pub(crate) struct Running {
    child: Child,
    output: PipeReader,
    complaints: Option<PipeReader>,
    /// The end of what it complained about.
    complaint: Vec<u8>,
    bounds: Bounds,
}

impl Running {
    /// Starts a program whose complaints are kept apart from its output.
    pub(crate) fn start(command: &mut Command, limits: ChildLimits, bounds: &Bounds) -> io::Result<Self> {
        let (complaints, input) = io::pipe()?;
        let (output, other) = io::pipe()?;
        let mut running = Self::spawn(command.stderr(input).stdout(other), output, limits, bounds)?;
        running.complaints = Some(complaints);
        Ok(running)
    }

    /// Starts a program whose output and complaints are read as one, in their order.
    pub(crate) fn start_merged(command: &mut Command, limits: ChildLimits, bounds: &Bounds) -> io::Result<Self> {
        let (output, input) = io::pipe()?;
        Self::spawn(command.stderr(input.try_clone()?).stdout(input), output, limits, bounds)
    }

    fn spawn(command: &mut Command, output: PipeReader, limits: ChildLimits, bounds: &Bounds) -> io::Result<Self> {
        bounds.check()?;
        confine(command.process_group(0), limits);
        let child = command.spawn();
        // The command holds the other ends of the pipes, without which reading never ends.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        Ok(Self { child: child?, output, complaints: None, complaint: Vec::new(), bounds: bounds.clone() })
    }

    /// Waits for its end, when its output was read. The text is the end of what it complained about.
    pub(crate) fn finish(mut self) -> io::Result<(ExitStatus, String)> {
        while self.complaints.is_some() {
            self.attend(false)?;
        }
        let status = loop {
            if let Some(status) = self.child.try_wait()? {
                break status;
            }
            self.bounds.check()?;
            std::thread::sleep(Duration::from_millis(2));
        };
        Ok((status, String::from_utf8_lossy(&self.complaint).trim().to_owned()))
    }

    /// Waits a moment for something to read; says whether there is output. What is complained about is taken in.
    fn attend(&mut self, output: bool) -> io::Result<bool> {
        self.bounds.check()?;
        let pause = Timespec::try_from(ATTENTION).expect("it is short");
        let mut sources = Vec::with_capacity(2);
        sources.extend(output.then(|| PollFd::new(&self.output, PollFlags::IN)));
        sources.extend(self.complaints.as_ref().map(|complaints| PollFd::new(complaints, PollFlags::IN)));
        match poll(&mut sources, Some(&pause)) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }
        let mut ready = sources.iter().map(|source| !source.revents().is_empty());
        let output = output && ready.next().unwrap_or_default();
        if ready.next().unwrap_or_default() {
            self.listen()?;
        }
        Ok(output)
    }

    fn listen(&mut self) -> io::Result<()> {
        let mut buffer = [0; COMPLAINT_BYTES];
        let Some(complaints) = &mut self.complaints else { return Ok(()) };
        let count = complaints.read(&mut buffer)?;
        if count == 0 {
            self.complaints = None;
        }
        self.complaint.extend(&buffer[..count]);
        self.complaint.drain(..self.complaint.len().saturating_sub(COMPLAINT_BYTES));
        Ok(())
    }
}

impl Read for Running {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !self.attend(true)? {}
        self.output.read(buffer)
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // Not yet waited for, its id still means it, and its group.
        if let (Ok(None), Some(group)) = (self.child.try_wait(), Pid::from_raw(self.child.id().cast_signed())) {
            let _ = kill_process_group(group, Signal::KILL);
            let _ = self.child.wait();
        }
    }
}

/// A file that only ever is in memory, and goes with its last descriptor.
pub(crate) fn memory_file(name: &str) -> io::Result<File> {
    Ok(rustix::fs::memfd_create(name, rustix::fs::MemfdFlags::CLOEXEC)?.into())
}

/// The proxy variables of this process, for Git and curl.
pub(crate) fn proxy_variables() -> impl Iterator<Item = (&'static str, std::ffi::OsString)> {
    const NAMES: [&str; 7] =
        ["http_proxy", "https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY", "no_proxy", "NO_PROXY"];
    NAMES.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?)))
}
