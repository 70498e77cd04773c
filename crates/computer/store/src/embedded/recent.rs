//! What was written since the data file was last shown to its readers: they find it here until then.

use super::familiar::{Familiar, Known};
use super::file::OpenFile;
use super::read::{Failure, Snapshot};
use crate::watch::Event;
use crate::{Change, Entry, Error, KeyRange, Revision};
use bytes::Bytes;
use std::collections::btree_map::Entry as Place;
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Bound, Deref};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};
use tokio::sync::watch;

/// Entries as they are now, `None` for those that are gone, in the order of their keys.
pub(super) type Writes = VecDeque<(Bytes, Option<Entry>)>;

/// Newer than every snapshot of the data file, or the same.
pub(super) struct Recent {
    /// What need not be looked up in either.
    pub(super) familiar: Familiar,
    state: RwLock<State>,
    /// The newest revision that the data file shows of those that were here.
    shown: watch::Sender<Revision>,
}

#[derive(Default)]
pub(super) struct State {
    revision: Revision,
    /// With the revision that made them what they are.
    entries: BTreeMap<Bytes, (Revision, Option<Entry>)>,
    /// What the data file lacks, oldest first.
    events: Vec<Arc<Event>>,
    /// Bytes of `events`.
    bytes: usize,
}

impl Recent {
    pub(super) fn new(familiar_bytes: usize) -> Self {
        Self { familiar: Familiar::new(familiar_bytes), state: RwLock::default(), shown: watch::Sender::default() }
    }

    /// Adds what durable transactions changed, and tells how many bytes of changes the data file lacks before and after.
    pub(super) fn add(&self, events: &[Arc<Event>]) -> (usize, usize) {
        let mut state = self.write();
        let before = state.bytes;
        self.familiar.forget(events.iter().flat_map(|event| event.changes.iter().map(Change::key)));
        for event in events {
            state.revision = event.revision;
            state.bytes += event.bytes;
            state.events.push(event.clone());
            for change in &event.changes {
                state.entries.insert(change.key().clone(), (event.revision, change.entry().cloned()));
            }
        }
        (before, state.bytes)
    }

    /// What the data file lacks, oldest first.
    pub(super) fn lacking(&self) -> Vec<Arc<Event>> {
        self.read().events.clone()
    }

    /// Bytes of changes that the data file lacks.
    pub(super) fn lacking_bytes(&self) -> usize {
        self.read().bytes
    }

    /// Forgets what the data file shows by now.
    pub(super) fn forget_shown(&self, events: &[Arc<Event>]) {
        let Some(newest) = events.last().map(|event| event.revision) else { return };
        let mut state = self.write();
        let mut old = Vec::new();
        for change in events.iter().flat_map(|event| &event.changes) {
            if let Place::Occupied(place) = state.entries.entry(change.key().clone())
                && place.get().0 <= newest
            {
                old.push(place.remove_entry());
            }
        }
        let shown = state.events.partition_point(|event| event.revision <= newest);
        let shown: Vec<_> = state.events.drain(..shown).collect();
        state.bytes -= shown.iter().map(|event| event.bytes).sum::<usize>();
        let live = self.familiar.renew();
        drop(state);
        self.shown.send_replace(newest);
        // Where nobody waits.
        drop((old, shown, live));
    }

    /// Forgets everything, which the data file must show at the latest when `show` is done. Nobody begins to read
    /// meanwhile.
    pub(super) fn forget<T>(&self, show: impl FnOnce() -> T) -> T {
        let mut state = self.write();
        let shown = show();
        let revision = state.revision;
        self.familiar.clear();
        let old = std::mem::take(&mut *state);
        state.revision = revision;
        drop(state);
        self.shown.send_replace(revision);
        drop(old);
        shown
    }

    /// What is known of a key without the data file.
    pub(super) fn get(&self, key: &[u8]) -> Known {
        match self.familiar.get(key) {
            Known::Unknown(turn) => {
                let known = self.read().entries.get(key).map(|(_, entry)| entry.clone());
                known.map_or(Known::Unknown(turn), Known::Entry)
            }
            known => known,
        }
    }

    /// The entry of a key, wherever it is; `file` tells which data file is open now.
    pub(super) fn find<File: Deref<Target = OpenFile>>(
        &self,
        file: impl FnOnce() -> Result<File, Error>,
        key: &[u8],
    ) -> Result<Option<Entry>, Failure> {
        let turn = match self.get(key) {
            Known::Entry(entry) => return Ok(entry),
            Known::Unknown(turn) => turn,
        };
        // Only now: what was forgotten above is in the data file as it is shown since.
        let live = match self.familiar.live() {
            Ok(live) => live,
            Err(turn) => {
                // Asked for in that turn, or else an old one could be kept.
                let live = Arc::new(Snapshot::open(&*file().map_err(Failure::Answer)?)?.live()?);
                self.familiar.keep(turn, live.clone());
                live
            }
        };
        let entry = live.get(key)?;
        self.familiar.put(turn, key, entry.as_ref());
        Ok(entry)
    }

    /// Held by who takes a snapshot of the data file to read it together with what is here.
    pub(super) fn read(&self) -> RwLockReadGuard<'_, State> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until the data file has what was written up to now; `call` has it brought up to that.
    pub(super) async fn shown(&self, call: impl FnOnce()) {
        let mut shown = self.shown.subscribe();
        let wanted = {
            let state = self.read();
            if state.events.is_empty() {
                return;
            }
            state.revision
        };
        call();
        // The sender lives as long as `self`.
        let _ = shown.wait_for(|shown| *shown >= wanted).await;
    }

    fn write(&self) -> RwLockWriteGuard<'_, State> {
        self.state.write().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    /// A snapshot of the data file with what is here of a range.
    pub(super) fn snapshot(&self, file: &OpenFile, range: &KeyRange) -> Result<Snapshot, Failure> {
        let mut snapshot = Snapshot::open(file)?;
        if !self.entries.is_empty() {
            snapshot.add(self.revision, self.range(range));
        }
        Ok(snapshot)
    }

    fn range(&self, range: &KeyRange) -> Writes {
        if range.is_empty() {
            return Writes::new();
        }
        let end = range.end.as_ref().map_or(Bound::Unbounded, Bound::Excluded);
        let found = self.entries.range::<Bytes, _>((Bound::Included(&range.start), end));
        found.map(|(key, (_, entry))| (key.clone(), entry.clone())).collect()
    }
}
