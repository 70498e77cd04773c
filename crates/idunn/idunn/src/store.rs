//! What Idunn remembers: who may act, how it was made and how it went, in files that are replaced whole.
//!
//! The daemon and operators change the same record of a target, by compare-and-swap. What is large and never changes is
//! apart from it, in one file for each release.

mod history;
mod incidents;
mod releases;
#[cfg(test)]
mod tests;

pub use history::{History, Past};
pub use incidents::{Case, Incidents};
pub use releases::{Releases, Summary};

use cultcache::{Change, ChangeError, CommitError, File, Listing, Lock, LockError, ReadError, Snapshot, Unreadable};
use idunn_promotion::State;
use idunn_runtime::Name;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

/// Times that a change is tried while others change the same record.
const TRIES: usize = 1000;

/// Why something is not known or not remembered.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// One record cannot be read; the others can.
    #[error(transparent)]
    Record(#[from] Unreadable),
    /// A change was not written.
    #[error(transparent)]
    Write(#[from] CommitError),
    /// A change cannot be written.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// There is no such release.
    #[error("nothing is recorded of release {0}")]
    NoRelease(idunn_runtime::Digest),
}

/// A file that is read only when it has changed.
#[derive(Debug)]
pub(crate) struct Kept {
    file: File,
    last: Mutex<Arc<Snapshot>>,
}

impl Kept {
    pub(crate) fn new(file: File) -> Self {
        Self { file, last: Mutex::default() }
    }

    pub(crate) fn read(&self) -> Result<Arc<Snapshot>, ReadError> {
        let last = self.last();
        if self.file.is_current(&last)? {
            return Ok(last);
        }
        let read = Arc::new(self.file.read()?);
        self.set(read.clone());
        Ok(read)
    }

    pub(crate) fn commit(&self, change: Change<'_>) -> Result<(), CommitError> {
        let next = self.file.commit(change)?;
        self.set(Arc::new(next));
        Ok(())
    }

    fn last(&self) -> Arc<Snapshot> {
        self.last.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, snapshot: Arc<Snapshot>) {
        *self.last.lock().unwrap_or_else(PoisonError::into_inner) = snapshot;
    }
}

/// The states of all targets: `control.cc`.
#[derive(Debug)]
pub struct Control(Kept);

impl Control {
    /// The file in Idunn's state directory. Nothing is opened.
    #[must_use]
    pub fn new(state: &Path) -> Self {
        Self(Kept::new(File::new(state.join("control.cc"), cultcache::Options::default())))
    }

    /// Makes this process the only daemon of these targets.
    ///
    /// # Errors
    /// When there is another.
    pub fn claim(&self) -> Result<Lock, LockError> {
        self.0.file.claim()
    }

    /// Whether a daemon serves these targets, as far as that can be told: on a disk that is read-only, one may.
    #[must_use]
    pub fn is_claimed(&self) -> bool {
        let options = cultcache::Options { lock_wait: std::time::Duration::ZERO, ..cultcache::Options::default() };
        match File::new(self.0.file.path(), options).claim() {
            Ok(_) => false,
            Err(LockError::Held { .. }) => true,
            Err(LockError::Io { source, .. }) => source.kind() != std::io::ErrorKind::NotFound,
        }
    }

    /// Sets a file aside that cannot be understood, and says so.
    ///
    /// # Errors
    /// When it cannot be set aside.
    pub fn recover(&self) -> Result<Option<cultcache::Recovery>, StoreError> {
        Ok(self.0.file.recover()?)
    }

    /// All records as they are now; the same ones as before if nothing changed.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn snapshot(&self) -> Result<Arc<Snapshot>, StoreError> {
        Ok(self.0.read()?)
    }

    /// All targets that anything was ever asked for, and the records that cannot be read.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn targets(&self) -> Result<Listing<State>, StoreError> {
        Ok(self.0.read()?.list())
    }

    /// The state of one target, if anything was ever asked for.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn target(&self, target: &Name) -> Result<Option<State>, StoreError> {
        Ok(self.0.read()?.get(target.as_str())?)
    }

    /// Changes the state of a target, and decides anew as long as others change it at the same moment. The answer is false
    /// if they always do, and nothing was done.
    ///
    /// # Errors
    /// When the change is refused, or cannot be written.
    pub fn change<E: From<StoreError>>(
        &self,
        target: &Name,
        change: impl Fn(Option<State>) -> Result<State, E>,
    ) -> Result<bool, E> {
        for _ in 0..TRIES {
            let old = self.target(target)?;
            if self.replace(old.as_ref(), &change(old.clone())?)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Puts `new` in the place of `old`. The answer is false if that is no longer there, and nothing was done.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn replace(&self, old: Option<&State>, new: &State) -> Result<bool, StoreError> {
        let snapshot = self.0.read()?;
        let key = new.target.as_str();
        if snapshot.get::<State>(key)?.as_ref() != old {
            return Ok(false);
        }
        let mut change = snapshot.change();
        change.put(key, new)?;
        match self.0.commit(change) {
            Ok(()) => Ok(true),
            Err(CommitError::Conflict(_)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }
}
