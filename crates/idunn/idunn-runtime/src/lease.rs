//! The right to write, as a service holds it: taken when Idunn grants it, let go when the last write has ended after
//! Idunn took it back.

mod file;
mod lock;
mod watch;

pub use file::{GrantError, LeaseFile};

use crate::records::{Expected, Lease};
use crate::{Digest, Name};
use cultcache::{File, Options, Snapshot};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A process's hold on its target's write lease. Clones are the same hold.
///
/// It has the lease while the record names this process and this process holds the lock beside it. A background thread
/// takes and leaves the lease within moments of the record's change, whether anybody writes or not.
#[derive(Clone, Debug)]
pub struct WriteLease(Kind);

#[derive(Clone, Debug)]
enum Kind {
    /// Without Idunn, for development.
    Alone,
    /// A service that was started without a lease's path.
    Never,
    Managed(Arc<Hold>),
}

/// This process may not write now. Its client should try again: another process may, or this one soon.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this process may not write now: {0}; try again")]
pub struct NoLease(String);

/// One write in progress. The lease is not let go before it is dropped, so keep it until the write is on the disk.
#[derive(Debug)]
#[must_use = "the write must happen while this is held"]
pub struct WriteGuard {
    lease: Digest,
    hold: Option<Arc<Hold>>,
}

impl WriteGuard {
    /// Which lease the write happens under. When it is another than that of the last write, another process may have
    /// written since: read the state again before changing it.
    #[must_use]
    pub fn lease(&self) -> Digest {
        self.lease
    }
}

impl Drop for WriteGuard {
    fn drop(&mut self) {
        let Some(hold) = &self.hold else { return };
        let mut state = hold.state();
        if let Some(held) = &mut state.held {
            held.writes -= 1;
        }
        hold.leave_if_revoked(&mut state);
    }
}

/// Stands for the lease of a process without Idunn.
fn alone() -> Digest {
    Digest::of("alone")
}

/// Who this process is, which the record must name.
#[derive(Debug)]
struct Me {
    target: Name,
    expected: Digest,
    activation: Digest,
    instance: Digest,
}

#[derive(Debug)]
struct Hold {
    me: Me,
    file: File,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug)]
struct State {
    held: Option<Held>,
    /// Why there is no lease.
    why: String,
}

#[derive(Debug)]
struct Held {
    /// The record, as it was when the lock was taken.
    record: Snapshot,
    lock: std::fs::File,
    lease: Digest,
    writes: usize,
    revoked: bool,
}

impl WriteLease {
    /// The hold of a process that runs without Idunn and may always write.
    pub(crate) fn alone() -> Self {
        Self(Kind::Alone)
    }

    /// The hold of a service that has no state of its own.
    pub(crate) fn never() -> Self {
        Self(Kind::Never)
    }

    /// Waits for a lease at `path` for this activation of what was expected.
    pub(crate) fn managed(
        path: PathBuf,
        expected: &Expected,
        activation: Digest,
        instance: Digest,
    ) -> io::Result<Self> {
        let me = Me { target: expected.target.clone(), expected: expected.digest(), activation, instance };
        let state = State { held: None, why: "no lease was granted yet".to_owned() };
        let file = File::new(path, Options::default());
        let hold = Arc::new(Hold { me, file, state: Mutex::new(state), changed: Condvar::new() });
        watch::start(&hold)?;
        Ok(Self(Kind::Managed(hold)))
    }

    /// Begins a write. Costs one look at a directory entry.
    ///
    /// # Errors
    /// When this process has no lease now. Nothing may be written then; the client should try again.
    pub fn write(&self) -> Result<WriteGuard, NoLease> {
        let hold = match &self.0 {
            Kind::Alone => return Ok(WriteGuard { lease: alone(), hold: None }),
            Kind::Never => return Err(NoLease("it was started without a write lease".to_owned())),
            Kind::Managed(hold) => hold,
        };
        let mut state = hold.state();
        hold.refresh(&mut state);
        let State { held, why } = &mut *state;
        match held {
            Some(held) if !held.revoked => {
                held.writes += 1;
                Ok(WriteGuard { lease: held.lease, hold: Some(hold.clone()) })
            }
            Some(_) => Err(NoLease("its lease was revoked".to_owned())),
            None => Err(NoLease(why.clone())),
        }
    }

    /// The digest of the lease under which this process can write now; `None` when it cannot.
    #[must_use]
    pub fn current(&self) -> Option<Digest> {
        let hold = match &self.0 {
            Kind::Alone => return Some(alone()),
            Kind::Never => return None,
            Kind::Managed(hold) => hold,
        };
        let mut state = hold.state();
        hold.refresh(&mut state);
        state.current()
    }

    /// Waits until the lease is another than `known`, at most for `limit`, and returns what it is then.
    #[must_use]
    pub fn changed(&self, known: Option<Digest>, limit: Duration) -> Option<Digest> {
        let Kind::Managed(hold) = &self.0 else {
            if self.current() == known {
                std::thread::sleep(limit);
            }
            return self.current();
        };
        let start = Instant::now();
        let mut state = hold.state();
        while state.current() == known {
            let Some(left) = limit.checked_sub(start.elapsed()).filter(|left| !left.is_zero()) else { break };
            state = hold.changed.wait_timeout(state, left).unwrap_or_else(PoisonError::into_inner).0;
        }
        state.current()
    }
}

impl State {
    fn current(&self) -> Option<Digest> {
        self.held.as_ref().filter(|held| !held.revoked).map(|held| held.lease)
    }
}

impl Hold {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes the hold what the record says now.
    fn refresh(&self, state: &mut State) {
        if let Some(held) = &mut state.held {
            // The record is only ever replaced or removed. If that cannot be told, this process does not write.
            if !held.revoked && !self.file.is_current(&held.record).unwrap_or(false) {
                held.revoked = true;
                self.changed.notify_all();
            }
            self.leave_if_revoked(state);
        }
        if state.held.is_none() {
            match self.take() {
                Ok(held) => {
                    state.held = Some(held);
                    self.changed.notify_all();
                }
                Err(why) => state.why = why,
            }
        }
    }

    fn leave_if_revoked(&self, state: &mut State) {
        if let Some(held) = state.held.take_if(|held| held.revoked && held.writes == 0) {
            lock::unlock(&held.lock);
            "its lease was revoked".clone_into(&mut state.why);
        }
    }

    /// Takes the lock if the record names this process, and looks at the record again under it.
    fn take(&self) -> Result<Held, String> {
        let path = self.file.path().display();
        let record = self.file.read().map_err(|error| error.to_string())?;
        let lease: Option<Lease> = record.get(self.me.target.as_str()).map_err(|error| error.to_string())?;
        let lease = lease.ok_or_else(|| format!("no lease is granted at {path}"))?;
        if !self.me.is_named_by(&lease) {
            return Err(format!("the lease at {path} is another instance's"));
        }
        let failed = |error: io::Error| format!("cannot lock {path}.lock: {error}");
        let lock = lock::open(self.file.path()).map_err(failed)?;
        // Idunn has it while it writes the record, and tells so by closing it.
        if !lock::try_lock(&lock, lock::Kind::Shared).map_err(failed)? {
            return Err(format!("{path}.lock is held by Idunn"));
        }
        if !self.file.is_current(&record).unwrap_or(false) {
            lock::unlock(&lock);
            return Err("its lease was revoked".to_owned());
        }
        Ok(Held { record, lock, lease: lease.digest(), writes: 0, revoked: false })
    }
}

impl Me {
    fn is_named_by(&self, lease: &Lease) -> bool {
        (&lease.target, lease.expected, lease.activation, lease.instance)
            == (&self.target, self.expected, self.activation, self.instance)
    }
}
