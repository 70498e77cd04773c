//! Changes of several records at once, which hold only if nobody else changed them meanwhile.

use crate::file::CommitError;
use crate::format::{Contents, Id, Raw};
use crate::record::{EncodeError, Record, encode};
use crate::snapshot::{Snapshot, Unreadable};
use std::collections::BTreeMap;

/// A change that [`File::commit`](crate::File::commit) does whole or not at all.
///
/// It depends on every record that it names: if one is no longer what the snapshot holds, nothing changes.
#[derive(Clone)]
pub struct Change<'a> {
    snapshot: &'a Snapshot,
    edits: BTreeMap<Id, Edit>,
}

#[derive(Clone)]
enum Edit {
    Keep,
    Put { schema: &'static str, payload: Vec<u8> },
    Remove,
}

/// Why a record cannot be part of a change.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// What is there cannot be read, and is not lost by writing over it.
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    /// The new value cannot be written.
    #[error(transparent)]
    Encode(#[from] EncodeError),
}

impl<'a> Change<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Self {
        Self { snapshot, edits: BTreeMap::new() }
    }

    /// Sets a record, whether there is one or not.
    ///
    /// # Errors
    /// When the value cannot be written, or the present one cannot be read.
    pub fn put<R: Record>(&mut self, key: &str, record: &R) -> Result<(), ChangeError> {
        let payload = encode(record)?;
        self.edit::<R>(key, Edit::Put { schema: R::SCHEMA, payload })
    }

    /// Removes a record, if there is one.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn remove<R: Record>(&mut self, key: &str) -> Result<(), ChangeError> {
        self.edit::<R>(key, Edit::Remove)
    }

    /// Demands that a record is still as the snapshot has it, or still absent, unless the change sets or removes it.
    pub fn expect<R: Record>(&mut self, key: &str) {
        self.edits.entry(Id { kind: R::TYPE.to_owned(), key: key.to_owned() }).or_insert(Edit::Keep);
    }

    /// Writes all records of a type with another schema of it, usually the one before, so that an older program reads
    /// them. Says how many there are.
    ///
    /// # Errors
    /// When one cannot be read or written.
    pub fn convert<From: Record, To: Record>(&mut self, to: impl Fn(From) -> To) -> Result<usize, ChangeError> {
        assert_eq!(From::TYPE, To::TYPE, "a schema step stays within one type");
        let listing = self.snapshot.list::<From>();
        if let Some(unreadable) = listing.unreadable.into_iter().next() {
            return Err(unreadable.into());
        }
        let count = listing.records.len();
        for (key, record) in listing.records {
            let payload = encode(&to(record))?;
            self.edit::<From>(&key, Edit::Put { schema: To::SCHEMA, payload })?;
        }
        Ok(count)
    }

    fn edit<R: Record>(&mut self, key: &str, edit: Edit) -> Result<(), ChangeError> {
        self.snapshot.get::<R>(key)?;
        self.edits.insert(Id { kind: R::TYPE.to_owned(), key: key.to_owned() }, edit);
        Ok(())
    }

    /// What `current` becomes, or `None` if it stays as it is.
    pub(crate) fn apply(self, current: &Contents, stored_at: &str) -> Result<Option<Contents>, CommitError> {
        let expected = &self.snapshot.contents.records;
        if let Some(id) = self.edits.keys().find(|id| current.records.get(id) != expected.get(id)) {
            return Err(CommitError::Conflict(id.clone()));
        }
        let mut next = current.clone();
        for (id, edit) in self.edits {
            match edit {
                Edit::Keep => {}
                Edit::Remove => drop(next.records.remove(&id)),
                Edit::Put { schema, payload } => {
                    let same = |raw: &Raw| raw.schema == schema && raw.payload == payload;
                    if next.records.get(&id).is_some_and(same) {
                        continue;
                    }
                    if next.type_of(schema).is_some_and(|kind| kind != id.kind) {
                        return Err(CommitError::Schema { schema, kind: id.kind });
                    }
                    next.insert(id, Raw { schema: schema.to_owned(), stored_at: stored_at.to_owned(), payload });
                }
            }
        }
        Ok((next != *current).then_some(next))
    }
}
