//! `flock` helpers for the write lease, which lets one process at a time write a service's data.
//!
//! The lease holder keeps a shared lock. Idunn, the deployment daemon, takes the lock exclusively to confirm that the
//! previous holder has stopped writing.

use rustix::fs::{FlockOperation, OFlags};
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub(crate) enum Kind {
    Shared,
    Exclusive,
}

/// Opens the lock file of the record at `path`. Idunn creates it with the first grant.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let mut name = path.as_os_str().to_owned();
    name.push(".lock");
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(name)
}

/// Tries to lock without blocking, and returns whether it succeeded. The lock lasts until [`unlock`] or until all
/// copies of the descriptor are closed.
pub(crate) fn try_lock(file: &File, kind: Kind) -> io::Result<bool> {
    let operation = match kind {
        Kind::Shared => FlockOperation::NonBlockingLockShared,
        Kind::Exclusive => FlockOperation::NonBlockingLockExclusive,
    };
    match rustix::fs::flock(file, operation) {
        Ok(()) => Ok(true),
        Err(Errno::WOULDBLOCK) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Releases the lock, even if a newly forked child shares the descriptor.
pub(crate) fn unlock(file: &File) {
    // If this fails, closing the file still releases the lock.
    let _ = rustix::fs::flock(file, FlockOperation::Unlock);
}
