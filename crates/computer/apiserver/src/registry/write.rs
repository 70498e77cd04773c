//! What every write shares: what a key holds, and transactions that prove their cluster exists.

use super::definitions::Kind;
use super::logical::LogicalClusterRecord;
use super::value::{Object, Stored, tombstone};
use super::{Registry, failure, keys, meta, no_such_cluster};
use apimachinery::definition::GroupResource;
use apimachinery::status::ApiError;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::OnceLock;
use store::{Commit, Condition, Op, Revision, Txn};

/// One object by name.
#[derive(Clone, Copy)]
pub(super) struct Target<'a> {
    pub(super) record: &'a LogicalClusterRecord,
    pub(super) kind: &'a Kind,
    pub(super) namespace: Option<&'a str>,
    pub(super) name: &'a str,
}

impl Target<'_> {
    /// Its key in the store.
    pub(super) fn key(&self) -> Bytes {
        keys::object(self.kind.home(), &self.record.name, self.namespace, self.name)
    }

    fn relative(&self) -> String {
        keys::relative(self.namespace, self.name)
    }

    /// 404.
    pub(super) fn not_found(&self) -> ApiError {
        let GroupResource { group, resource } = self.kind.resource();
        ApiError::not_found(group, resource, self.name)
    }

    /// 409 with a reason.
    pub(super) fn conflict(&self, why: &str) -> ApiError {
        let GroupResource { group, resource } = self.kind.resource();
        ApiError::conflict(group, resource, self.name, why)
    }

    /// 409 on a stale resource version.
    pub(super) fn modified(&self) -> ApiError {
        let GroupResource { group, resource } = self.kind.resource();
        ApiError::modified(group, resource, self.name)
    }

    /// 409 when the uid is not the one that was expected.
    pub(super) fn check_uid(&self, expected: &str, object: &Value) -> Result<(), ApiError> {
        let found = meta::field(object, "uid");
        if expected.is_empty() || expected == found {
            return Ok(());
        }
        Err(self
            .conflict(&format!("Precondition failed: UID in precondition: {expected}, UID in object meta: {found}")))
    }

    /// 409 when the resource version is not the one that was expected.
    pub(super) fn check_revision(&self, expected: &str, slot: &Slot) -> Result<(), ApiError> {
        if expected.is_empty() || expected == "0" {
            return Ok(());
        }
        let expected: u64 = expected.parse().map_err(|_| {
            ApiError::bad_request(format!("metadata.resourceVersion: Invalid value: {expected:?}: must be a number"))
        })?;
        if Revision(expected) == slot.revision { Ok(()) } else { Err(self.modified()) }
    }
}

/// What a key holds, undecoded.
pub(super) struct ObjectSlot {
    pub(super) object: Option<(Object, Revision)>,
    condition: Condition,
    in_base: bool,
}

/// What a key holds.
pub(super) struct Slot {
    /// The object as clients see it.
    pub(super) value: Option<Value>,
    /// Its resource version.
    pub(super) revision: Revision,
    /// What must still hold when it is changed.
    pub(super) condition: Condition,
    /// Whether the base layer has such an object.
    pub(super) in_base: bool,
}

/// A namespace that takes new objects.
pub(super) struct Open {
    pub(super) namespace: Namespace,
    /// What must still hold when they are stored.
    pub(super) condition: (Bytes, Condition),
}

/// A namespace, decoded when somebody looks into it: most objects do not depend on what it says.
pub(super) struct Namespace {
    pub(super) name: String,
    object: Object,
    revision: Revision,
    value: OnceLock<Value>,
}

impl Namespace {
    /// The namespace as clients see it.
    pub(super) fn value(&self) -> Result<&Value, ApiError> {
        if let Some(value) = self.value.get() {
            return Ok(value);
        }
        let value = self.object.value(self.revision, None)?;
        Ok(self.value.get_or_init(|| value))
    }

    fn is_deleting(&self) -> Result<bool, ApiError> {
        Ok(self.object.mentions("deletionTimestamp") && meta::is_deleting(self.value()?))
    }
}

/// The outcome of a transaction.
pub(super) enum Wrote {
    Done(Revision),
    /// Another writer was faster with this key.
    Conflict(Bytes),
}

impl Registry {
    /// Reads a key, falling through to the base layer.
    pub(super) async fn slot_object(&self, target: &Target<'_>) -> Result<ObjectSlot, ApiError> {
        let relative = target.relative();
        let in_base = self.base().contains(target.kind, &relative);
        let entry = self.store().get(&target.key(), None).await.map_err(failure)?;
        let (object, condition) = match entry {
            Some(entry) => {
                let object = match Stored::decode(&entry.value)?.object() {
                    Some(object) => Some((self.show(target.kind, Some(target.record), object).await?, entry.modified)),
                    None => None,
                };
                (object, Condition::ModifiedAt(entry.modified))
            }
            None => {
                let object = self.base().get(target.kind, target.record, &relative);
                (object.map(|object| (object, target.record.revision())), Condition::Absent)
            }
        };
        Ok(ObjectSlot { object, condition, in_base })
    }

    /// Reads a key, falling through to the base layer.
    pub(super) async fn slot(&self, target: &Target<'_>) -> Result<Slot, ApiError> {
        let ObjectSlot { object, condition, in_base } = self.slot_object(target).await?;
        let (value, revision) = match object {
            Some((object, revision)) => (Some(object.value(revision, None)?), revision),
            None => (None, Revision(0)),
        };
        Ok(Slot { value, revision, condition, in_base })
    }

    /// A namespace that takes new objects, and what must hold for that.
    ///
    /// # Errors
    /// When it does not exist or is being deleted.
    pub(super) async fn open_namespace(
        &self,
        record: &LogicalClusterRecord,
        namespace: &str,
        created: &Kind,
        name: &str,
    ) -> Result<Option<Open>, ApiError> {
        let resource = GroupResource { group: String::new(), resource: "namespaces".into() };
        let Some(kind) = self.definitions().resource(&resource) else { return Ok(None) };
        let target = Target { record, kind, namespace: None, name: namespace };
        let slot = self.slot_object(&target).await?;
        let (object, revision) = slot.object.ok_or_else(|| target.not_found())?;
        let found = Namespace { name: namespace.to_owned(), object, revision, value: OnceLock::new() };
        if found.is_deleting()? {
            let why = format!("unable to create new content in namespace {namespace} because it is being terminated");
            let mut error = ApiError::forbidden(&created.resource().group, &created.resource().resource, name, &why);
            if let Some(details) = &mut error.details {
                details["causes"] = json!([{
                    "reason": "NamespaceTerminating",
                    "message": format!("namespace {namespace} is being terminated"),
                    "field": "metadata.namespace",
                }]);
            }
            return Err(error);
        }
        Ok(Some(Open { namespace: found, condition: (target.key(), slot.condition) }))
    }

    /// What removes an object: one of the base layer leaves a tombstone, or its successor.
    pub(super) fn removal(&self, target: &Target<'_>, slot: &Slot) -> Op {
        let key = target.key();
        if !slot.in_base {
            return Op::Delete { key };
        }
        let successor = self.base().successor(target.kind, &target.relative());
        Op::Put { key, value: successor.map_or_else(tombstone, |object| object.bytes()) }
    }

    /// Commits changes to a cluster that exists.
    pub(super) async fn commit(&self, record: &LogicalClusterRecord, mut txn: Txn) -> Result<Wrote, ApiError> {
        let cluster = keys::logical_cluster(&record.name);
        txn.conditions.push((cluster.clone(), Condition::Present));
        let configures = |op: &Op| matches!(op, Op::Put { key, .. } | Op::Delete { key } if keys::is_admission(key));
        if txn.ops.iter().any(configures) {
            txn.ops.push(Op::Put { key: keys::admission(&record.name), value: Bytes::new() });
        }
        match self.store().commit(txn).await.map_err(failure)? {
            Commit::Done { revision } => Ok(Wrote::Done(revision)),
            Commit::Conflict { key, .. } if key == cluster => Err(no_such_cluster(&record.name)),
            Commit::Conflict { key, .. } => Ok(Wrote::Conflict(key)),
        }
    }
}

/// Sets the resource version of an object that was written.
pub(super) fn written(mut object: Value, revision: Revision) -> Value {
    meta::of(&mut object).insert("resourceVersion".into(), revision.to_string().into());
    object
}
