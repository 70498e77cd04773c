//! Tells the CLI which requests the running daemon understands, because an upgrade does not restart it.
//!
//! The daemon holds a shared lock on a file. Unlike the file's content, the lock cannot outlive that daemon.

use crate::system::paths::Paths;
use durable_files::ignore_not_found;
use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;
use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;

const APPLY_LOCK_FILE: &str = "apply.lock";

/// Announces support for `idunn apply` until the returned file is closed.
pub(super) fn announce_apply(paths: &Paths) -> io::Result<File> {
    let path = paths.runtime.join(APPLY_LOCK_FILE);
    let file = File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
    flock(&file, FlockOperation::LockShared)?;
    Ok(file)
}

/// Returns whether a daemon that supports `idunn apply` is running.
pub(crate) fn supports_apply(paths: &Paths) -> io::Result<bool> {
    let Some(file) = ignore_not_found(File::open(paths.runtime.join(APPLY_LOCK_FILE)))? else { return Ok(false) };
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(false),
        Err(Errno::WOULDBLOCK) => Ok(true),
        Err(error) => Err(error.into()),
    }
}
