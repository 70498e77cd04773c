//! The file that says who may write, as Idunn handles it: grant, take back, and know when nobody writes any more.

use crate::Name;
use crate::lease::lock;
use crate::records::Lease;
use cultcache::{CommitError, File, LockError, Options, ReadError};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The write lease of one target: a record, and a lock beside it that whoever writes holds shared.
///
/// To move it: [`revoke`](Self::revoke), wait until [`is_free`](Self::is_free) or the holder's end is observed, then
/// [`grant`](Self::grant). A grant needs the lock for itself, so there is never a second writer, whatever was forgotten.
#[derive(Clone, Debug)]
pub struct LeaseFile {
    file: File,
    target: Name,
}

/// Why a lease was not granted.
#[derive(Debug, thiserror::Error)]
pub enum GrantError {
    /// Another process has it.
    #[error("the write lease at {0} is granted to another instance; revoke it first")]
    Granted(PathBuf),
    /// A process that had it may still be writing.
    #[error("the write lease at {0} was revoked, but its holder has not let go of the lock yet")]
    StillHeld(PathBuf),
    /// What is there cannot be read. Revoking removes it.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The lease could not be written.
    #[error(transparent)]
    Write(CommitError),
}

impl LeaseFile {
    /// Names the file at `path`. Its directory must let the service read and nobody write but Idunn; `group` is the
    /// service's, which may open record and lock.
    #[must_use]
    pub fn new(path: impl Into<PathBuf>, target: Name, group: Option<u32>) -> Self {
        let options = Options { mode: 0o640, lock_mode: 0o640, group, lock_wait: Duration::ZERO, ..Options::default() };
        Self { file: File::new(path, options), target }
    }

    /// Who may write, as far as the record says.
    ///
    /// # Errors
    /// When it cannot be told.
    pub fn current(&self) -> Result<Option<Lease>, ReadError> {
        // A record that this version cannot read is no lease of an instance that this version started.
        Ok(self.file.read()?.get(self.target.as_str()).ok().flatten())
    }

    /// Grants the lease. Granting the same again is a success.
    ///
    /// # Errors
    /// When anybody else has it or may still write.
    pub fn grant(&self, lease: &Lease) -> Result<(), GrantError> {
        let path = || self.file.path().to_owned();
        let snapshot = self.file.read()?;
        if snapshot.owner().is_some() {
            let present = snapshot.get::<Lease>(self.target.as_str()).ok().flatten();
            return if present.as_ref() == Some(lease) { Ok(()) } else { Err(GrantError::Granted(path())) };
        }
        let mut change = snapshot.change();
        change.put(self.target.as_str(), lease).expect("a lease can be written where nothing is");
        match self.file.commit(change) {
            Ok(_) => Ok(()),
            Err(CommitError::Lock(LockError::Held { .. })) => Err(GrantError::StillHeld(path())),
            Err(CommitError::Conflict(_)) => Err(GrantError::Granted(path())),
            Err(error) => Err(GrantError::Write(error)),
        }
    }

    /// Takes the lease back from whoever has it. Writes that began end; no new one begins.
    ///
    /// # Errors
    /// When the record could not be removed, or perhaps not durably.
    pub fn revoke(&self) -> io::Result<()> {
        let path = self.file.path();
        match std::fs::remove_file(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => other?,
        }
        std::fs::File::open(path.parent().unwrap_or(Path::new("/")))?.sync_all()
    }

    /// Whether no process holds the lock, so that nobody can be writing. Means something only after the lease was
    /// revoked.
    ///
    /// # Errors
    /// When it cannot be told.
    pub fn is_free(&self) -> io::Result<bool> {
        match lock::open(self.file.path()) {
            Ok(file) => lock::try_lock(&file, lock::Kind::Exclusive),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(true),
            Err(error) => Err(error),
        }
    }
}
