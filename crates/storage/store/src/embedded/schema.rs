//! The tables of the data file and their record encodings.
//!
//! The live table holds the current value of each key in key order, so a list is one sequential scan. The log table is
//! an undo log: for each change it holds the replaced entry, which serves reads at past revisions. To replay a change
//! to a watch, the new value is taken from the key's next log record or from the live table. Compaction removes the
//! oldest log records and never touches live data.

use crate::{Entry, Revision};
use bytes::Bytes;
use redb::{ReadableTable, TableDefinition};

/// Maps a key to its created and modified revisions (8 bytes each, big-endian), followed by its value.
pub(super) const LIVE: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("live");
/// Maps (revision, position in the transaction) to a [`Record`].
pub(super) const LOG: TableDefinition<'static, (u64, u32), &[u8]> = TableDefinition::new("log");
/// Indexes the log by key: maps (key, revision) to the position in the transaction.
pub(super) const HISTORY: TableDefinition<'static, (&[u8], u64), u32> = TableDefinition::new("history");
/// Holds the [`State`] under the empty key.
pub(super) const META: TableDefinition<'static, &str, [u64; State::FIELDS]> = TableDefinition::new("meta");

const FORMAT: u64 = 1;

/// Store-wide metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct State {
    pub(super) revision: u64,
    /// The oldest revision that can still be read.
    pub(super) compacted: u64,
    /// Bytes of log records and their index.
    pub(super) history_bytes: u64,
    /// Bytes of live keys and values.
    pub(super) live_bytes: u64,
}

impl State {
    pub(super) const FIELDS: usize = 5;

    pub(super) fn load(meta: &impl ReadableTable<&'static str, [u64; Self::FIELDS]>) -> Result<Self, redb::Error> {
        let Some(fields) = meta.get("")? else { return Ok(Self::default()) };
        let [format, revision, compacted, history_bytes, live_bytes] = fields.value();
        if format != FORMAT {
            return Err(corrupt(&format!("unknown format {format}; this program reads format {FORMAT}")));
        }
        Ok(Self { revision, compacted, history_bytes, live_bytes })
    }

    /// Advances the compacted revision so that at most `max_revisions` past revisions stay readable.
    pub(super) fn compact(&mut self, max_revisions: u64) {
        self.compacted = self.compacted.max(self.revision.saturating_sub(max_revisions));
    }

    /// Returns the total size of live data and history.
    pub(super) fn content_bytes(self) -> u64 {
        self.live_bytes + self.history_bytes
    }

    pub(super) fn encode(self) -> [u64; Self::FIELDS] {
        [FORMAT, self.revision, self.compacted, self.history_bytes, self.live_bytes]
    }
}

const REVISIONS_BYTES: usize = 16;

pub(super) fn encode_live(created: Revision, modified: Revision, value: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(REVISIONS_BYTES + value.len());
    bytes.extend(created.0.to_be_bytes());
    bytes.extend(modified.0.to_be_bytes());
    bytes.extend(value);
    bytes
}

pub(super) fn decode_live(key: Bytes, bytes: &[u8]) -> Result<Entry, redb::Error> {
    let (created, rest) = take_u64(bytes)?;
    let (modified, value) = take_u64(rest)?;
    Ok(Entry { key, value: Bytes::copy_from_slice(value), created: Revision(created), modified: Revision(modified) })
}

/// One change in the log.
pub(super) struct Record {
    pub(super) key: Bytes,
    /// Whether the change was a put.
    pub(super) is_put: bool,
    /// The entry before the change.
    pub(super) previous: Option<Entry>,
}

/// A record starts with one byte of flags and the 4-byte length of its key.
const RECORD_HEADER_BYTES: usize = 5;
const FLAG_PUT: u8 = 1;
const FLAG_HAS_PREVIOUS: u8 = 2;

impl Record {
    pub(super) fn encode(&self) -> Vec<u8> {
        let value_bytes = self.previous.as_ref().map_or(0, |entry| entry.value.len());
        let mut bytes = Vec::with_capacity(RECORD_HEADER_BYTES + self.key.len() + REVISIONS_BYTES + value_bytes);
        bytes
            .push(if self.is_put { FLAG_PUT } else { 0 } | if self.previous.is_some() { FLAG_HAS_PREVIOUS } else { 0 });
        // Keys are limited to far less than 4 GiB.
        bytes.extend((self.key.len() as u32).to_be_bytes());
        bytes.extend(&self.key);
        if let Some(entry) = &self.previous {
            bytes.extend(entry.created.0.to_be_bytes());
            bytes.extend(entry.modified.0.to_be_bytes());
            bytes.extend(&entry.value);
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, redb::Error> {
        let (flags, key, rest) = Self::split(bytes)?;
        let key = Bytes::copy_from_slice(key);
        let previous = if flags & FLAG_HAS_PREVIOUS == 0 { None } else { Some(decode_live(key.clone(), rest)?) };
        Ok(Self { key, is_put: flags & FLAG_PUT != 0, previous })
    }

    /// Decodes only the key of a record.
    pub(super) fn decode_key(bytes: &[u8]) -> Result<&[u8], redb::Error> {
        Ok(Self::split(bytes)?.1)
    }

    fn split(bytes: &[u8]) -> Result<(u8, &[u8], &[u8]), redb::Error> {
        let too_short = || corrupt("a log record is too short");
        let (flags, rest) = bytes.split_first().ok_or_else(too_short)?;
        let (length, rest) = rest.split_first_chunk::<4>().ok_or_else(too_short)?;
        let (key, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize).ok_or_else(too_short)?;
        Ok((*flags, key, rest))
    }
}

/// Returns the accounted size of a log record and its index entry.
pub(super) fn history_cost(record: &[u8], key: &[u8]) -> u64 {
    // `LOG` and `HISTORY` each store a revision (8 bytes) and a position (4 bytes).
    const KEYS_AND_POSITION_BYTES: usize = 8 + 4 + 8 + 4;
    (record.len() + key.len() + KEYS_AND_POSITION_BYTES) as u64
}

/// Returns the accounted size of a live record.
pub(super) fn live_cost(key: &[u8], value: &[u8]) -> u64 {
    (key.len() + REVISIONS_BYTES + value.len()) as u64
}

fn take_u64(bytes: &[u8]) -> Result<(u64, &[u8]), redb::Error> {
    let (number, rest) = bytes.split_first_chunk::<8>().ok_or_else(|| corrupt("an entry is too short"))?;
    Ok((u64::from_be_bytes(*number), rest))
}

pub(super) fn corrupt(message: &str) -> redb::Error {
    redb::Error::Corrupted(message.to_owned())
}
