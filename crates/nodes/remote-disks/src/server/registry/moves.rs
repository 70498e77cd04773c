//! Loads and unloads a replica's attachments as their clusters move. Every function blocks.

use super::Registry;
use crate::server::record::Record;
use crate::server::replicas::{OwnedClusters, SharedRecords};
use crate::server::takeover::{self, MAX_CONCURRENT_COPIES, Takeover};
use std::io::{self, ErrorKind};
use std::sync::Arc;
use tokio::sync::Semaphore;

pub(super) struct Sharing {
    pub records: SharedRecords,
    /// The IDs of the records that are still in the state directory too.
    pub local_ids: Vec<String>,
    /// The clusters whose attachments are loaded.
    owned: OwnedClusters,
    /// The number of calls of [`Registry::shrink`].
    epoch: u64,
    copy_permits: Arc<Semaphore>,
}

impl Sharing {
    pub(super) fn new(records: SharedRecords, local_ids: Vec<String>) -> Self {
        let copy_permits = Arc::new(Semaphore::new(MAX_CONCURRENT_COPIES));
        Self { records, local_ids, owned: Arc::new(|_| false), epoch: 0, copy_permits }
    }

    pub(super) fn owns(&self, cluster: &str) -> bool {
        (self.owned)(cluster)
    }

    pub(super) fn require_owned(&self, cluster: Option<String>) -> io::Result<String> {
        let owned = cluster.filter(|cluster| self.owns(cluster));
        owned.ok_or_else(|| io::Error::other("the cluster is moving to another replica; retry"))
    }
}

impl Registry {
    pub(in crate::server) fn epoch(&self) -> u64 {
        self.sharing.as_ref().map_or(0, |sharing| sharing.epoch)
    }

    /// Loads the records of the clusters that `owned` adds. `records` has all stored ones, newest first.
    pub(in crate::server) fn grow(&mut self, epoch: u64, owned: OwnedClusters, records: Vec<Record>) -> io::Result<()> {
        let Some(sharing) = self.sharing.as_ref().filter(|sharing| sharing.epoch == epoch) else { return Ok(()) };
        let (was_owned, replicas) = (sharing.owned.clone(), sharing.records.replicas.clone());
        let copy_permits = sharing.copy_permits.clone();
        for record in records {
            let is_new = record.cluster.as_deref().is_some_and(|cluster| owned(cluster) && !was_owned(cluster));
            if !is_new || self.attachments.contains_key(&record.id()) {
                continue;
            }
            // A file has at most one writer, whatever the store contains.
            if self.has_conflict(&record) {
                self.delete(&record.id())?;
                continue;
            }
            let path = self.served_file(&record);
            match takeover::open(&path, record.read_only) {
                Ok(file) => self.insert(record).export.install(file),
                Err(error) if error.kind() == ErrorKind::NotFound => self.delete(&record.id())?,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    let export = self.insert(record).export.clone();
                    let (replicas, copy_permits) = (replicas.clone(), copy_permits.clone());
                    runtime::spawn(Takeover { path, export, replicas, copy_permits }.run());
                }
                Err(error) => return Err(io::Error::other(format!("cannot open {}: {error}", path.display()))),
            }
        }
        if let Some(sharing) = &mut self.sharing {
            sharing.owned = owned;
        }
        Ok(())
    }

    pub(in crate::server) fn shrink(&mut self, owned: OwnedClusters) {
        self.attachments.retain(|_, attachment| {
            let is_kept = attachment.record.cluster.as_deref().is_some_and(|cluster| owned(cluster));
            if !is_kept {
                attachment.export.close();
            }
            is_kept
        });
        if let Some(sharing) = &mut self.sharing {
            sharing.owned = owned;
            sharing.epoch += 1;
        }
    }
}
