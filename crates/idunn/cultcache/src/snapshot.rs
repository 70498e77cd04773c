//! An in-memory copy of a CultCache file, which stores typed structs (*records*) by type and key.
//!
//! `File::read` returns a snapshot. Records are decoded on access, so one undecodable record does not hide the others.

use crate::change::Change;
use crate::format::{Contents, FormatError, Id};
use crate::record::{DecodeError, Record, Stored};
use std::collections::BTreeMap;
use std::fs::{File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::sync::Arc;

/// All records of a file at one moment.
#[derive(Clone, Debug, Default)]
pub struct Snapshot {
    pub(crate) contents: Contents,
    /// `None` if the file did not exist or the snapshot was parsed from memory.
    pub(crate) generation: Option<Generation>,
}

/// Identifies one version of a file. The file is kept open so that its inode number cannot be reused.
#[derive(Clone, Debug)]
pub(crate) struct Generation {
    _file: Arc<File>,
    metadata: Metadata,
}

impl Generation {
    pub(crate) fn from_file(file: File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self { _file: Arc::new(file), metadata })
    }

    /// Returns whether `current` describes this version of the file, unmodified.
    pub(crate) fn matches(&self, current: &Metadata) -> bool {
        let fingerprint = |metadata: &Metadata| {
            (metadata.dev(), metadata.ino(), metadata.len(), metadata.mtime(), metadata.mtime_nsec())
        };
        // A link count of zero means that the file was deleted, even if a bind mount still exposes it.
        current.nlink() > 0 && fingerprint(&self.metadata) == fingerprint(current)
    }
}

/// A record that this program cannot decode. It is preserved in the file.
#[derive(Debug, thiserror::Error)]
#[error("the record {id} cannot be read")]
pub struct Unreadable {
    /// The record's ID.
    pub id: Id,
    /// The underlying error.
    pub source: DecodeError,
}

/// The records of one type.
#[derive(Debug)]
pub struct Listing<R> {
    /// The decoded records, by key.
    pub records: BTreeMap<String, R>,
    /// The records that failed to decode.
    pub unreadable: Vec<Unreadable>,
}

impl Snapshot {
    /// Parses a file from memory.
    ///
    /// # Errors
    /// If `bytes` is not a valid CultCache file.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(Self { contents: Contents::parse(bytes)?, generation: None })
    }

    /// Reads one record.
    pub fn get<R: Record>(&self, key: &str) -> Result<Option<R>, Unreadable> {
        let id = Id { kind: R::TYPE.to_owned(), key: key.to_owned() };
        let Some(raw) = self.contents.records.get(&id) else { return Ok(None) };
        let stored = Stored { schema: &raw.schema, payload: &raw.payload };
        stored.read().map(Some).map_err(|source| Unreadable { id, source })
    }

    /// Reads all records of a type.
    pub fn list<R: Record>(&self) -> Listing<R> {
        let mut listing = Listing { records: BTreeMap::new(), unreadable: Vec::new() };
        let range_start = Id { kind: R::TYPE.to_owned(), key: String::new() };
        for (id, raw) in self.contents.records.range(range_start..).take_while(|(id, _)| id.kind == R::TYPE) {
            match (Stored { schema: &raw.schema, payload: &raw.payload }).read() {
                Ok(record) => drop(listing.records.insert(id.key.clone(), record)),
                Err(source) => listing.unreadable.push(Unreadable { id: id.clone(), source }),
            }
        }
        listing
    }

    /// Returns the IDs of records whose type is not in `types`, such as those written by a newer program.
    pub fn other_than<'a>(&'a self, types: &'a [&str]) -> impl Iterator<Item = &'a Id> {
        self.contents.records.keys().filter(|id| !types.contains(&id.kind.as_str()))
    }

    /// Whether the snapshot was read from an existing file.
    pub fn file_exists(&self) -> bool {
        self.generation.is_some()
    }

    /// The user that owns the file, or `None` when there is no file.
    pub fn owner(&self) -> Option<u32> {
        self.generation.as_ref().map(|generation| generation.metadata.uid())
    }

    /// Begins a change based on this snapshot.
    pub fn change(&self) -> Change<'_> {
        Change::new(self)
    }
}
