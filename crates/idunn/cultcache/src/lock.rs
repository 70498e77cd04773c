//! Exclusive `flock` locks: on a lock file for writers, and on a directory for the daemon that owns it.

use rustix::fs::FlockOperation;
use rustix::io::Errno;
use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const INITIAL_BACKOFF: Duration = Duration::from_micros(200);
/// Kept short, because a busy writer releases the lock only briefly.
const MAX_BACKOFF: Duration = Duration::from_millis(1);

/// An error acquiring a lock.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process held the lock until the timeout.
    #[error("{path} was locked by another process for {waited:?}")]
    Held {
        /// The lock.
        path: PathBuf,
        /// How long this process waited.
        waited: Duration,
    },
    /// The lock file cannot be opened or created.
    #[error("cannot lock {path}")]
    Io {
        /// The lock.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// A lock that is held until it is dropped or the process ends.
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct Lock(File);

impl Lock {
    /// Locks `path`, waiting at most `timeout`. Also enforces `mode`, because any user who can open it can lock it.
    pub(crate) fn acquire(path: &Path, mode: u32, group: Option<u32>, timeout: Duration) -> Result<Self, LockError> {
        Self::acquire_with(path, || open(path, mode, group), timeout)
    }

    /// Locks a directory. Unlike a lock file, it is unlikely to be deleted by accident.
    pub(crate) fn directory(path: &Path, timeout: Duration) -> Result<Self, LockError> {
        Self::acquire_with(path, || File::open(path), timeout)
    }

    fn acquire_with(path: &Path, open: impl Fn() -> io::Result<File>, timeout: Duration) -> Result<Self, LockError> {
        let io_error = |source| LockError::Io { path: path.to_owned(), source };
        let (start, mut backoff) = (Instant::now(), INITIAL_BACKOFF);
        loop {
            let file = open().map_err(io_error)?;
            match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) if is_same_file(&file, path).map_err(io_error)? => return Ok(Self(file)),
                // The file was unlinked after we opened it. Retry with the one now at `path`.
                Ok(()) => {}
                Err(Errno::WOULDBLOCK | Errno::INTR) => {}
                Err(error) => return Err(io_error(error.into())),
            }
            let waited = start.elapsed();
            if waited >= timeout {
                return Err(LockError::Held { path: path.to_owned(), waited });
            }
            std::thread::sleep(backoff.min(timeout - waited));
            backoff = (backoff * 2).min(MAX_BACKOFF);
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // Unlock explicitly: a newly forked child may share the descriptor, so closing it is not enough.
        let _ = rustix::fs::flock(&self.0, FlockOperation::Unlock);
    }
}

fn open(path: &Path, mode: u32, group: Option<u32>) -> io::Result<File> {
    let flags = (rustix::fs::OFlags::NOFOLLOW | rustix::fs::OFlags::NONBLOCK).bits();
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(mode)
        .custom_flags(flags.cast_signed())
        .open(path)?;
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a regular file"));
    }
    if group.is_some_and(|group| group != metadata.gid()) {
        fchown(&file, None, group)?;
    }
    if metadata.mode() & 0o7777 != mode {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(file)
}

fn is_same_file(file: &File, path: &Path) -> io::Result<bool> {
    let opened = file.metadata()?;
    match path.symlink_metadata() {
        Ok(on_disk) => Ok((on_disk.dev(), on_disk.ino()) == (opened.dev(), opened.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
