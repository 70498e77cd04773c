//! Writes a backup into an empty store and state directory, or only verifies it. All functions block.
//!
//! The nodes of the original server are not restored, so the restored server starts new ones for its Pods.

use crate::archive::{Reader, Record};
use crate::disk::Extraction;
use crate::{Disk, Error, Result};
use serde::Serialize;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path};
use store::{Entry, Op, Revision, Store, Txn};
use tokio::runtime::Handle;

/// The limits of one transaction, which every store driver accepts. A larger entry is written alone.
const MAX_TXN_OPS: usize = 90;
const MAX_TXN_BYTES: usize = 900 << 10;

/// The content of a backup.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Summary {
    /// The number of store entries.
    pub entries: u64,
    /// The number of clusters.
    pub clusters: u64,
    /// The number of volumes.
    pub volumes: u64,
}

impl Summary {
    fn count(&mut self, record: &Record) {
        match record {
            Record::Entry(entry) => {
                self.entries += 1;
                self.clusters += u64::from(entry.key.starts_with(b"r/socialweb.computer/clusters/"));
            }
            Record::File { path, .. } => self.volumes += u64::from(path.split('/').nth(2) == Some("volumes")),
            _ => {}
        }
    }
}

/// Decrypts and decodes a whole backup, without writing anything.
///
/// # Errors
/// If the backup is truncated or damaged.
pub fn verify(mut reader: Reader<impl Read>) -> Result<Summary> {
    let mut summary = Summary::default();
    while let Some(record) = reader.next_record()? {
        summary.count(&record);
    }
    Ok(summary)
}

/// Writes a backup's entries to `store`, and its files to the state directory of `disk`. It must run on a blocking
/// thread of a tokio runtime.
///
/// # Errors
/// If the backup is truncated or damaged, or the disk is full. The caller then deletes the store and the files.
pub fn restore(mut reader: Reader<impl Read>, store: &dyn Store, disk: &Disk) -> Result<Summary> {
    let mut batch = Batch { store, ops: Vec::new(), bytes: 0 };
    let (mut summary, mut ordered, mut file) = (Summary::default(), Vec::new(), None);
    while let Some(record) = reader.next_record()? {
        summary.count(&record);
        disk.check_running()?;
        match record {
            Record::Entry(entry) if describes_a_node(&entry.key) => {}
            Record::Entry(entry) => match significant_revision(&entry) {
                Some(revision) => ordered.push((revision, entry)),
                None => batch.put(entry)?,
            },
            Record::File { path, size } => {
                if !is_restorable(Path::new(&path)) {
                    return Err(Error::Damaged("a file is outside the state directory"));
                }
                file = Some(Extraction::create(disk, &disk.state_dir.join(path), size)?);
            }
            Record::Data { offset, bytes } => {
                file.as_mut().ok_or(Error::Damaged("it has data outside a file"))?.write(disk, offset, &bytes)?;
            }
            Record::Manifest(_) | Record::Object { .. } => return Err(Error::Damaged("it has a record of an export")),
        }
    }
    ordered.sort_by_key(|(revision, _)| *revision);
    for (_, entry) in ordered {
        batch.commit()?;
        batch.put(entry)?;
    }
    batch.commit()?;
    rustix::fs::syncfs(File::open(&disk.state_dir)?).map_err(io::Error::from)?;
    Ok(summary)
}

fn is_restorable(path: &Path) -> bool {
    (path.starts_with("clusters") || path.starts_with("images"))
        && path.components().all(|component| matches!(component, Component::Normal(_)))
}

/// Whether a key holds a NodeClaim, a Node, a node's Lease, or a cluster's set of nodes.
fn describes_a_node(key: &[u8]) -> bool {
    let key = String::from_utf8_lossy(key);
    matches!(
        key.split('/').collect::<Vec<_>>()[..],
        ["r", "socialweb.computer", "nodeclaims", ..]
            | ["r", "core", "nodes", ..]
            | ["r", "coordination.k8s.io", "leases", _, "kube-node-lease", _]
            | ["tenancy", "lc", _, "nodes"]
    )
}

/// Returns the revision of an entry whose order relative to other entries has a meaning. A certificate is revoked if
/// its account's last suspension was written after the certificate was created, so any copy of the store must write
/// these entries one at a time in their original order.
#[must_use]
pub fn significant_revision(entry: &Entry) -> Option<Revision> {
    let key = str::from_utf8(entry.key.strip_prefix(b"tenancy/lc/")?).ok()?;
    match key.split('/').nth(1)? {
        "certificates" => Some(entry.created),
        "denied" => Some(entry.modified),
        _ => None,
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
