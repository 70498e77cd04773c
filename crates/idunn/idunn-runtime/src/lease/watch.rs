//! A background thread that detects grants and revocations with inotify.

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
    let changes = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let directory = shared.file.path().parent().unwrap_or(Path::new("/"));
    // A grant is a rename and a revocation is an unlink. A close shows that Idunn has released the lock.
    let kinds = WatchFlags::MOVED_TO | WatchFlags::DELETE | WatchFlags::MOVED_FROM | WatchFlags::CLOSE_WRITE;
    inotify::add_watch(&changes, directory, kinds | WatchFlags::ONLYDIR)?;
    let shared = Arc::downgrade(shared);
    std::thread::Builder::new().name("write-lease".to_owned()).spawn(move || follow(&shared, &changes))?;
    Ok(())
}

fn follow(shared: &Weak<Shared>, changes: &OwnedFd) {
    loop {
        // Discard the events: any change triggers a full refresh.
        let mut events = [0; 4096];
        while matches!(rustix::io::read(changes, &mut events), Ok(1..) | Err(Errno::INTR)) {}
        let Some(shared) = shared.upgrade() else { return };
        shared.refresh(&mut shared.state());
        drop(shared);
        // An error only causes an early refresh.
        let _ = poll(&mut [PollFd::new(changes, PollFlags::IN)], Some(&POLL_INTERVAL));
    }
}
