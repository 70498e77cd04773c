//! The service's side of the write lease. The lease is acquired when Idunn grants it, and released when Idunn has
//! revoked it and all in-flight writes have finished.
//!
//! The lease keeps the old and new processes of a service (a *target*) from writing its data at the same time. Idunn,
//! the deployment daemon, grants it by writing a record file that names one process, and revokes it by deleting that
//! file.

mod file;
mod lock;
mod watch;

pub use file::{GrantError, LeaseFile};

use crate::records::{Lease, ProcessSpec};
use crate::{Digest, Name};
use cultcache::{File, Options, Snapshot};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A handle to the target's write lease. Clones share state.
///
/// A process holds the lease while the lease record names it and it holds the record's lock file. A background thread
/// reacts to grants and revocations promptly, even if the service is not writing.
#[derive(Clone, Debug)]
pub struct WriteLease(Kind);

#[derive(Clone, Debug)]
enum Kind {
    /// Without Idunn, for development.
    Standalone,
    /// A stateless service, which has no lease.
    Stateless,
    Managed(Arc<Shared>),
}

/// This process does not hold the write lease. The client should retry, and may then reach the new holder.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process may not write now: {0}; try again")]
pub struct NoLease(String);

/// Keeps the lease from being released during a write. Hold it until the write is durable.
#[derive(Debug)]
#[must_use = "the write must happen while this is held"]
pub struct WriteGuard {
    lease: Digest,
    shared: Option<Arc<Shared>>,
}

impl WriteGuard {
    /// Returns the digest of the lease. If it differs from that of the previous write, another process may have written
    /// in between, so reload the service's data first.
    #[must_use]
    pub fn lease(&self) -> Digest {
        self.lease
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let Some(shared) = &self.shared else { return };
        let mut state = shared.state();
        if let Some(held) = &mut state.held {
            held.writes_in_flight -= 1;
        }
        shared.release_if_revoked(&mut state);
    }
}

/// The placeholder lease digest of a process that runs without Idunn.
fn standalone_lease() -> Digest {
    Digest::of("alone")
}

/// This process's identity, which the lease record must match.
#[derive(Debug)]
struct Identity {
    target: Name,
    spec_digest: Digest,
    certificate_digest: Digest,
    instance: Digest,
}

#[derive(Debug)]
struct Shared {
    identity: Identity,
    file: File,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    held: Option<HeldLease>,
    /// Why there is no lease.
    unavailable_reason: String,
}

#[derive(Debug)]
struct HeldLease {
    /// The record, as it was when the lock was taken.
    record: Snapshot,
    lock: std::fs::File,
    lease: Digest,
    writes_in_flight: usize,
    revoked: bool,
}

impl WriteLease {
    /// Creates a handle that always allows writes, for running without Idunn.
    pub(crate) fn standalone() -> Self {
        Self(Kind::Standalone)
    }

    /// Creates a handle that never allows writes, for a stateless service.
    pub(crate) fn stateless() -> Self {
        Self(Kind::Stateless)
    }

    /// Creates a handle that watches `path` for a lease granted to this instance.
    pub(crate) fn managed(
        path: PathBuf,
        spec: &ProcessSpec,
        certificate_digest: Digest,
        instance: Digest,
    ) -> io::Result<Self> {
        let identity =
            Identity { target: spec.target.clone(), spec_digest: spec.digest(), certificate_digest, instance };
        let state = State { held: None, unavailable_reason: "no lease was granted yet".to_owned() };
        let file = File::new(path, Options::default());
        let shared = Arc::new(Shared { identity, file, state: Mutex::new(state), changed: Condvar::new() });
        watch::start(&shared)?;
        Ok(Self(Kind::Managed(shared)))
    }

    /// Begins a write. Costs one `lstat` while the lease is held.
    ///
    /// # Errors
    /// When this process has no lease now. Nothing may be written then; the client should try again.
    pub fn write(&self) -> Result<WriteGuard, NoLease> {
        let shared = match &self.0 {
            Kind::Standalone => return Ok(WriteGuard { lease: standalone_lease(), shared: None }),
            Kind::Stateless => return Err(NoLease("it was started without a write lease".to_owned())),
            Kind::Managed(shared) => shared,
        };
        let mut state = shared.state();
        shared.refresh(&mut state);
        let State { held, unavailable_reason } = &mut *state;
        match held {
            Some(held) if !held.revoked => {
                held.writes_in_flight += 1;
                Ok(WriteGuard { lease: held.lease, shared: Some(shared.clone()) })
            }
            Some(_) => Err(NoLease("its lease was revoked".to_owned())),
            None => Err(NoLease(unavailable_reason.clone())),
        }
    }

    /// The digest of the lease under which this process can write now; `None` when it cannot.
    #[must_use]
    pub fn current(&self) -> Option<Digest> {
        let shared = match &self.0 {
            Kind::Standalone => return Some(standalone_lease()),
            Kind::Stateless => return None,
            Kind::Managed(shared) => shared,
        };
        let mut state = shared.state();
        shared.refresh(&mut state);
        state.current()
    }

    /// Waits up to `timeout` for the lease to differ from `known`, and returns the current lease.
    #[must_use]
    pub fn changed(&self, known: Option<Digest>, timeout: Duration) -> Option<Digest> {
        let Kind::Managed(shared) = &self.0 else {
            if self.current() == known {
                std::thread::sleep(timeout);
            }
            return self.current();
        };
        let start = Instant::now();
        let mut state = shared.state();
        while state.current() == known {
            let Some(remaining) = timeout.checked_sub(start.elapsed()).filter(|remaining| !remaining.is_zero()) else {
                break;
            };
            state = shared.changed.wait_timeout(state, remaining).unwrap_or_else(PoisonError::into_inner).0;
        }
        state.current()
    }
}

impl State {
    fn current(&self) -> Option<Digest> {
        self.held.as_ref().filter(|held| !held.revoked).map(|held| held.lease)
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acquires or releases the lease to match the record on disk.
    fn refresh(&self, state: &mut State) {
        if let Some(held) = &mut state.held {
            // The record is only ever replaced or removed. Treat a failed check as a revocation.
            if !held.revoked && !self.file.is_current(&held.record).unwrap_or(false) {
                held.revoked = true;
                self.changed.notify_all();
            }
            self.release_if_revoked(state);
        }
        if state.held.is_none() {
            match self.try_acquire() {
                Ok(held) => {
                    state.held = Some(held);
                    self.changed.notify_all();
                }
                Err(unavailable_reason) => state.unavailable_reason = unavailable_reason,
            }
        }
    }

    fn release_if_revoked(&self, state: &mut State) {
        if let Some(held) = state.held.take_if(|held| held.revoked && held.writes_in_flight == 0) {
            lock::unlock(&held.lock);
            "its lease was revoked".clone_into(&mut state.unavailable_reason);
        }
    }

    /// Takes the lock if the record names this process, then rechecks the record under the lock.
    fn try_acquire(&self) -> Result<HeldLease, String> {
        let path = self.file.path().display();
        let record = self.file.read().map_err(|error| error.to_string())?;
        let lease: Option<Lease> = record.get(self.identity.target.as_str()).map_err(|error| error.to_string())?;
        let lease = lease.ok_or_else(|| format!("no lease is granted at {path}"))?;
        if !self.identity.is_named_by(&lease) {
            return Err(format!("the lease at {path} belongs to another instance"));
        }
        let lock_error = |error: io::Error| format!("cannot lock {path}.lock: {error}");
        let lock = lock::open(self.file.path()).map_err(lock_error)?;
        // Idunn holds the lock while it writes the record. Its close triggers an inotify event and a retry.
        if !lock::try_lock(&lock, lock::Kind::Shared).map_err(lock_error)? {
            return Err(format!("{path}.lock is held by Idunn"));
        }
        if !self.file.is_current(&record).unwrap_or(false) {
            lock::unlock(&lock);
            return Err("its lease was revoked".to_owned());
        }
        Ok(HeldLease { record, lock, lease: lease.digest(), writes_in_flight: 0, revoked: false })
    }
}

impl Identity {
    fn is_named_by(&self, lease: &Lease) -> bool {
        (&lease.target, lease.expected, lease.activation, lease.instance)
            == (&self.target, self.spec_digest, self.certificate_digest, self.instance)
    }
}
