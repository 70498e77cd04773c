//! The extension point for kind-specific write logic.
//!
//! A *logical cluster* is one of the isolated Kubernetes APIs that the server hosts. *Purging* one deletes all its
//! data.

#[cfg(test)]
mod tests;

use super::{Registry, Transaction};
use crate::admission::RequestScope;
use crate::storage::objects::Namespace;
use crate::storage::{Kind, LogicalClusterRecord, Part, Reader, Target, meta};
use apimachinery::auth::UserInfo;
use apimachinery::definition::GroupResource;
use apimachinery::status::{ApiError, FieldError};
use async_trait::async_trait;
use serde_json::Value;
use std::any::Any;
use store::KeyRange;

/// Compiles the expressions in an object, given its new and old state, and returns the errors.
pub type ExpressionCheck = fn(&Value, Option<&Value>) -> Vec<FieldError>;

/// Write logic for one or more kinds that needs other objects, the user, or additional keys in the store.
///
/// Pure defaulting and validation belong in the kind's `ResourceDefinition` instead. Register a strategy in
/// [`Options::strategies`](super::Options::strategies). The hooks run in this order:
///
/// - Create: `mutate_create`, mutating admission, `validate_create`, validation, `admit_create`, validating admission.
/// - Update, patch and apply: `preserve_fields`, `mutate_update`, mutating admission, validation, `admit_update`,
///   validating admission. The server's own updates, including `scale`, skip `mutate_update` and `admit_update`.
/// - Delete: `validate_delete`, admission, `grace_period_seconds`, `mark_terminating`, `blocks_removal`.
/// - Finally, for every write that changes the object: `before_encode`, `before_commit`.
///
/// An error from a hook rejects the request. Hooks run again when a write is retried after a conflict, and they run for
/// dry runs, so side effects belong in the [`Transaction`]. Removing expired objects (Events and CSRs) and purging a
/// logical cluster do not call the write hooks.
#[async_trait]
pub trait Strategy: std::fmt::Debug + Send + Sync + 'static {
    /// Whether the hooks run for `resource`. Called several times per write, so it should not allocate.
    ///
    /// For the server's own kinds in `*.kcp.io` groups, such as Workspace, the group has the additional suffix
    /// `.internal.socialweb.computer`. This distinguishes them from CRDs with the same names.
    fn applies_to(&self, resource: &GroupResource) -> bool;

    /// Sets defaults that depend on other objects. Runs a second time if admission changes the object.
    async fn mutate_create(&self, _context: &mut WriteContext<'_>, _object: &mut Value) -> Result<(), ApiError> {
        Ok(())
    }

    /// Checks a new object before the generic validation. Its error takes precedence.
    fn validate_create(&self, _context: &WriteContext<'_>, _object: &Value) -> Result<(), ApiError> {
        Ok(())
    }

    /// Checks a new object that has passed validation, and sets server-owned fields.
    async fn admit_create(&self, _context: &mut WriteContext<'_>, _object: &mut Value) -> Result<(), ApiError> {
        Ok(())
    }

    /// Copies fields that a write of `part` must not change from `old` to `new`. Runs again after mutating admission.
    fn preserve_fields(&self, _part: Part, _old: &Value, _new: &mut Value) {}

    /// Sets defaults on an updated object.
    fn mutate_update(&self, _part: Part, _old: &Value, _new: &mut Value) {}

    /// Checks an update that has passed validation, and sets server-owned fields.
    async fn admit_update(
        &self,
        _context: &mut WriteContext<'_>,
        _old: &Value,
        _new: &mut Value,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// A CPU-heavy check that runs if the object is otherwise valid. Large objects are checked on a blocking thread.
    fn expression_check(&self) -> Option<ExpressionCheck> {
        None
    }

    /// Checks whether an object may be deleted.
    fn validate_delete(&self, _target: &Target<'_>, _object: &Value) -> Result<(), ApiError> {
        Ok(())
    }

    /// The grace period of a deletion, given the one that the client requested. The first `Some` wins, and the default
    /// is zero.
    fn grace_period_seconds(&self, _object: &Value, _requested: Option<i64>) -> Option<i64> {
        None
    }

    /// Updates an object whose `deletionTimestamp` has just been set.
    fn mark_terminating(&self, _object: &mut Value) {}

    /// Whether a terminating object must stay although `metadata.finalizers` is empty.
    fn blocks_removal(&self, _object: &Value) -> bool {
        false
    }

    /// Makes the final changes to an object, such as allocations, and adds the related keys to the transaction.
    /// `old` is `None` for a create. Not called when the object is removed.
    async fn before_encode(
        &self,
        _transaction: &mut Transaction<'_>,
        _old: Option<&Value>,
        _new: &mut Value,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// Adds keys that depend on the final object, such as usage counters. `new` is `None` when the object is removed.
    /// Except in a dry run, the transaction already contains the operation on the object.
    async fn before_commit(
        &self,
        _transaction: &mut Transaction<'_>,
        _old: Option<&Value>,
        _new: Option<&Value>,
    ) -> Result<(), ApiError> {
        Ok(())
    }

    /// The key ranges that this strategy writes for a logical cluster. They are deleted when the cluster is purged.
    /// The built-in strategies declare theirs in `store::keys` instead.
    fn cluster_keys(&self, _cluster: &str) -> Vec<KeyRange> {
        Vec::new()
    }
}

/// One attempt to create or update an object, as the hooks of a [`Strategy`] see it.
pub struct WriteContext<'a> {
    /// The logical cluster.
    pub record: &'a LogicalClusterRecord,
    /// The kind, in the version that the request uses.
    pub kind: &'a Kind,
    /// `None` for a cluster-scoped kind.
    pub namespace: Option<&'a str>,
    /// The user who makes the request.
    pub user: &'a UserInfo,
    /// The part of the object that the request writes.
    pub part: Part,
    /// Whether the result will be discarded.
    pub dry_run: bool,
    /// Warnings to send to the client.
    pub warnings: Vec<String>,
    /// State that a strategy passes from one hook to the next. In a create, it moves on to the [`Transaction`].
    pub extensions: Extensions,
    pub(super) registry: &'a Registry,
    pub(super) scope: &'a RequestScope<'a>,
    /// The object's Namespace. Only set for a create, which has to read it anyway.
    pub(super) namespace_object: Option<&'a Namespace<'a>>,
}

impl<'a> WriteContext<'a> {
    pub(super) fn new(registry: &'a Registry, scope: &'a RequestScope<'a>, part: Part, dry_run: bool) -> Self {
        let RequestScope { cluster_record, kind, namespace, user, .. } = *scope;
        Self {
            record: cluster_record,
            kind,
            namespace,
            user,
            part,
            dry_run,
            warnings: Vec::new(),
            extensions: Extensions::default(),
            registry,
            scope,
            namespace_object: None,
        }
    }

    /// Reads other objects.
    pub fn reader(&self) -> &'a Reader {
        self.registry.reader()
    }

    /// Returns a 403 Forbidden error for `object`.
    pub fn forbidden(&self, object: &Value, reason: &str) -> ApiError {
        let GroupResource { group, resource } = self.kind.resource();
        ApiError::forbidden(group, resource, meta::field(object, "name"), reason)
    }
}

/// A map that holds at most one value of each type.
#[derive(Debug, Default)]
pub struct Extensions(Vec<Box<dyn Any + Send + Sync>>);

impl Extensions {
    /// Stores `value`, replacing any earlier value of the same type.
    pub fn insert<T: Any + Send + Sync>(&mut self, value: T) {
        self.0.retain(|existing| !existing.is::<T>());
        self.0.push(Box::new(value));
    }

    /// Returns the value of type `T`.
    pub fn get<T: Any>(&self) -> Option<&T> {
        self.0.iter().find_map(|value| value.downcast_ref())
    }
}
