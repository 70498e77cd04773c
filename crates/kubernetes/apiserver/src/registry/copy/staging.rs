//! Writes the objects of a new cluster while it is hidden, and then publishes or discards it.
//!
//! The key `staging/<logical cluster>` exists from the first write until the cluster is published or fully discarded.
//! A hibernation marker keeps the objects out of the informers, which load them all when publishing deletes it.
//! Discarding starts by writing the cluster's purge marker. Every staging and publishing transaction requires that
//! marker to be absent, so a cluster is never both published and discarded, even by different server processes.
//!
//! A deleted cluster is staged under its former name, which gives it its former URLs. It gets a new client CA.

use super::import::{ImportedCrd, is_uid};
use super::{ClusterContent, MAX_CONTENT_BYTES, ObjectPath, is_crd};
use crate::admission::{Operation, RequestScope};
use crate::registry::field_manager::FieldTracking;
use crate::registry::transaction::Outcome;
use crate::registry::{Registry, Transaction, WriteContext, create, input};
use crate::request::query::FieldValidation;
use crate::request::{AuditAnnotations, ClusterScope, RequestContext, RequestInfo, ResourceRequest};
use crate::storage::keys::staging as staging_key;
use crate::storage::logical_clusters::new_authority;
use crate::storage::objects::with_resource_version;
use crate::storage::tenancy::{Key, being_restored};
use crate::storage::usage::{Allowance, Reservation};
use crate::storage::{
    Kind, LogicalClusterKind, LogicalClusterRecord, Part, hibernation, keys, meta, no_such_cluster, store_error,
};
use api::account::{is_account_id, logical_cluster_name};
use api::expiry::EXPIRES_AT_ANNOTATION;
use api::ingress::COPY_ANNOTATION;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::keys::KeyKind;
use store::{Commit, Condition, KeyRange, Op, RangeOptions, Revision, Txn};

/// The limits of one transaction, which every store driver accepts. A larger object is written alone.
const MAX_TXN_OPS: usize = 90;
const MAX_TXN_BYTES: usize = 900 << 10;
/// Concurrent transactions share an fsync.
const CONCURRENT_COMMITS: usize = 16;

/// The value of the staging marker of a deleted cluster. That of a new one is empty.
const RETURNING: &[u8] = b"returning";
/// A deleted cluster that had an expiry lasts at least this long after its restore.
const MIN_RESTORED_LIFETIME: SignedDuration = SignedDuration::from_hours(24);

pub(super) type Entries = Vec<(Bytes, Bytes)>;

/// A transaction extension that sets the UID of the logical cluster that the transaction creates.
pub(in crate::registry) struct BaseUid(pub(in crate::registry) String);

/// A cluster that is being filled with objects, and does not exist for clients and controllers yet.
///
/// After a failure of [`Self::stage`] or any later step, call [`Registry::discard_staged`].
pub struct NewCluster {
    pub(super) registry: Registry,
    /// Stands in for the record that publishing creates. It is never stored.
    pub(super) record: LogicalClusterRecord,
    pub(super) content: ClusterContent,
    /// By `<group>/<resource>`.
    pub(super) imported_crds: BTreeMap<String, ImportedCrd>,
    /// The `<group>/<resource>` of each kind that an imported APIBinding lists.
    pub(super) imported_bound_kinds: BTreeSet<String>,
    pub(super) imported_bytes: u64,
    /// The limit of `imported_bytes`.
    pub(super) max_bytes: u64,
    workspace: Arc<LogicalClusterRecord>,
    /// The Cluster object to create, and its UID.
    pub(super) object: Value,
    uid: String,
    /// The annotations that the Cluster gets after its validation.
    pub(super) server_annotations: BTreeMap<String, String>,
    /// Counts the objects toward the account's limit until the cluster is published.
    reservation: Option<Reservation>,
    /// The part of the publishing transaction that completes the cluster's APIBindings and charges its APIExports.
    pub(super) binding_txn: Txn,
    /// Whether the cluster existed before, and was deleted.
    is_returning: bool,
    /// Whether the Cluster gets the [`COPY_ANNOTATION`].
    is_copy: bool,
    expires_at: Option<Timestamp>,
    pub(super) suspends_cron_jobs: Option<bool>,
    has_staging_marker: bool,
}

impl std::fmt::Debug for NewCluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewCluster").field("logical_cluster", &self.record.name).finish_non_exhaustive()
    }
}

impl Registry {
    /// Prepares the Cluster `name` in a workspace. `base_uid` is the source's [`ClusterContent::base_uid`].
    ///
    /// # Errors
    /// The error that a request to create this Cluster would get.
    pub async fn new_cluster(
        &self,
        workspace: &str,
        name: &str,
        spec: Value,
        base_uid: &str,
    ) -> Result<NewCluster, ApiError> {
        let cluster = self.unchecked_cluster(workspace, name, meta::new_uid(), spec, base_uid).await?;
        cluster.create(true).await?;
        Ok(cluster)
    }

    /// Like [`Self::new_cluster`], but the cluster gets the name, the UID and the logical cluster of a deleted one. Of
    /// its annotations, it keeps only whether it is a copy, and its expiry, which it postpones if that is near or past.
    pub async fn returning_cluster(
        &self,
        workspace: &str,
        deleted: &api::Cluster,
        spec: Value,
        base_uid: &str,
    ) -> Result<NewCluster, ApiError> {
        let name = deleted.metadata.name.as_deref().unwrap_or_default();
        let uid = deleted.metadata.uid.clone().unwrap_or_default();
        let mut cluster = self.unchecked_cluster(workspace, name, uid, spec, base_uid).await?;
        if deleted.status.logical_cluster.as_deref() != Some(cluster.logical_cluster()) {
            let message = "the cluster's former URL is not available in this workspace; restore it as a new cluster";
            return Err(ApiError::new(409, "Conflict", message));
        }
        cluster.is_returning = true;
        cluster.is_copy = deleted.is_copy();
        cluster.expires_at = deleted.expires_at().map(|time| time.max(meta::now() + MIN_RESTORED_LIFETIME));
        cluster.create(true).await?;
        Ok(cluster)
    }

    pub(super) async fn unchecked_cluster(
        &self,
        workspace: &str,
        name: &str,
        uid: String,
        spec: Value,
        base_uid: &str,
    ) -> Result<NewCluster, ApiError> {
        if !is_uid(base_uid) {
            return Err(ApiError::bad_request("the UID of the source cluster is not a UUID"));
        }
        let workspace_record = self.logical_cluster(workspace).await?;
        let workspace_record = workspace_record.filter(|record| record.kind == LogicalClusterKind::Workspace);
        let workspace_record = workspace_record.ok_or_else(|| no_such_cluster(workspace))?;
        let limits = if is_account_id(workspace) { self.storage().account_limits(workspace).await? } else { None };
        let logical_name = logical_cluster_name(limits.map(|_| workspace), name, &uid);
        // The name is not validated yet, so the CA of the stand-in record does not use it.
        let record = LogicalClusterRecord::new(
            &logical_name,
            base_uid.to_owned(),
            LogicalClusterKind::Cluster,
            new_authority("staging")?,
        );
        Ok(NewCluster {
            registry: self.clone(),
            record,
            content: ClusterContent::default(),
            imported_crds: BTreeMap::new(),
            imported_bound_kinds: BTreeSet::new(),
            imported_bytes: 0,
            max_bytes: limits.map_or(u64::MAX, |limits| limits.stored_bytes).min(MAX_CONTENT_BYTES),
            workspace: workspace_record,
            object: json!({"metadata": {"name": name}, "spec": spec}),
            uid,
            server_annotations: BTreeMap::new(),
            reservation: None,
            binding_txn: Txn::default(),
            is_returning: false,
            is_copy: true,
            expires_at: None,
            suspends_cron_jobs: None,
            has_staging_marker: false,
        })
    }

    /// Lists the logical clusters that are staged, but neither published nor discarded.
    pub async fn staged_clusters(&self) -> Result<Vec<String>, ApiError> {
        let range = KeyRange::prefix(KeyKind::StagingMarker.prefix());
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
        let name = |key: &[u8]| String::from_utf8_lossy(&key[KeyKind::StagingMarker.prefix().len()..]).into_owned();
        Ok(found.entries.iter().map(|entry| name(&entry.key)).collect())
    }

    /// Deletes the objects of a staged cluster, and runs `delete_files` for the data that the caller has written.
    /// Does nothing if the cluster is not staged, for example because it has been published.
    ///
    /// # Errors
    /// If the store or `delete_files` fails. The cluster then stays in [`Self::staged_clusters`].
    pub async fn discard_staged(
        &self,
        cluster: &str,
        delete_files: impl Future<Output = Result<(), ApiError>>,
    ) -> Result<(), ApiError> {
        let marker = self.store().get(&staging_key(cluster), None).await.map_err(store_error)?;
        let Some(marker) = marker else { return Ok(()) };
        let fence = Txn {
            conditions: vec![(staging_key(cluster), Condition::ModifiedAt(marker.modified))],
            ops: vec![Op::Put { key: keys::purged(cluster), value: Bytes::new() }],
        };
        if let Commit::Conflict { .. } = self.store().commit(fence).await.map_err(store_error)? {
            return Ok(());
        }
        delete_files.await?;
        self.purge_logical_cluster(cluster).await?;
        self.storage().remove_range(keys::staged_entries(cluster), &[]).await?;
        let mut ops = vec![Op::Delete { key: staging_key(cluster) }];
        // No credential was issued for a new cluster, so it needs no purge marker.
        let had_purge_marker = marker.value == RETURNING && api::account::account_of(cluster).is_none();
        if !had_purge_marker {
            ops.push(Op::Delete { key: keys::purged(cluster) });
        }
        self.store().commit(Txn { conditions: Vec::new(), ops }).await.map(drop).map_err(store_error)
    }
}

impl NewCluster {
    /// The name that the cluster has in the store and in the state directory.
    pub fn logical_cluster(&self) -> &str {
        &self.record.name
    }

    /// The total size of the paths and objects that [`Self::import`] accepts.
    pub fn max_import_bytes(&self) -> u64 {
        self.max_bytes
    }

    /// Creates the Cluster with an expiry, so that no failure can leave it without one.
    pub fn set_expiry(&mut self, expires_at: Timestamp) {
        self.expires_at = Some(expires_at);
    }

    /// Replaces the objects with those of another cluster of this server.
    pub fn set_content(&mut self, content: ClusterContent) {
        self.content = content;
    }

    /// Writes the staging marker, which [`Self::stage`] otherwise does. Several requests can ask for the name of a
    /// deleted cluster, and only the one that has written the marker may discard it.
    ///
    /// # Errors
    /// 409 if the name is in use. Otherwise the store has failed, and the marker may exist.
    pub async fn claim_name(&mut self) -> Result<(), ApiError> {
        let cluster = &self.record.name;
        let value = if self.is_returning { Bytes::from_static(RETURNING) } else { Bytes::new() };
        let mut txn = Txn {
            conditions: [keys::logical_cluster(cluster), staging_key(cluster)]
                .map(|key| (key, Condition::Absent))
                .into(),
            ops: vec![Op::Put { key: staging_key(cluster), value }, hibernation::stage_op(cluster)],
        };
        if self.is_returning {
            // The Cluster object is gone, and it was removed only after its purge.
            txn.ops.push(Op::Delete { key: keys::purged(cluster) });
            txn.ops.push(Key::Restored { cluster }.put(&())?);
        } else {
            txn.conditions.push((keys::purged(cluster), Condition::Absent));
        }
        match self.registry.store().commit(txn).await.map_err(store_error)? {
            Commit::Done { .. } => self.has_staging_marker = true,
            Commit::Conflict { key, .. } if self.is_returning && key == staging_key(cluster) => {
                return Err(being_restored());
            }
            Commit::Conflict { .. } => {
                let message = format!("the logical cluster {cluster} still exists; restore or copy to a new cluster");
                return Err(ApiError::new(409, "Conflict", message));
            }
        }
        Ok(())
    }

    /// Writes the objects to the store, and returns the cluster for [`Self::publish`].
    pub async fn stage(self) -> Result<Self, ApiError> {
        self.registry.check_disk_reserve()?;
        let (mut this, first, rest) = self.take_entries().await?;
        if !this.has_staging_marker {
            this.claim_name().await?;
        }
        let counted = counted_entries(first.iter().chain(&rest));
        this.reservation = this.registry.storage().reserve(&this.record.name, counted, Allowance::Limit).await?;
        let conditions = still_staged(&this.record.name);
        write_entries(&this.registry, &conditions, first).await?;
        write_entries(&this.registry, &conditions, rest).await?;
        Ok(this)
    }

    /// Turns the content into the entries of the store. A purge finds custom resources through their CRDs, so those
    /// are in the first list, together with the keys that are not objects.
    pub(super) async fn take_entries(mut self) -> Result<(Self, Entries, Entries), ApiError> {
        let (sharing_keys, binding_txn) = self.derive_sharing().await?;
        self.binding_txn = binding_txn;
        let derive = move || self.derive().map(|other_keys| (self, other_keys));
        let (mut this, other_keys) = runtime::spawn_blocking(derive).await.map_err(ApiError::internal)??;
        // An import keeps the cluster for as long as its client sends volumes.
        this.imported_crds.clear();
        let mut first = Vec::from_iter(other_keys.into_iter().chain(sharing_keys));
        let mut rest = Vec::new();
        for (path, value) in std::mem::take(&mut this.content.objects) {
            let Some(key) = ObjectPath::parse(&path).map(|path| path.key(&this.record.name)) else { continue };
            if is_crd(&path) { &mut first } else { &mut rest }.push((key, value));
        }
        Ok((this, first, rest))
    }

    /// Makes the staged cluster visible, and returns its Cluster object.
    pub async fn publish(self) -> Result<Value, ApiError> {
        self.create(false).await
    }

    pub(super) fn account_limit_error(&self) -> Option<ApiError> {
        let message = format!(
            "the archive's objects exceed the account's limit of {} bytes for stored objects; ask the operator to \
             raise the limit",
            self.max_bytes
        );
        (self.max_bytes < MAX_CONTENT_BYTES).then(|| ApiError::new(403, "Forbidden", message))
    }

    /// Creates the Cluster object as a create request would, but with a known UID and in the publishing transaction.
    async fn create(&self, dry_run: bool) -> Result<Value, ApiError> {
        let registry = &self.registry;
        let kind = registry.options().hosts.as_ref().and_then(|resource| registry.definitions().resource(resource));
        let kind = kind.ok_or_else(ApiError::no_such_path)?;
        let name = meta::field(&self.object, "name");
        let (request, resource) = internal_request(&self.workspace.name, kind, None);
        let scope = RequestScope::new(&request, &self.workspace, kind, &resource);
        let target = scope.target(name);
        for _ in 0..registry.options().attempts.max(1) {
            let mut object = input::decode(kind, self.object.clone(), &[], FieldValidation::Ignore)?.object;
            create::initialize(kind, &mut object, &FieldTracking::Internal)?;
            let mut context = WriteContext::new(registry, &scope, Part::Main, dry_run);
            let reviewer = registry.reviewer(&scope, Operation::Create, name).await?;
            registry.mutate_new(&mut context, reviewer.as_ref(), &mut object).await?;
            // The logical cluster's name is derived from these two fields.
            let identity = [("name", name), ("uid", self.uid.as_str())];
            meta::metadata_mut(&mut object).extend(identity.map(|(key, value)| (key.to_owned(), value.into())));
            registry.validate_new(&mut context, reviewer.as_ref(), &mut object).await?;
            // This follows the validation, which refuses the server's annotations in an account's workspace.
            if self.is_copy {
                object["metadata"]["annotations"][COPY_ANNOTATION] = "true".into();
            }
            if let Some(time) = self.expires_at {
                object["metadata"]["annotations"][EXPIRES_AT_ANNOTATION] = format!("{time:.0}").into();
            }
            for (key, value) in &self.server_annotations {
                object["metadata"]["annotations"][key] = value.as_str().into();
            }
            let current = registry.storage().read_state(&target).await?;
            if current.value.is_some() {
                return Err(ApiError::already_exists(&kind.resource().group, &kind.resource().resource, name));
            }
            let mut transaction = Transaction::new(registry, target, dry_run);
            transaction.txn = self.binding_txn.clone();
            transaction.extensions.insert(BaseUid(self.record.uid.clone()));
            // The purge marker is a condition of creating any logical cluster.
            transaction.txn.conditions.push((staging_key(&self.record.name), Condition::Present));
            transaction.txn.ops.push(Op::Delete { key: staging_key(&self.record.name) });
            transaction.txn.ops.push(hibernation::wake_op(&self.record.name));
            match transaction.commit(&current, Some(&mut object)).await? {
                Outcome::DryRun => return Ok(object),
                Outcome::Committed { revision, .. } => return Ok(with_resource_version(object, revision)),
                Outcome::Conflict(key) if still_staged(&self.record.name).iter().any(|(staged, _)| *staged == key) => {
                    return Err(cancelled());
                }
                Outcome::Conflict(_) => {}
            }
        }
        Err(ApiError::too_many_requests(format!("{name:?} could not be created, please try again"), 1))
    }
}

/// The conditions that a staged cluster is neither published nor being discarded.
pub(super) fn still_staged(cluster: &str) -> Vec<(Bytes, Condition)> {
    vec![(staging_key(cluster), Condition::Present), (keys::purged(cluster), Condition::Absent)]
}

/// Selects the entries that count toward an account's limit.
pub(super) fn counted_entries<'a>(entries: impl Iterator<Item = &'a (Bytes, Bytes)>) -> Entries {
    let is_counted = |key: &Bytes| {
        key.starts_with(keys::OBJECTS_PREFIX.as_bytes()) || key.starts_with(KeyKind::CustomKind.prefix().as_bytes())
    };
    entries.filter(|(key, _)| is_counted(key)).cloned().collect()
}

/// Writes entries in small transactions, each of which has `conditions`.
pub(super) async fn write_entries(
    registry: &Registry,
    conditions: &[(Bytes, Condition)],
    entries: Entries,
) -> Result<(), ApiError> {
    let txns: Vec<Txn> = batches(entries).into_iter().map(|ops| Txn { conditions: conditions.to_vec(), ops }).collect();
    let mut commits = stream::iter(txns).map(|txn| commit(registry, txn)).buffer_unordered(CONCURRENT_COMMITS);
    while let Some(result) = commits.next().await {
        result?;
    }
    Ok(())
}

/// Commits a transaction whose conditions fail only if another process has taken over the copy.
pub(super) async fn commit(registry: &Registry, txn: Txn) -> Result<Revision, ApiError> {
    match registry.store().commit(txn).await.map_err(store_error)? {
        Commit::Done { revision } => Ok(revision),
        Commit::Conflict { .. } => Err(cancelled()),
    }
}

pub(super) fn cancelled() -> ApiError {
    ApiError::unavailable("the copy was cancelled because a server process started; try again")
}

/// Groups entries into the operations of transactions.
fn batches(entries: Vec<(Bytes, Bytes)>) -> Vec<Vec<Op>> {
    let (mut batches, mut batch_bytes) = (Vec::<Vec<Op>>::new(), 0);
    for (key, value) in entries {
        let bytes = key.len() + value.len();
        batch_bytes += bytes;
        match batches.last_mut().filter(|batch| batch.len() < MAX_TXN_OPS && batch_bytes <= MAX_TXN_BYTES) {
            Some(batch) => batch.push(Op::Put { key, value }),
            None => {
                batches.push(vec![Op::Put { key, value }]);
                batch_bytes = bytes;
            }
        }
    }
    batches
}

/// The attributes of a create request that the server makes itself.
pub(super) fn internal_request(
    cluster: &str,
    kind: &Kind,
    namespace: Option<&str>,
) -> (RequestContext, ResourceRequest) {
    let resource = ResourceRequest {
        group: kind.gvk.group.clone(),
        version: kind.gvk.version.clone(),
        resource: kind.resource().resource.clone(),
        namespace: namespace.map(str::to_owned),
        name: None,
        subresource: None,
    };
    let info = RequestInfo {
        cluster: ClusterScope::One(cluster.to_owned()),
        verb: "create".into(),
        path: String::new(),
        resource: Some(resource.clone()),
        query: Vec::new(),
    };
    let user = UserInfo {
        name: "system:socialweb:copy".into(),
        groups: vec![GROUP_MASTERS.to_owned()],
        ..UserInfo::default()
    };
    (RequestContext { info, user, create_refusal: None, signer: None, notes: AuditAnnotations::default() }, resource)
}
