//! Creates, reads and purges logical clusters.
//!
//! A logical cluster is an isolated Kubernetes API with its own objects and client CA. All of them share one store, in
//! which each has a *record* with its UID and CA. Purging deletes the record and all data, and leaves a marker that
//! prevents reuse of the name. The names of an account's clusters and workspaces are derived from random UIDs, and the
//! account decides how many there are, so their markers exist only until the purge is complete.

use super::tenancy::{Key, decode};
use super::{Storage, keys, store_error};
use crate::pki::{self, Authority};
use apimachinery::status::ApiError;
use bytes::Bytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::{Duration, Instant};
use store::keys::KeyKind;
use store::{Commit, Condition, Entry, KeyRange, Op, RangeOptions, Revision, Txn};

/// How long an unused record stays cached. This is short because decoding it again is cheap.
pub(crate) const RECORD_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The type of a logical cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogicalClusterKind {
    /// A workspace, which contains `Cluster` objects.
    Workspace,
    /// The Kubernetes cluster that a `Cluster` object represents.
    #[serde(alias = "PrivateCluster", alias = "IsolatedCluster", alias = "PrivateIsolatedCluster")]
    Cluster,
}

/// The stored record of a logical cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogicalClusterRecord {
    /// Name, unique on the server.
    #[serde(skip)]
    pub name: String,
    /// A unique ID.
    pub uid: String,
    /// When it was created.
    pub created: Timestamp,
    /// Whether it is a workspace or a cluster.
    pub kind: LogicalClusterKind,
    /// The CA that signs its client certificates.
    pub authority: Authority,
    /// Whether its Cluster blocks [outbound](api::outbound) connections.
    #[serde(default, rename = "blocksOutbound", skip_serializing_if = "std::ops::Not::not")]
    pub blocks_outbound: bool,
    /// The store revision at which this record was created. It is also the resource version of the default objects,
    /// such as the `default` Namespace, that the cluster serves without storing them.
    #[serde(skip)]
    pub revision: u64,
}

impl LogicalClusterRecord {
    pub(crate) fn new(name: &str, uid: String, kind: LogicalClusterKind, authority: Authority) -> Self {
        Self {
            name: name.to_owned(),
            uid,
            created: super::meta::now(),
            kind,
            authority,
            blocks_outbound: false,
            revision: 0,
        }
    }

    pub(crate) fn decode(entry: &Entry) -> Result<Self, ApiError> {
        let mut record: Self = serde_json::from_slice(&entry.value).map_err(|error| {
            tracing::error!(%error, "the record of a logical cluster is corrupt");
            ApiError::internal("the record of the logical cluster is corrupt")
        })?;
        let name = entry.key.strip_prefix(KeyKind::LogicalCluster.prefix().as_bytes()).unwrap_or_default();
        record.name = String::from_utf8_lossy(name).into_owned();
        record.revision = entry.created.0;
        Ok(record)
    }

    pub(crate) fn encode(&self) -> Result<Bytes, ApiError> {
        serde_json::to_vec(self).map(Bytes::from).map_err(ApiError::internal)
    }

    pub(crate) fn revision(&self) -> Revision {
        Revision(self.revision)
    }

    /// The transaction that stores this record, provided that its name has never been used.
    pub(crate) fn create_txn(&self) -> Result<Txn, ApiError> {
        let key = keys::logical_cluster(&self.name);
        Ok(Txn {
            conditions: vec![(key.clone(), Condition::Absent), (keys::purged(&self.name), Condition::Absent)],
            ops: vec![Op::Put { key, value: self.encode()? }],
        })
    }
}

/// Generates a client CA. P-256 key generation is fast enough to run on the async runtime.
pub(crate) fn new_authority(name: &str) -> Result<Authority, ApiError> {
    pki::new_client_authority(name).map_err(|error| {
        tracing::error!(%error, cluster = name, "failed to generate the client CA");
        ApiError::internal("failed to generate the client CA")
    })
}

impl Storage {
    /// Returns the record of a logical cluster, or `None` if it does not exist or was purged.
    pub(crate) async fn logical_cluster(&self, name: &str) -> Result<Option<Arc<LogicalClusterRecord>>, ApiError> {
        Ok(self.versioned_logical_cluster(name).await?.map(|(record, _)| record))
    }

    /// Like [`Self::logical_cluster`], and also returns the revision of the record's last change.
    pub(crate) async fn versioned_logical_cluster(
        &self,
        name: &str,
    ) -> Result<Option<(Arc<LogicalClusterRecord>, Revision)>, ApiError> {
        let Some(entry) = self.record_entry(name).await? else { return Ok(None) };
        if let Some(cached) = self.0.records.get(name).filter(|(_, modified)| *modified == entry.modified) {
            return Ok(Some(cached));
        }
        let record = (Arc::new(LogicalClusterRecord::decode(&entry)?), entry.modified);
        self.0.records.insert(name, record.clone());
        Ok(Some(record))
    }

    pub(crate) async fn has_logical_cluster(&self, name: &str) -> Result<bool, ApiError> {
        Ok(self.record_entry(name).await?.is_some())
    }

    /// The revision of the last change to a cluster's record, or `None` if the cluster does not exist.
    pub(crate) async fn logical_cluster_version(&self, name: &str) -> Result<Option<Revision>, ApiError> {
        Ok(self.record_entry(name).await?.map(|entry| entry.modified))
    }

    /// Reads a cluster's record. Every request does, so its duration measures the load.
    async fn record_entry(&self, name: &str) -> Result<Option<Entry>, ApiError> {
        if !is_valid_name(name) {
            return Ok(None);
        }
        let started_at = Instant::now();
        let entry = self.store().get(&keys::logical_cluster(name), None).await;
        self.shedder().record_read(started_at, Instant::now());
        entry.map_err(store_error)
    }

    /// Lists all logical clusters, sorted by name.
    pub(crate) async fn logical_clusters(&self) -> Result<Vec<Arc<LogicalClusterRecord>>, ApiError> {
        let range = KeyRange::prefix(KeyKind::LogicalCluster.prefix());
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
        found.entries.iter().map(|entry| LogicalClusterRecord::decode(entry).map(Arc::new)).collect()
    }

    /// Creates a logical cluster, or returns the existing one with that name.
    pub(crate) async fn create_logical_cluster(
        &self,
        name: &str,
        kind: LogicalClusterKind,
        authority: Authority,
    ) -> Result<Arc<LogicalClusterRecord>, ApiError> {
        check_cluster_name(name)?;
        let mut record = LogicalClusterRecord::new(name, super::meta::new_uid(), kind, authority);
        match self.store().commit(record.create_txn()?).await.map_err(store_error)? {
            Commit::Done { revision } => {
                record.revision = revision.0;
                Ok(Arc::new(record))
            }
            Commit::Conflict { key, current: Some(entry) } if key == keys::logical_cluster(name) => {
                LogicalClusterRecord::decode(&entry).map(Arc::new)
            }
            Commit::Conflict { .. } => {
                Err(ApiError::conflict("", "logicalclusters", name, "the logical cluster was purged"))
            }
        }
    }

    /// Deletes a cluster's record, which invalidates its credentials, and then its objects and `other_keys`.
    /// Idempotent.
    pub(crate) async fn purge_logical_cluster(&self, name: &str, other_keys: Vec<KeyRange>) -> Result<(), ApiError> {
        if !is_valid_name(name) {
            return Ok(());
        }
        let (key, purged_key) = (keys::logical_cluster(name), keys::purged(name));
        if self.store().get(&key, None).await.map_err(store_error)?.is_some() {
            let ops = vec![Op::Delete { key: key.clone() }, Op::Put { key: purged_key, value: Bytes::new() }];
            // Every write to the cluster is conditional on the record, so none can commit after this.
            self.store().commit(Txn { conditions: Vec::new(), ops }).await.map_err(store_error)?;
            self.0.records.remove(name);
        } else if self.store().get(&purged_key, None).await.map_err(store_error)?.is_none() {
            return Ok(());
        }
        // Subtract all of the cluster's bytes from its account's storage usage.
        self.refund(name, None, self.store().revision()).await;
        for range in self.object_ranges(name).await?.into_iter().chain(other_keys) {
            self.remove_range(range, &[]).await?;
        }
        if api::account::owning_account(name).is_some() {
            // The marker of a staged cluster also cancels its copy, and is removed together with the staging key.
            let conditions = vec![(keys::staging(name), Condition::Absent)];
            let ops = vec![Op::Delete { key: keys::purged(name) }];
            self.store().commit(Txn { conditions, ops }).await.map_err(store_error)?;
        }
        Ok(())
    }

    /// The key ranges of a cluster's objects. Custom resources come first, because a retried purge needs the CRDs to
    /// find them.
    pub(crate) async fn object_ranges(&self, name: &str) -> Result<Vec<KeyRange>, ApiError> {
        let kinds = self.definitions().iter().filter(|kind| kind.is_stored());
        let prefixes: BTreeSet<_> =
            kinds.map(|kind| keys::cluster_prefix(kind.storage_resource(), name, None)).collect();
        let mut ranges = self.custom_ranges(name).await?;
        // These entries hold the key prefixes of custom kinds that the cluster has used, whose CRDs may be gone.
        let custom_kinds = Key::CustomKind { cluster: name, prefix: "" };
        for entry in self.tenancy_entries(custom_kinds).await? {
            let prefix: String = decode(&entry)?;
            // A CRD with forged names has recorded the prefix of another cluster, whose objects must not be purged.
            if keys::cluster_of(prefix.as_bytes()) == Some(name) {
                ranges.push(KeyRange::prefix(prefix));
            }
        }
        ranges.extend(self.default_ranges(name));
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        ranges.dedup();
        ranges.push(KeyRange::prefix(custom_kinds.bytes()));
        ranges.extend(prefixes.into_iter().map(KeyRange::prefix));
        Ok(ranges)
    }

    /// Deletes a range in small transactions, each of which has `conditions`.
    pub(crate) async fn remove_range(
        &self,
        mut range: KeyRange,
        conditions: &[(Bytes, Condition)],
    ) -> Result<(), ApiError> {
        let options = RangeOptions { at: None, limit: NonZeroUsize::new(self.limits().purge_entries.max(1)) };
        loop {
            let found = self.store().range(&range, options).await.map_err(store_error)?;
            let Some(last) = found.entries.last() else { return Ok(()) };
            let mut end = last.key.to_vec();
            end.push(0);
            let end = Bytes::from(end);
            let batch = KeyRange { start: range.start.clone(), end: Some(end.clone()) };
            let txn = Txn { conditions: conditions.to_vec(), ops: vec![Op::DeleteRange { range: batch }] };
            if let Commit::Conflict { .. } = self.store().commit(txn).await.map_err(store_error)? {
                return Err(ApiError::unavailable("another server process has taken over the deletion"));
            }
            if !found.more {
                return Ok(());
            }
            range.start = end;
        }
    }
}

/// Names are used as key segments, so only DNS labels are allowed.
fn is_valid_name(name: &str) -> bool {
    apimachinery::validation::dns1123_label(name).is_empty()
}

pub(crate) fn check_cluster_name(name: &str) -> Result<(), ApiError> {
    if is_valid_name(name) {
        return Ok(());
    }
    Err(ApiError::bad_request(format!("{name:?} is not a valid logical cluster name")))
}
