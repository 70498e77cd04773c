//! A background thread in a service that watches its write lease file with inotify.
//!
//! The file names the one process that may write the service's data. Idunn, the deployment daemon, creates it to grant
//! the lease and deletes it to revoke the lease. `Shared::refresh` then acquires or releases the lease to match.

use super::Shared;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, Weak};

/// Fallback for file systems without inotify support. Also bounds how long the thread outlives the last handle.
const POLL_INTERVAL: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// Starts a thread that refreshes `shared` until its last reference is dropped.
pub(super) fn start(shared: &Arc<Shared>) -> io::Result<()> {
    let inotify_fd = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let directory = shared.file.path().parent().unwrap_or(Path::new("/"));
    // A grant is a rename and a revocation is an unlink. A close shows that Idunn has released the lock.
    let event_mask = WatchFlags::MOVED_TO | WatchFlags::DELETE | WatchFlags::MOVED_FROM | WatchFlags::CLOSE_WRITE;
    inotify::add_watch(&inotify_fd, directory, event_mask | WatchFlags::ONLYDIR)?;
    let shared = Arc::downgrade(shared);
    std::thread::Builder::new()
        .name("write-lease".to_owned())
        .spawn(move || refresh_on_events(&shared, &inotify_fd))?;
    Ok(())
}

fn refresh_on_events(shared: &Weak<Shared>, inotify_fd: &OwnedFd) {
    loop {
        // Discard the events: any change triggers a full refresh.
        let mut events = [0; 4096];
        while matches!(rustix::io::read(inotify_fd, &mut events), Ok(1..) | Err(Errno::INTR)) {}
        let Some(shared) = shared.upgrade() else { return };
        shared.refresh(&mut shared.state());
        drop(shared);
        // An error only causes an early refresh.
        let _ = poll(&mut [PollFd::new(inotify_fd, PollFlags::IN)], Some(&POLL_INTERVAL));
    }
}
