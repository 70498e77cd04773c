//! Atomic multi-record changes with optimistic concurrency control.
//!
//! A record is a struct that is stored in a file under its type (`kind`) and a key. A schema is one version of that
//! type.

use crate::file::CommitError;
use crate::format::{Contents, Id, RawRecord};
use crate::record::{EncodeError, Record, encode};
use crate::snapshot::{Snapshot, Unreadable};
use std::collections::BTreeMap;

/// A set of edits that [`File::commit`](crate::File::commit) applies atomically.
///
/// The commit fails if any record that the change refers to has been modified since the snapshot.
#[derive(Clone)]
pub struct Change<'a> {
    snapshot: &'a Snapshot,
    edits: BTreeMap<Id, Edit>,
}

#[derive(Clone)]
enum Edit {
    ExpectUnchanged,
    Put { schema: &'static str, payload: Vec<u8> },
    Remove,
}

/// Why a record cannot be part of a change.
#[derive(Debug, thiserror::Error)]
pub enum ChangeError {
    /// The existing record is unreadable, and overwriting it would lose data.
    #[error(transparent)]
    Unreadable(#[from] Unreadable),
    /// The new value cannot be encoded.
    #[error(transparent)]
    Encode(#[from] EncodeError),
}

impl<'a> Change<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot) -> Self {
        Self { snapshot, edits: BTreeMap::new() }
    }

    /// Inserts or replaces a record.
    pub fn put<R: Record>(&mut self, key: &str, record: &R) -> Result<(), ChangeError> {
        let payload = encode(record)?;
        self.edit::<R>(key, Edit::Put { schema: R::SCHEMA, payload })
    }

    /// Removes a record, if there is one.
    pub fn remove<R: Record>(&mut self, key: &str) -> Result<(), ChangeError> {
        self.edit::<R>(key, Edit::Remove)
    }

    /// Adds the precondition that a record is unchanged since the snapshot, or still absent.
    pub fn expect<R: Record>(&mut self, key: &str) {
        self.edits.entry(Id { kind: R::TYPE.to_owned(), key: key.to_owned() }).or_insert(Edit::ExpectUnchanged);
    }

    /// Rewrites all records of a type in another schema, usually the previous one before a downgrade. Returns their
    /// number.
    pub fn convert<From: Record, To: Record>(
        &mut self,
        convert_record: impl Fn(From) -> To,
    ) -> Result<usize, ChangeError> {
        assert_eq!(From::TYPE, To::TYPE, "both schemas must belong to the same record type");
        let listing = self.snapshot.list::<From>();
        if let Some(unreadable) = listing.unreadable.into_iter().next() {
            return Err(unreadable.into());
        }
        let count = listing.records.len();
        for (key, record) in listing.records {
            let payload = encode(&convert_record(record))?;
            self.edit::<From>(&key, Edit::Put { schema: To::SCHEMA, payload })?;
        }
        Ok(count)
    }

    fn edit<R: Record>(&mut self, key: &str, edit: Edit) -> Result<(), ChangeError> {
        self.snapshot.get::<R>(key)?;
        self.edits.insert(Id { kind: R::TYPE.to_owned(), key: key.to_owned() }, edit);
        Ok(())
    }

    /// Applies the edits to `current`. Returns `None` if they change nothing.
    pub(crate) fn apply(self, current: &Contents, stored_at: &str) -> Result<Option<Contents>, CommitError> {
        let expected = &self.snapshot.contents.records;
        if let Some(id) = self.edits.keys().find(|id| current.records.get(id) != expected.get(id)) {
            return Err(CommitError::Conflict(id.clone()));
        }
        let mut next = current.clone();
        for (id, edit) in self.edits {
            match edit {
                Edit::ExpectUnchanged => {}
                Edit::Remove => drop(next.records.remove(&id)),
                Edit::Put { schema, payload } => {
                    let is_unchanged = |raw: &RawRecord| raw.schema == schema && raw.payload == payload;
                    if next.records.get(&id).is_some_and(is_unchanged) {
                        continue;
                    }
                    if next.type_of(schema).is_some_and(|kind| kind != id.kind) {
                        return Err(CommitError::Schema { schema, kind: id.kind });
                    }
                    next.insert(id, RawRecord { schema: schema.to_owned(), stored_at: stored_at.to_owned(), payload });
                }
            }
        }
        Ok((next != *current).then_some(next))
    }
}
