//! Writes to the tables of one redb transaction.
//!
//! The embedded store keeps the current entry of each key in `live`. For every change, it adds the replaced entry to
//! the undo log, `log`, under (revision, position in the transaction). `history` indexes that log by key. The last two
//! tables serve reads at past revisions, back to `state.compacted`, the oldest readable revision.

use super::evaluate::{StateView, evaluate};
use super::schema::{HISTORY, LIVE, LOG, Record, State, decode_live, encode_live, history_cost, live_cost};
use crate::watch::Event;
use crate::{Change, Commit, Entry, KeyRange, Revision, Txn};
use bytes::Bytes;
use redb::{ReadableTable, Table, WriteTransaction};
use std::ops::Bound;

/// The tables of a write transaction, and the metadata to commit with them.
pub(super) struct Tables<'txn> {
    live: Table<'txn, &'static [u8], &'static [u8]>,
    log: Table<'txn, (u64, u32), &'static [u8]>,
    history: Table<'txn, (&'static [u8], u64), u32>,
    pub(super) state: State,
    log_changes: bool,
}

/// Limits on retained history.
#[derive(Clone, Copy, Debug)]
pub(super) struct Retention {
    pub(super) revisions: u64,
    pub(super) bytes: u64,
}

impl<'txn> Tables<'txn> {
    pub(super) fn open(txn: &'txn WriteTransaction, state: State) -> Result<Self, redb::Error> {
        Ok(Self {
            live: txn.open_table(LIVE)?,
            log: txn.open_table(LOG)?,
            history: txn.open_table(HISTORY)?,
            state,
            log_changes: true,
        })
    }

    /// Stops recording history, to save disk space. After the next change, only the newest revision is readable.
    pub(super) fn disable_history(&mut self) {
        self.log_changes = false;
    }

    /// Applies a validated transaction. Returns its outcome and its watch event.
    pub(super) fn apply(&mut self, txn: &Txn) -> Result<(Commit, Option<Event>), redb::Error> {
        let (commit, event) = evaluate(txn, Revision(self.state.revision), self)?;
        if let Some(event) = &event {
            self.record(event)?;
        }
        Ok((commit, event))
    }

    /// Writes the changes of an already evaluated transaction.
    pub(super) fn record(&mut self, event: &Event) -> Result<(), redb::Error> {
        for (position, change) in event.changes.iter().enumerate() {
            let key = change.key();
            let is_put = match change {
                Change::Put { entry, .. } => {
                    self.live.insert(&key[..], &encode_live(entry.created, entry.modified, &entry.value)[..])?;
                    self.state.live_bytes += live_cost(key, &entry.value);
                    true
                }
                Change::Delete { .. } => {
                    self.live.remove(&key[..])?;
                    false
                }
            };
            let previous = change.previous();
            let bytes = previous.map_or(0, |entry| live_cost(&entry.key, &entry.value));
            self.state.live_bytes = self.state.live_bytes.saturating_sub(bytes);
            let record = Record { key: key.clone(), is_put, previous: previous.cloned() };
            self.append(event.revision, position, &record)?;
        }
        self.state.revision = event.revision.0;
        if !self.log_changes {
            self.state.compacted = event.revision.0;
        }
        Ok(())
    }

    fn append(&mut self, revision: Revision, position: usize, record: &Record) -> Result<(), redb::Error> {
        if !self.log_changes {
            return Ok(());
        }
        let position = u32::try_from(position)
            .map_err(|_| redb::Error::Io(std::io::Error::other("a transaction changes more than 2^32 keys")))?;
        let bytes = record.encode();
        self.state.history_bytes += history_cost(&bytes, &record.key);
        self.log.insert((revision.0, position), &bytes[..])?;
        self.history.insert((&record.key[..], revision.0), position)?;
        Ok(())
    }

    /// Removes up to `max_records` log records that are compacted or exceed `retention`, and returns their number. The
    /// newest revision always stays readable.
    pub(super) fn trim(&mut self, retention: Retention, max_records: usize) -> Result<usize, redb::Error> {
        self.state.compact(retention.revisions);
        let mut removed = 0;
        while removed < max_records {
            let Some(oldest) = self.log.first()? else { break };
            let (revision, position) = oldest.0.value();
            if revision > self.state.compacted && self.state.history_bytes <= retention.bytes {
                break;
            }
            let key = Bytes::copy_from_slice(Record::decode_key(oldest.1.value())?);
            let cost = history_cost(oldest.1.value(), &key);
            drop(oldest);
            self.log.remove((revision, position))?;
            self.history.remove((&key[..], revision))?;
            self.state.history_bytes = self.state.history_bytes.saturating_sub(cost);
            self.state.compacted = self.state.compacted.max(revision);
            removed += 1;
        }
        Ok(removed)
    }
}

impl StateView for Tables<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Entry>, redb::Error> {
        self.live.get(&key[..])?.map(|bytes| decode_live(key.clone(), bytes.value())).transpose()
    }

    fn range(&self, range: &KeyRange) -> Result<Vec<Entry>, redb::Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let end = range.end.as_ref().map_or(Bound::Unbounded, |end| Bound::Excluded(&end[..]));
        let found = self.live.range((Bound::Included(&range.start[..]), end))?;
        found
            .map(|item| {
                let (key, bytes) = item?;
                decode_live(Bytes::copy_from_slice(key.value()), bytes.value())
            })
            .collect()
    }
}
