//! The clerk: brings the data file up to what the journal has, while others go on writing.
//!
//! To show changes of the data file to its readers costs as much as several writes, so those that follow each other
//! closely are shown together. Nobody waits for it: the journal has them, and readers find them among the recent ones. Only when
//! the journal goes on in its other half must the data file have on the device what was there.

use super::Options;
use super::draft::Draft;
use super::file::OpenFile;
use super::recent::Recent;
use super::schema::State;
use super::shared::Shared;
use super::write::Keep;
use redb::Durability;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// Between two steps in which nothing but old history is removed, so that others get their turn.
const BREATH: Duration = Duration::from_millis(1);

/// The data file's: who may change it, and when the clerk is to.
#[derive(Default)]
pub(super) struct Cabinet {
    filing: Mutex<Filing>,
    due: Mutex<Due>,
    called: Condvar,
    /// The newest revision that the data file has on the device for certain.
    synchronised: AtomicU64,
    /// The revision up to which the journal needs it there.
    wanted: AtomicU64,
}

/// The right to change the data file, of which there is one.
pub(super) struct Filing {
    /// Whether history beyond the bounds is left over from the last step.
    pub(super) trimming: bool,
    /// Whether the data file on the device lacks something that its readers see.
    pub(super) ahead: bool,
    /// When the last commit was that may have left pages in memory: see [`OpenFile::write_cached`].
    pub(super) cached: Option<Instant>,
}

impl Default for Filing {
    fn default() -> Self {
        Self { trimming: true, ahead: false, cached: None }
    }
}

#[derive(Default)]
struct Due {
    at: Option<Instant>,
    /// A step of the clerk that failed: the writer thread has to open the file again.
    failed: Option<redb::Error>,
    closed: bool,
}

impl Cabinet {
    /// Takes the right to change the data file. It is not held while anything else is waited for.
    pub(super) fn open(&self) -> MutexGuard<'_, Filing> {
        self.filing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Has the clerk come after that time at the latest.
    pub(super) fn call(&self, after: Duration) {
        let Some(at) = Instant::now().checked_add(after) else { return };
        let mut due = self.due();
        if due.at.is_none_or(|due| at < due) {
            due.at = Some(at);
            self.called.notify_one();
        }
    }

    /// Has the clerk synchronise the data file, at least up to that revision.
    pub(super) fn want(&self, revision: u64) {
        self.wanted.store(revision, Ordering::Release);
        self.call(Duration::ZERO);
    }

    /// The newest revision that the data file has on the device for certain.
    pub(super) fn synchronised(&self) -> u64 {
        self.synchronised.load(Ordering::Acquire)
    }

    /// Tells that the device has the data file as it is shown.
    pub(super) fn set_synchronised(&self, state: &State) {
        self.synchronised.store(state.revision, Ordering::Release);
    }

    /// What went wrong since it was last asked.
    pub(super) fn take_failure(&self) -> Option<redb::Error> {
        self.due().failed.take()
    }

    /// Sends the clerk home.
    pub(super) fn close(&self) {
        self.due().closed = true;
        self.called.notify_one();
    }

    fn due(&self) -> MutexGuard<'_, Due> {
        self.due.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for something to do; `false` when there will be nothing more.
    fn wait(&self) -> bool {
        let mut due = self.due();
        loop {
            let left = due.at.map(|at| at.saturating_duration_since(Instant::now()));
            due = match left {
                _ if due.closed => return false,
                Some(Duration::ZERO) => {
                    due.at = None;
                    return true;
                }
                Some(left) => {
                    self.called.wait_timeout(due, left).map_or_else(|poison| poison.into_inner().0, |(due, _)| due)
                }
                None => self.called.wait(due).unwrap_or_else(PoisonError::into_inner),
            };
        }
    }
}

impl Filing {
    /// Shows readers of the data file what the journal has, and removes a part of what is too much history.
    pub(super) fn show(
        &mut self,
        file: &OpenFile,
        recent: &Recent,
        options: &Options,
        durability: Durability,
    ) -> Result<State, redb::Error> {
        let events = recent.lacking();
        let mut draft = Draft::begin(file)?;
        draft.change(|tables| events.iter().try_for_each(|event| tables.record(event)))?;
        let changes = events.iter().map(|event| event.changes.len()).sum();
        let mut state = self.trim(&mut draft, options.keep(), changes, options.trim_step)?;
        let lasting = matches!(durability, Durability::Immediate);
        if !draft.is_empty() || (lasting && self.ahead) {
            state = draft.commit(durability)?;
            (self.ahead, self.cached) = (!lasting, Some(Instant::now()));
        }
        // What was committed is shown already, so nobody misses what is forgotten.
        recent.forget_shown(&events);
        Ok(state)
    }

    /// Whether there was nothing to do for some time.
    fn has_settled(&self, shared: &Shared) -> bool {
        let long_ago = self.cached.is_none_or(|commit| commit.elapsed() >= shared.options.settle);
        long_ago && !self.trimming && shared.recent.lacking_bytes() == 0
    }

    /// Leaves nothing to readers that the file does not have.
    fn write_cached(&mut self, file: &OpenFile) -> Result<(), redb::Error> {
        if self.cached.take().is_some() { file.write_cached() } else { Ok(()) }
    }

    /// Removes a part of what is too much history.
    pub(super) fn trim(
        &mut self,
        draft: &mut Draft,
        keep: Keep,
        changes: usize,
        least: usize,
    ) -> Result<State, redb::Error> {
        // Removing more than was added lets history shrink to its bounds while writes go on.
        let steps = least.max(2 * changes).max(1);
        self.trimming = draft.change(|tables| tables.trim(keep, steps))? == steps;
        Ok(draft.state)
    }
}

/// What the clerk's thread does, until the cabinet is closed.
pub(super) fn run(shared: &Shared) {
    let cabinet = &shared.cabinet;
    while cabinet.wait() {
        let mut filing = cabinet.open();
        // Without a file, or after a failure, the writer thread sees to it first.
        let Ok(file) = shared.file() else { continue };
        if cabinet.due().failed.is_some() {
            continue;
        }
        let wanted = cabinet.synchronised() < cabinet.wanted.load(Ordering::Acquire);
        let settled = !wanted && filing.has_settled(shared);
        let done = if settled && !filing.ahead {
            filing.write_cached(&file)
        } else {
            let durability = if wanted || settled { Durability::Immediate } else { Durability::None };
            filing.show(&file, &shared.recent, &shared.options, durability).map(|state| {
                if wanted || settled {
                    cabinet.set_synchronised(&state);
                }
                shared.compact(state.compacted);
            })
        };
        match done {
            Ok(()) if filing.trimming => cabinet.call(BREATH),
            // Who wrote meanwhile found others waiting, and left it to them to call.
            Ok(()) if shared.recent.lacking_bytes() > 0 => cabinet.call(shared.options.draft_time),
            Ok(()) if filing.cached.is_some() => cabinet.call(shared.options.settle),
            Ok(()) => {}
            Err(cause) => {
                cabinet.due().failed = Some(cause);
                shared.bell.notify_one();
            }
        }
    }
}
