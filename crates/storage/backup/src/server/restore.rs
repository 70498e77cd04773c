//! Writes a backup into an empty store and state directory, or only verifies it. All functions block.
//!
//! The nodes of the original server are not restored, so the restored server starts new ones for its Pods.

use super::{CLUSTER_OBJECT_PREFIX, Omission, declared_backup};
use crate::archive::{Record, RecordSource};
use crate::disk::Extraction;
use crate::{Disk, Error, Result};
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::io;
use std::path::{Component, Path};
use store::keys::{Backup, KeyKind};
use store::{Entry, Op, Revision, Store, Txn};
use stored_files::Kind;
use tokio::runtime::Handle;

/// The limits of one transaction, which every store driver accepts. A larger entry is written alone.
const MAX_TXN_OPS: usize = 90;
const MAX_TXN_BYTES: usize = 900 << 10;
/// The prefix of the objects that hold the contracts of the market.
const MARKET_OBJECT_PREFIX: &str = "r/market.socialweb.computer/";

/// The content of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The number of store entries.
    pub entries: u64,
    /// The number of clusters.
    pub clusters: u64,
    /// The number of volumes.
    pub volumes: u64,
}

/// A backup's summary, and the files that the backup omits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The content.
    pub summary: Summary,
    /// The files that could not be copied when the backup was taken.
    pub omissions: Vec<Omission>,
}

impl Report {
    pub(crate) fn add(&mut self, record: &Record) -> Result<()> {
        let summary = &mut self.summary;
        match record {
            Record::Entry(entry) => {
                summary.entries += 1;
                summary.clusters += u64::from(entry.key.starts_with(CLUSTER_OBJECT_PREFIX));
            }
            Record::File { path, .. } => {
                summary.volumes += u64::from(matches!(Kind::parse(path), Some((Kind::Volumes, ..))));
            }
            Record::Manifest(manifest) => self.omissions.push(super::omission::parse(manifest)?),
            _ => {}
        }
        Ok(())
    }
}

/// Decrypts and decodes a whole backup, without writing anything.
///
/// # Errors
/// If the backup is truncated or damaged.
pub fn inspect(reader: &mut dyn RecordSource) -> Result<Report> {
    let mut report = Report::default();
    while let Some(record) = reader.next_record()? {
        report.add(&record)?;
    }
    Ok(report)
}

/// Writes a backup's entries to `store`, and its files to the state directory of `disk`. It must run on a blocking
/// thread of a tokio runtime. It skips the entries whose keys start with one of `skipped_prefixes`.
///
/// # Errors
/// If the backup is truncated or damaged, or the disk is full. The caller then deletes the store and the files.
pub fn restore(
    reader: &mut dyn RecordSource,
    store: &dyn Store,
    disk: &Disk,
    skipped_prefixes: &[&str],
) -> Result<Report> {
    let is_skipped = |key: &[u8]| skipped_prefixes.iter().any(|prefix| key.starts_with(prefix.as_bytes()));
    let mut batch = Batch { store, ops: Vec::new(), bytes: 0 };
    let (mut report, mut ordered, mut file) = (Report::default(), Vec::new(), None);
    let mut lengths = Vec::new();
    while let Some(record) = reader.next_record()? {
        report.add(&record)?;
        disk.check_running()?;
        match record {
            Record::Entry(entry) if describes_a_node(&entry.key) || is_skipped(&entry.key) => {}
            Record::Entry(entry) => match significant_revision(&entry) {
                Some(revision) => ordered.push((revision, entry)),
                None => batch.put(entry)?,
            },
            Record::File { path, size } => {
                if !is_restorable(Path::new(&path)) {
                    return Err(Error::Damaged("a file is outside the state directory"));
                }
                file = Some(Extraction::create(disk, &disk.state_dir.join(&path), size)?);
                if matches!(Kind::parse(&path), Some((Kind::Volumes, ..))) {
                    lengths.push((path, size));
                }
            }
            Record::Data { offset, bytes } => {
                file.as_mut().ok_or(Error::Damaged("it has data outside a file"))?.write(disk, offset, &bytes)?;
            }
            Record::Manifest(_) => {}
            Record::Object { .. } => return Err(Error::Damaged("it has a record of an export")),
        }
    }
    ordered.sort_by_key(|(revision, _)| *revision);
    for (_, entry) in ordered {
        batch.commit()?;
        batch.put(entry)?;
    }
    batch.commit()?;
    for (path, length) in lengths {
        Handle::current().block_on(stored_files::record_restored_length(store, &path, length))?;
    }
    rustix::fs::syncfs(File::open(&disk.state_dir)?).map_err(io::Error::from)?;
    Ok(report)
}

/// Returns the prefixes of the keys with which a restored copy could act as the original toward other servers.
pub fn drill_skipped_prefixes() -> Vec<&'static str> {
    let kinds = KeyKind::ALL.iter().filter(|kind| kind.declaration().backup == Backup::NotInDrill);
    kinds.map(|kind| kind.prefix()).chain([MARKET_OBJECT_PREFIX]).collect()
}

fn is_restorable(path: &Path) -> bool {
    Kind::ALL.iter().any(|kind| path.starts_with(kind.declaration().owner.parent()))
        && path.components().all(|component| matches!(component, Component::Normal(_)))
}

/// Whether a key holds a NodeClaim, a Node, a node's Lease, or a cluster's set of nodes.
pub(crate) fn describes_a_node(key: &[u8]) -> bool {
    if declared_backup(key) == Backup::Unrestored {
        return true;
    }
    let key = String::from_utf8_lossy(key);
    matches!(
        key.split('/').collect::<Vec<_>>()[..],
        ["r", "socialweb.computer", "nodeclaims", ..]
            | ["r", "core", "nodes", ..]
            | ["r", "coordination.k8s.io", "leases", _, "kube-node-lease", _]
    )
}

/// Returns the revision of an entry whose order relative to other entries has a meaning. A certificate is revoked if
/// its account's last suspension was written after the certificate was created, so any copy of the store must write
/// these entries one at a time in their original order.
pub fn significant_revision(entry: &Entry) -> Option<Revision> {
    match declared_backup(&entry.key) {
        Backup::ByCreation => Some(entry.created),
        Backup::ByLastWrite => Some(entry.modified),
        Backup::Restored | Backup::NotInDrill | Backup::UnlessVault | Backup::Unrestored | Backup::Omitted => None,
    }
}

/// Collects entries into transactions.
struct Batch<'a> {
    store: &'a dyn Store,
    ops: Vec<Op>,
    bytes: usize,
}

impl Batch<'_> {
    fn put(&mut self, Entry { key, value, .. }: Entry) -> Result<()> {
        let value = stored_files::restored_value(&key).map_or(value, Into::into);
        let bytes = key.len() + value.len();
        if self.ops.len() == MAX_TXN_OPS || self.bytes + bytes > MAX_TXN_BYTES {
            self.commit()?;
        }
        self.bytes += bytes;
        self.ops.push(Op::Put { key, value });
        Ok(())
    }

    fn commit(&mut self) -> Result<()> {
        if !self.ops.is_empty() {
            let txn = Txn { conditions: Vec::new(), ops: std::mem::take(&mut self.ops) };
            Handle::current().block_on(self.store.commit(txn))?;
        }
        self.bytes = 0;
        Ok(())
    }
}
