//! Writes the objects of a new cluster while it is hidden, and then publishes or discards it.
//!
//! The key `staging/<logical cluster>` exists from the first write until the cluster is published or fully discarded.
//! A hibernation marker keeps the objects out of the informers, which load them all when publishing deletes it.
//! Discarding starts by writing the cluster's purge marker. Every staging and publishing transaction requires that
//! marker to be absent, so a cluster is never both published and discarded, even by different server processes.

use super::import::{ImportedCrd, is_uid};
use super::{ClusterContent, MAX_CONTENT_BYTES, ObjectPath, is_crd};
use crate::admission::{Operation, RequestScope};
use crate::registry::field_manager::FieldTracking;
use crate::registry::transaction::Outcome;
use crate::registry::{Registry, Transaction, WriteContext, create, input};
use crate::request::query::FieldValidation;
use crate::request::{AuditAnnotations, ClusterScope, RequestContext, RequestInfo, ResourceRequest};
use crate::storage::keys::{STAGING_PREFIX, staging as staging_key};
use crate::storage::logical_clusters::new_authority;
use crate::storage::objects::with_resource_version;
use crate::storage::usage::Reservation;
use crate::storage::{
    Kind, LogicalClusterKind, LogicalClusterRecord, Part, hibernation, keys, meta, no_such_cluster, store_error,
};
use api::account::{is_account_id, logical_cluster_name};
use api::ingress::COPY_ANNOTATION;
use apimachinery::auth::{GROUP_MASTERS, UserInfo};
use apimachinery::status::ApiError;
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use store::{Commit, Condition, KeyRange, Op, RangeOptions, Txn};

/// The limits of one transaction, which every store driver accepts. A larger object is written alone.
const MAX_TXN_OPS: usize = 90;
const MAX_TXN_BYTES: usize = 900 << 10;
/// Concurrent transactions share an fsync.
const CONCURRENT_COMMITS: usize = 16;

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
    object: Value,
    uid: String,
    /// Counts the objects toward the account's limit until the cluster is published.
    reservation: Option<Reservation>,
    /// The part of the publishing transaction that completes the cluster's APIBindings and charges its APIExports.
    binding_txn: Txn,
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
        if !is_uid(base_uid) {
            return Err(ApiError::bad_request("the UID of the source cluster is not a UUID"));
        }
        let workspace_record = self.logical_cluster(workspace).await?;
        let workspace_record = workspace_record.filter(|record| record.kind == LogicalClusterKind::Workspace);
        let workspace_record = workspace_record.ok_or_else(|| no_such_cluster(workspace))?;
        let limits = if is_account_id(workspace) { self.storage().account_limits(workspace).await? } else { None };
        let uid = meta::new_uid();
        let logical_name = logical_cluster_name(limits.map(|_| workspace), name, &uid);
        // The dry run below rejects an invalid name, so the CA of the stand-in record does not use it.
        let record = LogicalClusterRecord::new(
            &logical_name,
            base_uid.to_owned(),
            LogicalClusterKind::Cluster,
            new_authority("staging")?,
        );
        let cluster = NewCluster {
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
            reservation: None,
            binding_txn: Txn::default(),
        };
        cluster.create(true).await?;
        Ok(cluster)
    }

    /// Lists the logical clusters that are staged, but neither published nor discarded.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn staged_clusters(&self) -> Result<Vec<String>, ApiError> {
        let range = KeyRange::prefix(STAGING_PREFIX);
        let found = self.store().range(&range, RangeOptions::default()).await.map_err(store_error)?;
        let name = |key: &[u8]| String::from_utf8_lossy(&key[STAGING_PREFIX.len()..]).into_owned();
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
        let fence = Txn {
            conditions: vec![(staging_key(cluster), Condition::Present)],
            ops: vec![Op::Put { key: keys::purged(cluster), value: Bytes::new() }],
        };
        if let Commit::Conflict { .. } = self.store().commit(fence).await.map_err(store_error)? {
            return Ok(());
        }
        delete_files.await?;
        self.purge_logical_cluster(cluster).await?;
        // No credential was issued for the cluster, so it needs no purge marker.
        let ops = vec![Op::Delete { key: staging_key(cluster) }, Op::Delete { key: keys::purged(cluster) }];
        self.store().commit(Txn { conditions: Vec::new(), ops }).await.map(drop).map_err(store_error)
    }
}

impl NewCluster {
    /// The name that the cluster has in the store and in the state directory.
    #[must_use]
    pub fn logical_cluster(&self) -> &str {
        &self.record.name
    }

    /// Replaces the objects with those of another cluster of this server.
    pub fn set_content(&mut self, content: ClusterContent) {
        self.content = content;
    }

    /// Writes the objects to the store, and returns the cluster for [`Self::publish`].
    ///
    /// # Errors
    /// If the objects conflict with each other or exceed the account's limit, or the store fails.
    pub async fn stage(mut self) -> Result<Self, ApiError> {
        let (sharing_keys, binding_txn) = self.derive_sharing().await?;
        self.binding_txn = binding_txn;
        let derive = move || self.derive().map(|other_keys| (self, other_keys));
        let (mut this, other_keys) = runtime::spawn_blocking(derive).await.map_err(ApiError::internal)??;
        let cluster = this.record.name.clone();
        // A purge finds custom resources through their CRDs, so those are written first.
        let (mut first, mut rest) = (Vec::from_iter(other_keys.into_iter().chain(sharing_keys)), Vec::new());
        for (path, value) in std::mem::take(&mut this.content.objects) {
            let Some(key) = ObjectPath::parse(&path).map(|path| path.key(&cluster)) else { continue };
            if is_crd(&path) { &mut first } else { &mut rest }.push((key, value));
        }
        let ops = vec![Op::Put { key: staging_key(&cluster), value: Bytes::new() }, hibernation::stage_op(&cluster)];
        let unused = [keys::logical_cluster(&cluster), keys::purged(&cluster), staging_key(&cluster)];
        this.commit(Txn { conditions: unused.map(|key| (key, Condition::Absent)).into(), ops }).await?;

        let is_counted = |key: &Bytes| key.starts_with(keys::OBJECTS_PREFIX.as_bytes()) || key.starts_with(b"tenancy/");
        let counted = first.iter().chain(&rest).filter(|(key, _)| is_counted(key));
        let counted = counted.cloned().collect();
        this.reservation = this.registry.storage().reserve(&cluster, counted).await?;
        this.write(first).await?;
        this.write(rest).await?;
        Ok(this)
    }

    /// Makes the staged cluster visible, and returns its Cluster object.
    ///
    /// # Errors
    /// If the Cluster can no longer be created, or the store fails.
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

    fn still_staged(&self) -> Vec<(Bytes, Condition)> {
        vec![(staging_key(&self.record.name), Condition::Present), (keys::purged(&self.record.name), Condition::Absent)]
    }

    async fn write(&self, entries: Vec<(Bytes, Bytes)>) -> Result<(), ApiError> {
        let txns: Vec<Txn> =
            batches(entries).into_iter().map(|ops| Txn { conditions: self.still_staged(), ops }).collect();
        let mut commits = stream::iter(txns).map(|txn| self.commit(txn)).buffer_unordered(CONCURRENT_COMMITS);
        while let Some(result) = commits.next().await {
            result?;
        }
        Ok(())
    }

    async fn commit(&self, txn: Txn) -> Result<(), ApiError> {
        match self.registry.store().commit(txn).await.map_err(store_error)? {
            Commit::Done { .. } => Ok(()),
            Commit::Conflict { .. } => Err(cancelled()),
        }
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
            object["metadata"]["annotations"][COPY_ANNOTATION] = "true".into();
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
                Outcome::Conflict(key) if self.still_staged().iter().any(|(staged, _)| *staged == key) => {
                    return Err(cancelled());
                }
                Outcome::Conflict(_) => {}
            }
        }
        Err(ApiError::too_many_requests(format!("{name:?} could not be created, please try again"), 1))
    }
}

fn cancelled() -> ApiError {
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
