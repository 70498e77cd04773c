//! Where steps are written: into the journal, which makes them durable at once, or into the data file.

use super::Options;
use super::clerk::Filing;
use super::draft::Draft;
use super::file::{OpenFile, Room};
use super::journal::Journal;
use super::schema::State;
use super::shared::Shared;
use super::stage::Stage;
use super::step::{Group, Mode, Request};
use super::write::Keep;
use redb::Durability;
use std::time::Instant;

/// Changes of history removed in one step when there is no room.
const EMERGENCY_STEP: usize = 16;
/// Bytes that the journal takes before it is looked again whether the data file has room for them.
const LOOK_BYTES: usize = 64 << 10;

pub(super) struct Book {
    pub(super) journal: Journal,
    /// Bytes that the journal may take before the next look.
    credit: usize,
}

impl Book {
    pub(super) fn new(journal: Journal) -> Self {
        Self { journal, credit: 0 }
    }

    /// Whether the journal can take requests: it must have room, and the data file must have some for what it takes.
    pub(super) fn takes(
        &mut self,
        file: &OpenFile,
        shared: &Shared,
        requests: &[Request],
    ) -> Result<bool, redb::Error> {
        let Some(bytes) = requests.iter().map(Request::journal_bytes).sum::<Option<usize>>() else { return Ok(false) };
        let lacking = shared.recent.lacking_bytes();
        if lacking > shared.options.queue_bytes {
            return Ok(false);
        }
        if self.credit < bytes || lacking == 0 {
            self.credit = LOOK_BYTES.max(bytes);
            // What is acknowledged must fit later, also if all that the journal has is to be applied again.
            if !file.has_room(self.journal.len() + self.credit as u64, self.journal.missing_bytes()) {
                self.credit = 0;
                return Ok(false);
            }
        }
        if !self.journal.has_room(bytes, shared.cabinet.synchronised()).map_err(redb::Error::Io)? {
            return Ok(false);
        }
        self.credit -= bytes;
        Ok(true)
    }

    /// Makes requests durable, and tells whether there is more history to give up. After an error nobody knows what
    /// became of them, and the data file has to be opened again.
    pub(super) fn write(
        &mut self,
        file: &OpenFile,
        shared: &Shared,
        requests: &[Request],
        mode: Mode,
        group: &mut Group,
    ) -> Result<bool, redb::Error> {
        file.expect(if mode == Mode::Deletion { Room::Scarce } else { Room::Ample });
        if mode == Mode::Ordinary && self.takes(file, shared, requests)? {
            return self.note(file, shared, requests, group).map(|()| false);
        }
        let mut filing = shared.cabinet.open();
        // The clerk may just have synchronised what the journal waited for.
        if mode == Mode::Ordinary && self.takes(file, shared, requests)? {
            drop(filing);
            return self.note(file, shared, requests, group).map(|()| false);
        }
        if shared.recent.lacking_bytes() > 0 {
            // Who reads sees either what was before these requests, or what is after them.
            shared.compact(filing.show(file, &shared.recent, &shared.options, Durability::None)?.compacted);
        }
        let state = self.write_through(&mut filing, file, shared, requests, mode, group)?;
        shared.compact(state.compacted);
        if filing.trimming {
            shared.cabinet.call(shared.options.draft_time);
        }
        Ok(filing.trimming)
    }

    /// Makes requests durable in the journal, which takes them.
    pub(super) fn note(
        &mut self,
        file: &OpenFile,
        shared: &Shared,
        requests: &[Request],
        group: &mut Group,
    ) -> Result<(), redb::Error> {
        let before = shared.hub.revision();
        let mut stage = Stage::new(file, &shared.recent, before);
        for request in requests {
            group.apply(request, |txn| stage.apply(txn))?;
        }
        let Some(newest) = group.last_revision else { return Ok(()) };
        if self.journal.append(before.0, &group.transactions).map_err(redb::Error::Io)? {
            shared.cabinet.want(before.0);
        }
        let Options { draft_time, draft_bytes, history_revisions, .. } = shared.options;
        let (lacked, lacks) = shared.recent.add(&group.events);
        shared.compact(newest.saturating_sub(history_revisions));
        if lacks >= draft_bytes && lacked < draft_bytes {
            shared.cabinet.call(Default::default());
        } else if lacked == 0 {
            shared.cabinet.call(draft_time);
        }
        Ok(())
    }

    /// Makes requests durable in the data file, and everything that the journal has.
    fn write_through(
        &mut self,
        filing: &mut Filing,
        file: &OpenFile,
        shared: &Shared,
        requests: &[Request],
        mode: Mode,
        group: &mut Group,
    ) -> Result<State, redb::Error> {
        let scarce = matches!(mode, Mode::Emergency | Mode::Deletion);
        let mut draft = Draft::begin(file)?;
        draft.change(|tables| {
            if scarce {
                tables.without_history();
            }
            requests.iter().try_for_each(|request| match request {
                Request::Compact { revision, .. } => {
                    group.compact(*revision, &mut tables.state);
                    Ok(())
                }
                request => group.apply(request, |txn| tables.apply(txn)),
            })
        })?;
        let changes = group.events.iter().map(|event| event.changes.len()).sum();
        let options = &shared.options;
        let (keep, least) = match scarce {
            true => (Keep { revisions: 0, bytes: 0 }, EMERGENCY_STEP),
            false => (options.keep(), options.trim_step),
        };
        let mut state = filing.trim(&mut draft, keep, changes, least)?;
        if !draft.is_empty() || (mode == Mode::Lasting && (filing.ahead || self.journal.is_ahead())) {
            let _closed = shared.recent.familiar.close();
            state = draft.commit(Durability::Immediate)?;
            (filing.ahead, filing.cached) = (false, Some(Instant::now()));
            shared.cabinet.call(options.settle);
            shared.cabinet.set_synchronised(&state);
            self.journal.restart();
            if scarce {
                self.journal.release().map_err(redb::Error::Io)?;
            }
        }
        Ok(state)
    }
}
