//! Finishes or cancels the restore of a cluster in place, also after a crash.
//!
//! The key `restores/<cluster>` exists from the stop of the cluster until the restore is *settled*. A restore that is
//! not committed is settled by starting the cluster again. A committed one first replaces the content, in steps that
//! can be repeated. The cluster keeps its record and its keys below `tenancy/`, and thus its CA and its revocations.

use super::staging::{cancelled, commit, counted_entries, write_entries};
use crate::registry::accounts::Writer;
use crate::registry::transaction::Outcome;
use crate::registry::{Registry, Transaction};
use crate::storage::kinds::core;
use crate::storage::tenancy::{Key, being_restored};
use crate::storage::usage::Allowance;
use crate::storage::{Target, hibernation, keys, meta, store_error};
use api::account::workspace_of;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::num::NonZeroUsize;
use store::keys::KeyKind;
use store::{Condition, Entry, KeyRange, Op, RangeOptions, Revision, Txn};

/// Changes a Cluster object, and returns the rest of the transaction that writes it.
type ClusterEdit<'a> = dyn Fn(&mut Value) -> Result<Txn, ApiError> + Sync + 'a;

/// A transaction extension that marks a restore's own write to the Cluster object.
pub(in crate::registry) struct RestoreWrite;

/// The value of the key `restores/<cluster>`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Marker {
    /// The name of the Cluster object.
    pub(super) name: String,
    pub(super) staged_cluster: String,
    /// The value of `spec.running` before the restore.
    pub(super) running: Option<bool>,
    pub(super) stays_stopped: bool,
    /// The backup of the replaced content. It is set when the restore is committed.
    pub(super) saved_backup: Option<String>,
}

impl Marker {
    pub(super) fn encode(&self) -> Result<Bytes, ApiError> {
        serde_json::to_vec(self).map(Bytes::from).map_err(ApiError::internal)
    }
}

/// A restore in place that has stopped its cluster, and is not settled yet.
#[derive(Debug)]
pub struct InPlaceRestore {
    cluster: String,
    pub(super) marker: Marker,
    revision: Revision,
}

/// The staged entry `<staged><suffix>` is copied to `<target><suffix>`.
pub(super) struct StagedPrefix {
    pub(super) staged: Bytes,
    pub(super) target: Bytes,
}

/// The result of replacing the vault and the volumes of a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataReplacement {
    /// The cluster has the staged data.
    Complete,
    /// The staged volumes are lost, so the cluster may have the earlier ones. It stays stopped.
    Unconfirmed,
}

impl InPlaceRestore {
    fn decode(entry: &Entry) -> Result<Self, ApiError> {
        let cluster = String::from_utf8_lossy(&entry.key[KeyKind::RestoreMarker.prefix().len()..]).into_owned();
        let marker = serde_json::from_slice(&entry.value).map_err(ApiError::internal)?;
        Ok(Self { cluster, marker, revision: entry.modified })
    }

    /// The logical cluster whose content is replaced.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// The name under which the new content is staged.
    pub fn staged_cluster(&self) -> &str {
        &self.marker.staged_cluster
    }

    /// The backup of the replaced content, or `None` if the restore is not committed.
    pub fn saved_backup(&self) -> Option<&str> {
        self.marker.saved_backup.as_deref()
    }

    /// The prefixes of the Secrets, which must be staged under keys that the store encrypts, and of all other entries.
    pub(super) fn staged_prefixes(&self) -> [StagedPrefix; 2] {
        let secrets = |cluster: &str| Bytes::from(keys::cluster_prefix(&core("secrets"), cluster, None));
        [
            StagedPrefix { staged: secrets(self.staged_cluster()), target: secrets(&self.cluster) },
            StagedPrefix { staged: keys::staged_entries(self.staged_cluster()).start, target: Bytes::new() },
        ]
    }

    /// The condition that no other process has changed the restore.
    pub(super) fn condition(&self) -> (Bytes, Condition) {
        (keys::restore(&self.cluster), Condition::ModifiedAt(self.revision))
    }
}

impl Registry {
    /// Lists the restores in place that are not settled.
    pub async fn in_place_restores(&self) -> Result<Vec<InPlaceRestore>, ApiError> {
        let range = KeyRange::prefix(KeyKind::RestoreMarker.prefix());
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
        found.entries.iter().map(InPlaceRestore::decode).collect()
    }

    /// Returns the unsettled restore whose content is staged under this name.
    pub async fn in_place_restore(&self, staged_cluster: &str) -> Result<Option<InPlaceRestore>, ApiError> {
        Ok(self.in_place_restores().await?.into_iter().find(|restore| restore.staged_cluster() == staged_cluster))
    }

    /// Checks that a cluster is not being restored in place.
    ///
    /// # Errors
    /// 409 if it is. Also if the store fails.
    pub async fn require_no_restore(&self, cluster: &str) -> Result<(), ApiError> {
        self.require_absent(keys::restore(cluster)).await
    }

    /// Returns a revision that changes whenever a restore replaces the content of a cluster, or `None` if the cluster
    /// does not exist. A copy is of one content if the revisions before and after it are equal.
    pub async fn content_revision(&self, cluster: &str) -> Result<Option<Revision>, ApiError> {
        self.require_absent(keys::replacing(cluster)).await?;
        let Some(record) = self.logical_cluster(cluster).await? else { return Ok(None) };
        Ok(Some(self.storage().restored_at(cluster).await?.unwrap_or(record.revision())))
    }

    async fn require_absent(&self, key: Bytes) -> Result<(), ApiError> {
        match self.store().get(&key, None).await.map_err(store_error)? {
            Some(_) => Err(being_restored()),
            None => Ok(()),
        }
    }

    /// Cancels a restore that is not committed. Otherwise, replaces the cluster's objects, and runs `replace_data` for
    /// its vault and volumes. The cluster then runs if it did before. The caller discards the staged cluster.
    ///
    /// # Errors
    /// If the store or `replace_data` fails. The cluster stays stopped, and the caller tries again.
    pub async fn settle_restore(
        &self,
        mut restore: InPlaceRestore,
        replace_data: impl Future<Output = Result<DataReplacement, ApiError>>,
    ) -> Result<(), ApiError> {
        let cluster = restore.cluster.clone();
        let mut ops = vec![Op::Delete { key: keys::restore(&cluster) }];
        if restore.saved_backup().is_none() {
            return self.end_restore(&restore, restore.marker.running, ops).await;
        }
        self.take_over(&mut restore).await?;
        self.replace_objects(&restore).await?;
        let data = replace_data.await?;
        // A change to the Cluster may have woken it. The informers must load the content when it is complete.
        self.take_over(&mut restore).await?;
        ops.push(Op::Delete { key: keys::replacing(&cluster) });
        ops.push(Op::Put { key: keys::staging(restore.staged_cluster()), value: Bytes::new() });
        let stays_stopped = restore.marker.stays_stopped || data == DataReplacement::Unconfirmed;
        let running = if stays_stopped { Some(false) } else { restore.marker.running };
        self.end_restore(&restore, running, ops).await
    }

    /// Makes the transactions of earlier attempts fail, and removes the cluster from the informers.
    async fn take_over(&self, restore: &mut InPlaceRestore) -> Result<(), ApiError> {
        let marker = Op::Put { key: keys::restore(&restore.cluster), value: restore.marker.encode()? };
        let ops = vec![marker, hibernation::stage_op(&restore.cluster)];
        restore.revision = commit(self, Txn { conditions: vec![restore.condition()], ops }).await?;
        Ok(())
    }

    /// Deletes the objects and the keys that belong to them, and copies the staged entries.
    async fn replace_objects(&self, restore: &InPlaceRestore) -> Result<(), ApiError> {
        let storage = self.storage();
        let cluster = restore.cluster();
        let conditions = [restore.condition()];
        let mut ranges = storage.object_ranges(cluster).await?;
        ranges.extend(keys::derived_ranges(cluster));
        ranges.push(KeyRange::prefix(keys::kept_values_prefix(cluster)));
        ranges.extend(self.0.strategies.iter().flat_map(|strategy| strategy.cluster_keys(cluster)));
        for range in ranges {
            storage.remove_range(range, &conditions).await?;
        }
        let ops = vec![Key::Restored { cluster }.put(&())?];
        let emptied_at = commit(self, Txn { conditions: conditions.to_vec(), ops }).await?;
        storage.refund(cluster, None, emptied_at).await;

        for prefix in restore.staged_prefixes() {
            self.copy_staged(restore, &prefix).await?;
        }
        Ok(())
    }

    async fn copy_staged(&self, restore: &InPlaceRestore, prefix: &StagedPrefix) -> Result<(), ApiError> {
        let conditions = [restore.condition()];
        let mut range = KeyRange::prefix(prefix.staged.clone());
        let options = RangeOptions { at: None, limit: NonZeroUsize::new(super::PAGE_ENTRIES) };
        // These keys start the update of bindings, which needs all other entries.
        let mut pending_exports = Vec::new();
        loop {
            let page = self.store().range(&range, options).await.map_err(store_error)?;
            let mut entries = Vec::new();
            for Entry { key, value, .. } in &page.entries {
                let key = Bytes::from([&prefix.target[..], &key[prefix.staged.len()..]].concat());
                let is_pending = key.starts_with(KeyKind::PendingExport.prefix().as_bytes());
                if is_pending { &mut pending_exports } else { &mut entries }.push((key, value.clone()));
            }
            let counted = counted_entries(entries.iter());
            let _reservation = self.storage().reserve(restore.cluster(), counted, Allowance::Unlimited).await?;
            write_entries(self, &conditions, entries).await?;
            match page.entries.last() {
                Some(last) if page.more => range.start = [&last.key[..], &[0]].concat().into(),
                _ => return write_entries(self, &conditions, pending_exports).await,
            }
        }
    }

    /// Commits `ops` together with the cluster's `spec.running`, and wakes the cluster.
    async fn end_restore(&self, restore: &InPlaceRestore, running: Option<bool>, ops: Vec<Op>) -> Result<(), ApiError> {
        let mut txn = Txn { conditions: vec![restore.condition()], ops };
        let start = |object: &mut Value| {
            meta::set(meta::object_mut(object, "spec"), "running", running.map(Value::from));
            Ok(txn.clone())
        };
        if !self.update_cluster(&restore.marker.name, &restore.cluster, &start, cancelled()).await? {
            // The operator has removed the Cluster's finalizer.
            txn.ops.push(hibernation::wake_op(&restore.cluster));
            commit(self, txn).await?;
        }
        Ok(())
    }

    /// Writes the Cluster `name` for a restore. Returns false if the logical cluster has no such object. Fails with
    /// `conflict` if the condition on the restore's marker does not hold.
    pub(super) async fn update_cluster(
        &self,
        name: &str,
        cluster: &str,
        edit: &ClusterEdit<'_>,
        conflict: ApiError,
    ) -> Result<bool, ApiError> {
        let kind = self.options().hosts.as_ref().and_then(|resource| self.definitions().resource(resource));
        let kind = kind.ok_or_else(ApiError::no_such_path)?;
        let Some(workspace) = self.logical_cluster(workspace_of(cluster)).await? else { return Ok(false) };
        let target = Target { record: &workspace, kind, namespace: None, name };
        for _ in 0..self.options().attempts.max(1) {
            let current = self.storage().read_state(&target).await?;
            let Some(old) = current.value.as_ref().filter(|old| old["status"]["logicalCluster"] == cluster) else {
                return Ok(false);
            };
            let mut object = old.clone();
            let mut transaction = Transaction::new(self, target, false);
            transaction.txn = edit(&mut object)?;
            transaction.writer = Writer::Controller;
            transaction.extensions.insert(RestoreWrite);
            transaction.fail_on_conflict(keys::restore(cluster), conflict.clone());
            if object["spec"] != old["spec"]
                && let Some(generation) = old["metadata"]["generation"].as_i64()
            {
                object["metadata"]["generation"] = generation.saturating_add(1).into();
            }
            if let Outcome::Committed { .. } = transaction.commit(&current, Some(&mut object)).await? {
                return Ok(true);
            }
        }
        Err(target.stale_version_error())
    }
}
