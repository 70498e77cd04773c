//! Adds the entries of the store to moments. All functions block.

use super::store_changes::{Batch, StoreChanges, is_followed};
use super::writer::Draft;
use crate::Result;
use crate::archive::Record;
use crate::repository::catalog::Catalog;
use crate::repository::manifest::ClusterInfo;
use crate::repository::objects::Objects;
use crate::repository::timeline::change::{Change, is_deletion};
use crate::repository::upload::Source;
use crate::server::{self, CLUSTER_OBJECT_PREFIX};
use bytes::Bytes;
use std::collections::BTreeMap;
use store::Entry;
use vault::Key;

/// The entries for one moment. They are of one revision.
pub(super) enum Entries {
    Changed(Batch),
    /// The whole store and the external vault, because the changes are unknown.
    All(Box<Catalog>),
}

/// The progress of the store.
pub(super) struct FollowedStore {
    source: Source,
    key: Key,
    /// `None` if the next moment needs the whole store.
    changes: Option<StoreChanges>,
    /// The clusters of the last moment, by the key of their object. It lacks those whose deletion has started.
    clusters: BTreeMap<Bytes, ClusterInfo>,
}

impl FollowedStore {
    pub(super) fn new(source: Source, key: Key) -> Self {
        Self { source, key, changes: None, clusters: BTreeMap::new() }
    }

    /// Notes an entry that the timeline has.
    pub(super) fn observe(&mut self, entry: &Entry) {
        if !entry.key.starts_with(CLUSTER_OBJECT_PREFIX) || is_deletion(entry) {
            return;
        }
        if let Some(cluster) = (self.source.describe_cluster)(entry) {
            // The key may share its buffer with a whole block of an archive.
            self.clusters.insert(Bytes::copy_from_slice(&entry.key), cluster);
        }
    }

    /// Returns all writes that were acknowledged before this call, and that no earlier call has returned. An error loses
    /// none.
    pub(super) fn take(&mut self, objects: &Objects) -> Result<Entries> {
        if let Some(changes) = &self.changes
            && let Some(batch) = objects.wait(changes.take())?
        {
            return Ok(Entries::Changed(batch));
        }
        // The watch starts first. The next batch then repeats some changes that the whole store has, which is harmless.
        self.changes = None;
        let changes = objects.wait(StoreChanges::start(self.source.store.clone()))?;
        let Source { store, vault, volumes, .. } = &self.source;
        let (archive, ..) = server::write_store_with_retries(store, vault.as_ref(), volumes.disk(), &self.key)?;
        let catalog = Catalog::open_file(archive.finish()?, &self.key)?;
        self.changes = Some(changes);
        Ok(Entries::All(Box::new(catalog)))
    }

    /// Adds the entries to a draft, and passes each to `visit`. Returns the clusters whose deletion has started.
    pub(super) fn write(
        &mut self,
        draft: &mut Draft,
        entries: Entries,
        mut visit: impl FnMut(&Entry),
    ) -> Result<Vec<ClusterInfo>> {
        let mut former_clusters = BTreeMap::new();
        match entries {
            Entries::Changed(batch) => {
                for entry in batch.entries.into_values() {
                    if self.source.vault.as_ref().is_some_and(|vault| vault.replaces(&entry.key)) {
                        continue;
                    }
                    former_clusters.extend(self.clusters.remove_entry(&entry.key));
                    self.observe(&entry);
                    visit(&entry);
                    draft.write(&Record::Entry(entry))?;
                }
            }
            Entries::All(mut catalog) => {
                former_clusters.append(&mut self.clusters);
                draft.write(&Change::ClearStore.to_record()?)?;
                while let Some(Record::Entry(entry)) = catalog.next_record()? {
                    if is_followed(&entry.key) {
                        self.observe(&entry);
                        visit(&entry);
                        draft.write(&Record::Entry(entry))?;
                    }
                }
            }
        }
        let mut deleted = Vec::new();
        for (key, cluster) in former_clusters {
            if self.clusters.get(&key) != Some(&cluster) {
                deleted.push(cluster);
            }
        }
        Ok(deleted)
    }
}
