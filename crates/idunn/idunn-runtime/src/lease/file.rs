//! Idunn's side of the write lease: granting it, revoking it, and checking that the holder has stopped writing.
//!
//! The lease is the exclusive right to write the data of one service (a *target*). Idunn, the deployment daemon, moves
//! it from the old process to the new one during a deployment.

use crate::Name;
use crate::lease::lock;
use crate::records::Lease;
use cultcache::{CommitError, File, LockError, Options, ReadError};
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// The write lease of one target: a record file, and a lock file on which the writer holds a shared lock.
///
/// To transfer it, call [`revoke`](Self::revoke), wait for [`is_free`](Self::is_free) or for the holder to exit, then
/// call [`grant`](Self::grant). A grant needs the lock exclusively, so even a misuse cannot create a second writer.
#[derive(Clone, Debug)]
pub struct LeaseFile {
    file: File,
    target: Name,
}

/// Why a lease was not granted.
#[derive(Debug, thiserror::Error)]
pub enum GrantError {
    /// The lease is granted to another process.
    #[error("the write lease at {0} is granted to another instance; revoke it first")]
    Granted(PathBuf),
    /// The previous holder may still be writing.
    #[error("the write lease at {0} was revoked, but its holder has not released the lock yet")]
    StillHeld(PathBuf),
    /// The existing record is unreadable. Revoking removes it.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The lease could not be written.
    #[error(transparent)]
    Write(CommitError),
}

impl LeaseFile {
    /// Creates a handle. The directory must be readable by the service and writable only by Idunn. `group` is the
    /// service's group, which gets read access to the record and the lock file.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>, target: Name, group: Option<u32>) -> Self {
        let options = Options { mode: 0o640, lock_mode: 0o640, group, lock_wait: Duration::ZERO, ..Options::default() };
        Self { file: File::new(path, options), target }
    }

    /// Returns the recorded lease.
    ///
    /// # Errors
    /// If the file cannot be accessed.
    pub fn current(&self) -> Result<Option<Lease>, ReadError> {
        // Treat an undecodable record as no lease: it cannot name a process that this version of Idunn started.
        Ok(self.file.read()?.get(self.target.as_str()).ok().flatten())
    }

    /// Grants the lease. Idempotent.
    ///
    /// # Errors
    /// If another process has the lease or still holds its lock.
    pub fn grant(&self, lease: &Lease) -> Result<(), GrantError> {
        let path = || self.file.path().to_owned();
        let snapshot = self.file.read()?;
        if snapshot.file_exists() {
            let existing = snapshot.get::<Lease>(self.target.as_str()).ok().flatten();
            return if existing.as_ref() == Some(lease) { Ok(()) } else { Err(GrantError::Granted(path())) };
        }
        let mut change = snapshot.change();
        change.put(self.target.as_str(), lease).expect("a lease can be added to an empty snapshot");
        match self.file.commit(change) {
            Ok(_) => Ok(()),
            Err(CommitError::Lock(LockError::Held { .. })) => Err(GrantError::StillHeld(path())),
            Err(CommitError::Conflict(_)) => Err(GrantError::Granted(path())),
            Err(error) => Err(GrantError::Write(error)),
        }
    }

    /// Revokes the lease. In-flight writes may finish, but no new write starts.
    ///
    /// # Errors
    /// When the record could not be removed, or perhaps not durably.
    pub fn revoke(&self) -> io::Result<()> {
        let path = self.file.path();
        durable_files::remove_if_exists(path)?;
        durable_files::sync_parent(path)
    }

    /// Returns whether the lock is free. After a revocation, this means that no process can be writing.
    ///
    /// # Errors
    /// If the file cannot be accessed.
    pub fn is_free(&self) -> io::Result<bool> {
        match lock::open(self.file.path()) {
            Ok(file) => lock::try_lock(&file, lock::Kind::Exclusive),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }
}
