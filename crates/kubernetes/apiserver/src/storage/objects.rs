//! Reads single objects together with their preconditions, and commits transactions to a logical cluster.
//!
//! A logical cluster is one of the isolated Kubernetes APIs that share the store. If it has nothing stored under a key,
//! a read falls back to the *base layer*: in-memory default objects, such as the `default` Namespace.

use super::encoding::{Object, Stored, tombstone};
use super::kinds::Kind;
use super::logical_clusters::{LogicalClusterKind, LogicalClusterRecord};
use super::usage::Allowance;
use super::{Storage, hibernation, keys, meta, no_such_cluster, store_error};
use crate::concurrency::sessions::Revocation;
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::OnceLock;
use store::{Commit, Condition, Entry, Op, Revision, Txn};

/// Identifies one object.
#[derive(Clone, Copy, Debug)]
pub struct Target<'a> {
    /// The logical cluster.
    pub record: &'a LogicalClusterRecord,
    /// The kind, in the version that the request uses.
    pub kind: &'a Kind,
    /// `None` for a cluster-scoped kind.
    pub namespace: Option<&'a str>,
    /// The object's name.
    pub name: &'a str,
}

impl Target<'_> {
    /// The object's key in the store.
    pub fn key(&self) -> Bytes {
        keys::object(self.kind.storage_resource(), &self.record.name, self.namespace, self.name)
    }

    fn relative_key(&self) -> String {
        keys::relative(self.namespace, self.name)
    }

    pub(crate) fn not_found(&self) -> ApiError {
        let GroupResource { group, resource } = self.kind.resource();
        ApiError::not_found(group, resource, self.name)
    }

    pub(crate) fn conflict(&self, message: &str) -> ApiError {
        let GroupResource { group, resource } = self.kind.resource();
        ApiError::conflict(group, resource, self.name, message)
    }

    /// The 409 error for a stale resource version.
    pub(crate) fn stale_version_error(&self) -> ApiError {
        let GroupResource { group, resource } = self.kind.resource();
        ApiError::modified(group, resource, self.name)
    }

    /// Checks a UID precondition. An empty one always holds.
    pub(crate) fn check_uid(&self, expected: &str, object: &Value) -> Result<(), ApiError> {
        let actual = meta::field(object, "uid");
        if expected.is_empty() || expected == actual {
            return Ok(());
        }
        Err(self
            .conflict(&format!("Precondition failed: UID in precondition: {expected}, UID in object meta: {actual}")))
    }

    /// Checks a resource version precondition. An empty one or `0` always holds.
    pub(crate) fn check_revision(&self, expected: &str, current: Revision) -> Result<(), ApiError> {
        if expected.is_empty() || expected == "0" {
            return Ok(());
        }
        let expected: u64 = expected.parse().map_err(|_| {
            ApiError::bad_request(format!("metadata.resourceVersion: Invalid value: {expected:?}: must be a number"))
        })?;
        if Revision(expected) == current { Ok(()) } else { Err(self.stale_version_error()) }
    }
}

/// Like [`ObjectState`], but the object's JSON is not parsed.
pub(crate) struct RawObjectState {
    pub(crate) object: Option<(Object, Revision)>,
}

/// An object in the form in which a read has found it.
enum Source<'a> {
    Encoded(Object, Revision),
    /// A template of the base layer.
    Template(&'a Value),
}

/// The result of looking up a key in the store and the base layer.
struct Lookup<'a> {
    source: Option<Source<'a>>,
    condition: Condition,
    in_base: bool,
}

/// The current state of an object's key.
pub(crate) struct ObjectState {
    /// `None` if the object does not exist.
    pub(crate) value: Option<Value>,
    /// The size of its JSON in the store.
    pub(crate) stored_bytes: usize,
    /// Its resource version.
    pub(crate) revision: Revision,
    /// The transaction condition that the key has not changed since this read.
    pub(crate) condition: Condition,
    /// Whether the base layer has such an object.
    pub(crate) in_base: bool,
}

/// A Namespace that exists and is not terminating.
pub(crate) struct ActiveNamespace<'a> {
    pub(crate) namespace: Namespace<'a>,
    /// The transaction condition that the Namespace has not changed.
    pub(crate) condition: (Bytes, Condition),
}

/// A Namespace that is parsed on first use, because most creates do not need its content.
pub(crate) struct Namespace<'a> {
    source: Source<'a>,
    value: OnceLock<Value>,
}

impl Namespace<'_> {
    /// The content. A Namespace of the base layer lacks its UID, creation time and resource version.
    pub(crate) fn value(&self) -> Result<&Value, ApiError> {
        match (&self.source, self.value.get()) {
            (&Source::Template(value), _) | (_, Some(value)) => Ok(value),
            (Source::Encoded(object, revision), None) => {
                let value = object.value(*revision, None)?;
                Ok(self.value.get_or_init(|| value))
            }
        }
    }

    fn is_deleting(&self) -> Result<bool, ApiError> {
        match &self.source {
            Source::Encoded(object, _) if !object.may_contain_field("deletionTimestamp") => Ok(false),
            _ => Ok(meta::is_deleting(self.value()?)),
        }
    }
}

/// The outcome of a transaction.
pub(crate) enum CommitResult {
    Done(Revision),
    /// The condition on this key failed.
    Conflict(Bytes),
}

impl Storage {
    async fn look_up(&self, target: &Target<'_>) -> Result<Lookup<'_>, ApiError> {
        let template = self.base().template(target.kind, &target.relative_key());
        let entry = self.store_get(&target.key()).await.map_err(store_error)?;
        let condition = entry.as_ref().map_or(Condition::Absent, |entry| Condition::ModifiedAt(entry.modified));
        let source = match entry {
            Some(entry) => match Stored::decode(&entry.value)?.object() {
                Some(object) => {
                    let object = self.convert_from_storage(target.kind, Some(target.record), object).await?;
                    Some(Source::Encoded(object, entry.modified))
                }
                None => None,
            },
            None => template.map(Source::Template),
        };
        if let (Some(grant), Some(source)) = (target.kind.grant(), &source) {
            let (object, _) = self.encode_source(target, source);
            grant.check(target.kind.resource(), target.name, &object)?;
        }
        Ok(Lookup { source, condition, in_base: template.is_some() })
    }

    fn instantiate(&self, target: &Target<'_>, template: &Value) -> Value {
        self.base().instantiate(target.kind, target.record, &target.relative_key(), template)
    }

    fn encode_source(&self, target: &Target<'_>, source: &Source<'_>) -> (Object, Revision) {
        match source {
            Source::Encoded(object, revision) => (object.clone(), *revision),
            Source::Template(template) => {
                (target.kind.encode(&self.instantiate(target, template)), target.record.revision())
            }
        }
    }

    /// Reads an object without parsing it, falling back to the base layer.
    pub(crate) async fn read_raw_state(&self, target: &Target<'_>) -> Result<RawObjectState, ApiError> {
        let source = self.look_up(target).await?.source;
        Ok(RawObjectState { object: source.map(|source| self.encode_source(target, &source)) })
    }

    /// Reads and parses an object, falling back to the base layer.
    pub(crate) async fn read_state(&self, target: &Target<'_>) -> Result<ObjectState, ApiError> {
        let Lookup { source, condition, in_base } = self.look_up(target).await?;
        let mut state = ObjectState { value: None, stored_bytes: 0, revision: Revision(0), condition, in_base };
        match source {
            Some(Source::Encoded(object, revision)) => {
                state.stored_bytes = object.len();
                state.revision = revision;
                state.value = Some(object.value(revision, None)?);
            }
            Some(Source::Template(template)) => {
                state.revision = target.record.revision();
                state.value = Some(with_resource_version(self.instantiate(target, template), state.revision));
            }
            None => {}
        }
        Ok(state)
    }

    /// Like [`Self::read_state`], but an unreadable object is represented by its name, so that it can be deleted.
    ///
    /// This excludes the kinds that only workspaces serve, because their content identifies what a deletion must purge.
    pub(crate) async fn read_state_for_deletion(&self, target: &Target<'_>) -> Result<ObjectState, ApiError> {
        let error = match self.read_state(target).await {
            Err(error) if target.kind.is_served_in(LogicalClusterKind::Cluster) && target.kind.grant().is_none() => {
                error
            }
            result => return result,
        };
        let entry = self.store_get(&target.key()).await.map_err(store_error)?;
        let is_corrupt = |entry: &Entry| match Stored::decode(&entry.value) {
            Ok(Stored::Object(object)) => object.parse().is_err(),
            Ok(Stored::Tombstone) => false,
            Err(_) => true,
        };
        let Some(entry) = entry.filter(is_corrupt) else { return Err(error) };
        let mut object = json!({"apiVersion": target.kind.gvk.api_version(), "kind": target.kind.gvk.kind});
        let metadata = meta::metadata_mut(&mut object);
        metadata.insert("name".into(), target.name.into());
        meta::set(metadata, "namespace", target.namespace.map(Value::from));
        Ok(ObjectState {
            value: Some(with_resource_version(object, entry.modified)),
            stored_bytes: entry.value.len(),
            revision: entry.modified,
            condition: Condition::ModifiedAt(entry.modified),
            in_base: self.base().contains(target.kind, &target.relative_key()),
        })
    }

    /// Reads the Namespace for a new object. Returns `None` if Namespaces are not a registered kind.
    ///
    /// # Errors
    /// If the Namespace does not exist or is terminating.
    pub(crate) async fn active_namespace(
        &self,
        cluster_record: &LogicalClusterRecord,
        namespace: &str,
        object_kind: &Kind,
        name: &str,
    ) -> Result<Option<ActiveNamespace<'_>>, ApiError> {
        let resource = GroupResource { group: String::new(), resource: "namespaces".into() };
        let Some(kind) = self.definitions().resource(&resource) else { return Ok(None) };
        let target = Target { record: cluster_record, kind, namespace: None, name: namespace };
        let current = self.look_up(&target).await?;
        let source = current.source.ok_or_else(|| target.not_found())?;
        let found = Namespace { source, value: OnceLock::new() };
        if found.is_deleting()? {
            let message =
                format!("unable to create new content in namespace {namespace} because it is being terminated");
            let mut error =
                ApiError::forbidden(&object_kind.resource().group, &object_kind.resource().resource, name, &message);
            if let Some(details) = &mut error.details {
                details["causes"] = json!([{
                    "reason": "NamespaceTerminating",
                    "message": format!("namespace {namespace} is being terminated"),
                    "field": "metadata.namespace",
                }]);
            }
            return Err(error);
        }
        Ok(Some(ActiveNamespace { namespace: found, condition: (target.key(), current.condition) }))
    }

    /// The operation that removes an object. A base object is hidden by a tombstone, or recreated.
    pub(crate) fn removal_op(&self, target: &Target<'_>, current: &ObjectState) -> Op {
        let key = target.key();
        if !current.in_base {
            return Op::Delete { key };
        }
        let recreated = self.base().recreate(target.kind, &target.relative_key());
        Op::Put { key, value: recreated.map_or_else(tombstone, |object| object.bytes()) }
    }

    /// Like [`Self::commit`], with two optional steps. With an `allowance`, the write counts toward the storage limit
    /// of the account that owns the cluster. With a `revocation`, the open requests that it selects are ended after the
    /// commit. A separate task does this work, so that a cancelled request cannot skip these steps.
    pub(crate) async fn commit_detached(
        &self,
        cluster_record: &LogicalClusterRecord,
        txn: Txn,
        allowance: Option<Allowance>,
        revocation: Option<Revocation>,
    ) -> Result<CommitResult, ApiError> {
        let (storage, cluster_record) = (self.clone(), cluster_record.clone());
        let task = runtime::spawn(async move {
            let result = match allowance {
                Some(allowance) => storage.commit_metered(&cluster_record, txn, allowance).await?,
                None => storage.commit(&cluster_record, txn).await?,
            };
            if let (CommitResult::Done(_), Some(revocation)) = (&result, revocation) {
                storage.sessions().end(&revocation);
            }
            Ok(result)
        });
        task.await.map_err(ApiError::internal)?
    }

    /// Commits a transaction, on the additional condition that the logical cluster still exists. The
    /// transaction also wakes the cluster if it is hibernated.
    pub(crate) async fn commit(
        &self,
        cluster_record: &LogicalClusterRecord,
        mut txn: Txn,
    ) -> Result<CommitResult, ApiError> {
        check_object_keys(cluster_record, &txn)?;
        let cluster_key = keys::logical_cluster(&cluster_record.name);
        txn.conditions.push((cluster_key.clone(), Condition::Present));
        let replacing_key = keys::replacing(&cluster_record.name);
        if cluster_record.kind == LogicalClusterKind::Cluster {
            if writes_objects(&txn) {
                txn.conditions.push((replacing_key.clone(), Condition::Absent));
            }
            txn.ops.push(hibernation::wake_op(&cluster_record.name));
        }
        match self.store_commit(txn).await.map_err(store_error)? {
            Commit::Done { revision } => Ok(CommitResult::Done(revision)),
            Commit::Conflict { key, .. } if key == cluster_key => Err(no_such_cluster(&cluster_record.name)),
            Commit::Conflict { key, .. } if key == replacing_key => Err(super::tenancy::being_restored()),
            Commit::Conflict { key, .. } => Ok(CommitResult::Conflict(key)),
        }
    }
}

fn writes_objects(txn: &Txn) -> bool {
    txn.ops.iter().any(|op| match op {
        Op::Put { key, .. } | Op::Delete { key } => key.starts_with(keys::OBJECTS_PREFIX.as_bytes()),
        Op::DeleteRange { .. } => false,
    })
}

/// Refuses a transaction that would write an object outside its cluster. That is always a bug in the server.
///
/// A workspace also writes the first objects of its child workspaces, so only the form of its keys is checked.
fn check_object_keys(cluster_record: &LogicalClusterRecord, txn: &Txn) -> Result<(), ApiError> {
    let is_workspace = cluster_record.kind == LogicalClusterKind::Workspace;
    for op in &txn.ops {
        let (Op::Put { key, .. } | Op::Delete { key }) = op else { continue };
        let is_allowed =
            || keys::is_well_formed(key) && (is_workspace || keys::cluster_of(key) == Some(&cluster_record.name));
        if key.starts_with(keys::OBJECTS_PREFIX.as_bytes()) && !is_allowed() {
            let key = String::from_utf8_lossy(key);
            tracing::error!(cluster = cluster_record.name, ?key, "refused a write outside the cluster's keys");
            return Err(ApiError::internal("the object's key is outside its cluster"));
        }
    }
    Ok(())
}

pub(crate) fn with_resource_version(mut object: Value, revision: Revision) -> Value {
    meta::metadata_mut(&mut object).insert("resourceVersion".into(), revision.to_string().into());
    object
}
