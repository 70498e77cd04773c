//! Stages the uncommitted changes of a batch, so that each transaction sees the effects of the earlier ones.
//!
//! The embedded store commits a batch of transactions with one fsync. Until then, a lookup checks the staged changes,
//! then the memtable (committed writes that are not yet in the data file), and then the redb data file.

use super::evaluate::{StateView, evaluate};
use super::file::OpenFile;
use super::memtable::Memtable;
use super::read::ReadError;
use super::schema::corrupt;
use crate::watch::Event;
use crate::{Commit, Entry, KeyRange, Revision, Txn};
use bytes::Bytes;
use std::collections::BTreeMap;

pub(super) struct StagedWrites<'a> {
    file: &'a OpenFile,
    memtable: &'a Memtable,
    newest: Revision,
    /// The batch's changes so far. `None` is a tombstone.
    changed: BTreeMap<Bytes, Option<Entry>>,
}

impl<'a> StagedWrites<'a> {
    /// Starts an empty batch at revision `newest`. The caller must hold the write lock.
    pub(super) fn new(file: &'a OpenFile, memtable: &'a Memtable, newest: Revision) -> Self {
        Self { file, memtable, newest, changed: BTreeMap::new() }
    }

    /// Stages a validated transaction. Returns its outcome and its watch event.
    pub(super) fn apply(&mut self, txn: &Txn) -> Result<(Commit, Option<Event>), redb::Error> {
        let (commit, event) = evaluate(txn, self.newest, self)?;
        if let Some(event) = &event {
            self.newest = event.revision;
            for change in &event.changes {
                self.changed.insert(change.key().clone(), change.entry().cloned());
            }
        }
        Ok((commit, event))
    }
}

impl StateView for StagedWrites<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Entry>, redb::Error> {
        match self.changed.get(key) {
            Some(entry) => Ok(entry.clone()),
            None => self.memtable.find(|| Ok(self.file), key).map_err(to_redb_error),
        }
    }

    fn range(&self, range: &KeyRange) -> Result<Vec<Entry>, redb::Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let snapshot = self.memtable.read().snapshot(self.file, range).map_err(to_redb_error)?;
        let mut found = Vec::new();
        snapshot.range(range, None).and_then(|mut scan| scan.read_to(&mut found, usize::MAX)).map_err(to_redb_error)?;
        if self.changed.is_empty() {
            return Ok(found);
        }
        let mut found: BTreeMap<Bytes, Entry> = found.into_iter().map(|entry| (entry.key.clone(), entry)).collect();
        for (key, entry) in self.changed.iter().filter(|(key, _)| range.contains(key)) {
            match entry {
                Some(entry) => drop(found.insert(key.clone(), entry.clone())),
                None => drop(found.remove(key)),
            }
        }
        Ok(found.into_values().collect())
    }
}

fn to_redb_error(failure: ReadError) -> redb::Error {
    match failure {
        ReadError::File(cause) => cause,
        // Not expected here: only reads at an explicit revision fail this way.
        ReadError::Store(error) => corrupt(&error.to_string()),
    }
}
