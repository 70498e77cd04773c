//! Wakes a target's thread: when somebody ordered something, or when a process ended.

use os_linux::process::Process;
use rustix::event::{EventfdFlags, PollFd, PollFlags, Timespec, eventfd, poll};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// What one thread waits for.
#[derive(Debug)]
pub(super) struct Signal {
    event: OwnedFd,
    /// The revision that the thread knows.
    known: AtomicU64,
}

impl Signal {
    pub(super) fn new() -> io::Result<Self> {
        let event = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { event, known: AtomicU64::new(0) })
    }

    /// Has the thread look again.
    pub(super) fn wake(&self) {
        // Only a counter at its end refuses, and that wakes too.
        let _ = rustix::io::write(&self.event, &1_u64.to_ne_bytes());
    }

    /// Has the thread look again if it does not know this revision.
    pub(super) fn wake_for(&self, revision: u64) {
        if self.known.load(Ordering::Relaxed) != revision {
            self.wake();
        }
    }

    /// The thread knows this revision.
    pub(super) fn knows(&self, revision: u64) {
        self.known.store(revision, Ordering::Relaxed);
    }

    /// Sleeps until it is woken, one of the processes ends, or the time is over. Says whether there is something new.
    pub(super) fn wait(&self, processes: &[Process], limit: Duration) -> bool {
        let mut waits = vec![PollFd::new(&self.event, PollFlags::IN)];
        waits.extend(processes.iter().map(|process| PollFd::new(process, PollFlags::IN)));
        let timeout = Timespec::try_from(limit).ok();
        // An interrupted sleep is a short one.
        let ready = poll(&mut waits, timeout.as_ref()).unwrap_or(1);
        let _ = rustix::io::read(&self.event, &mut [0_u8; 8]);
        ready > 0
    }
}
