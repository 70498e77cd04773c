//! Locks that one process holds at a time: beside a file for writers, and on its directory for whoever acts by it.

use rustix::fs::FlockOperation;
use rustix::io::Errno;
use std::fs::{File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FIRST_PAUSE: Duration = Duration::from_micros(200);
/// Short, because whoever writes again and again leaves the lock free only for a moment.
const LONGEST_PAUSE: Duration = Duration::from_millis(1);

/// Why the lock could not be had.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Somebody else holds it.
    #[error("{path} was locked by another process for {waited:?}")]
    Held {
        /// The lock.
        path: PathBuf,
        /// How long this process waited.
        waited: Duration,
    },
    /// It cannot be opened or made.
    #[error("cannot lock {path}")]
    Io {
        /// The lock.
        path: PathBuf,
        /// What went wrong.
        source: io::Error,
    },
}

/// A lock that is held until it is dropped or the process ends.
#[derive(Debug)]
#[must_use = "it is let go when it is dropped"]
pub struct Lock(File);

impl Lock {
    /// Waits at most `wait`. Who can open the file can hold the lock, so nobody but those whom `mode` names can.
    pub(crate) fn acquire(path: &Path, mode: u32, group: Option<u32>, wait: Duration) -> Result<Self, LockError> {
        Self::of(path, || open(path, mode, group), wait)
    }

    /// Locks a directory itself, which nobody removes by mistake while there is something in it.
    pub(crate) fn directory(path: &Path, wait: Duration) -> Result<Self, LockError> {
        Self::of(path, || File::open(path), wait)
    }

    fn of(path: &Path, open: impl Fn() -> io::Result<File>, wait: Duration) -> Result<Self, LockError> {
        let failed = |source| LockError::Io { path: path.to_owned(), source };
        let (start, mut pause) = (Instant::now(), FIRST_PAUSE);
        loop {
            let file = open().map_err(failed)?;
            match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
                Ok(()) if is_at(&file, path).map_err(failed)? => return Ok(Self(file)),
                // Somebody removed it meanwhile; the lock is the one that others find.
                Ok(()) => {}
                Err(Errno::WOULDBLOCK | Errno::INTR) => {}
                Err(error) => return Err(failed(error.into())),
            }
            let waited = start.elapsed();
            if waited >= wait {
                return Err(LockError::Held { path: path.to_owned(), waited });
            }
            std::thread::sleep(pause.min(wait - waited));
            pause = (pause * 2).min(LONGEST_PAUSE);
        }
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        // A child that was just forked may have the descriptor too, and closing ours would leave it locked.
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
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is no regular file"));
    }
    if group.is_some_and(|group| group != metadata.gid()) {
        fchown(&file, None, group)?;
    }
    if metadata.mode() & 0o7777 != mode {
        file.set_permissions(Permissions::from_mode(mode))?;
    }
    Ok(file)
}

fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    let ours = file.metadata()?;
    match path.symlink_metadata() {
        Ok(found) => Ok((found.dev(), found.ino()) == (ours.dev(), ours.ino())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(error),
    }
}
