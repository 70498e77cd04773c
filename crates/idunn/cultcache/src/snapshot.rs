//! What a file held at one moment.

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
    pub(crate) found: Option<Generation>,
}

/// Tells one generation of a file from the next. It stays open, so that no later one gets the number of its inode.
#[derive(Clone, Debug)]
pub(crate) struct Generation {
    _open: Arc<File>,
    metadata: Metadata,
}

impl Generation {
    pub(crate) fn of(file: File) -> io::Result<Self> {
        let metadata = file.metadata()?;
        Ok(Self { _open: Arc::new(file), metadata })
    }

    /// Whether a directory entry with this metadata is still this generation, untouched.
    pub(crate) fn is(&self, found: &Metadata) -> bool {
        let print = |of: &Metadata| (of.dev(), of.ino(), of.len(), of.mtime(), of.mtime_nsec());
        // Without a name it was removed, even if a mount of the file alone still shows it.
        found.nlink() > 0 && print(&self.metadata) == print(found)
    }
}

/// A record that this program cannot read. It stays in the file as it is.
#[derive(Debug, thiserror::Error)]
#[error("the record {id} cannot be read")]
pub struct Unreadable {
    /// Which one.
    pub id: Id,
    /// Why not.
    pub source: DecodeError,
}

/// The records of one type.
#[derive(Debug)]
pub struct Listing<R> {
    /// Those that can be read, by key.
    pub records: BTreeMap<String, R>,
    /// The others.
    pub unreadable: Vec<Unreadable>,
}

impl Snapshot {
    /// Reads a file's bytes that came by another way than a path.
    ///
    /// # Errors
    /// When they are not those of a CultCache file.
    pub fn parse(bytes: &[u8]) -> Result<Self, FormatError> {
        Ok(Self { contents: Contents::parse(bytes)?, found: None })
    }

    /// Reads one record.
    ///
    /// # Errors
    /// When there is one, but this program cannot read it.
    pub fn get<R: Record>(&self, key: &str) -> Result<Option<R>, Unreadable> {
        let id = Id { kind: R::TYPE.to_owned(), key: key.to_owned() };
        let Some(raw) = self.contents.records.get(&id) else { return Ok(None) };
        let stored = Stored { schema: &raw.schema, payload: &raw.payload };
        stored.read().map(Some).map_err(|source| Unreadable { id, source })
    }

    /// Reads all records of a type.
    #[must_use]
    pub fn list<R: Record>(&self) -> Listing<R> {
        let mut listing = Listing { records: BTreeMap::new(), unreadable: Vec::new() };
        let first = Id { kind: R::TYPE.to_owned(), key: String::new() };
        for (id, raw) in self.contents.records.range(first..).take_while(|(id, _)| id.kind == R::TYPE) {
            match (Stored { schema: &raw.schema, payload: &raw.payload }).read() {
                Ok(record) => drop(listing.records.insert(id.key.clone(), record)),
                Err(source) => listing.unreadable.push(Unreadable { id: id.clone(), source }),
            }
        }
        listing
    }

    /// The records of other types than these, which another program or a newer one wrote.
    pub fn other_than<'a>(&'a self, types: &'a [&str]) -> impl Iterator<Item = &'a Id> {
        self.contents.records.keys().filter(|id| !types.contains(&id.kind.as_str()))
    }

    /// The user that owns the file, or `None` when there is no file.
    #[must_use]
    pub fn owner(&self) -> Option<u32> {
        self.found.as_ref().map(|generation| generation.metadata.uid())
    }

    /// Begins a change of what this snapshot holds.
    #[must_use]
    pub fn change(&self) -> Change<'_> {
        Change::new(self)
    }
}
