//! Lets a daemon thread sleep until it has work. Each service's reconcile loop uses this to wait until its stored state
//! has a new revision or one of its processes exits.

use os_linux::process::Process;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// An eventfd on which one thread sleeps.
#[derive(Debug)]
pub(super) struct Signal {
    event: OwnedFd,
    /// The last revision that the thread has read.
    revision: AtomicU64,
}

impl Signal {
    pub(super) fn new() -> io::Result<Self> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { event, revision: AtomicU64::new(0) })
    }

    pub(super) fn wake(&self) {
        // The write fails only if the counter is full, in which case the thread wakes anyway.
        let _ = rustix::io::write(&self.event, &1_u64.to_ne_bytes());
    }

    /// Wakes the thread unless it has already read this revision.
    pub(super) fn wake_if_outdated(&self, revision: u64) {
        if self.revision.load(Ordering::Relaxed) != revision {
            self.wake();
        }
    }

    pub(super) fn set_revision(&self, revision: u64) {
        self.revision.store(revision, Ordering::Relaxed);
    }

    /// Sleeps until woken, until one of the processes exits, or for at most `max_wait`. Returns false on timeout.
    pub(super) fn wait(&self, processes: &[Process], max_wait: Duration) -> bool {
        let mut fds = vec![PollFd::new(&self.event, PollFlags::IN)];
        fds.extend(processes.iter().map(|process| PollFd::new(process, PollFlags::IN)));
        let timeout = Timespec::try_from(max_wait).ok();
        // Treat `EINTR` as a spurious wakeup.
        let ready_count = poll(&mut fds, timeout.as_ref()).unwrap_or(1);
        let _ = rustix::io::read(&self.event, &mut [0_u8; 8]);
        ready_count > 0
    }
}
