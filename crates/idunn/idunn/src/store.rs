//! Idunn's persistent records: target states, built releases, history, incidents and brakes (switches that pause
//! deployments or restarts).
//!
//! The `cultcache` library stores the records in `.cc` files, which it replaces atomically. The daemon and the CLI
//! update the record of a target (a service or static site) by compare-and-swap. Large immutable data is stored
//! separately, in one file per release.

pub(crate) mod brakes;
pub(crate) mod changes;
pub(crate) mod exit_log;
pub(crate) mod failures;
#[cfg(test)]
pub(crate) mod golden;
mod history;
mod incidents;
mod releases;
pub(crate) mod reports;
#[cfg(test)]
mod tests;

pub(crate) use history::release_changes;
pub(crate) use history::{History, HistoryEntry};
pub(crate) use incidents::IncidentEntry;
pub use incidents::{IncidentRecord, Incidents};
pub use releases::{ReleaseStore, Summary};

use cultcache::{Change, ChangeError, CommitError, File, Listing, Lock, LockError, ReadError, Snapshot, Unreadable};
use idunn_promotion::TargetState;
use idunn_runtime::Name;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;

const MAX_UPDATE_ATTEMPTS: usize = 1000;

/// An error from reading or writing a record.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// The file cannot be read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// One record cannot be read; the others can.
    #[error(transparent)]
    Record(#[from] Unreadable),
    /// A change could not be committed.
    #[error(transparent)]
    Write(#[from] CommitError),
    /// A change could not be prepared.
    #[error(transparent)]
    Change(#[from] ChangeError),
    /// There is no such release.
    #[error("release {0} has no record")]
    NoRelease(idunn_runtime::Digest),
}

/// A record file that is reread only when it has changed.
#[derive(Debug)]
pub(crate) struct CachedFile {
    file: File,
    cached: Mutex<Arc<Snapshot>>,
}

impl CachedFile {
    pub(crate) fn new(file: File) -> Self {
        Self { file, cached: Mutex::default() }
    }

    pub(crate) fn read(&self) -> Result<Arc<Snapshot>, ReadError> {
        let cached = self.cached();
        if self.file.is_current(&cached)? {
            return Ok(cached);
        }
        let snapshot = Arc::new(self.file.read()?);
        self.set_cached(snapshot.clone());
        Ok(snapshot)
    }

    pub(crate) fn commit(&self, change: Change<'_>) -> Result<(), CommitError> {
        let next = self.file.commit(change)?;
        self.set_cached(Arc::new(next));
        Ok(())
    }

    fn cached(&self) -> Arc<Snapshot> {
        self.cached.lock().clone()
    }

    fn set_cached(&self, snapshot: Arc<Snapshot>) {
        *self.cached.lock() = snapshot;
    }
}

/// The states of all targets: `control.cc`.
#[derive(Debug)]
pub struct StateStore(CachedFile);

impl StateStore {
    /// Creates a handle for the file in the state directory, without opening it.
    pub fn new(state_dir: &Path) -> Self {
        Self(CachedFile::new(File::new(state_dir.join("control.cc"), cultcache::Options::default())))
    }

    /// Takes the lock that allows only one daemon.
    ///
    /// # Errors
    /// Fails if another daemon holds it.
    pub fn lock_for_daemon(&self) -> Result<Lock, LockError> {
        self.0.file.lock_directory()
    }

    /// Whether a daemon holds the lock. Also true if that cannot be checked, as on a read-only disk.
    pub(crate) fn has_daemon(&self) -> bool {
        let options = cultcache::Options { lock_wait: std::time::Duration::ZERO, ..cultcache::Options::default() };
        match File::new(self.0.file.path(), options).lock_directory() {
            Ok(_) => false,
            Err(LockError::Held { .. }) => true,
            Err(LockError::Io { source, .. }) => source.kind() != std::io::ErrorKind::NotFound,
        }
    }

    /// Moves a corrupt file aside and reports the recovery.
    ///
    /// # Errors
    /// Fails if it cannot be set aside.
    pub fn recover(&self) -> Result<Option<cultcache::Recovery>, StoreError> {
        Ok(self.0.file.recover()?)
    }

    /// Returns the current records. Returns the same `Arc` as long as the file is unchanged.
    pub fn snapshot(&self) -> Result<Arc<Snapshot>, StoreError> {
        Ok(self.0.read()?)
    }

    /// Returns the states of all targets, and the records that cannot be read.
    pub(crate) fn targets(&self) -> Result<Listing<TargetState>, StoreError> {
        Ok(self.0.read()?.list())
    }

    /// Returns the state of one target, if it has ever received a request.
    pub fn target(&self, target: &Name) -> Result<Option<TargetState>, StoreError> {
        Ok(self.0.read()?.get(target.as_str())?)
    }

    /// Updates the state of a target, retrying on conflict. Returns false if every attempt conflicted.
    pub fn change<E: From<StoreError>>(
        &self,
        target: &Name,
        change: impl Fn(Option<TargetState>) -> Result<TargetState, E>,
    ) -> Result<bool, E> {
        for _ in 0..MAX_UPDATE_ATTEMPTS {
            let old = self.target(target)?;
            if self.replace(old.as_ref(), &change(old.clone())?)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Compare-and-swap: stores `new` if the current state is `old`, and returns whether it did.
    pub fn replace(&self, old: Option<&TargetState>, new: &TargetState) -> Result<bool, StoreError> {
        let snapshot = self.0.read()?;
        let key = new.target.as_str();
        if snapshot.get::<TargetState>(key)?.as_ref() != old {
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
