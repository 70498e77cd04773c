//! The lock beside a lease's record.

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

/// Opens the lock of the record at `path`. Idunn made it when it granted the first lease.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let mut name = path.as_os_str().to_owned();
    name.push(".lock");
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(name)
}

/// Whether the lock could be had at once. It is held until the file is closed everywhere or [`unlock`] is called.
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

/// Lets go even if a child that was just forked has the descriptor too.
pub(crate) fn unlock(file: &File) {
    // Closing the file, which follows, is the other way to let go.
    let _ = rustix::fs::flock(file, FlockOperation::Unlock);
}
