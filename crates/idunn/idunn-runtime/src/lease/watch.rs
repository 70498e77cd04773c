//! The thread that notices a grant or a revocation when nobody writes.

use super::Hold;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fs::inotify::{self, CreateFlags, WatchFlags};
use rustix::io::Errno;
use std::io;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::{Arc, Weak};

/// For file systems that do not tell of changes, and to notice that nobody holds the lease any more.
const LONGEST_WAIT: Timespec = Timespec { tv_sec: 1, tv_nsec: 0 };

/// Keeps `hold` as the record says until all clones of it are gone.
pub(super) fn start(hold: &Arc<Hold>) -> io::Result<()> {
    let changes = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
    let directory = hold.file.path().parent().unwrap_or(Path::new("/"));
    // The record appears by a rename and goes by a removal; the lock is free when Idunn closes it.
    let kinds = WatchFlags::MOVED_TO | WatchFlags::DELETE | WatchFlags::MOVED_FROM | WatchFlags::CLOSE_WRITE;
    inotify::add_watch(&changes, directory, kinds | WatchFlags::ONLYDIR)?;
    let hold = Arc::downgrade(hold);
    std::thread::Builder::new().name("write-lease".to_owned()).spawn(move || follow(&hold, &changes))?;
    Ok(())
}

fn follow(hold: &Weak<Hold>, changes: &OwnedFd) {
    loop {
        // What changed does not matter, only that something did since the last look.
        let mut events = [0; 4096];
        while matches!(rustix::io::read(changes, &mut events), Ok(1..) | Err(Errno::INTR)) {}
        let Some(hold) = hold.upgrade() else { return };
        hold.refresh(&mut hold.state());
        drop(hold);
        // When it is interrupted or fails, the next look comes early.
        let _ = poll(&mut [PollFd::new(changes, PollFlags::IN)], Some(&LONGEST_WAIT));
    }
}
