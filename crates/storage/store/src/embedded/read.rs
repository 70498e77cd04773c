//! Snapshot reads, at the current or at a past revision.
//!
//! The embedded store's redb file has three data tables. `LIVE` holds the current entry of each key. `LOG` is an undo
//! log: it maps (revision, position in the transaction) to the entry that the change replaced. `HISTORY` indexes that
//! log by (key, revision). A key's value at a past revision is therefore the entry that its next change replaced, or
//! the live entry if it has not changed since. A range read at the current revision also merges in an overlay of the
//! writes that have not been flushed to the file yet.

use super::file::{OpenFile, ReaderGuard};
use super::memtable::Writes;
use super::schema::{HISTORY, LIVE, LOG, META, Record, State, corrupt, decode_live};
use crate::watch::{Chunk, Event};
use crate::{Change, Entry, Error, KeyRange, Revision};
use bytes::Bytes;
use redb::{OwnedRange, ReadOnlyTable, ReadTransaction, ReadableDatabase, ReadableTable};
use std::iter::Peekable;
use std::ops::Bound;
use std::sync::Arc;

/// A read error: either one to return to the caller as is, or a redb error that may be retried.
pub(super) enum ReadError {
    Store(Error),
    File(redb::Error),
}

impl<E: Into<redb::Error>> From<E> for ReadError {
    fn from(cause: E) -> Self {
        Self::File(cause.into())
    }
}

/// A consistent view of the store. Drop it promptly: redb cannot reuse its pages while it exists.
pub(super) struct Snapshot {
    txn: ReadTransaction,
    pub(super) state: State,
    /// Unflushed writes to the range being read.
    overlay: Writes,
    reader: ReaderGuard,
}

impl Snapshot {
    pub(super) fn open(file: &OpenFile) -> Result<Self, ReadError> {
        let txn = file.db.begin_read()?;
        let state = State::load(&txn.open_table(META)?)?;
        Ok(Self { txn, state, overlay: Writes::new(), reader: file.reader() })
    }

    /// Overlays unflushed writes up to `revision`.
    pub(super) fn set_overlay(&mut self, revision: Revision, writes: Writes) {
        self.state.revision = self.state.revision.max(revision.0);
        self.overlay = writes;
    }

    /// Checks that `at` is readable. Returns it if it is a past revision, and `None` if it is the newest.
    pub(super) fn check_revision(&self, at: Option<Revision>) -> Result<Option<u64>, ReadError> {
        let Some(requested) = at else { return Ok(None) };
        let (newest, oldest) = (Revision(self.state.revision), Revision(self.state.compacted));
        if requested > newest {
            return Err(ReadError::Store(Error::Future { requested, newest }));
        }
        if requested < oldest {
            return Err(ReadError::Store(Error::Compacted { requested, oldest }));
        }
        Ok((requested < newest).then_some(requested.0))
    }

    pub(super) fn get(&self, key: &[u8], at: Option<Revision>) -> Result<Option<Entry>, ReadError> {
        if let Some(at) = self.check_revision(at)? {
            let history = self.txn.open_table(HISTORY)?;
            let next_change = history.range((key, at + 1)..=(key, u64::MAX))?.next();
            if let Some(next_change) = next_change {
                let (history_key, position) = next_change?;
                let log = self.txn.open_table(LOG)?;
                return Ok(read_record(&log, history_key.value().1, position.value())?.previous);
            }
        }
        Ok(self.live()?.get(key)?)
    }

    /// Opens the live table. The handle may outlive the snapshot.
    pub(super) fn live(&self) -> Result<LiveTable, ReadError> {
        Ok(LiveTable { table: self.txn.open_table(LIVE)?, _reader: self.reader.clone() })
    }

    pub(super) fn range(&self, range: &KeyRange, at: Option<Revision>) -> Result<Scan, ReadError> {
        let history_cursor = match self.check_revision(at)? {
            None => None,
            Some(at) => {
                let start = Bound::Included((&range.start[..], 0));
                let end = range.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded((&end[..], 0)));
                let changes = self.txn.open_table(HISTORY)?.range_owned((start, end))?.peekable();
                Some(HistoryCursor { at, changes, log: self.txn.open_table(LOG)? })
            }
        };
        let end = range.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        let live = self.txn.open_table(LIVE)?.range_owned((Bound::Included(&range.start[..]), end))?.peekable();
        Ok(Scan { live, history_cursor, overlay: self.overlay.clone(), _reader: self.reader.clone() })
    }

    /// Reads complete transactions after revision `after`, stopping once `max_changes` is reached.
    pub(super) fn changes_after(&self, after: Revision, max_changes: usize) -> Result<Chunk, ReadError> {
        const MAX_CHUNK_BYTES: usize = 1 << 20;
        self.check_revision(Some(after))?;
        let log = self.txn.open_table(LOG)?;
        let history = self.txn.open_table(HISTORY)?;
        let live = self.live()?;
        let mut events = Vec::new();
        let mut pending_txn: (u64, Vec<Change>) = (0, Vec::new());
        let (mut count, mut bytes) = (0, 0);
        for item in log.range((after.0 + 1, 0)..)? {
            let (log_key, record_bytes) = item?;
            let revision = log_key.value().0;
            if revision != pending_txn.0 {
                if count >= max_changes || bytes >= MAX_CHUNK_BYTES {
                    let through = Revision(pending_txn.0);
                    push_event(&mut events, pending_txn);
                    return Ok(Chunk { events, through });
                }
                push_event(&mut events, std::mem::replace(&mut pending_txn, (revision, Vec::new())));
            }
            count += 1;
            bytes += record_bytes.value().len();
            pending_txn.1.push(reconstruct_change(
                revision,
                Record::decode(record_bytes.value())?,
                &history,
                &log,
                &live,
            )?);
        }
        push_event(&mut events, pending_txn);
        Ok(Chunk { events, through: Revision(self.state.revision) })
    }
}

/// The live entries of one committed state.
pub(super) struct LiveTable {
    table: ReadOnlyTable<&'static [u8], &'static [u8]>,
    _reader: ReaderGuard,
}

impl LiveTable {
    pub(super) fn get(&self, key: &[u8]) -> Result<Option<Entry>, redb::Error> {
        let found = self.table.get(key)?;
        found.map(|bytes| decode_live(Bytes::copy_from_slice(key), bytes.value())).transpose()
    }
}

fn push_event(events: &mut Vec<Arc<Event>>, (revision, changes): (u64, Vec<Change>)) {
    if !changes.is_empty() {
        events.push(Arc::new(Event::new(Revision(revision), changes)));
    }
}

type Log = ReadOnlyTable<(u64, u32), &'static [u8]>;
type History = ReadOnlyTable<(&'static [u8], u64), u32>;

/// Reconstructs a change from its log record. The new value is in the key's next record, or else in the live table.
fn reconstruct_change(
    revision: u64,
    change: Record,
    history: &History,
    log: &Log,
    live: &LiveTable,
) -> Result<Change, redb::Error> {
    let Record { key, is_put, previous } = change;
    if !is_put {
        let previous = previous.ok_or_else(|| corrupt("a delete record in the log has no previous entry"))?;
        return Ok(Change::Delete { previous });
    }
    let next = history.range((&key[..], revision + 1)..=(&key[..], u64::MAX))?.next();
    let entry = match next {
        Some(next) => {
            let (history_key, position) = next?;
            read_record(log, history_key.value().1, position.value())?.previous
        }
        None => live.get(&key)?,
    };
    let entry = entry.ok_or_else(|| corrupt("a value in the log is missing"))?;
    Ok(Change::Put { entry, previous })
}

fn read_record(log: &Log, revision: u64, position: u32) -> Result<Record, redb::Error> {
    let bytes = log.get((revision, position))?.ok_or_else(|| corrupt("a log record is missing"))?;
    Record::decode(bytes.value())
}

/// A range being read in key order. It owns its snapshot and can move between threads.
pub(super) struct Scan {
    live: Peekable<OwnedRange<&'static [u8], &'static [u8]>>,
    history_cursor: Option<HistoryCursor>,
    /// Unflushed writes, which override entries of the live table.
    overlay: Writes,
    _reader: ReaderGuard,
}

/// Iterates over the history index alongside the live table, to undo the changes made after revision `at`.
struct HistoryCursor {
    at: u64,
    /// The changes of each key, oldest first.
    changes: Peekable<OwnedRange<(&'static [u8], u64), u32>>,
    log: Log,
}

impl Scan {
    /// Reads until `entries` has `count` items. Returns `false` if the range ends first.
    pub(super) fn read_to(&mut self, entries: &mut Vec<Entry>, count: usize) -> Result<bool, ReadError> {
        while entries.len() < count {
            match self.next_entry()? {
                Some(entry) => entries.push(entry),
                None => return Ok(false),
            }
        }
        Ok(true)
    }

    /// Counts the remaining entries. At the newest revision this does not decode them.
    pub(super) fn count(mut self) -> Result<usize, ReadError> {
        let mut count = 0;
        if self.history_cursor.is_some() {
            while self.next_entry()?.is_some() {
                count += 1;
            }
            return Ok(count);
        }
        for item in self.live {
            item?;
            count += 1;
        }
        Ok(count)
    }

    /// Returns the next entry. At a past revision, this merges the live table with the history index in key order.
    fn next_entry(&mut self) -> Result<Option<Entry>, ReadError> {
        loop {
            let Some(history_cursor) = &mut self.history_cursor else { return self.next_newest() };
            let live_key = match self.live.peek() {
                Some(Ok((key, _))) => Some(Bytes::copy_from_slice(key.value())),
                Some(Err(_)) => return self.next_live(),
                None => None,
            };
            let changed_key = match history_cursor.changes.peek() {
                Some(Ok((key, _))) if live_key.as_ref().is_none_or(|live| key.value().0 <= &live[..]) => {
                    Bytes::copy_from_slice(key.value().0)
                }
                Some(Ok(_)) | None => return self.next_live(),
                Some(Err(_)) => {
                    history_cursor.changes.next().transpose()?;
                    continue;
                }
            };
            if let Some(past_state) = history_cursor.undo(&changed_key)? {
                if live_key.as_ref() == Some(&changed_key) {
                    self.live.next().transpose()?;
                }
                if past_state.is_some() {
                    return Ok(past_state);
                }
            } else if live_key.as_ref() == Some(&changed_key) {
                return self.next_live();
            }
        }
    }

    /// Returns the next entry at the current revision, by merging the overlay with the live table.
    fn next_newest(&mut self) -> Result<Option<Entry>, ReadError> {
        while let Some((key, _)) = self.overlay.front() {
            match self.live.peek() {
                Some(Ok((live, _))) if live.value() < &key[..] => return self.next_live(),
                Some(Ok((live, _))) if live.value() == &key[..] => drop(self.live.next().transpose()?),
                Some(Err(_)) => return self.next_live(),
                Some(Ok(_)) | None => {}
            }
            if let Some((_, Some(entry))) = self.overlay.pop_front() {
                return Ok(Some(entry));
            }
        }
        self.next_live()
    }

    fn next_live(&mut self) -> Result<Option<Entry>, ReadError> {
        let Some(item) = self.live.next() else { return Ok(None) };
        let (key, bytes) = item?;
        Ok(Some(decode_live(Bytes::copy_from_slice(key.value()), bytes.value())?))
    }
}

impl HistoryCursor {
    /// Consumes all changes to `key`. Returns `None` if the key has not changed since revision `self.at`. Otherwise
    /// returns its state at that revision, where `Some(None)` means that it did not exist.
    fn undo(&mut self, key: &[u8]) -> Result<Option<Option<Entry>>, ReadError> {
        let mut past_state = None;
        while let Some(item) =
            self.changes.next_if(|item| item.as_ref().map_or(true, |(history_key, _)| history_key.value().0 == key))
        {
            let (history_key, position) = item?;
            let revision = history_key.value().1;
            if past_state.is_none() && revision > self.at {
                past_state = Some(read_record(&self.log, revision, position.value())?.previous);
            }
        }
        Ok(past_state)
    }
}
