//! What is stored at each moment of a group of transactions, of which readers know nothing yet.

use super::decide::{Current, decide};
use super::file::OpenFile;
use super::read::Failure;
use super::recent::Recent;
use super::schema::corrupt;
use crate::watch::Event;
use crate::{Commit, Entry, KeyRange, Revision, Txn};
use bytes::Bytes;
use std::collections::BTreeMap;

pub(super) struct Stage<'a> {
    file: &'a OpenFile,
    recent: &'a Recent,
    newest: Revision,
    /// What the group has changed.
    changed: BTreeMap<Bytes, Option<Entry>>,
}

impl<'a> Stage<'a> {
    /// Before the first of them. Nobody else writes meanwhile.
    pub(super) fn new(file: &'a OpenFile, recent: &'a Recent, newest: Revision) -> Self {
        Self { file, recent, newest, changed: BTreeMap::new() }
    }

    /// Applies one transaction, whose form is valid, and tells what watchers will see.
    pub(super) fn apply(&mut self, txn: &Txn) -> Result<(Commit, Option<Event>), redb::Error> {
        let (commit, event) = decide(txn, self.newest, self)?;
        if let Some(event) = &event {
            self.newest = event.revision;
            for change in &event.changes {
                self.changed.insert(change.key().clone(), change.entry().cloned());
            }
        }
        Ok((commit, event))
    }
}

impl Current for Stage<'_> {
    fn get(&self, key: &Bytes) -> Result<Option<Entry>, redb::Error> {
        match self.changed.get(key) {
            Some(entry) => Ok(entry.clone()),
            None => self.recent.find(|| Ok(self.file), key).map_err(unexpected),
        }
    }

    fn range(&self, range: &KeyRange) -> Result<Vec<Entry>, redb::Error> {
        if range.is_empty() {
            return Ok(Vec::new());
        }
        let snapshot = self.recent.read().snapshot(self.file, range).map_err(unexpected)?;
        let mut found = Vec::new();
        snapshot.range(range, None).and_then(|mut scan| scan.read_to(&mut found, usize::MAX)).map_err(unexpected)?;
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

fn unexpected(failure: Failure) -> redb::Error {
    match failure {
        Failure::File(cause) => cause,
        // Only reads of the past are refused.
        Failure::Answer(why) => corrupt(&why.to_string()),
    }
}
