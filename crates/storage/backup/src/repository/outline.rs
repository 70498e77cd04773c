//! The *outline* of a moment or a checkpoint: its names and packs, without the values of the store and the IDs of
//! chunks. It is small enough to stay in memory.

use super::catalog::Catalog;
use super::timeline::change::{Change, ChangePack, is_deletion};
use super::timeline::{Delay, MomentInfo};
use crate::Result;
use crate::archive::Record;
use jiff::Timestamp;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::keys::KeyKind;
use stored_files::{Kind, Owner};

/// Whether each changed name exists afterwards.
type Changes = BTreeMap<String, bool>;

#[derive(Default)]
pub(super) struct Outline {
    /// The length of a moment's archive.
    pub(super) archive_bytes: u64,
    /// The packs that a moment has added.
    pub(super) packs: Vec<ChangePack>,
    pub(super) captured_at: Timestamp,
    pub(super) delays: Arc<[Delay]>,
    clears_store: bool,
    /// The logical clusters and accounts.
    owners: Changes,
    /// The paths of the files that must exist.
    records: Changes,
    files: Changes,
}

impl Outline {
    /// This function blocks.
    pub(super) fn of_moment(mut catalog: Catalog) -> Result<Self> {
        let mut outline = Self::default();
        while let Some(record) = catalog.next_record()? {
            match record {
                Record::Manifest(json) => outline.apply(Change::parse(&json)?),
                record => outline.add(&record),
            }
        }
        outline.archive_bytes = catalog.archive_bytes();
        Ok(outline)
    }

    /// Adds the name in an `Entry` or a `File` record.
    pub(super) fn add(&mut self, record: &Record) {
        match record {
            Record::Entry(entry) => {
                for (kind, changes) in [(KeyKind::LogicalCluster, &mut self.owners), (KeyKind::File, &mut self.records)]
                {
                    if let Some(name) = entry.key.strip_prefix(kind.prefix().as_bytes()) {
                        changes.insert(String::from_utf8_lossy(name).into_owned(), !is_deletion(entry));
                    }
                }
            }
            Record::File { path, .. } => {
                self.files.insert(path.clone(), true);
            }
            _ => {}
        }
    }

    pub(super) fn set_info(&mut self, moment: &MomentInfo) {
        self.captured_at = moment.captured_at;
        self.delays = moment.delays.as_slice().into();
    }

    fn apply(&mut self, change: Change) {
        match change {
            Change::ClearStore => {
                self.clears_store = true;
                self.owners.clear();
                self.records.clear();
            }
            Change::RemoveFile(path) => {
                self.files.insert(path, false);
            }
            Change::Pack(pack) => self.packs.push(pack),
            Change::Stamp(_) => {}
            Change::End(moment) => self.set_info(&moment),
        }
    }
}

/// Returns the paths of the files that must exist after a checkpoint and its moments, but that none of them has.
pub(super) fn absent_files(outlines: &[Arc<Outline>]) -> Vec<String> {
    let mut owners = BTreeSet::new();
    let mut records = BTreeSet::new();
    let mut files = BTreeSet::new();
    for outline in outlines {
        if outline.clears_store {
            owners.clear();
            records.clear();
        }
        update(&mut owners, &outline.owners);
        update(&mut records, &outline.records);
        update(&mut files, &outline.files);
    }
    let has_owner = |path: &str| match Kind::parse(path) {
        Some((kind, owner, _)) => kind.declaration().owner == Owner::ImageStore || owners.contains(owner),
        None => false,
    };
    records.difference(&files).copied().filter(|path| has_owner(path)).map(str::to_owned).collect()
}

fn update<'a>(names: &mut BTreeSet<&'a str>, changes: &'a Changes) {
    for (name, exists) in changes {
        if *exists {
            names.insert(name.as_str());
        } else {
            names.remove(name.as_str());
        }
    }
}
